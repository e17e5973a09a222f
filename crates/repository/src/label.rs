//! The text that says what a folder or prefix is. Its last line is a sum, so that damage can't pass
//! for a newer format or for another repository.

use aws_lc_rs::digest::{SHA256, digest};
use uuid::Uuid;

use crate::error::Error;
use crate::limits::FORMAT;

const BEGINNING: &str = "Ballast backup repository\nformat ";

pub(crate) fn encode(id: Uuid) -> String {
    with_sum(&format!("{BEGINNING}{FORMAT}\nid {id}\n"))
}

/// The repository's id; `None` if the label is damaged.
pub(crate) fn decode(label: &[u8]) -> Result<Option<Uuid>, Error> {
    let parts = || {
        let text = str::from_utf8(label).ok()?;
        let body = &text[..text.rfind("sum ")?];
        let (format, rest) = body.strip_prefix(BEGINNING)?.split_once('\n')?;
        (with_sum(body) == text).then_some((format.parse().ok()?, rest))
    };
    match parts() {
        Some((format, _)) if format > FORMAT => Err(Error::NewerFormat(format)),
        whole => Ok(whole.and_then(|(_, rest)| rest.strip_prefix("id ")?.trim_end().parse().ok())),
    }
}

fn with_sum(body: &str) -> String {
    let sum = *digest(&SHA256, body.as_bytes()).as_ref().first_chunk().expect("32 bytes");
    format!("{body}sum {:016x}\n", u64::from_be_bytes(sum))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_label_tells_of_a_newer_format() {
        let ours = encode(Uuid::max());
        assert_eq!(decode(ours.as_bytes()), Ok(Some(Uuid::max())));
        assert_eq!(decode(ours.replace("format 1", "format 3").as_bytes()), Ok(None));
        let newer = with_sum(&format!("{BEGINNING}2\nanything\n"));
        assert_eq!(decode(newer.as_bytes()), Err(Error::NewerFormat(2)));
    }
}
