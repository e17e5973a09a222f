//! A cluster's CA, which signs certificates. No node ever has its key.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use ballast_block::ClusterId;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, SanType,
};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::DnsName;
use webpki::EndEntityCert;
use zeroize::Zeroizing;

use crate::certificates::{CertificateError, Certificates, parse};
use crate::files::{self, Files, TRUST};
use crate::identity::{Identity, Role, cluster_uri, split_uri};
use crate::limits::AUTHORITY_DAYS;

const DAY: u64 = 24 * 3600;

/// A common name has at most so many characters. Programs go by the URI.
const COMMON_NAME_CHARS: usize = 64;

fn not_made(error: rcgen::Error) -> CertificateError {
    CertificateError::NotMade(error.to_string())
}

/// A private key, wiped when dropped.
pub struct Key(Zeroizing<KeyPair>);

impl Key {
    /// A new one for ECDSA with P-256, which every TLS library knows.
    ///
    /// # Errors
    /// [`CertificateError::NotMade`].
    pub fn generate() -> Result<Self, CertificateError> {
        KeyPair::generate().map(|key| Self(Zeroizing::new(key))).map_err(not_made)
    }

    /// From PKCS #8.
    ///
    /// # Errors
    /// [`CertificateError::NotMade`].
    pub fn from_der(der: &[u8]) -> Result<Self, CertificateError> {
        KeyPair::try_from(der).map(|key| Self(Zeroizing::new(key))).map_err(not_made)
    }

    fn pem(&self) -> Zeroizing<Vec<u8>> {
        Zeroizing::new(self.0.serialize_pem().into_bytes())
    }
}

/// What a new certificate is to say.
#[derive(Clone, Debug)]
pub struct Order {
    /// Its holder.
    pub identity: Identity,
    /// Further names and IP addresses of a node, for clients that check the one they have called.
    pub addresses: Vec<String>,
    /// Its first second, counted from 1970. Revocations go by it, so it must not be dated back.
    pub issued: u64,
    /// How long it lasts.
    pub lifetime: Duration,
}

/// A CA with its key.
pub struct Authority {
    cluster: ClusterId,
    key: Key,
    certificate: Vec<u8>,
}

impl Authority {
    /// A new one, at the second `now`.
    ///
    /// # Errors
    /// [`CertificateError::NotMade`].
    pub fn new(cluster: ClusterId, key: Key, now: u64) -> Result<Self, CertificateError> {
        let mut params = own_params(&key);
        set_dates(&mut params, now.saturating_sub(DAY), Duration::from_secs(AUTHORITY_DAYS * DAY));
        params.subject_alt_names = vec![uri(cluster_uri(cluster))?];
        let certificate = params.self_signed(&*key.0).map_err(not_made)?.pem().into_bytes();
        Ok(Self { cluster, key, certificate })
    }

    /// The one that [`Self::write`] has left in a folder.
    ///
    /// # Errors
    /// [`CertificateError`].
    pub fn read(folder: &Path) -> Result<Self, CertificateError> {
        let (certificate, key) = files::read_authority(folder)?;
        let first = parse(&certificate, TRUST)?.swap_remove(0);
        let parsed = EndEntityCert::try_from(&first).ok();
        let cluster = parsed.and_then(|it| Some(it.valid_uri_names().find_map(split_uri)?.0));
        let key = str::from_utf8(&key).ok().and_then(|text| KeyPair::from_pem(text).ok());
        let (cluster, key) =
            cluster.zip(key).ok_or_else(|| CertificateError::NoAuthority(folder.to_owned()))?;
        Ok(Self { cluster, key: Key(Zeroizing::new(key)), certificate })
    }

    /// Writes it to a folder that has no CA.
    ///
    /// # Errors
    /// [`CertificateError`].
    pub fn write(&self, folder: &Path) -> Result<(), CertificateError> {
        files::write_authority(folder, &self.certificate, &self.key.pem())
    }

    /// The cluster that it is for.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Its certificate, as PEM.
    pub fn certificate(&self) -> &[u8] {
        &self.certificate
    }

    /// Signs a certificate for `key`.
    ///
    /// # Errors
    /// [`CertificateError`], also if the CA's key and certificate do not belong together.
    pub fn issue(&self, order: &Order, key: &Key) -> Result<Files, CertificateError> {
        let Order { identity, addresses, issued, lifetime } = order;
        let mut params = named(identity.to_string().chars().take(COMMON_NAME_CHARS).collect());
        set_dates(&mut params, *issued, *lifetime);
        params.use_authority_key_identifier_extension = true;
        params.is_ca = IsCa::ExplicitNoCa;
        params.subject_alt_names = vec![uri(identity.uri(self.cluster))?];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if identity.role() == Role::Node {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
            params.subject_alt_names.extend(address(identity.name()).ok());
        }
        for text in addresses {
            params.subject_alt_names.push(address(text)?);
        }
        let issuer = Issuer::new(own_params(&self.key), &*self.key.0);
        let chain = params.signed_by(&*key.0, &issuer).map_err(not_made)?.pem().into_bytes();
        let files = Files { trust: self.certificate.clone(), chain, key: key.pem() };
        Certificates::new(files.clone(), aws_lc_rs::default_provider())?;
        Ok(files)
    }
}

fn named(common_name: String) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params
}

/// A CA's name follows from its key, so the old and the new one of a cluster differ.
fn own_params(key: &Key) -> CertificateParams {
    let id = CertificateParams::default().key_identifier(&*key.0);
    let id: String = id.iter().take(4).map(|byte| format!("{byte:02x}")).collect();
    let mut params = named(format!("Ballast CA {id}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params
}

fn set_dates(params: &mut CertificateParams, first: u64, lifetime: Duration) {
    params.not_before = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(first);
    params.not_after = params.not_before + lifetime;
}

fn uri(text: String) -> Result<SanType, CertificateError> {
    text.try_into().map(SanType::URI).map_err(not_made)
}

fn address(text: &str) -> Result<SanType, CertificateError> {
    if let Ok(ip) = text.trim_matches(['[', ']']).parse::<IpAddr>() {
        return Ok(SanType::IpAddress(ip));
    }
    DnsName::try_from(text).map_err(|_| CertificateError::Address(text.to_owned()))?;
    text.try_into().map(SanType::DnsName).map_err(not_made)
}
