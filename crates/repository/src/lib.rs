//! A repository of backups: its format, and how writers change it without a lock.
//!
//! Does no I/O and reads no clock: [`Store`] and [`System`] are handed in, so that tests decide the
//! order and the fate of every request. `docs/internals/backup-format.md` has the bytes.
//!
//! To read, [`Repository::open`], [`Repository::newest_catalog`], then [`Reader`] or [`verify()`].
//! To write, [`Claim::put`], [`Claim::open`], [`back_up`], then [`Writer::finish`].

mod backup;
mod catalog;
pub mod checks;
mod drops;
mod error;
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
pub use catalog::{Backup, Catalog, Origin, Owner, Pack, State, Unfinished};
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
