//! The worker that runs a cluster's backup jobs (docs/internals/backup-jobs.md).
//!
//! This crate does no I/O and reads no clock. The caller passes in the cluster, the repositories
//! and the time, so the simulator runs the same code as `ballast-backup run`. The worker keeps no
//! state between jobs.
//!
//! A [`Worker`] serves one repository and shares nothing with those of other repositories, so that
//! trouble with one store delays no work on another.

mod attempt;
mod backup;
mod edit;
mod error;
pub mod findings;
mod give_way;
mod jobs;
pub mod limits;
mod listener;
mod restore;
pub mod select;
mod source;
mod standby;
mod watch;
mod worker;
mod world;

pub use worker::Worker;
pub use world::{CallError, Link, Machine, Place, Purpose, Settings};
