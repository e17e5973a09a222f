//! Why a request to Vault failed, and what to do.

use reqwest::StatusCode;
use thiserror::Error;

#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum VaultError {
    #[error(
        "the key is encrypted by Vault: add the table [keys.vault] to the node's configuration"
    )]
    NotSet,
    #[error("Vault has not been asked yet")]
    NotAsked,
    #[error("cannot read a token from keys.vault.{setting}: {problem}")]
    NoToken { setting: &'static str, problem: String },
    #[error("Vault does not answer ({0}): check keys.vault.address and keys.vault.ca")]
    Unreachable(String),
    #[error("the response (status {0}) is not a Vault response: check keys.vault.address")]
    NotVault(StatusCode),
    #[error("a standby Vault redirects the request {0}: check `api_addr` on Vault's servers")]
    Redirected(String),
    #[error("Vault is sealed: unseal Vault")]
    Sealed,
    #[error("Vault cannot serve requests ({0}): see `vault status` and Vault's log")]
    Unavailable(String),
    /// Any other status from 400 to 499, with Vault's words. Each call knows the likely causes.
    #[error("Vault rejected the request with status {0} ({1})")]
    Rejected(StatusCode, String),
    #[error(
        "Vault refused the login ({0}): check that keys.vault.role exists in the auth method at \
         keys.vault.auth_mount, and matches this pod's service account, namespace and audience"
    )]
    LoginRefused(String),
    #[error(
        "permission denied by Vault, because the token has expired, was revoked or is wrong: put \
         a valid token into keys.vault.token_file"
    )]
    TokenInvalid,
    #[error("permission denied by Vault: use a valid token whose policy allows `update` on {0}")]
    Denied(String),
    #[error("Vault has no transit engine at {0:?}: correct keys.vault.mount")]
    UnknownMount(String),
    #[error("Vault has no transit key {0:?}: correct keys.vault.key, or restore the key in Vault")]
    UnknownKey(String),
    #[error(
        "Vault cannot decrypt this file ({0}): the file must come from keys.vault.key, in a \
         version that Vault still decrypts"
    )]
    Undecryptable(String),
}

impl VaultError {
    /// Whether each further file would fail in the same way, after a long wait or a login.
    pub fn is_costly_to_repeat(&self) -> bool {
        matches!(
            self,
            Self::Unreachable(_)
                | Self::Redirected(_)
                | Self::LoginRefused(_)
                | Self::TokenInvalid
                | Self::Denied(_)
        )
    }

    /// Whether the error may end by itself, as when Vault or its agent restarts.
    pub fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::NoToken { .. }
                | Self::Unreachable(_)
                | Self::NotVault(_)
                | Self::Redirected(_)
                | Self::Sealed
                | Self::Unavailable(_)
        )
    }
}
