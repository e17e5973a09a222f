//! The calls of Vault's API that a node uses. Each blocks, so call them outside any runtime.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use reqwest::StatusCode;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use zeroize::Zeroizing;

use super::transport::post;
use super::{Secret, Vault, VaultError};

const AUTH_MOUNT: &str = "kubernetes";
const JWT_FILE: &str = "/var/run/secrets/kubernetes.io/serviceaccount/token";

/// The file of a token, in bytes. A service account's token has about a thousand.
const TOKEN_BYTES_MAX: usize = 16 << 10;

/// What a login or a renewal grants.
#[derive(Deserialize)]
pub struct Grant {
    #[serde(deserialize_with = "secret")]
    pub client_token: Secret,
    /// In seconds. 0 for a token that never ends, and in a token's last second.
    pub lease_duration: u64,
    pub renewable: bool,
}

#[derive(Deserialize)]
struct Granted {
    auth: Grant,
}

#[derive(Deserialize)]
struct Decrypted {
    data: Plaintext,
}

#[derive(Deserialize)]
struct Plaintext {
    #[serde(deserialize_with = "secret")]
    plaintext: Secret,
}

fn secret<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Secret, D::Error> {
    String::deserialize(deserializer).map(Zeroizing::new)
}

/// Drops the parser's message, which may quote a secret.
fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, VaultError> {
    serde_json::from_slice(body).map_err(|_| VaultError::NotVault(StatusCode::OK))
}

/// Reads the file that `setting` names.
pub fn read_token(setting: &'static str, path: &Path) -> Result<Secret, VaultError> {
    let failed = |problem: &str| VaultError::NoToken {
        setting,
        problem: format!("{}: {problem}", path.display()),
    };
    // The buffer never grows, which would leave a copy of the token behind.
    let mut text = Zeroizing::new(String::with_capacity(TOKEN_BYTES_MAX));
    File::open(path)
        .and_then(|file| file.take(TOKEN_BYTES_MAX as u64).read_to_string(&mut text))
        .map_err(|error| failed(&error.to_string()))?;
    match text.trim() {
        _ if text.len() == TOKEN_BYTES_MAX => Err(failed("the file is too large for a token")),
        line if line.is_empty() || line.contains(char::is_control) => {
            Err(failed("the file must have exactly one line"))
        }
        line => Ok(Zeroizing::new(line.to_owned())),
    }
}

pub fn log_in(vault: &Vault, role: &str) -> Result<Grant, VaultError> {
    let jwt = read_token("jwt_file", vault.jwt_file.as_deref().unwrap_or(Path::new(JWT_FILE)))?;
    let path = format!("auth/{}/login", vault.auth_mount.as_deref().unwrap_or(AUTH_MOUNT));
    match post(vault, &path, None, &[("role", role), ("jwt", jwt.as_str())]) {
        Err(VaultError::Rejected(_, words)) => Err(VaultError::LoginRefused(words)),
        body => Ok(parse::<Granted>(&body?)?.auth),
    }
}

pub fn renew(vault: &Vault, token: &Secret) -> Result<Grant, VaultError> {
    let body = post(vault, "auth/token/renew-self", Some(token), &[])?;
    Ok(parse::<Granted>(&body)?.auth)
}

pub fn revoke(vault: &Vault, token: &Secret) -> Result<(), VaultError> {
    post(vault, "auth/token/revoke-self", Some(token), &[]).map(drop)
}

/// The plain text of `ciphertext`, in base64.
pub fn decrypt(vault: &Vault, token: &Secret, ciphertext: &str) -> Result<Secret, VaultError> {
    let path = format!("{}/decrypt/{}", vault.mount, vault.key);
    match post(vault, &path, Some(token), &[("ciphertext", ciphertext)]) {
        // Vault has no error codes, so only its words tell apart the causes of one status.
        Err(VaultError::Rejected(status, words)) => Err(match status {
            StatusCode::FORBIDDEN if words.contains("invalid token") => VaultError::TokenInvalid,
            StatusCode::FORBIDDEN => VaultError::Denied(path),
            StatusCode::NOT_FOUND => VaultError::UnknownMount(vault.mount.clone()),
            _ if words.contains("key not found") => VaultError::UnknownKey(vault.key.clone()),
            StatusCode::BAD_REQUEST => VaultError::Undecryptable(words),
            _ => VaultError::Rejected(status, words),
        }),
        body => Ok(parse::<Decrypted>(&body?)?.data.plaintext),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vault::mock::{Server, refusal, reply, table};

    #[test]
    fn an_error_names_its_one_cause() {
        let token = Zeroizing::new("secret".to_owned());
        for (answer, words) in [
            (refusal(503, "Vault is sealed"), "unseal Vault"),
            (refusal(503, "no active\n Vault"), "cannot serve requests (no active Vault)"),
            (refusal(429, "rate limit quota exceeded"), "cannot serve requests"),
            (refusal(403, "permission denied"), "`update` on transit/decrypt/ballast"),
            (refusal(403, "* permission denied\n\t* invalid token"), "put a valid token"),
            (refusal(404, "no handler for route"), "correct keys.vault.mount"),
            (refusal(400, "encryption key not found"), "no transit key \"ballast\""),
            (refusal(400, "message authentication failed"), "cannot decrypt this file"),
            (reply("502 -", "<html>"), "not a Vault response"),
            (reply("200 -", "{}"), "not a Vault response"),
        ] {
            let server = Server::start(None, move |_| answer.clone());
            let error = decrypt(&table(&server.url), &token, "vault:v1:abc").unwrap_err();
            assert!(error.to_string().contains(words), "{error}");
        }
    }

    #[test]
    fn a_file_holds_one_token() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |text: &str| {
            std::fs::write(file.path(), text).unwrap();
            read_token("token_file", file.path())
        };
        assert_eq!(read(" secret\r\n").unwrap().as_str(), "secret");
        for text in ["\n", "secret\nsecret", &"secret".repeat(TOKEN_BYTES_MAX)] {
            let error = read(text).unwrap_err().to_string();
            assert!(error.contains("keys.vault.token_file") && !error.contains("secret"));
        }
    }
}
