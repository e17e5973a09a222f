//! The names of wrapping keys. No key itself is in this crate.

use std::fmt;

use crate::limits::NAME_BYTES_MAX;

/// The wrapping key of a volume that names none.
pub const DEFAULT_KEY: &str = "default";

/// One version of a wrapping key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyId {
    /// See [`is_key_name`].
    pub name: String,
    /// From 1. A higher one takes the place of a lower one.
    pub version: u32,
    /// A hash of the key. Only this tells whether two files hold the same one.
    pub fingerprint: u64,
}

/// As its file is named.
impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.name, self.version)
    }
}

/// Whether a text may name a key: 1 to 63 of a-z, 0-9 and `-`, and no `-` first.
pub fn is_key_name(name: &str) -> bool {
    let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
    (1..=NAME_BYTES_MAX).contains(&name.len())
        && name.bytes().all(is_allowed)
        && !name.starts_with('-')
}
