//! A cluster's CA, which signs certificates.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use aws_lc_rs::hmac;
use ballast_block::ClusterId;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SanType,
    SignatureAlgorithm,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateSigningRequestDer, DnsName};
use webpki::EndEntityCert;
use zeroize::Zeroizing;

use crate::certificates::parse;
use crate::files::{self, AUTHORITY_KEY, CertificateError, Files, Folder, TRUST};
use crate::fingerprint::Fingerprint;
use crate::identity::{Identity, RENEWABLE_URI, Role, cluster_uri, split_uri};
use crate::limits::REQUEST_BYTES_MAX;
use crate::pem;
use crate::trust::Trust;

const DAY: u64 = 24 * 3600;

/// A common name has at most so many characters. Programs go by the URI.
const COMMON_NAME_CHARS: usize = 64;

/// Lifetime of a CA's own certificate, in days. Only other programs' TLS libraries check it.
const AUTHORITY_DAYS: u64 = 30 * 365;

/// Lifetime of a certificate that renews itself.
const RENEWABLE_LIFETIME: Duration = Duration::from_secs(365 * DAY);

/// How far such a certificate is dated back, in seconds, for clients whose clocks are behind.
const BACKDATING_SECONDS: u64 = 3600;

const ENROLMENT_KEY: &str = ".enrolment-key.pem";

fn not_made(error: rcgen::Error) -> CertificateError {
    CertificateError::NotMade(error.to_string())
}

/// A private key, wiped when dropped.
pub struct Key(Zeroizing<KeyPair>);

impl Key {
    /// A new one for ECDSA with P-256, which every TLS library knows.
    pub fn generate() -> Result<Self, CertificateError> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(not_made)?;
        Ok(Self(Zeroizing::new(key)))
    }

    /// From PKCS #8.
    pub fn from_der(der: &[u8]) -> Result<Self, CertificateError> {
        KeyPair::try_from(der).map(|key| Self(Zeroizing::new(key))).map_err(not_made)
    }

    /// From the text of a file `key.pem`.
    pub fn from_pem(text: &[u8]) -> Result<Self, CertificateError> {
        let key = pem::private_key(text).map_err(|error| CertificateError::Pem(files::KEY, error));
        KeyPair::try_from(&*Zeroizing::new(key?))
            .map(|key| Self(Zeroizing::new(key)))
            .map_err(not_made)
    }

    pub fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of(&self.0.subject_public_key_info())
    }

    /// The fingerprint of the key in a signing request.
    pub fn fingerprint_in(request: &[u8]) -> Result<Fingerprint, CertificateError> {
        let key = PublicKey::in_request(request).ok_or(CertificateError::NoRequest)?;
        Ok(Fingerprint::of(&key.subject_public_key_info()))
    }

    /// A value that only this key's holder can compute. It tells the holder's repeated enrolment
    /// from that of a stranger who has seen the public key.
    pub fn enrolment_secret(&self, token: u64) -> Vec<u8> {
        let key = hmac::Key::new(hmac::HMAC_SHA256, self.0.serialized_der());
        hmac::sign(&key, &token.to_le_bytes()).as_ref().to_vec()
    }

    /// The key that a machine enrols with a token. It is stored before its first use, so that a
    /// repeated command has the same key, and is new for every token.
    pub fn for_token(folder: &Folder, token: u64) -> Result<Self, CertificateError> {
        let head = format!("# For token/{token:016x}\n");
        if let Some(text) =
            folder.read(ENROLMENT_KEY)?.filter(|text| text.starts_with(head.as_bytes()))
        {
            return Self::from_pem(&text);
        }
        let key = Self::generate()?;
        folder.write(ENROLMENT_KEY, &Zeroizing::new([head.as_bytes(), &key.pem()].concat()))?;
        Ok(key)
    }

    /// A signing request for it, as PEM.
    pub fn request(&self) -> Result<Vec<u8>, CertificateError> {
        let request = named("Ballast".to_owned()).serialize_request(&*self.0);
        Ok(request.and_then(|request| request.pem()).map_err(not_made)?.into_bytes())
    }

    /// As a file has it.
    pub fn pem(&self) -> Zeroizing<Vec<u8>> {
        Zeroizing::new(self.0.serialize_pem().into_bytes())
    }
}

#[derive(Clone, Debug)]
pub struct Order {
    pub identity: Identity,
    /// Further names and IP addresses of a node, for clients that check the one they have called.
    pub addresses: Vec<String>,
    /// Its first second, counted from 1970.
    pub issued: u64,
    pub lifetime: Duration,
    /// See [`crate::Certified::is_renewable`].
    pub is_renewable: bool,
}

impl Order {
    /// For a certificate that only its issuer can renew. A readmission by date goes by `issued`, so
    /// such a certificate must not be dated back.
    pub fn new(identity: Identity, issued: u64, lifetime: Duration) -> Self {
        Self { identity, addresses: Vec::new(), issued, lifetime, is_renewable: false }
    }

    /// For a certificate that renews itself, at the second `now`.
    pub fn renewable(identity: Identity, now: u64) -> Self {
        let issued = now.saturating_sub(BACKDATING_SECONDS);
        Self { is_renewable: true, ..Self::new(identity, issued, RENEWABLE_LIFETIME) }
    }
}

pub struct Authority {
    cluster: ClusterId,
    key: Key,
    certificate: Vec<u8>,
}

impl Authority {
    /// A new one, at the second `now`.
    pub fn new(cluster: ClusterId, key: Key, now: u64) -> Result<Self, CertificateError> {
        let mut params = own_params(&key);
        set_dates(&mut params, now.saturating_sub(DAY), Duration::from_secs(AUTHORITY_DAYS * DAY));
        params.subject_alt_names = vec![uri(cluster_uri(cluster))?];
        let certificate = params.self_signed(&*key.0).map_err(not_made)?.pem().into_bytes();
        Ok(Self { cluster, key, certificate })
    }

    /// The one that [`Self::write`] has left in a folder.
    pub fn read(folder: &Path) -> Result<Self, CertificateError> {
        let no_authority = || CertificateError::NoAuthority(folder.to_owned());
        if folder.join(AUTHORITY_KEY).try_exists().is_ok_and(|exists| !exists) {
            return Err(no_authority());
        }
        let certificate = files::read(folder, TRUST)?.to_vec();
        let key = files::read(folder, AUTHORITY_KEY)?;
        parse(&certificate, TRUST)?;
        pem::private_key(&key).map_err(|error| CertificateError::Pem(AUTHORITY_KEY, error))?;
        Self::from_pem(certificate, &key).ok_or_else(no_authority)
    }

    /// From the texts of its two files; `None` if they are no CA's.
    pub fn from_pem(certificate: Vec<u8>, key: &[u8]) -> Option<Self> {
        Trust::from_pem(&certificate).ok()?;
        let first = parse(&certificate, TRUST).ok()?.swap_remove(0);
        let cluster =
            EndEntityCert::try_from(&first).ok()?.valid_uri_names().find_map(split_uri)?.0;
        Some(Self { cluster, key: Key::from_pem(key).ok()?, certificate })
    }

    /// Its key, for whoever stores it elsewhere than in a folder.
    pub fn key(&self) -> &Key {
        &self.key
    }

    /// A CA with the same key for another cluster.
    pub fn for_cluster(self, cluster: ClusterId, now: u64) -> Result<Self, CertificateError> {
        Self::new(cluster, self.key, now)
    }

    /// Writes it to a folder that has no CA.
    pub fn write(&self, folder: &Path) -> Result<(), CertificateError> {
        if [TRUST, AUTHORITY_KEY].iter().any(|name| folder.join(name).exists()) {
            return Err(CertificateError::AuthorityExists(folder.to_owned()));
        }
        files::make_folder(folder)?;
        files::replace(folder, AUTHORITY_KEY, &self.key.pem())?;
        files::replace(folder, TRUST, &self.certificate)
    }

    /// Puts it in the place of the CA that a folder may have. A crash leaves the folder with the
    /// old CA, with this one, or missing.
    pub fn install(&self, folder: &Path) -> Result<(), CertificateError> {
        files::replace_folder(folder, |draft| self.write(draft))
    }

    /// Deletes the folder of a CA.
    pub fn delete(folder: &Path) -> Result<(), CertificateError> {
        files::remove_folder(folder)
    }

    pub fn fingerprint(&self) -> Fingerprint {
        self.key.fingerprint()
    }

    /// Its certificate as a list of CAs.
    pub fn trust(&self) -> Trust {
        Trust::from_pem(&self.certificate).expect("the certificate was checked or made here")
    }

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
        let files = Files::new(self.certificate.clone(), self.sign(order, &*key.0)?, key.pem());
        files.certified()?;
        Ok(files)
    }

    /// Signs a certificate for the key in a signing request. The caller knows that it is the
    /// sender's.
    pub fn answer(&self, order: &Order, request: &[u8]) -> Result<Vec<u8>, CertificateError> {
        self.sign(order, &PublicKey::in_request(request).ok_or(CertificateError::NoRequest)?)
    }

    fn sign(&self, order: &Order, key: &impl PublicKeyData) -> Result<Vec<u8>, CertificateError> {
        let Order { identity, addresses, issued, lifetime, is_renewable } = order;
        let mut params = named(identity.to_string().chars().take(COMMON_NAME_CHARS).collect());
        set_dates(&mut params, *issued, *lifetime);
        params.use_authority_key_identifier_extension = true;
        params.is_ca = IsCa::ExplicitNoCa;
        params.subject_alt_names = vec![uri(identity.uri(self.cluster))?];
        if *is_renewable {
            params.subject_alt_names.push(uri(RENEWABLE_URI.to_owned())?);
        }
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if identity.role() == Role::Node {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
            params.subject_alt_names.extend(address(identity.name()).ok());
        }
        for text in addresses {
            params.subject_alt_names.push(address(text)?);
        }
        let issuer = Issuer::new(own_params(&self.key), &*self.key.0);
        Ok(params.signed_by(key, &issuer).map_err(not_made)?.pem().into_bytes())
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

/// Bytes of an uncompressed point on P-256.
const POINT_BYTES: usize = 65;

/// The public key in a signing request (PKCS #10). Nothing else that a request says counts: the
/// issuer chooses the names.
struct PublicKey([u8; POINT_BYTES]);

impl PublicKey {
    /// `None` unless `request` is PEM, and has such a key. Does not check its signature.
    ///
    /// All these keys begin with the same bytes, so finding one needs no parser. A sender that
    /// hides a second key in its request gets no more than by asking for that one.
    fn in_request(request: &[u8]) -> Option<Self> {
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

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn a_request_gets_the_issuers_names_and_anything_else_gets_nothing() {
        let new = || Key::generate().unwrap();
        let authority = Authority::new(ClusterId::from_bytes([1; 16]), new(), DAY).unwrap();
        let (identity, lifetime) = ("host/a".parse().unwrap(), Duration::from_secs(DAY));
        let (order, key) = (Order::new(identity, DAY, lifetime), new());
        let request = key.request().unwrap();
        let chain = authority.answer(&order, &request).unwrap();
        let with =
            |key: &Key| Files::new(authority.certificate().to_vec(), chain.clone(), key.pem());
        let certified = with(&key).certified().unwrap();
        assert_eq!((&certified.identity, certified.is_renewable), (&order.identity, false));
        assert_eq!((certified.key, certified.issuer), (key.fingerprint(), authority.fingerprint()));
        assert_eq!(Key::fingerprint_in(&request), Ok(key.fingerprint()));
        assert_matches!(with(&new()).certified(), Err(CertificateError::KeyDiffers(_)));
        let other = Key(Zeroizing::new(KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap()));
        for wrong in [&other.request().unwrap(), &request[..100], &chain, &request.repeat(100)] {
            assert_eq!(authority.answer(&order, wrong), Err(CertificateError::NoRequest));
        }
    }
}
