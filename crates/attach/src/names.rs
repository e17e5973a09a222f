//! The forms of a volume's id and name, which become file names, and of its NBD export's name.

use ballast_block::limits::NAME_BYTES_MAX;
use uuid::Uuid;

/// Whether a text can be a volume's or snapshot's id: a UUID in its usual form, and nothing else.
pub fn is_volume_id(text: &str) -> bool {
    Uuid::try_parse(text).is_ok_and(|id| id.hyphenated().to_string() == text)
}

/// Whether a text is a DNS label.
pub fn is_label(name: &str) -> bool {
    let inner = |c: u8| c.is_ascii_lowercase() || c.is_ascii_digit() || c == b'-';
    let edge = |c: Option<&u8>| c.is_some_and(|c| inner(*c) && *c != b'-');
    let bytes = name.as_bytes();
    bytes.len() <= NAME_BYTES_MAX
        && edge(bytes.first())
        && edge(bytes.last())
        && bytes.iter().all(|c| inner(*c))
}

/// The name of a volume's NBD export under a lease.
pub fn export_name(volume: &str, read_only: bool, epoch: u64) -> String {
    let access = if read_only { "ro," } else { "" };
    format!("{volume}@{access}lease={epoch}")
}

/// Whether an [`export_name`] is for reading only.
pub(crate) fn is_read_only(export: &str) -> bool {
    export.contains("@ro")
}

/// The name of an export with further options.
pub(crate) fn with_options(export: &str, options: &str) -> String {
    let joint = if export.contains('@') { ',' } else { '@' };
    format!("{export}{joint}{options}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_usual_form_of_a_uuid_is_an_id() {
        assert!(is_volume_id("7e0ec0a1-47d5-4f0e-9a4b-7b4b1d1f8a55"));
        for text in ["", "demo", "7E0EC0A1-47d5-4f0e-9a4b-7b4b1d1f8a55", "fake-vol-id"] {
            assert!(!is_volume_id(text), "{text}");
        }
        assert!(!is_volume_id("7e0ec0a147d54f0e9a4b7b4b1d1f8a55"));
    }
}
