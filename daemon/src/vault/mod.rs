//! Decrypts key files with Vault's transit engine, and keeps a token for that
//! (docs/internals/security.md).

mod calls;
mod error;
#[cfg(test)]
pub mod mock;
mod session;
mod transport;
mod verifier;

use std::path::PathBuf;

use serde::Deserialize;
use zeroize::Zeroizing;

pub use error::VaultError;
pub use session::{Clock, RECHECK_PERIOD, Session};

type Secret = Zeroizing<String>;

/// The table `[keys.vault]`.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Vault {
    /// Such as `https://vault.example.com:8200`.
    pub address: String,
    /// The engine's key.
    pub key: String,
    /// Where the engine is mounted.
    #[serde(default = "transit")]
    pub mount: String,
    /// The file of a token that may decrypt with the key.
    pub token_file: Option<PathBuf>,
    /// Instead of `token_file`: a role of Vault's Kubernetes auth method.
    pub role: Option<String>,
    /// With `role`: where the auth method is mounted.
    pub auth_mount: Option<String>,
    /// With `role`: the file of the service account's token.
    pub jwt_file: Option<PathBuf>,
    /// The file of Vault's CA or of its own certificate, unless the system trusts the CA.
    pub ca: Option<PathBuf>,
}

fn transit() -> String {
    "transit".to_owned()
}

impl Vault {
    /// The first setting that is wrong, and what is wrong with the setting.
    pub fn mistake(&self) -> Option<(&'static str, &'static str)> {
        const NEEDS_ROLE: &str = "is valid only with `role`, but the table has `token_file`: \
            remove the setting";
        if !["https://", "http://"].iter().any(|scheme| self.address.starts_with(scheme)) {
            return Some(("keys.vault.address", "is not a URL: write https://HOST:8200"));
        }
        Some(match (&self.token_file, self.role.as_deref()) {
            (None, None) => (
                "keys.vault",
                "has neither `token_file` nor `role`: give the file of a token, or a role of \
                 Vault's Kubernetes auth method",
            ),
            (Some(_), Some(_)) => {
                ("keys.vault.role", "cannot be combined with `token_file`: keep one or the other")
            }
            (None, Some("")) => {
                ("keys.vault.role", "is empty: name a role of Vault's Kubernetes auth method")
            }
            (Some(_), None) if self.auth_mount.is_some() => ("keys.vault.auth_mount", NEEDS_ROLE),
            (Some(_), None) if self.jwt_file.is_some() => ("keys.vault.jwt_file", NEEDS_ROLE),
            _ => return None,
        })
    }

    pub fn paths_mut(&mut self) -> impl Iterator<Item = &mut PathBuf> {
        self.ca.iter_mut().chain(&mut self.token_file).chain(&mut self.jwt_file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_has_either_a_token_or_a_role() {
        for (lines, wrong) in [
            ("token_file = 't'", None),
            ("role = 'r'", None),
            ("role = 'r'\nauth_mount = 'm'\njwt_file = 'j'", None),
            ("", Some("keys.vault")),
            ("jwt_file = 'j'", Some("keys.vault")),
            ("role = ''", Some("keys.vault.role")),
            ("token_file = 't'\nrole = 'r'", Some("keys.vault.role")),
            ("token_file = 't'\nauth_mount = 'm'", Some("keys.vault.auth_mount")),
            ("token_file = 't'\njwt_file = 'j'", Some("keys.vault.jwt_file")),
        ] {
            let text = format!("address = 'https://127.0.0.1'\nkey = 'k'\n{lines}");
            let vault: Vault = toml::from_str(&text).unwrap();
            assert_eq!(vault.mistake().map(|(setting, _)| setting), wrong, "{lines}");
        }
    }
}
