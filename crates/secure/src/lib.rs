//! Certificates, the identities that they prove, TLS on any stream, and encryption at rest.
//!
//! All cryptography is rustls' and AWS-LC's. Never reads a clock: a handshake checks no dates, and
//! whoever lets a caller in decides whether they count. Only the files of certificates and keys
//! are on a disk.
//! `docs/guide/security.md` is the page for users.

pub mod at_rest;
mod authority;
mod certificates;
mod files;
mod identity;
mod lease_secrets;
pub mod limits;
mod stream;
mod verifier;

pub use authority::{Authority, Key, Order};
pub use certificates::{Certificates, Profile};
pub use files::{CertificateError, Files};
pub use identity::{Certified, Identity, IdentityError, Role};
pub use lease_secrets::{LeaseSecrets, NVME_KEY, Secret};
pub use stream::{RecordKey, Secured, TlsError};

/// The target of the log lines that say who was let in, who was refused, and who changed what.
pub const AUDIT: &str = "audit";
