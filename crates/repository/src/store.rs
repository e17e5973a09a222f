//! What a repository needs of the world: a store of objects, a clock and random bytes.

use std::ops::Range;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::LocalBoxStream;

use crate::error::{Problem, StoreError};
use crate::lock::Locks;

/// The answer to a request. The request begins before this is polled, and may take effect after it
/// is dropped or has failed.
pub type Pending<T> = LocalBoxFuture<'static, Result<T, StoreError>>;

/// A part of an object, or [`Problem::Missing`], or [`Problem::Unreadable`].
pub type Part = Result<Bytes, Problem>;

/// An object in a folder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// Its name below the folder.
    pub name: String,
    /// Its length.
    pub bytes: u64,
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

    /// If backups in it are to be locked.
    fn locks(&self) -> Option<&dyn Locks> {
        None
    }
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
