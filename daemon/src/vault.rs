//! Has Vault's transit engine decrypt a key's file (docs/decisions/0037-encryption.md).

use std::error::Error;
use std::path::PathBuf;
use std::time::Duration;

use reqwest::header::HeaderValue;
use reqwest::redirect::Policy;
use reqwest::{Certificate, Client};
use serde::Deserialize;
use serde_json::json;
use thiserror::Error;
use zeroize::Zeroizing;

/// Longest wait for Vault. The node's other keys are not reread meanwhile.
const ANSWER_TIME: Duration = Duration::from_secs(10);

/// An answer of Vault, in bytes. One with a key has a few hundred.
const ANSWER_BYTES_MAX: usize = 64 << 10;

/// The table `[keys.vault]`.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Vault {
    /// Such as `https://vault.example.com:8200`.
    pub address: String,
    /// The engine's key.
    pub key: String,
    /// The file of a token that may decrypt with it. It is read for each request.
    pub token_file: PathBuf,
    /// Where the engine is mounted.
    #[serde(default = "transit")]
    pub mount: String,
    /// The file of the CA that Vault's certificate is from, unless the system trusts that.
    pub ca: Option<PathBuf>,
}

fn transit() -> String {
    "transit".to_owned()
}

#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum VaultError {
    #[error("Vault has encrypted it: give the node's file the table [keys.vault]")]
    NotSet,
    #[error("Vault has not been asked yet")]
    NotAsked,
    #[error("keys.vault.token_file gives no token: {0}")]
    NoToken(String),
    #[error("Vault does not answer ({0}): check keys.vault.address and keys.vault.ca")]
    Unreachable(String),
    #[error("Vault refuses ({0}): check that it is unsealed, the token, and keys.vault.key")]
    Refused(String),
}

#[derive(Deserialize)]
struct Answer {
    data: Option<Decrypted>,
    #[serde(default)]
    errors: Vec<String>,
}

#[derive(Deserialize)]
struct Decrypted {
    plaintext: String,
}

impl Vault {
    pub fn has_url(&self) -> bool {
        ["https://", "http://"].iter().any(|scheme| self.address.starts_with(scheme))
    }

    /// The plain text of `ciphertext`, in base64. Blocks, so call it outside any runtime.
    pub fn decrypt(&self, ciphertext: &str) -> Result<Zeroizing<String>, VaultError> {
        let token = self.token()?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| VaultError::Unreachable(error.to_string()))?;
        let body = runtime.block_on(self.post(token, ciphertext));
        // Dropping the runtime would wait for a name lookup that hangs.
        runtime.shutdown_background();
        let body = body.map_err(|error| {
            let causes = std::iter::successors(Some(&*error), |&error| error.source());
            VaultError::Unreachable(causes.last().map_or_default(ToString::to_string))
        })?;
        match serde_json::from_slice(&body) {
            Ok(Answer { data: Some(data), .. }) => Ok(Zeroizing::new(data.plaintext)),
            Ok(Answer { errors, .. }) => {
                let words =
                    Vec::from_iter(errors.iter().flat_map(|error| error.split_whitespace()));
                Err(VaultError::Refused(words.join(" ")))
            }
            Err(_) => Err(VaultError::Unreachable("the answer is not that of a Vault".to_owned())),
        }
    }

    fn token(&self) -> Result<HeaderValue, VaultError> {
        let text = std::fs::read_to_string(&self.token_file).map(Zeroizing::new);
        let text = text.map_err(|error| VaultError::NoToken(error.to_string()))?;
        let line =
            Some(text.trim()).filter(|line| !line.is_empty() && !line.contains(char::is_control));
        let token = line.and_then(|line| HeaderValue::from_str(line).ok());
        let mut token = token.ok_or(VaultError::NoToken("it must have one line".to_owned()))?;
        token.set_sensitive(true);
        Ok(token)
    }

    /// Neither a proxy nor the target of a redirect may see the token.
    fn client(&self) -> Result<Client, Box<dyn Error>> {
        let client = Client::builder().no_proxy().redirect(Policy::none()).timeout(ANSWER_TIME);
        // Only the last case loads the system's CAs, which fails on a system that has none.
        let client = match &self.ca {
            _ if self.address.starts_with("http://") => client.tls_certs_only([]),
            Some(path) => {
                let pem = std::fs::read(path);
                let pem = pem.map_err(|error| format!("{}: {error}", path.display()))?;
                client.tls_certs_only(Certificate::from_pem_bundle(&pem)?)
            }
            None => client,
        };
        Ok(client.build()?)
    }

    /// The body of the answer, whatever its status.
    async fn post(
        &self,
        token: HeaderValue,
        ciphertext: &str,
    ) -> Result<Zeroizing<Vec<u8>>, Box<dyn Error>> {
        let Self { address, key, mount, .. } = self;
        let url = format!("{}/v1/{mount}/decrypt/{key}", address.trim_end_matches('/'));
        let request = self.client()?.post(url).header("X-Vault-Token", token);
        let mut response = request.json(&json!({ "ciphertext": ciphertext })).send().await?;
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
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;

    use super::*;

    /// Asks a server that answers once, with these headers after the status, and this body.
    fn decrypt(head: &str, body: &str) -> Result<String, VaultError> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let name = format!("ballast-vault-{}-{}", std::process::id(), address.port());
        let token_file = std::env::temp_dir().join(name);
        std::fs::write(&token_file, "secret\n").unwrap();
        let reply = format!("HTTP/1.0 {head}\r\n\r\n{body}");
        let server = std::thread::spawn(move || {
            let (mut stream, mut request) = (BufReader::new(listener.accept().unwrap().0), vec![]);
            stream.read_until(b'}', &mut request).unwrap();
            // The client hangs up on an answer that is too long.
            let _ = stream.get_mut().write_all(reply.as_bytes());
            String::from_utf8(request).unwrap()
        });
        let (address, key) = (format!("http://{address}/"), "ballast".to_owned());
        let vault = Vault { address, key, token_file, mount: transit(), ca: None };
        let answer = vault.decrypt("vault:v1:abc").map(|text| text.to_string());
        std::fs::remove_file(vault.token_file).unwrap();
        let request = server.join().unwrap();
        assert!(request.starts_with("POST /v1/transit/decrypt/ballast "), "{request}");
        assert!(request.contains("x-vault-token: secret\r\n"), "{request}");
        assert!(request.ends_with(r#"{"ciphertext":"vault:v1:abc"}"#), "{request}");
        answer
    }

    #[test]
    fn the_answer_is_a_key_or_vaults_own_errors() {
        assert_eq!(decrypt("200 OK", r#"{"data": {"plaintext": "a2V5"}}"#).unwrap(), "a2V5");
        let denied = decrypt("403 -", r#"{"errors": ["permission\n denied"]}"#);
        assert_eq!(denied, Err(VaultError::Refused("permission denied".to_owned())));
    }

    #[test]
    fn a_redirect_is_not_followed_and_a_long_answer_not_read() {
        let moved = decrypt("307 -\r\nLocation: /elsewhere", "");
        assert_matches!(moved, Err(VaultError::Unreachable(why)) if why.contains("not that of a"));
        let long = decrypt("200 OK", &" ".repeat(ANSWER_BYTES_MAX + 1));
        assert_matches!(long, Err(VaultError::Unreachable(why)) if why.contains("more than"));
    }
}
