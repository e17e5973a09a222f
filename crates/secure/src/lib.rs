//! Certificates, the identities that they prove, TLS on any stream, and encryption at rest.
//!
//! All cryptography comes from rustls and AWS-LC. This crate never reads a clock: a handshake
//! checks no validity dates, and the code that authorises a caller decides whether to enforce them.
//! The only disk access is to certificate and key files. `docs/guide/security.md` is the page for
//! users.

pub mod at_rest;
mod authority;
mod certificates;
mod files;
mod fingerprint;
mod grant;
mod identity;
mod lease_secrets;
pub mod limits;
pub mod pem;
mod stream;
mod text;
mod token;
mod trust;
mod verifier;

pub use authority::{Authority, Key, Order};
pub use certificates::{Certificates, Profile};
pub use files::{CertificateError, Files, Folder};
pub use fingerprint::{Fingerprint, FingerprintError};
pub use grant::Grant;
pub use identity::{CLOCK_SKEW_SECONDS, Certified, Identity, IdentityError, Role};
pub use lease_secrets::{LeaseSecrets, NVME_KEY, Secret};
pub use stream::{RecordKey, Secured, TlsError};
pub use text::decode_text;
pub use token::{Token, TokenError};
pub use trust::Trust;

/// The target of the log lines that say who was let in, who was refused, and who changed what.
pub const AUDIT: &str = "audit";
