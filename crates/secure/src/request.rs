//! The public key in a signing request (PKCS #10). Nothing else that a request says counts: the
//! issuer chooses the names.

use rcgen::{PKCS_ECDSA_P256_SHA256, PublicKeyData, SignatureAlgorithm};
use rustls::pki_types::CertificateSigningRequestDer;
use rustls::pki_types::pem::PemObject;

use crate::limits::REQUEST_BYTES_MAX;

/// Bytes of an uncompressed point on P-256.
const POINT_BYTES: usize = 65;

pub(crate) struct PublicKey([u8; POINT_BYTES]);

impl PublicKey {
    /// `None` unless `request` is PEM, and has such a key. Does not check its signature.
    ///
    /// All these keys begin with the same bytes, so finding one needs no parser. A sender that
    /// hides a second key in its request gets no more than by asking for that one.
    pub(crate) fn in_request(request: &[u8]) -> Option<Self> {
        let request = Some(request).filter(|request| request.len() <= REQUEST_BYTES_MAX)?;
        let request = CertificateSigningRequestDer::from_pem_slice(request).ok()?;
        let any = Self([0; POINT_BYTES]).subject_public_key_info();
        let beginning = &any[..any.len() - POINT_BYTES];
        let point = request.windows(any.len()).find_map(|window| window.strip_prefix(beginning))?;
        point.try_into().ok().map(Self)
    }
}

impl PublicKeyData for PublicKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}
