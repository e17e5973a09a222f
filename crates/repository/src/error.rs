//! What can go wrong. A store that fails is never taken for damage: only what it returns can be.

use thiserror::Error;
use uuid::Uuid;

use crate::catalog::Owner;
use crate::limits::{BACKUPS_MAX, FORMAT, NAME_BYTES_MAX, PACKS_MAX};
use crate::names::{Fingerprint, SeriesId};

/// A request that the store did not answer, or refused. It may still take effect.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("cannot {action} {name}: {problem}")]
pub struct StoreError {
    /// What was asked, as a verb.
    pub action: &'static str,
    /// The object or folder.
    pub name: String,
    /// The store's own words.
    pub problem: String,
}

/// An object that cannot be read as it was written.
#[derive(Clone, Debug, Error, PartialEq, Eq, PartialOrd, Ord)]
#[error("{name} {problem}")]
pub struct Damage {
    pub name: String,
    pub problem: Problem,
}

#[derive(Clone, Debug, Error, PartialEq, Eq, PartialOrd, Ord)]
pub enum Problem {
    #[error("is missing")]
    Missing,
    #[error("cannot be read from its disk")]
    Unreadable,
    #[error(
        "is archived (restore the object, and copy it to a storage class that can be read \
         immediately)"
    )]
    Archived,
    /// The store returns other objects, but answers reads of this object with these words.
    #[error("is not returned by the store ({0})")]
    Refused(String),
    #[error("is truncated")]
    Truncated,
    #[error("has bytes after its end")]
    TooLong,
    #[error("has a damaged header")]
    Header,
    #[error("is damaged in its frame {0}")]
    Frame(u32),
    #[error("differs from its copy")]
    Differs,
    /// No damage: [`Error::NewerCatalog`] takes its place.
    #[error("needs a newer version of ballast-backup")]
    Newer,
    /// It was sealed with the right key, so a writer has a bug.
    #[error("is malformed: {0}")]
    Invalid(&'static str),
}

impl Problem {
    /// Whether the object may be intact although the store does not return the object. No writer
    /// deletes or abandons such an object as damaged.
    pub fn is_withheld(&self) -> bool {
        matches!(self, Self::Archived | Self::Refused(_))
    }

    pub(crate) fn of(self, name: &str) -> Damage {
        Damage { name: name.to_owned(), problem: self }
    }
}

#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum Error {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Damaged(#[from] Damage),
    #[error("cannot read the backup's source: {0}")]
    Source(String),
    #[error(
        "there is no repository at this location. Check the URL (and that a directory is \
         mounted). Only for a new repository, run `ballast-backup init`"
    )]
    NoRepository,
    #[error("a repository already exists at this location")]
    Exists,
    #[error(
        "the location is not empty (found {0:?}). A new repository needs an empty directory or \
         prefix"
    )]
    NotEmpty(String),
    #[error(
        "the store cannot hold backups: it accepted {0} but does not list or return the object"
    )]
    Forgetful(String),
    #[error(
        "the repository has format {0}, but this version supports format {FORMAT}. Use a newer \
         ballast-backup"
    )]
    NewerFormat(u32),
    #[error(
        "the key with the fingerprint {given} does not open the repository. Use the key file with \
         the fingerprint {known}"
    )]
    WrongKey { given: Fingerprint, known: String },
    #[error(
        "the repository has no keys. Restore the directory `keys` from a copy of the repository"
    )]
    NoKeys,
    #[error("the repository has no key with the fingerprint {0}. See `ballast-backup key list`")]
    NoSuchKey(Fingerprint),
    #[error(
        "cannot remove {0}: it is the key in use. Run the command with another key's file, to \
         prove that a working key remains"
    )]
    KeyInUse(Fingerprint),
    #[error(
        "another command removed the key {0} at the same time. The key was restored so that the \
         repository keeps a key"
    )]
    KeysCrossed(Fingerprint),
    #[error(
        "a newer command has started to change these backups and takes precedence. Run this \
         command again when the other has finished"
    )]
    Superseded,
    #[error("these backups belong to {0}")]
    OtherOwner(Owner),
    #[error(
        "{0}, and may have listed newer backups than the other catalogs. Restore the catalog, or \
         continue without it by running `ballast-backup repair NAME --discard`"
    )]
    CatalogLost(Damage),
    #[error("{0}, and may list newer backups than the other catalogs. Make the catalog readable")]
    CatalogWithheld(Damage),
    #[error(
        "no catalog of these backups is readable. Restore the catalogs from a copy of the \
         repository, or discard all these backups by removing series/{0}"
    )]
    NoCatalog(SeriesId),
    #[error(
        "series/{0} was written by a newer ballast-backup. Use the newer version, or select other \
         backups"
    )]
    NewerCatalog(SeriesId),
    #[error(
        "the directory `keys` belongs to repository {keys}, but the file `repository` belongs to \
         {label}. Restore whichever is wrong"
    )]
    MixedUp { keys: Uuid, label: Uuid },
    #[error(
        "a catalog has the highest possible generation number, which normal use never reaches. \
         Remove that catalog"
    )]
    GenerationsUsedUp,
    #[error(
        "the series has reached the limit of {BACKUPS_MAX} backups, including those deleted in \
         the last day. Delete some backups"
    )]
    TooManyBackups,
    #[error("the series has reached the limit of {PACKS_MAX} packs. Delete some backups")]
    TooManyPacks,
    #[error("a name must have 1 to {NAME_BYTES_MAX} bytes")]
    NameInvalid,
    #[error("a size of {0} bytes exceeds the maximum volume size of 64 TiB")]
    TooLarge(u64),
    #[error("there is no backup number {0}")]
    NoSuchBackup(u32),
}

/// Parts damage, which callers work around, from the errors that end them.
pub(crate) fn split_damage<T>(result: Result<T, Error>) -> Result<Result<T, Damage>, Error> {
    match result {
        Err(Error::Damaged(damage)) => Ok(Err(damage)),
        other => other.map(Ok),
    }
}
