//! One program's certificate and the CAs that it trusts, as they are now.
//!
//! New files replace the old ones only if they fit together and name the same identity, so a
//! renewal that is half done changes nothing. Open connections are never touched.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};

use rustls::client::Resumption;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::time_provider::TimeProvider;
use rustls::{ClientConfig, ServerConfig, SupportedCipherSuite, Tls13CipherSuite};
use webpki::{EndEntityCert, KeyUsage};

use crate::files::{CHAIN, CertificateError, Files, KEY};
use crate::fingerprint::Fingerprint;
use crate::identity::{Certified, Identity, Role};
use crate::pem;
use crate::trust::Trust;
use crate::verifier::{self, Verifier};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Profile {
    /// Both ends keep their TLS library: between nodes, and for administration.
    General,
    /// The client may hand the connection to its kernel, which takes nothing but data.
    Host,
}

/// A program's certificate, key and CAs.
pub struct Certificates {
    folder: Option<PathBuf>,
    provider: CryptoProvider,
    state: Mutex<State>,
}

struct State {
    files: Files,
    loaded: Loaded,
    /// Why the newest files were not taken.
    problem: Option<CertificateError>,
}

struct Loaded {
    own: Certified,
    general: Configs,
    host: Configs,
}

#[derive(Clone)]
pub(crate) struct Configs {
    pub(crate) client: Arc<ClientConfig>,
    pub(crate) server: Arc<ServerConfig>,
    pub(crate) verifier: Arc<Verifier>,
}

impl fmt::Debug for Certificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Certificates").field(&self.folder).field(&self.own()).finish()
    }
}

impl Files {
    /// What the certificate says, if the three fit together. Its dates do not matter.
    pub fn certified(&self) -> Result<Certified, CertificateError> {
        Ok(Certificates::of(self.clone())?.own())
    }
}

impl Certificates {
    /// Those in a folder, which [`Self::reread`] follows.
    pub fn open(folder: &Path) -> Result<Arc<Self>, CertificateError> {
        let read = Self::of(Files::read(folder)?)?;
        // Helpers that the program starts run in other working directories.
        let folder = std::path::absolute(folder).unwrap_or_else(|_| folder.to_owned());
        Ok(Arc::new(Self { folder: Some(folder), ..read }))
    }

    pub fn of(files: Files) -> Result<Self, CertificateError> {
        Self::new(files, aws_lc_rs::default_provider())
    }

    /// The same. The simulator has a `provider` whose randomness follows from its seed.
    pub fn new(files: Files, provider: CryptoProvider) -> Result<Self, CertificateError> {
        let loaded = Loaded::of(&files, &provider)?;
        let state = Mutex::new(State { files, loaded, problem: None });
        Ok(Self { folder: None, provider, state })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn folder(&self) -> Option<&Path> {
        self.folder.as_deref()
    }

    /// What the certificate in use says.
    pub fn own(&self) -> Certified {
        self.state().loaded.own.clone()
    }

    /// The CAs in use, in the order of their file.
    pub fn trusted(&self) -> Vec<Fingerprint> {
        self.state().loaded.general.verifier.anchors.iter().map(Fingerprint::of_anchor).collect()
    }

    /// Why the newest files are not in use, if they are not.
    pub fn problem(&self) -> Option<CertificateError> {
        self.state().problem.clone()
    }

    /// Takes the folder's files if they have changed and fit. Returns whether it has.
    pub fn reread(&self) -> bool {
        self.folder().is_some_and(|folder| self.renew(Files::read(folder)))
    }

    /// [`Self::reread`] for a server, which keeps a certificate that has begun at the second `now`
    /// until the new one has too. Other programs' TLS libraries check a server's dates.
    pub fn reread_at(&self, now: u64) -> bool {
        let has_begun = self.own().issued <= now;
        let begun = |files: Files| match files.certified()?.issued {
            issued if issued > now && has_begun => Err(CertificateError::NotBegun(issued)),
            _ => Ok(files),
        };
        self.folder().is_some_and(|folder| self.renew(Files::read(folder).and_then(begun)))
    }

    /// Uses these files for new connections if they are new and fit. Returns whether it does.
    pub fn renew(&self, files: Result<Files, CertificateError>) -> bool {
        let renewed = files.and_then(|files| {
            if files == self.state().files {
                return Ok(None);
            }
            let (loaded, own) = (Loaded::of(&files, &self.provider)?, self.own());
            // A node's pools bind it to its cluster. A client follows its files, as it follows
            // those of its endpoints.
            let may_move = own.identity.role() != Role::Node;
            if own.identity == loaded.own.identity
                && (may_move || own.cluster == loaded.own.cluster)
            {
                return Ok(Some(State { files, loaded, problem: None }));
            }
            let uri = |certified: &Certified| Identity::uri(&certified.identity, certified.cluster);
            Err(CertificateError::OtherIdentity { own: uri(&own), new: uri(&loaded.own) })
        });
        let mut state = self.state();
        match renewed {
            Ok(Some(new)) => {
                *state = new;
                true
            }
            kept => {
                state.problem = kept.err();
                false
            }
        }
    }

    pub(crate) fn configs(&self, profile: Profile) -> Configs {
        let loaded = &self.state().loaded;
        match profile {
            Profile::General => loaded.general.clone(),
            Profile::Host => loaded.host.clone(),
        }
    }
}

pub(crate) fn parse(
    text: &[u8],
    file: &'static str,
) -> Result<Vec<CertificateDer<'static>>, CertificateError> {
    pem::certificates(text).map_err(|error| CertificateError::Pem(file, error))
}

/// Moves the key's own certificate to the front, because people join files in any order.
fn put_leaf_first(
    chain: &mut [CertificateDer<'_>],
    key: &PrivateKeyDer<'_>,
    provider: &CryptoProvider,
) -> Option<()> {
    let key = provider.key_provider.load_private_key(key.clone_key()).ok()?;
    let public = key.public_key()?;
    let is_leaf = |certificate: &CertificateDer<'_>| {
        EndEntityCert::try_from(certificate)
            .is_ok_and(|parsed| *parsed.subject_public_key_info() == *public)
    };
    let leaf = chain.iter().position(is_leaf)?;
    chain[..=leaf].rotate_right(1);
    Some(())
}

impl Loaded {
    fn of(files: &Files, provider: &CryptoProvider) -> Result<Self, CertificateError> {
        let unproven = |why: verifier::Unproven| CertificateError::Unproven(why.to_string());
        let anchors = Trust::from_pem(&files.trust)?.anchors();
        let mut chain = parse(&files.chain, CHAIN)?;
        let key =
            pem::private_key(&files.key).map_err(|error| CertificateError::Pem(KEY, error))?;
        // Without such a certificate, the checks below say what is wrong.
        put_leaf_first(&mut chain, &key, provider);
        let own = verifier::read(&chain[0]).map_err(unproven)?;
        let algorithms = provider.signature_verification_algorithms;
        let verifier = Arc::new(Verifier { cluster: own.cluster, anchors, algorithms });
        let serves = (own.identity.role() == Role::Node).then_some(KeyUsage::server_auth());
        let verify = |usage| verifier.verify(&chain[0], &chain[1..], usage).map_err(unproven);
        serves.map(verify).transpose()?;
        let own = verify(KeyUsage::client_auth())?;
        let pair = CertifiedKey::from_der(chain, key, provider);
        let pair = pair.map_err(|error| CertificateError::KeyDiffers(error.to_string()))?;
        let pair = Arc::new(SingleCertAndKey::from(pair));
        let [general, host] = [Profile::General, Profile::Host]
            .map(|profile| configs(profile, provider, &verifier, &pair));
        Ok(Self { own, general, host })
    }
}

/// AES-128-GCM without key updates, which a kernel would take for damage. The stream bounds what
/// the one key protects.
static WITHOUT_UPDATES: LazyLock<Tls13CipherSuite> = LazyLock::new(|| {
    let usual = aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256.tls13().expect("it is of 1.3");
    let common = rustls::crypto::CipherSuiteCommon {
        suite: usual.common.suite,
        hash_provider: usual.common.hash_provider,
        confidentiality_limit: u64::MAX,
    };
    Tls13CipherSuite { common, ..*usual }
});

/// rustls asks for the time, and only tickets and the usual verifiers would use it.
#[derive(Debug)]
struct NoClock;

impl TimeProvider for NoClock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(std::time::Duration::ZERO))
    }
}

/// Without tickets: a resumed session would outlive the removal of its CA.
fn configs(
    profile: Profile,
    provider: &CryptoProvider,
    verifier: &Arc<Verifier>,
    pair: &Arc<SingleCertAndKey>,
) -> Configs {
    use aws_lc_rs::cipher_suite::{TLS13_AES_128_GCM_SHA256, TLS13_AES_256_GCM_SHA384};
    let cipher_suites = match profile {
        Profile::General => vec![TLS13_AES_128_GCM_SHA256, TLS13_AES_256_GCM_SHA384],
        Profile::Host => vec![SupportedCipherSuite::Tls13(&WITHOUT_UPDATES)],
    };
    let provider = Arc::new(CryptoProvider { cipher_suites, ..provider.clone() });
    let versions = [&rustls::version::TLS13];
    let mut client = ClientConfig::builder_with_details(provider.clone(), Arc::new(NoClock))
        .with_protocol_versions(&versions)
        .expect("the suites are of 1.3")
        .dangerous()
        .with_custom_certificate_verifier(verifier.clone())
        .with_client_cert_resolver(pair.clone());
    (client.resumption, client.enable_sni) = (Resumption::disabled(), false);
    client.enable_secret_extraction = profile == Profile::Host;
    let mut server = ServerConfig::builder_with_details(provider, Arc::new(NoClock))
        .with_protocol_versions(&versions)
        .expect("the suites are of 1.3")
        .with_client_cert_verifier(verifier.clone())
        .with_cert_resolver(pair.clone());
    (server.session_storage, server.send_tls13_tickets) = (Arc::new(NoServerSessionStorage {}), 0);
    if profile == Profile::General {
        // gRPC's own libraries insist on it.
        server.alpn_protocols = vec![b"h2".to_vec()];
    }
    Configs { client: Arc::new(client), server: Arc::new(server), verifier: verifier.clone() }
}
