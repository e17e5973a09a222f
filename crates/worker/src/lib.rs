//! The worker that does a cluster's backup jobs (docs/internals/backup-jobs.md).
//!
//! Does no I/O and reads no clock: the cluster, the repositories and time are handed in, so the
//! simulator runs it as `ballast-backup run` does. Keeps nothing between two jobs.

mod attempt;
mod backup;
mod edit;
mod error;
mod give_way;
mod jobs;
pub mod limits;
mod listener;
mod restore;
pub mod select;
mod source;
mod standby;
mod worker;
mod world;

pub use worker::Worker;
pub use world::{CallError, Link, Machine, Place, Purpose, Settings};
