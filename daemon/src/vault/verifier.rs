//! Verifies Vault's certificate against the file `keys.vault.ca`.
//!
//! A small Vault often has one certificate from `openssl req -x509`, which is its own CA file.
//! OpenSSL accepts that, and rustls never accepts a CA certificate from a server. So a certificate
//! that is in the file byte for byte is *pinned*: it needs no issuer, and gets OpenSSL's other
//! checks here. Any other certificate is verified by rustls.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
};
use yasna::tags::TAG_UTCTIME;
use yasna::{ASN1Result, BERReader, Tag};

// Object identifiers of RFC 5280, and that of Netscape's forerunner of the extended key usage.
const COMMON_NAME: &[u64] = &[2, 5, 4, 3];
const KEY_USAGE: &[u64] = &[2, 5, 29, 15];
const ALTERNATIVE_NAMES: &[u64] = &[2, 5, 29, 17];
const EXTENDED_KEY_USAGE: &[u64] = &[2, 5, 29, 37];
const SERVER_AUTH: &[u64] = &[1, 3, 6, 1, 5, 5, 7, 3, 1];
const NETSCAPE_TYPE: &[u64] = &[2, 16, 840, 1, 113_730, 1, 1];

/// The key usages of which a server needs one: digitalSignature, keyEncipherment, keyAgreement.
const SERVER_KEY_USAGES: u8 = 0b1010_1000;
const NETSCAPE_SERVER: u8 = 0b0100_0000;

/// A TLS client that trusts only the certificates in `pem`.
pub fn client_config(pem: &[u8]) -> Result<ClientConfig, Box<dyn Error>> {
    Ok(ClientConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Verifier::new(pem)?))
        .with_no_client_auth())
}

#[derive(Debug)]
struct Verifier {
    pinned: Vec<CertificateDer<'static>>,
    usual: Arc<WebPkiServerVerifier>,
}

impl Verifier {
    fn new(pem: &[u8]) -> Result<Self, Box<dyn Error>> {
        let pinned = ballast_secure::pem::certificates(pem)?;
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(pinned.iter().cloned());
        let provider = Arc::new(default_provider());
        let usual = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider);
        Ok(Self { pinned, usual: usual.build()? })
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if self.pinned.contains(certificate) {
            verify_pinned(certificate, host, now).map(|()| ServerCertVerified::assertion())
        } else {
            self.usual.verify_server_cert(certificate, intermediates, host, ocsp, now)
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.usual.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.usual.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.usual.supported_verify_schemes()
    }
}

fn verify_pinned(
    certificate: &CertificateDer<'_>,
    host: &ServerName<'_>,
    now: UnixTime,
) -> Result<(), rustls::Error> {
    // This rejects unknown critical extensions, and versions other than 3.
    let parsed = ParsedCertificate::try_from(certificate)?;
    let fields = Fields::parse(certificate).map_err(|_| CertificateError::BadEncoding)?;
    let Fields { not_before, not_after, .. } = fields;
    if now < not_before {
        return Err(CertificateError::NotValidYetContext { time: now, not_before }.into());
    }
    if now > not_after {
        return Err(CertificateError::ExpiredContext { time: now, not_after }.into());
    }
    if !fields.allows_servers().map_err(|_| CertificateError::BadEncoding)? {
        return Err(CertificateError::InvalidPurpose.into());
    }
    let is_named_by_subject = fields.extension(ALTERNATIVE_NAMES).is_none()
        && fields.common_name.is_some_and(|name| name.eq_ignore_ascii_case(&host.to_str()));
    if is_named_by_subject { Ok(()) } else { verify_server_name(&parsed, host) }
}

/// The parts of a certificate that rustls does not expose (RFC 5280, section 4.1).
struct Fields {
    not_before: UnixTime,
    not_after: UnixTime,
    /// The subject's last one, which is the most specific.
    common_name: Option<String>,
    extensions: Vec<Extension>,
}

struct Extension {
    id: Vec<u64>,
    der: Vec<u8>,
}

impl Fields {
    fn parse(certificate: &[u8]) -> ASN1Result<Self> {
        yasna::parse_ber(certificate, |reader| {
            reader.read_sequence(|certificate| {
                let fields = Self::read(certificate.next())?;
                let _algorithm = certificate.next().read_der()?;
                let _signature = certificate.next().read_der()?;
                Ok(fields)
            })
        })
    }

    fn read(reader: BERReader<'_, '_>) -> ASN1Result<Self> {
        reader.read_sequence(|fields| {
            for _skipped in ["version", "serial number", "algorithm", "issuer"] {
                fields.next().read_der()?;
            }
            let (not_before, not_after) = fields
                .next()
                .read_sequence(|dates| Ok((read_time(dates.next())?, read_time(dates.next())?)))?;
            let common_name = read_common_name(fields.next())?;
            let _public_key = fields.next().read_der()?;
            let extensions = fields.read_optional(|reader| {
                reader.read_tagged(Tag::context(3), |all| all.collect_sequence_of(read_extension))
            })?;
            let extensions = extensions.unwrap_or_default();
            Ok(Self { not_before, not_after, common_name, extensions })
        })
    }

    fn extension(&self, id: &[u64]) -> Option<&[u8]> {
        self.extensions.iter().find(|extension| extension.id == id).map(|found| &*found.der)
    }

    /// Whether each extension that restricts the key's use lets it serve TLS.
    fn allows_servers(&self) -> ASN1Result<bool> {
        for (id, bits) in [(KEY_USAGE, SERVER_KEY_USAGES), (NETSCAPE_TYPE, NETSCAPE_SERVER)] {
            let Some(der) = self.extension(id) else { continue };
            let (allowed, _) = yasna::parse_ber(der, |reader| reader.read_bitvec_bytes())?;
            if allowed.first().is_none_or(|byte| byte & bits == 0) {
                return Ok(false);
            }
        }
        let Some(der) = self.extension(EXTENDED_KEY_USAGE) else { return Ok(true) };
        let purposes = yasna::parse_ber(der, |all| all.collect_sequence_of(|id| id.read_oid()))?;
        Ok(purposes.iter().any(|purpose| purpose.components() == SERVER_AUTH))
    }
}

fn read_time(reader: BERReader<'_, '_>) -> ASN1Result<UnixTime> {
    let seconds = match reader.lookahead_tag()? {
        TAG_UTCTIME => reader.read_utctime()?.datetime().unix_timestamp(),
        _ => reader.read_generalized_time()?.datetime().unix_timestamp(),
    };
    Ok(UnixTime::since_unix_epoch(Duration::from_secs(seconds.try_into().unwrap_or(0))))
}

fn read_common_name(subject: BERReader<'_, '_>) -> ASN1Result<Option<String>> {
    let mut last = None;
    subject.read_sequence_of(|part| {
        part.read_set_of(|attribute| {
            attribute.read_sequence(|pair| {
                let (id, value) = (pair.next().read_oid()?, pair.next().read_tagged_der()?);
                if id.components() == COMMON_NAME {
                    last = value.as_str().map(str::to_owned);
                }
                Ok(())
            })
        })
    })?;
    Ok(last)
}

fn read_extension(reader: BERReader<'_, '_>) -> ASN1Result<Extension> {
    reader.read_sequence(|extension| {
        let id = extension.next().read_oid()?.components().clone();
        let _is_critical = extension.read_optional(|reader| reader.read_bool())?;
        Ok(Extension { id, der: extension.next().read_bytes()? })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two certificates from `openssl req -x509 -subj /O=Example/CN=Vault.example`, the second with
    /// `-addext subjectAltName=DNS:*.vaults.example`.
    const BY_OPENSSL: &[u8] = include_bytes!("../../tests/vault-certificates.pem");

    #[test]
    fn the_common_name_counts_only_without_alternative_names() {
        let verifier = Verifier::new(BY_OPENSSL).unwrap();
        let hosts = ["vault.example", "a.vaults.example", "other.example"];
        let accepts = |certificate: &CertificateDer<'_>| {
            let now = Fields::parse(certificate).unwrap().not_before;
            hosts.map(|host| {
                let host = host.try_into().unwrap();
                verifier.verify_server_cert(certificate, &[], &host, &[], now).is_ok()
            })
        };
        assert_eq!(accepts(&verifier.pinned[0]), [true, false, false]);
        assert_eq!(accepts(&verifier.pinned[1]), [false, true, false]);
    }

    #[test]
    fn a_file_without_certificates_is_an_error() {
        let broken = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
        for pem in ["", "no PEM", broken] {
            assert!(client_config(pem.as_bytes()).is_err(), "{pem}");
        }
    }
}
