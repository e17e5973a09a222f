//! A program's folder of certificates, and a CA's. Reads and writes their text.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "only programs use it: a node is handed what they have read"
)]

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, symlink};
use std::path::{Path, PathBuf};

use thiserror::Error;
use zeroize::Zeroizing;

use crate::identity::IdentityError;
use crate::limits::FILE_BYTES_MAX;
use crate::pem::PemError;
use crate::text::decode_text;

pub(crate) const TRUST: &str = "ca.pem";
pub(crate) const CHAIN: &str = "cert.pem";
pub(crate) const KEY: &str = "key.pem";
pub(crate) const AUTHORITY_KEY: &str = "ca-key.pem";

/// The names under which QEMU and libnbd look for the same files.
const LINKS: [(&str, &str); 3] =
    [("ca-cert.pem", TRUST), ("client-cert.pem", CHAIN), ("client-key.pem", KEY)];

#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum CertificateError {
    #[error(
        "cannot {action} {}: {problem}. Check that the directory exists and that this user owns \
         it", path.display())]
    File { action: &'static str, path: PathBuf, problem: String },
    #[error("{0} {1}")]
    Pem(&'static str, PemError),
    #[error("{KEY} does not match the certificate in {CHAIN} ({0}). Copy both files again")]
    KeyDiffers(String),
    #[error("the certificate in {CHAIN} {0}")]
    Unproven(String),
    #[error(
        "{CHAIN} now holds the certificate of {new}, but this process runs as {own}. Restore the \
         original certificate"
    )]
    OtherIdentity { own: String, new: String },
    #[error("{} already holds a CA or trusts one. Use a new directory", .0.display())]
    AuthorityExists(PathBuf),
    #[error(
        "{} holds a CA's private key, which must not be distributed with a certificate. Use \
         another directory", .0.display())]
    BesideAuthority(PathBuf),
    #[error("{} holds no CA created by `ballastctl cluster init-ca`", .0.display())]
    NoAuthority(PathBuf),
    #[error("{0:?} is neither an IP address nor a host name. Give the address without a port")]
    Address(String),
    #[error("the input is not a PEM certificate signing request for an ECDSA P-256 key")]
    NoRequest,
    #[error("the certificate in {CHAIN} begins only at the Unix time {0}")]
    NotBegun(u64),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error("cannot create the certificate: {0}")]
    NotMade(String),
}

/// What one program needs for TLS, as PEM. It has no `Debug`, and wipes its key when dropped.
#[derive(Clone, PartialEq, Eq)]
pub struct Files {
    /// The CAs that it trusts.
    pub trust: Vec<u8>,
    /// Its certificate, and any between that and a CA.
    pub chain: Vec<u8>,
    pub(crate) key: Zeroizing<Vec<u8>>,
}

impl Files {
    pub fn new(trust: Vec<u8>, chain: Vec<u8>, key: Zeroizing<Vec<u8>>) -> Self {
        Self { trust, chain, key }
    }

    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// Reads the three files of a folder.
    pub fn read(folder: &Path) -> Result<Self, CertificateError> {
        let (trust, chain) = (read(folder, TRUST)?.to_vec(), read(folder, CHAIN)?.to_vec());
        Ok(Self { trust, chain, key: read(folder, KEY)? })
    }

    /// What is careless about a program's folder, in words.
    pub fn warning(folder: &Path) -> Option<String> {
        if folder.join(AUTHORITY_KEY).exists() {
            return Some(format!(
                "{} holds the CA's private key. Do not keep that key on the nodes",
                folder.display()
            ));
        }
        let (key, is_open) =
            (folder.join(KEY), |metadata: fs::Metadata| metadata.mode() & 0o004 != 0);
        let is_open = [folder, &key].iter().all(|path| path.metadata().is_ok_and(is_open));
        is_open
            .then(|| format!("every user can read {}. Run `chmod 600` on the file", key.display()))
    }

    /// Writes them, for their owner only. The CAs that the folder has already stay trusted.
    ///
    /// # Errors
    /// [`CertificateError`], also for a CA's folder.
    pub fn write(&self, folder: &Path) -> Result<(), CertificateError> {
        let mut trust = match folder.join(TRUST).exists() {
            true => read(folder, TRUST)?.to_vec(),
            false => Vec::new(),
        };
        if !trust.windows(self.trust.len()).any(|part| part == self.trust) {
            trust.extend(trust.last().is_some_and(|&last| last != b'\n').then_some(b'\n'));
            trust.extend(&self.trust);
        }
        Self { trust, ..self.clone() }.overwrite(folder)
    }

    pub fn check_is_no_authority(folder: &Path) -> Result<(), CertificateError> {
        let is_beside = folder.join(AUTHORITY_KEY).exists();
        if is_beside { Err(CertificateError::BesideAuthority(folder.to_owned())) } else { Ok(()) }
    }

    /// As [`Self::write`], but the folder then trusts only these CAs.
    pub fn overwrite(&self, folder: &Path) -> Result<(), CertificateError> {
        Self::check_is_no_authority(folder)?;
        make_folder(folder)?;
        for (name, text) in [(TRUST, &self.trust), (KEY, &*self.key), (CHAIN, &self.chain)] {
            replace(folder, name, text)?;
        }
        for (link, name) in LINKS.into_iter().filter(|(link, _)| !folder.join(link).exists()) {
            symlink(name, folder.join(link)).map_err(failed("make", folder, link))?;
        }
        Ok(())
    }

    /// Writes them to a new folder beside the link `name`, and then turns that to it. So no power
    /// loss leaves a key with another's certificate, and the old CAs are not kept.
    pub fn write_behind(&self, folder: &Path, name: &str) -> Result<(), CertificateError> {
        let is_first =
            fs::read_link(folder.join(name)).is_ok_and(|target| target == Path::new("1"));
        let (old, new) = if is_first { ("1", "2") } else { ("2", "1") };
        let remove = |name| remove_folder(&folder.join(name));
        let draft = folder.join(new).join("link");
        remove(new)?;
        self.write(&folder.join(new))?;
        let sync = || File::open(folder)?.sync_all();
        let turn = || fs::rename(&draft, folder.join(name)).and_then(|()| sync());
        let turned = sync().and_then(|()| symlink(new, &draft)).and_then(|()| turn());
        turned.map_err(failed("write", folder, name))?;
        remove(old)
    }
}

/// A folder that several processes may write, locked until this is dropped.
pub struct Folder {
    path: PathBuf,
    _lock: File,
}

impl Folder {
    /// Creates the folder for its owner if it is missing, and waits for the lock.
    pub fn lock(path: &Path) -> Result<Self, CertificateError> {
        make_folder(path)?;
        let locked = File::open(path).and_then(|folder| folder.lock().map(|()| folder));
        Ok(Self { path: path.to_owned(), _lock: locked.map_err(failed("lock", path, ""))? })
    }

    /// The text of a small file; `None` if the file is missing.
    pub fn read(&self, name: &str) -> Result<Option<Zeroizing<Vec<u8>>>, CertificateError> {
        self.path.join(name).exists().then(|| read(&self.path, name)).transpose()
    }

    /// Removes a file if it is there.
    pub fn remove(&self, name: &str) -> Result<(), CertificateError> {
        match fs::remove_file(self.path.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(failed("remove", &self.path, name)),
        }
    }

    /// Replaces a file atomically and durably. Only the owner can read the new file.
    pub fn write(&self, name: &str, text: &[u8]) -> Result<(), CertificateError> {
        replace(&self.path, name, text)
    }
}

/// Has `fill` make a new folder, which then takes the place of `folder`.
pub(crate) fn replace_folder(
    folder: &Path,
    fill: impl FnOnce(&Path) -> Result<(), CertificateError>,
) -> Result<(), CertificateError> {
    let [new, old] = ["new", "old"].map(|extension| folder.with_added_extension(extension));
    remove_folder(&new)?;
    remove_folder(&old)?;
    fill(&new)?;
    let swap = || {
        if folder.exists() {
            fs::rename(folder, &old)?;
        }
        fs::rename(&new, folder)?;
        File::open(folder.join(".."))?.sync_all()
    };
    swap().map_err(failed("write", folder, ""))?;
    remove_folder(&old)
}

pub(crate) fn remove_folder(folder: &Path) -> Result<(), CertificateError> {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(failed("remove", folder, "")),
    }
}

fn failed(
    action: &'static str,
    folder: &Path,
    name: &str,
) -> impl FnOnce(io::Error) -> CertificateError {
    let path = folder.join(name);
    move |error| CertificateError::File { action, path, problem: error.to_string() }
}

pub(crate) fn make_folder(folder: &Path) -> Result<(), CertificateError> {
    DirBuilder::new().recursive(true).mode(0o700).create(folder).map_err(failed("make", folder, ""))
}

/// The file's text in UTF-8, so that more can be appended.
pub(crate) fn read(folder: &Path, name: &str) -> Result<Zeroizing<Vec<u8>>, CertificateError> {
    let bytes = read_secret(&folder.join(name)).map_err(failed("read", folder, name))?;
    Ok(Zeroizing::new(decode_text(&bytes).as_bytes().to_vec()))
}

/// Reads a small file that may hold a key.
pub(crate) fn read_secret(path: &Path) -> io::Result<Zeroizing<Vec<u8>>> {
    // Opening a pipe would wait for ever.
    let length = fs::metadata(path).map(|metadata| metadata.is_file().then_some(metadata.len()))?;
    let length = length.filter(|&bytes| bytes <= FILE_BYTES_MAX).ok_or_else(|| {
        io::Error::other(format!("not a regular file of at most {FILE_BYTES_MAX} bytes"))
    })?;
    // With room for all, so that growing leaves no copy of a key behind.
    let mut text = Zeroizing::new(Vec::with_capacity(length as usize + 1));
    File::open(path)?.take(FILE_BYTES_MAX).read_to_end(&mut text)?;
    Ok(text)
}

/// A reader sees the old text or the new one, also after a power loss.
pub(crate) fn replace(folder: &Path, name: &str, text: &[u8]) -> Result<(), CertificateError> {
    let draft = folder.join(format!(".{name}.new"));
    let write = || {
        // One that an interrupted run has left may be readable for others.
        let _missing = fs::remove_file(&draft);
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(&draft)?;
        file.write_all(text)?;
        file.sync_all()?;
        fs::rename(&draft, folder.join(name))?;
        File::open(folder)?.sync_all()
    };
    write().map_err(failed("write", folder, name))
}
