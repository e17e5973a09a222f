//! Decides whether a certificate chain proves an identity in this cluster, whatever its dates.
//!
//! A server is known by its role and not by its address, because any node will do and addresses
//! change.

use std::sync::Arc;
use std::time::Duration;

use ballast_block::ClusterId;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, TrustAnchor, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, OtherError, SignatureScheme};
use thiserror::Error;
use webpki::{EndEntityCert, KeyUsage};

use crate::fingerprint::Fingerprint;
use crate::identity::{Certified, Identity, RENEWABLE_URI, Role};

/// Why a certificate proves nothing. Each message continues "the certificate".
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum Unproven {
    #[error(
        "is from a CA that is not in ca.pem. Add that CA to ca.pem, or issue a new certificate"
    )]
    UnknownIssuer,
    #[error(
        "does not name exactly one Ballast identity. Create the certificate with `ballastctl \
         cluster issue`"
    )]
    NoIdentity,
    #[error("is for cluster {0}, not for {1}. Issue the certificate with this cluster's CA")]
    OtherCluster(ClusterId, ClusterId),
    #[error("belongs to {0}, which is not a storage node. Check the address")]
    NoNode(Identity),
    #[error("is not valid ({0}). Create the certificate with `ballastctl cluster issue`")]
    Invalid(String),
}

impl From<webpki::Error> for Unproven {
    fn from(error: webpki::Error) -> Self {
        match error {
            webpki::Error::UnknownIssuer => Self::UnknownIssuer,
            other => Self::Invalid(other.to_string()),
        }
    }
}

impl From<Unproven> for rustls::Error {
    fn from(why: Unproven) -> Self {
        match why {
            // This one has an alert of its own, by which the other side learns the cause.
            Unproven::UnknownIssuer => rustls::CertificateError::UnknownIssuer.into(),
            other => rustls::CertificateError::Other(OtherError(Arc::new(other))).into(),
        }
    }
}

/// Reads a certificate, without asking who has signed it: the issuer is left empty.
pub(crate) fn read(certificate: &CertificateDer<'_>) -> Result<Certified, Unproven> {
    let parsed = EndEntityCert::try_from(certificate)?;
    let named = Vec::from_iter(parsed.valid_uri_names().filter_map(Identity::in_uri));
    let [(cluster, identity)] = named.try_into().map_err(|_| Unproven::NoIdentity)?;
    // webpki has no accessor for the dates, but names them when it refuses a time.
    let refusal_at = |seconds| {
        let (time, usage) = (time(seconds), KeyUsage::client_auth());
        parsed.verify_for_usage(&[], &[], &[], time, usage, None, None).err()
    };
    let issued = match refusal_at(0) {
        Some(webpki::Error::CertNotValidYet { not_before, .. }) => not_before.as_secs(),
        _ => 0,
    };
    match refusal_at(u64::MAX) {
        Some(webpki::Error::CertExpired { not_after, .. }) => {
            let (expires, issuer) = (not_after.as_secs(), Fingerprint::default());
            let key = Fingerprint::of(&parsed.subject_public_key_info());
            let is_renewable = parsed.valid_uri_names().any(|uri| uri == RENEWABLE_URI);
            Ok(Certified { cluster, identity, issued, expires, key, issuer, is_renewable })
        }
        _ => Err(Unproven::Invalid("the validity dates are unreadable".to_owned())),
    }
}

fn time(seconds: u64) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_secs(seconds))
}

/// Trusts these CAs, for one cluster.
#[derive(Debug)]
pub(crate) struct Verifier {
    pub(crate) cluster: ClusterId,
    pub(crate) anchors: Vec<TrustAnchor<'static>>,
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    pub(crate) fn verify(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        usage: KeyUsage,
    ) -> Result<Certified, Unproven> {
        let (certified, parsed) = (read(certificate)?, EndEntityCert::try_from(certificate)?);
        if certified.cluster != self.cluster {
            return Err(Unproven::OtherCluster(certified.cluster, self.cluster));
        }
        let verify_at = |time| {
            let (algorithms, anchors) = (self.algorithms.all, &self.anchors);
            parsed
                .verify_for_usage(algorithms, anchors, intermediates, time, usage, None, None)
                .map(|path| Fingerprint::of_anchor(path.anchor()))
        };
        let issuer = match verify_at(time(certified.issued)) {
            // Some issuers date a certificate back to before their own.
            Err(webpki::Error::CertNotValidYet { not_before, .. }) => verify_at(not_before)?,
            verdict => verdict?,
        };
        Ok(Certified { issuer, ..certified })
    }
}

fn no_tls12() -> Result<HandshakeSignatureValid, rustls::Error> {
    Err(rustls::PeerIncompatible::Tls12NotOfferedOrEnabled.into())
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let identity = read(certificate)?.identity;
        if identity.role() != Role::Node {
            return Err(Unproven::NoNode(identity).into());
        }
        self.verify(certificate, intermediates, KeyUsage::server_auth())?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        no_tls12()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.verify(certificate, intermediates, KeyUsage::client_auth())?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        no_tls12()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
