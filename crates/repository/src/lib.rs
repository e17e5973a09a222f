//! The backup repository: its format, and how writers change it without a lock.
//!
//! This crate does no I/O and reads no clock. The caller passes in a [`Store`] and a [`System`], so
//! tests control the order and the outcome of every request. `docs/internals/backup-format.md`
//! describes the byte layout.
//!
//! To read, call [`Repository::open`] and [`Repository::newest_catalog`], then use [`Reader`] or
//! [`verify()`]. To write, call [`Claim::put`], [`Claim::open`], [`back_up`], then
//! [`Writer::finish`].

mod backup;
mod catalog;
pub mod checks;
mod drops;
mod error;
mod holes;
pub mod limits;
mod lock;
mod merge;
mod names;
mod pack;
mod reader;
mod repository;
mod sealed;
mod series;
#[cfg(test)]
mod sizes;
mod store;
mod verify;
mod wire;
mod writer;

pub use backup::{Changes, Request, Source, back_up};
pub use catalog::{Backup, Catalog, Deferred, Origin, Owner, Pack, State, Unfinished};
pub use error::{Damage, Error, Problem, StoreError};
pub use limits::Shape;
pub use names::{Fingerprint, Generation, ObjectId, SeriesId};
pub use pack::Index;
pub use reader::{Loss, Piece, Reader};
pub use repository::Repository;
pub use sealed::Secret;
pub use series::Newest;
pub use store::{Listed, LockTime, Locks, Part, Pending, Store, System, Version};
pub use verify::{Report, verify};
pub use writer::{Claim, Finished, Terms, Writer};
