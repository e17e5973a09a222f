//! Has Vault's transit engine decrypt a key's file, by `curl` (docs/decisions/0037-encryption.md).

use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use serde::Deserialize;
use serde_json::json;
use thiserror::Error;
use zeroize::Zeroizing;

use crate::limits::VAULT_ANSWER_BYTES_MAX;

/// Longest wait for Vault, in seconds. The node's other keys are not reread meanwhile.
const VAULT_SECONDS_MAX: u64 = 10;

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

/// Why a file is not decrypted.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum VaultError {
    #[error("Vault has encrypted it: give the node's file the table [keys.vault]")]
    NotSet,
    #[error("Vault has not been asked yet")]
    NotAsked,
    #[error("keys.vault.token_file gives no token: {0}")]
    NoToken(String),
    #[error("Vault does not answer ({0}): check keys.vault.address and keys.vault.ca")]
    Silent(String),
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

/// A value in a file of `curl`'s options.
fn quoted(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
}

impl Vault {
    /// Whether the address is a URL that `curl` takes for Vault's, and for nothing else.
    pub fn has_url(&self) -> bool {
        ["https://", "http://"].iter().any(|scheme| self.address.starts_with(scheme))
    }

    /// The plain text of `ciphertext`, in base64.
    pub fn decrypt(&self, ciphertext: &str) -> Result<Zeroizing<String>, VaultError> {
        let token = std::fs::read_to_string(&self.token_file).map(Zeroizing::new);
        let token = token.map_err(|error| VaultError::NoToken(error.to_string()))?;
        if token.trim().is_empty() || token.trim().contains(char::is_control) {
            return Err(VaultError::NoToken("it must have one line".to_owned()));
        }
        // On the command line, every user of the host could read the token.
        let header = Zeroizing::new(quoted(&format!("X-Vault-Token: {}", token.trim())));
        let body = quoted(&json!({ "ciphertext": ciphertext }).to_string());
        let options = Zeroizing::new(format!("header = {}\ndata-raw = {body}\n", *header));
        let output =
            self.curl(&options).map_err(|error| VaultError::Silent(format!("curl: {error}")))?;
        let said = Zeroizing::new(output.stdout);
        if !output.status.success() {
            return Err(VaultError::Silent(String::from_utf8_lossy(&output.stderr).trim().into()));
        }
        match serde_json::from_slice(&said) {
            Ok(Answer { data: Some(data), .. }) => Ok(Zeroizing::new(data.plaintext)),
            Ok(Answer { errors, .. }) => {
                let words =
                    Vec::from_iter(errors.iter().flat_map(|error| error.split_whitespace()));
                Err(VaultError::Refused(words.join(" ")))
            }
            Err(_) => Err(VaultError::Silent("the answer is not that of a Vault".to_owned())),
        }
    }

    fn curl(&self, options: &str) -> std::io::Result<std::process::Output> {
        let Self { address, key, mount, .. } = self;
        let url = format!("{}/v1/{mount}/decrypt/{key}", address.trim_end_matches('/'));
        let mut curl = Command::new("curl");
        curl.args(["--disable", "--silent", "--show-error", "--globoff", "--noproxy", "*"])
            .args(["--max-time", &VAULT_SECONDS_MAX.to_string()])
            .args(["--max-filesize", &VAULT_ANSWER_BYTES_MAX.to_string()])
            .args(["--config", "-", "--url", &url]);
        if let Some(ca) = &self.ca {
            curl.arg("--cacert").arg(ca);
        }
        let mut curl =
            curl.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        // If it has ended already, its own message says why.
        let _ = curl.stdin.take().expect("it is piped").write_all(options.as_bytes());
        curl.wait_with_output()
    }
}
