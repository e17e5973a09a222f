//! One request to Vault: HTTP, TLS and a standby's redirect.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderValue, LOCATION};
use reqwest::redirect::Policy;
use reqwest::{Client, Response, StatusCode, Url};
use serde::Deserialize;
use zeroize::Zeroizing;

use super::{Secret, Vault, VaultError, verifier};

/// Longest wait for one answer of Vault. The node's other keys are not reread meanwhile.
const ANSWER_TIME: Duration = Duration::from_secs(10);

/// An answer of Vault, in bytes. One with a key has a few hundred.
const ANSWER_BYTES_MAX: usize = 64 << 10;

/// Vault's own words in an error, in characters. A node's report has them once for each file.
const WORDS_CHARS_MAX: usize = 300;

/// Redirects of one request. A standby needs one, and a failover at that moment another.
const REDIRECTS_MAX: usize = 3;

type Body = Zeroizing<Vec<u8>>;

#[derive(Deserialize)]
struct Refusal {
    errors: Vec<String>,
}

/// Posts `fields` as a JSON object, and returns the body of a successful answer.
pub fn post(
    vault: &Vault,
    path: &str,
    token: Option<&Secret>,
    fields: &[(&str, &str)],
) -> Result<Body, VaultError> {
    let url = format!("{}/v1/{path}", vault.address.trim_end_matches('/'));
    let url = Url::parse(&url).map_err(|error| VaultError::Unreachable(error.to_string()))?;
    let mut headers = HeaderMap::new();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    if let Some(token) = token {
        let value = HeaderValue::from_maybe_shared(Bytes::from_owner(token.clone()));
        // A file's token has been checked, so only the answer to a login can be at fault.
        let mut value = value.map_err(|_| VaultError::NotVault(StatusCode::OK))?;
        value.set_sensitive(true);
        headers.insert("x-vault-token", value);
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| VaultError::Unreachable(error.to_string()))?;
    let answer = runtime.block_on(follow(url, vault.ca.as_deref(), &headers, &json(fields)));
    // Dropping the runtime would wait for a name lookup that hangs.
    runtime.shutdown_background();
    answer
}

/// The bytes are wiped when their last clone is dropped.
fn json(fields: &[(&str, &str)]) -> Bytes {
    // Growing would leave a copy of a secret behind. An escaped byte takes at most six.
    let bytes: usize = fields.iter().map(|(name, value)| name.len() + value.len() + 1).sum();
    let mut body = Zeroizing::new(Vec::<u8>::with_capacity(6 * bytes + 2));
    let object: BTreeMap<&str, &str> = fields.iter().copied().collect();
    serde_json::to_writer(&mut *body, &object).expect("texts can be written to memory");
    Bytes::from_owner(body)
}

async fn follow(
    mut url: Url,
    ca: Option<&Path>,
    headers: &HeaderMap,
    body: &Bytes,
) -> Result<Body, VaultError> {
    for redirects in 0..=REDIRECTS_MAX {
        let failed = |error: Box<dyn Error>| {
            let causes = std::iter::successors(Some(&*error), |&error| error.source());
            let cause = causes.last().map_or_default(ToString::to_string);
            let origin = url.origin().ascii_serialization();
            match redirects {
                0 => VaultError::Unreachable(cause),
                _ => VaultError::Redirected(format!("to {origin}, which fails ({cause})")),
            }
        };
        let request = client(&url, ca).map_err(failed)?.post(url.clone());
        let response = request.headers(headers.clone()).body(body.clone()).send().await;
        let response = response.map_err(|error| failed(error.into()))?;
        let status = response.status();
        if status != StatusCode::TEMPORARY_REDIRECT {
            let answer = read(response).await.map_err(failed)?;
            return if status.is_success() { Ok(answer) } else { Err(refusal(status, &answer)) };
        }
        url = target(&url, response.headers())?;
    }
    Err(VaultError::Redirected(format!("more than {REDIRECTS_MAX} times")))
}

/// A proxy must not see the token, and [`target`] must see each redirect.
fn client(url: &Url, ca: Option<&Path>) -> Result<Client, Box<dyn Error>> {
    let client = Client::builder().no_proxy().redirect(Policy::none()).timeout(ANSWER_TIME);
    // Only the last case loads the system's CAs, which fails on a system that has none.
    let client = match ca {
        _ if url.scheme() == "http" => client.tls_certs_only([]),
        Some(path) => {
            let pem = std::fs::read(path);
            let pem = pem.map_err(|error| format!("{}: {error}", path.display()))?;
            let config = verifier::client_config(&pem);
            client.tls_backend_preconfigured(
                config.map_err(|error| format!("{}: {error}", path.display()))?,
            )
        }
        None => client,
    };
    Ok(client.build()?)
}

/// Where a redirect leads, unless the token would travel there with less protection.
fn target(from: &Url, headers: &HeaderMap) -> Result<Url, VaultError> {
    let to = headers.get(LOCATION).and_then(|location| from.join(location.to_str().ok()?).ok());
    match to {
        Some(to) if to.scheme() == "https" || to.scheme() == from.scheme() => Ok(to),
        Some(to) => {
            let origin = to.origin().ascii_serialization();
            Err(VaultError::Redirected(format!("to {origin}, which is not https")))
        }
        None => Err(VaultError::Redirected("to no valid address".to_owned())),
    }
}

async fn read(mut response: Response) -> Result<Body, Box<dyn Error>> {
    // The buffer never grows, which would leave a copy of the key behind.
    let mut body = Zeroizing::new(Vec::with_capacity(ANSWER_BYTES_MAX));
    while let Some(chunk) = response.chunk().await? {
        if body.len() + chunk.len() > ANSWER_BYTES_MAX {
            return Err(format!("the answer has more than {ANSWER_BYTES_MAX} bytes").into());
        }
        body.extend_from_slice(&chunk);
    }
    Ok(body)
}

fn refusal(status: StatusCode, body: &[u8]) -> VaultError {
    let Ok(Refusal { errors }) = serde_json::from_slice::<Refusal>(body) else {
        return VaultError::NotVault(status);
    };
    let words = Vec::from_iter(errors.iter().flat_map(|error| error.split_whitespace()));
    let words: String = words.join(" ").chars().take(WORDS_CHARS_MAX).collect();
    match status.as_u16() {
        503 if words.contains("sealed") => VaultError::Sealed,
        // 412: a standby has not caught up yet. 429: a rate limit.
        412 | 429 | 500.. => VaultError::Unavailable(words),
        400..500 => VaultError::Rejected(status, words),
        _ => VaultError::NotVault(status),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::sync::Arc;

    use rcgen::{
        BasicConstraints, Certificate, CertificateParams, CustomExtension, DnType,
        ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, SanType, date_time_ymd,
    };
    use rustls::crypto::aws_lc_rs::default_provider;
    use rustls::crypto::aws_lc_rs::sign::any_supported_type;
    use rustls::pki_types::PrivateKeyDer;
    use rustls::sign::{CertifiedKey, SingleCertAndKey};
    use rustls::version::{TLS12, TLS13};
    use rustls::{ServerConfig, SupportedProtocolVersion};

    use super::*;
    use crate::vault::mock::{HOST, Server, reply, table};

    /// Posts with a CA file that has the text `trusted`.
    fn ask(server: &Server, trusted: &str) -> Result<String, VaultError> {
        let ca = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(ca.path(), trusted).unwrap();
        let vault = Vault { ca: Some(ca.path().to_owned()), ..table(&format!("{}/", server.url)) };
        let token = Zeroizing::new("secret".to_owned());
        let body = post(&vault, "path", Some(&token), &[("name", "value")])?;
        Ok(String::from_utf8(body.to_vec()).unwrap())
    }

    fn active(tls: Option<ServerConfig>) -> Server {
        Server::start(tls, |_| reply("200 -", "answer"))
    }

    fn standby(tls: Option<ServerConfig>, status: u16, to: &Server) -> Server {
        let head = format!("{status} -\r\nLocation: {}/v1/path", to.url);
        Server::start(tls, move |_| reply(&head, ""))
    }

    fn showing(
        shown: &Certificate,
        key: &KeyPair,
        version: &'static SupportedProtocolVersion,
    ) -> ServerConfig {
        let key = any_supported_type(&PrivateKeyDer::Pkcs8(key.serialize_der().into()));
        let pair = CertifiedKey::new(vec![shown.der().clone()], key.unwrap());
        ServerConfig::builder_with_provider(Arc::new(default_provider()))
            .with_protocol_versions(&[version])
            .unwrap()
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(pair)))
    }

    /// A server's side of TLS with a new certificate, and that certificate.
    fn self_signed() -> (ServerConfig, String) {
        let key = KeyPair::generate().unwrap();
        let certificate = params(|_| {}).self_signed(&key).unwrap();
        (showing(&certificate, &key, &TLS13), certificate.pem())
    }

    /// A CA certificate for [`HOST`], like that of `openssl req -x509`, after `change`.
    fn params(change: impl FnOnce(&mut CertificateParams)) -> CertificateParams {
        let mut params = CertificateParams::new([HOST.to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        change(&mut params);
        params
    }

    /// Checks in both versions of TLS that a server with `shown` and `key` is asked, or else that
    /// the error has the words of `rejection` and the server never sees the token.
    fn check(shown: &Certificate, key: &KeyPair, trusted: &str, rejection: Option<&str>) {
        for version in [&TLS12, &TLS13] {
            let server = active(Some(showing(shown, key, version)));
            let answer = ask(&server, trusted);
            let Some(words) = rejection else {
                assert_eq!(answer.as_deref(), Ok("answer"));
                continue;
            };
            assert_matches!(answer, Err(VaultError::Unreachable(why)) if why.contains(words));
            assert!(server.requests().is_empty());
        }
    }

    fn check_pinned(rejection: Option<&str>, change: impl FnOnce(&mut CertificateParams)) {
        let key = KeyPair::generate().unwrap();
        let certificate = params(change).self_signed(&key).unwrap();
        check(&certificate, &key, &certificate.pem(), rejection);
    }

    #[test]
    fn a_certificate_may_be_its_own_ca_file() {
        check_pinned(None, |_| {});
        check_pinned(None, |params| params.is_ca = IsCa::NoCa);
        check_pinned(None, |params| {
            params.subject_alt_names.clear();
            params.distinguished_name.push(DnType::CommonName, HOST);
        });
        check_pinned(None, |params| {
            params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        });
    }

    #[test]
    fn a_pinned_certificate_must_be_within_its_dates_and_name_the_host() {
        check_pinned(Some("expired"), |params| params.not_after = date_time_ymd(2001, 1, 1));
        check_pinned(Some("not valid yet"), |params| params.not_before = date_time_ymd(4000, 1, 1));
        check_pinned(Some("not valid for name"), |params| params.subject_alt_names.clear());
        check_pinned(Some("not valid for name"), |params| {
            params.subject_alt_names = vec![SanType::DnsName("other.example".try_into().unwrap())];
            params.distinguished_name.push(DnType::CommonName, HOST);
        });
    }

    #[test]
    fn a_pinned_certificate_must_be_meant_for_a_server() {
        let wrong = Some("InvalidPurpose");
        check_pinned(wrong, |params| params.key_usages = vec![KeyUsagePurpose::KeyCertSign]);
        check_pinned(wrong, |params| {
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        });
        let netscape_client =
            CustomExtension::from_oid_content(&[2, 16, 840, 1, 113_730, 1, 1], vec![3, 2, 7, 0x80]);
        check_pinned(wrong, |params| params.custom_extensions = vec![netscape_client]);
        let mut unknown = CustomExtension::from_oid_content(&[2, 999, 1], vec![5, 0]);
        unknown.set_criticality(true);
        check_pinned(Some("Critical"), |params| params.custom_extensions = vec![unknown]);
    }

    #[test]
    fn a_pin_needs_the_same_bytes_and_the_private_key() {
        let [key, other_key] = [(); 2].map(|()| KeyPair::generate().unwrap());
        let pinned = params(|_| {}).self_signed(&key).unwrap();
        let renewed = params(|params| params.not_after = date_time_ymd(4000, 1, 1));
        let renewed = renewed.self_signed(&key).unwrap();
        check(&pinned, &other_key, &pinned.pem(), Some("BadSignature"));
        check(&renewed, &key, &pinned.pem(), Some("CaUsedAsEndEntity"));
        check(&renewed, &key, &(pinned.pem() + &renewed.pem()), None);
    }

    #[test]
    fn any_other_certificate_needs_an_issuer_in_the_file() {
        let [key, ca_key] = [(); 2].map(|()| KeyPair::generate().unwrap());
        let ca = params(|params| params.distinguished_name.push(DnType::CommonName, "CA"));
        let trusted = ca.self_signed(&ca_key).unwrap().pem();
        let issuer = Issuer::new(ca, ca_key);
        let mut server = params(|params| params.is_ca = IsCa::NoCa);
        check(&server.signed_by(&key, &issuer).unwrap(), &key, &trusted, None);
        check(&server.self_signed(&key).unwrap(), &key, &trusted, Some("UnknownIssuer"));
        server.subject_alt_names.clear();
        server.distinguished_name.push(DnType::CommonName, HOST);
        let unnamed = server.signed_by(&key, &issuer).unwrap();
        check(&unnamed, &key, &trusted, Some("not valid for name"));
    }

    #[test]
    fn a_standbys_redirect_is_followed_with_the_token_and_the_body() {
        let (tls, trusted) = self_signed();
        for (first, second) in [(false, false), (false, true), (true, true)] {
            let active = active(second.then(|| tls.clone()));
            let standby = standby(first.then(|| tls.clone()), 307, &active);
            assert_eq!(ask(&standby, &trusted).as_deref(), Ok("answer"));
            let request = active.requests().concat();
            assert!(request.starts_with("POST /v1/path "), "{request}");
            assert!(request.contains("x-vault-token: secret\r\n"), "{request}");
            assert!(request.ends_with(r#"{"name":"value"}"#), "{request}");
        }
    }

    #[test]
    fn the_token_follows_no_other_redirect() {
        let ((tls, trusted), (untrusted, _)) = (self_signed(), self_signed());
        let others = [301, 302, 303, 308].map(|status| (status, Some(tls.clone()), "not a Vault"));
        let unprotected = [(307, None, "is not https"), (307, Some(untrusted), "which fails")];
        for (status, target, words) in others.into_iter().chain(unprotected) {
            let active = active(target);
            let error = ask(&standby(Some(tls.clone()), status, &active), &trusted).unwrap_err();
            assert!(error.to_string().contains(words), "{status}: {error}");
            assert!(active.requests().is_empty());
        }
    }

    #[test]
    fn redirects_and_answers_have_limits() {
        let circle = Server::start(None, |_| reply("307 -\r\nLocation: /v1/path", ""));
        assert_matches!(ask(&circle, ""), Err(VaultError::Redirected(_)));
        assert_eq!(circle.requests().len(), 1 + REDIRECTS_MAX);
        let long = Server::start(None, |_| reply("200 -", &" ".repeat(ANSWER_BYTES_MAX + 1)));
        let answer = ask(&long, "");
        assert_matches!(answer, Err(VaultError::Unreachable(why)) if why.contains("more than"));
    }
}
