//! What can go wrong. A store that fails is never taken for damage: only what it returns can be.

use thiserror::Error;
use uuid::Uuid;

use crate::catalog::Owner;
use crate::limits::{BACKUPS_MAX, FORMAT, NAME_BYTES_MAX, PACKS_MAX};
use crate::names::{Fingerprint, SeriesId};

/// A request that the store did not answer, or refused. It may still take effect.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("can't {action} {name}: {problem}")]
pub struct StoreError {
    /// What was asked, as a verb.
    pub action: &'static str,
    /// The object or folder.
    pub name: String,
    /// The store's own words.
    pub problem: String,
}

/// An object that is not as it was written.
#[derive(Clone, Debug, Error, PartialEq, Eq, PartialOrd, Ord)]
#[error("{name} {problem}")]
pub struct Damage {
    pub name: String,
    pub problem: Problem,
}

#[derive(Clone, Copy, Debug, Error, PartialEq, Eq, PartialOrd, Ord)]
pub enum Problem {
    #[error("is missing")]
    Missing,
    #[error("can't be read from its disk")]
    Unreadable,
    #[error("is cut short")]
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
    #[error("needs a newer program")]
    Newer,
    /// It was sealed with the right key, so a writer has a bug.
    #[error("was written wrongly: {0}")]
    Invalid(&'static str),
}

impl Problem {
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
    #[error("can't read what is to be backed up: {0}")]
    Source(String),
    #[error(
        "there is no repository: check the URL, and for a directory that it is mounted, or make one \
         with `ballast-backup init`"
    )]
    NoRepository,
    #[error("it is a repository already")]
    Exists,
    #[error("it is not empty, but has {0:?}: a new repository needs an empty folder or prefix")]
    NotEmpty(String),
    #[error(
        "the store does not list or return {0}, which it has just taken: it can't hold backups"
    )]
    Forgetful(String),
    #[error(
        "it has format {0}, and this program knows format {FORMAT}: use a newer ballast-backup"
    )]
    NewerFormat(u32),
    #[error(
        "the key with the fingerprint {given} does not open it: give the key file with the \
         fingerprint {known}"
    )]
    WrongKey { given: Fingerprint, known: String },
    #[error("it has no keys: put the folder `keys` back from a copy of the repository")]
    NoKeys,
    #[error("it has no key with the fingerprint {0}: `ballast-backup key list` shows them")]
    NoSuchKey(Fingerprint),
    #[error(
        "{0} is the key in use: remove it with another key's file, which shows that one is left"
    )]
    KeyInUse(Fingerprint),
    #[error(
        "another command removed the key {0} meanwhile, which was put back so that one is left"
    )]
    KeysCrossed(Fingerprint),
    #[error(
        "another command has begun to change these backups, and the newest one wins: run this one \
         again when that has ended"
    )]
    Superseded,
    #[error("these backups belong to {0}")]
    OtherOwner(Owner),
    #[error(
        "{0}, and may have listed newer backups than the other catalogs: put it back, or go on \
         without it by `ballast-backup repair NAME --discard`"
    )]
    CatalogLost(Damage),
    #[error(
        "no catalog of these backups can be read: put them back from a copy of the repository, or \
         give all of them up by removing series/{0}"
    )]
    NoCatalog(SeriesId),
    #[error(
        "a newer ballast-backup has written series/{0}: use that program, or name other backups"
    )]
    NewerCatalog(SeriesId),
    #[error(
        "its folder `keys` is that of the repository {keys}, and its file `repository` that of \
         {label}: put the right one back"
    )]
    MixedUp { keys: Uuid, label: Uuid },
    #[error("a catalog has the highest possible generation, which no writer reaches: remove it")]
    GenerationsUsedUp,
    #[error(
        "there are {BACKUPS_MAX} backups of it, counting deleted ones of the last day: delete some"
    )]
    TooManyBackups,
    #[error("its backups have {PACKS_MAX} packs: delete some")]
    TooManyPacks,
    #[error("a name has 1 to {NAME_BYTES_MAX} bytes")]
    NameInvalid,
    #[error("{0} bytes are more than the largest volume has, which is 64 TiB")]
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
