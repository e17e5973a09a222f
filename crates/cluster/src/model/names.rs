use ballast_block::limits::{HOST_NAME_BYTES_MAX, NAME_BYTES_MAX};
use uuid::Uuid;

use crate::limits::NODE_NAME_BYTES_MAX;

pub(crate) fn is_name(name: &str) -> bool {
    name.len() <= NAME_BYTES_MAX && is_dns_label(name) && Uuid::try_parse(name).is_err()
}

/// Whether `name` is a valid node name, by the rules of Kubernetes.
pub fn is_node_name(name: &str) -> bool {
    name.len() <= NODE_NAME_BYTES_MAX && name.split('.').all(is_dns_label)
}

fn is_dns_label(label: &str) -> bool {
    let inner = |c: u8| c.is_ascii_lowercase() || c.is_ascii_digit() || c == b'-';
    !label.is_empty()
        && label.bytes().all(inner)
        && !label.starts_with('-')
        && !label.ends_with('-')
}

/// `start` and `end`, with as much of `start` as fits into a name.
pub(crate) fn fitted_name(start: &str, end: &str) -> String {
    format!("{}{end}", &start[..start.len().min(NAME_BYTES_MAX - end.len())])
}

/// `text`, and then `text-2`, `text-3` and so on without end.
pub fn numbered(text: &str) -> impl Iterator<Item = String> {
    let further = (2_u64..).map(move |number| format!("{text}-{number}"));
    std::iter::once(text.to_owned()).chain(further)
}

/// Truncates a name, so that hostile input can't blow up an error message.
pub(crate) fn shortened_name(name: &str) -> String {
    name.chars().take(NAME_BYTES_MAX + 1).collect()
}

/// Like a node's name, but upper case and `_` are allowed too.
pub(crate) fn is_host_name(host: &str) -> bool {
    let allowed = |c: u8| c.is_ascii_alphanumeric() || matches!(c, b'.' | b'-' | b'_');
    (1..=HOST_NAME_BYTES_MAX).contains(&host.len()) && host.bytes().all(allowed)
}
