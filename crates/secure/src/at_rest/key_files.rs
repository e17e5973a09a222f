//! A folder of wrapping keys: one file `NAME.VERSION` for each. Never talks to Vault.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "only programs use it: a node is handed what they have read"
)]

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use ballast_block::KeyId;
use ballast_block::key::is_key_name;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use thiserror::Error;
use zeroize::Zeroizing;

use super::keyring::{WRAPPING_KEY_BYTES, WrappingKey, fingerprint};
use crate::files::read_secret;
use crate::limits::FILE_BYTES_MAX;

/// Files in a folder of wrapping keys: a few versions of a hundred keys. Reports list them all.
const KEY_FILES_MAX: usize = 512;

type KeyBytes = Zeroizing<[u8; WRAPPING_KEY_BYTES]>;

#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum KeyFileError {
    #[error("cannot {action} {path:?}: {problem}")]
    File { action: &'static str, path: PathBuf, problem: String },
    #[error(
        "{0:?} holds no key. A key file contains 32 random bytes: raw, in hex or in base64. \
         Create one with `ballastctl key new`"
    )]
    NoKey(PathBuf),
    #[error(
        "{0:?} is not a valid name for a key file. Rename the file to NAME.VERSION, such as \
         default.1, or remove it"
    )]
    Misnamed(PathBuf),
    #[error("{0:?} is not a valid key name. Use 1 to 63 characters from a-z, 0-9 and '-'")]
    NameInvalid(String),
    #[error(
        "{0:?} is encrypted by Vault, and an unencrypted key version would remove that \
         protection. Create the next version with Vault too (docs/guide/security.md)"
    )]
    InVault(PathBuf),
    #[error("{0:?} has more than {KEY_FILES_MAX} files. Remove the keys that no volume needs")]
    TooMany(PathBuf),
}

/// What a key's file holds. It has no `Debug`.
pub enum KeyText {
    Plain(KeyBytes),
    /// The key as Vault's transit engine has encrypted it.
    Vault(String),
}

impl KeyText {
    /// Reads a file of any name.
    pub fn read(path: &Path) -> Result<Self, KeyFileError> {
        let bytes = read_secret(path).map_err(failed("read", path))?;
        Self::parse(&bytes).ok_or_else(|| KeyFileError::NoKey(path.to_owned()))
    }

    pub fn read_input() -> Result<Self, KeyFileError> {
        let (path, mut bytes) = (Path::new("-"), Zeroizing::new(Vec::new()));
        io::stdin().take(FILE_BYTES_MAX).read_to_end(&mut bytes).map_err(failed("read", path))?;
        Self::parse(&bytes).ok_or_else(|| KeyFileError::NoKey(path.to_owned()))
    }

    /// `None` for anything but a key. A text of 32 characters is a password, and too weak.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let plain = |bytes: &[u8]| Some(Self::Plain(Zeroizing::new(bytes.try_into().ok()?)));
        let Ok(text) = str::from_utf8(bytes) else { return plain(bytes) };
        let text = text.trim_start_matches('\u{feff}').trim();
        if text.starts_with("vault:v") {
            return Some(Self::Vault(text.to_owned()));
        }
        if text.len() != 2 * WRAPPING_KEY_BYTES {
            return plain(&Zeroizing::new(STANDARD.decode(text).ok()?));
        }
        let mut key = KeyBytes::default();
        for (at, digit) in text.chars().enumerate() {
            key[at / 2] = key[at / 2] << 4 | digit.to_digit(16)? as u8;
        }
        Some(Self::Plain(key))
    }

    /// Tells copies of a file from other files, however their keys are spelt.
    pub fn fingerprint(&self) -> u64 {
        match self {
            Self::Plain(bytes) => fingerprint(&bytes[..]),
            Self::Vault(text) => fingerprint(text.as_bytes()),
        }
    }
}

/// A file of a folder that is named like a key.
pub struct KeyFile {
    pub path: PathBuf,
    pub name: String,
    pub version: u32,
}

impl KeyFile {
    fn at(path: PathBuf) -> Result<Self, KeyFileError> {
        let parts = path.file_name().and_then(|name| name.to_str()?.split_once('.'));
        let parts = parts.filter(|(name, version)| {
            is_key_name(name) && version.starts_with(|first| matches!(first, '1'..='9'))
        });
        match parts.and_then(|(name, version)| Some((name.to_owned(), version.parse().ok()?))) {
            Some((name, version)) => Ok(Self { path, name, version }),
            None => Err(KeyFileError::Misnamed(path)),
        }
    }

    /// Its key, if `text` is what it holds. `decrypt` has Vault turn a ciphertext into base64.
    pub fn key(
        &self,
        text: &KeyText,
        decrypt: impl FnOnce(&str) -> Result<Zeroizing<String>, String>,
    ) -> Result<WrappingKey, KeyFileError> {
        let key = |bytes: &KeyBytes| WrappingKey::new(&self.name, self.version, bytes);
        let opened = match text {
            KeyText::Plain(bytes) => return Ok(key(bytes)),
            KeyText::Vault(ciphertext) => decrypt(ciphertext),
        };
        match KeyText::parse(opened.map_err(failed("decrypt", &self.path))?.as_bytes()) {
            Some(KeyText::Plain(bytes)) => Ok(key(&bytes).in_file(text.fingerprint())),
            _ => Err(KeyFileError::NoKey(self.path.clone())),
        }
    }
}

fn failed<E: ToString>(action: &'static str, path: &Path) -> impl FnOnce(E) -> KeyFileError {
    let path = path.to_owned();
    move |error| KeyFileError::File { action, path, problem: error.to_string() }
}

/// The files of a folder, by name; none if it does not exist. Hidden ones are left out, such as
/// those that Kubernetes keeps beside a Secret's.
///
/// # Errors
/// [`KeyFileError`]: for the folder, or for each file that is not named like a key.
pub fn read_key_folder(folder: &Path) -> Result<Vec<Result<KeyFile, KeyFileError>>, KeyFileError> {
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(failed("read", folder))?,
    };
    let mut paths = Vec::new();
    for entry in entries {
        let entry = entry.map_err(failed("read", folder))?;
        if !entry.file_name().as_encoded_bytes().starts_with(b".") {
            paths.push(entry.path());
        }
        if paths.len() > KEY_FILES_MAX {
            return Err(KeyFileError::TooMany(folder.to_owned()));
        }
    }
    paths.sort();
    Ok(paths.into_iter().map(KeyFile::at).collect())
}

/// Draws the next version of a key, and writes it for its owner only. Never replaces a file.
pub fn write_new_key(folder: &Path, name: &str) -> Result<(KeyId, PathBuf), KeyFileError> {
    if !is_key_name(name) {
        return Err(KeyFileError::NameInvalid(name.to_owned()));
    }
    let versions = read_key_folder(folder)?.into_iter().flatten().filter(|file| file.name == name);
    let last = versions.max_by_key(|last| last.version);
    let version = last.as_ref().map_or(0, |last| last.version).saturating_add(1);
    if let Some(last) =
        last.filter(|file| matches!(KeyText::read(&file.path), Ok(KeyText::Vault(_))))
    {
        return Err(KeyFileError::InVault(last.path));
    }
    let (path, mut bytes) = (folder.join(format!("{name}.{version}")), KeyBytes::default());
    aws_lc_rs::rand::fill(&mut *bytes).map_err(failed("generate a key for", &path))?;
    let write = || {
        DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(&path)?;
        writeln!(file, "{}", *Zeroizing::new(STANDARD.encode(&bytes[..])))?;
        file.sync_all()?;
        File::open(folder)?.sync_all()
    };
    write().map_err(failed("write", &path))?;
    Ok((WrappingKey::new(name, version, &bytes).id().clone(), path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_the_same_however_it_is_spelt() {
        let bytes = [0xab; 32];
        let (hex, base64) = ("ab".repeat(32), STANDARD.encode(bytes));
        let of = |text: &[u8]| KeyText::parse(text).map(|text| text.fingerprint());
        assert_eq!(of(&bytes), Some(fingerprint(&bytes)));
        for text in [hex.to_uppercase(), format!("\u{feff}{hex}\r\n"), format!(" {base64}\n")] {
            assert_eq!(of(text.as_bytes()), of(&bytes), "{text:?}");
        }
        let wrong =
            ["", &hex[2..], &base64[4..], &"p".repeat(32), &"g".repeat(64), &"é".repeat(32)];
        for text in wrong {
            assert_eq!(of(text.as_bytes()), None, "{text:?}");
        }
        assert_eq!(of(&[0xab; 31]), None);
    }

    #[test]
    fn only_a_name_with_a_version_is_a_key() {
        let key = KeyFile::at("keys/team-a.12".into()).unwrap();
        assert_eq!((&*key.name, key.version), ("team-a", 12));
        for name in ["default", "default.0", "default.01", "default.+1", "a.1.bak", "A.1", "a.1~"] {
            assert!(KeyFile::at(name.into()).is_err(), "{name}");
        }
    }
}
