//! What a repository needs of the world: a store of objects, a clock and random bytes.

use std::ops::Range;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::LocalBoxStream;

use crate::error::{Problem, StoreError};
use crate::limits::DAY_MS;

/// The answer to a request. The request begins before this is polled, and may take effect after it
/// is dropped or has failed.
pub type Pending<T> = LocalBoxFuture<'static, Result<T, StoreError>>;

/// A part of an object, or the reason why the store has none: the object is missing, unreadable,
/// archived or refused.
pub type Part = Result<Bytes, Problem>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listed {
    /// Its name below the folder.
    pub name: String,
    pub bytes: u64,
    /// The object's storage class cannot be read immediately.
    pub is_archived: bool,
}

/// Objects by name. A put is atomic and durable, and every list that begins after it shows it.
pub trait Store {
    /// Stores the parts, one after the other, as one object.
    fn put(&self, name: &str, parts: Vec<Bytes>) -> Pending<()>;

    /// As much of the range as the object has, which may be nothing.
    fn get(&self, name: &str, range: Range<u64>) -> Pending<Part>;

    /// The objects of a folder; the empty name is the top. Their names are those of one moment, or
    /// are looked up in ascending order. Otherwise a list could miss both a writer's claim and the
    /// catalog that replaces it.
    fn list(&self, folder: &str) -> LocalBoxStream<'static, Result<Listed, StoreError>>;

    /// The names of the folders in a folder.
    fn folders(&self, folder: &str) -> Pending<Vec<String>>;

    /// Removes those of the objects that exist.
    fn delete(&self, names: Vec<String>) -> Pending<()>;

    /// Whether a put has shown that deleted objects stay in the store as old versions.
    fn keeps_versions(&self) -> bool {
        false
    }

    /// If backups in it are to be locked.
    fn locks(&self) -> Option<&dyn Locks> {
        None
    }
}

/// For how long nobody can destroy a new backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LockTime {
    /// At least one.
    pub days: u32,
}

impl LockTime {
    /// For how long the store must lock new objects, and others are renewed. The third that is
    /// added is the time between two renewals.
    pub fn retention_days(self) -> u32 {
        self.days + self.days.div_ceil(3)
    }

    pub(crate) fn renewed_until(self, now_ms: u64) -> u64 {
        now_ms + u64::from(self.retention_days()) * DAY_MS
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version {
    /// The whole name.
    pub name: String,
    pub id: String,
    pub bytes: u64,
}

/// A store that keeps every version of an object, and locks each new one for at least
/// [`LockTime::retention_days`].
pub trait Locks {
    /// What its user has asked for.
    fn time(&self) -> LockTime;

    /// The oldest version of each name that begins so, also if the name was deleted since. No
    /// object changes, so a later one may be an intruder's.
    fn first_versions(&self, prefix: &str) -> LocalBoxStream<'static, Result<Version, StoreError>>;

    /// Sees to it that nobody can remove this version before that time.
    fn keep(&self, version: Version, until_ms: u64) -> Pending<()>;
}

/// The machine that the program runs on.
pub trait System {
    /// Milliseconds since 1970. No backup's contents depend on it.
    fn now_ms(&self) -> u64;

    /// Fills the buffer with bytes that nobody can predict.
    fn fill_random(&self, bytes: &mut [u8]);
}

pub(crate) fn random<const N: usize>(system: &dyn System) -> [u8; N] {
    let mut bytes = [0; N];
    system.fill_random(&mut bytes);
    bytes
}
