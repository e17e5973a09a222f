//! The fingerprint of a public key, by which the cluster knows a CA or the key of a certificate.

use std::fmt;
use std::str::FromStr;

use aws_lc_rs::digest::{SHA256, digest};
use rustls::pki_types::TrustAnchor;
use thiserror::Error;

/// The first half of the SHA-256 of a SubjectPublicKeyInfo in DER, written as 32 hex digits.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Fingerprint(u128);

#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("{0:?} is not a fingerprint. Give all 32 hexadecimal digits")]
pub struct FingerprintError(String);

impl Fingerprint {
    pub fn of(bytes: &[u8]) -> Self {
        let hash = digest(&SHA256, bytes);
        Self(u128::from_be_bytes(*hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes")))
    }

    pub(crate) fn of_anchor(anchor: &TrustAnchor<'_>) -> Self {
        // An anchor has only the contents of the sequence.
        let contents = &anchor.subject_public_key_info;
        Self::of(&yasna::construct_der(|der| {
            der.write_sequence(|der| der.next().write_der(contents))
        }))
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for Fingerprint {
    type Err = FingerprintError;

    fn from_str(text: &str) -> Result<Self, FingerprintError> {
        let is_whole = text.len() == 32 && text.bytes().all(|digit| digit.is_ascii_hexdigit());
        let number = u128::from_str_radix(text, 16).ok().filter(|_| is_whole);
        number.map(Self).ok_or_else(|| FingerprintError(text.to_owned()))
    }
}
