//! The CAs of a file `ca.pem`, as a list that can be edited.

use rustls::pki_types::{CertificateDer, TrustAnchor};

use crate::files::{CertificateError, TRUST};
use crate::fingerprint::Fingerprint;
use crate::pem::{self, PemError};

/// CAs in the order of their file. New ones are appended, so the oldest comes first.
#[derive(Clone, Debug, Default)]
pub struct Trust(Vec<(CertificateDer<'static>, TrustAnchor<'static>)>);

impl Trust {
    pub fn from_pem(text: &[u8]) -> Result<Self, CertificateError> {
        let all = pem::certificates(text).map_err(|error| CertificateError::Pem(TRUST, error))?;
        let with_anchor = |certificate: CertificateDer<'static>| {
            let anchor = webpki::anchor_from_trusted_cert(&certificate).ok()?.to_owned();
            Some((certificate, anchor))
        };
        let all = all.into_iter().map(with_anchor).collect::<Option<_>>();
        all.map(Self).ok_or(CertificateError::Pem(TRUST, PemError::Invalid("CA certificate")))
    }

    pub fn pem(&self) -> Vec<u8> {
        self.0.iter().flat_map(|(certificate, _)| pem::encode_certificate(certificate)).collect()
    }

    pub fn fingerprints(&self) -> Vec<Fingerprint> {
        self.0.iter().map(|(_, anchor)| Fingerprint::of_anchor(anchor)).collect()
    }

    /// Appends the CAs of `other` that this list lacks.
    pub fn add(&mut self, other: &Self) {
        let new = other.0.iter().filter(|entry| !self.0.contains(entry));
        self.0.extend(Vec::from_iter(new.cloned()));
    }

    pub fn remove(&mut self, is_unwanted: impl Fn(Fingerprint) -> bool) {
        self.0.retain(|(_, anchor)| !is_unwanted(Fingerprint::of_anchor(anchor)));
    }

    pub(crate) fn anchors(&self) -> Vec<TrustAnchor<'static>> {
        self.0.iter().map(|(_, anchor)| anchor.clone()).collect()
    }
}
