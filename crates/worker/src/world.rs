//! What a worker needs of the world: the cluster, a machine, and its repositories.

use std::time::Duration;

use ballast_cluster::backups::protocol::{Answer, Call};
use ballast_repository::{Generation, Repository, SeriesId, Shape};
use futures_util::future::LocalBoxFuture;
use thiserror::Error;

#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("{0}")]
pub enum CallError {
    /// No node could answer now. It may have taken effect.
    Unanswered(String),
    Refused(String),
    /// A node has said that the job can never be done.
    Impossible(String),
}

pub trait Link {
    fn nodes(&self) -> Vec<String>;

    /// Asks that node, or else each in turn until one answers. It begins before this is polled.
    fn call(
        &self,
        node: Option<&str>,
        call: Call,
    ) -> LocalBoxFuture<'static, Result<Answer, CallError>>;
}

pub trait Machine {
    /// The time since some start. It never goes back.
    fn elapsed(&self) -> Duration;

    fn sleep(&self, time: Duration) -> LocalBoxFuture<'static, ()>;

    fn log(&self, text: &str);
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Nothing is written.
    Read,
    /// A new backup.
    Add,
    /// Only a catalog changes, which must work in a full directory too.
    Change,
    /// Such a change by a periodic check, which also asks whether the store will keep the backups.
    Check,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Settings {
    /// The time in which each series is checked once; `None` for never.
    pub check: Option<Duration>,
    /// The longest time for which a backup slows down for hosts.
    pub give_way: Duration,
    pub is_read_only: bool,
    pub shape: Shape,
}

/// One repository of the worker's file. No method may block the thread, because a job that hangs
/// must go on reporting.
pub trait Place {
    fn settings(&self) -> Settings;

    /// Opens it with the key and the credentials of now. The error says what is wrong, and where.
    fn open(&self, purpose: Purpose) -> LocalBoxFuture<'_, Result<Repository, String>>;

    /// Removes what killed writers of a series have left half-written, once that one has claimed
    /// it.
    fn tidy(&self, series: SeriesId, claimed: Generation) -> LocalBoxFuture<'_, ()>;

    /// How long to wait before so many bytes are moved. All jobs share one rate.
    fn delay(&self, bytes: u64) -> Duration;
}
