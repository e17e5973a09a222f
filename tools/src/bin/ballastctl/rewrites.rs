//! `ballastctl volume rollback` and `volume flatten`: their command lines, their requests, and the
//! wait for their end.
//!
//! The cluster does the work. Ending this program ends only the wait, and the same command resumes
//! it.

use std::time::{Duration, Instant};

use ballast_api::{Client, v1};
use ballast_block::show::show_size;
use clap::Args;
use serde::Serialize;
use thiserror::Error;
use tonic::Code;

use crate::cli::Cli;
use crate::confirm;
use crate::line::Line;
use crate::names::some_names;
use crate::record::Volume;
use crate::render::Answer;
use crate::run::{Failure, show};

/// The first pause between two polls of the volume, and the longest.
const POLL_MIN: Duration = Duration::from_millis(10);
const POLL_MAX: Duration = Duration::from_millis(200);

const ROLLBACK_HELP: &str = "\
Stop the volume's users first. It keeps its name, id, size and snapshots, and can't be used until the
rollback is done. That takes time and space for what has changed since the snapshot. If it is refused,
nothing has changed. To undo it, roll back to the snapshot VOLUME-before-rollback-N.

It waits until the rollback is done, or has made no progress for --timeout.

Example:
  ballastctl volume rollback db --to db-monday";

const FLATTEN_HELP: &str = "\
Hosts go on meanwhile. It takes the space of what the clone has not overwritten. Snapshots that the
clone has now keep the source in use until they are deleted.

Example:
  ballastctl volume flatten db-test --wait";

/// A flatten does not skip what the clone's own map has lost.
const OWN_MAP: &str =
    ". If `ballastctl status` says that the clone's own map is damaged, write those blocks anew";

/// `ballastctl volume rollback ...`
#[derive(Debug, Args)]
#[command(after_help = ROLLBACK_HELP)]
#[allow(clippy::struct_excessive_bools, reason = "they are the flags of a command line")]
pub struct Rollback {
    /// Name or id
    pub volume: String,
    /// One of its snapshots, by name or id
    #[arg(long, value_name = "SNAPSHOT")]
    to: String,
    /// Also while it is in use: its leases and sessions end
    #[arg(long)]
    force: bool,
    /// Keep no snapshot of what it holds now
    #[arg(long)]
    discard: bool,
    /// Leave zeroes in place of blocks that no replica can read, even those that an export marks
    /// "OLDER?"
    #[arg(long)]
    skip_damaged: bool,
    /// Return as soon as it has begun
    #[arg(long)]
    no_wait: bool,
    /// Wait until it is done, which is the default
    #[arg(long, conflicts_with = "no_wait")]
    wait: bool,
    /// Do not ask, as --force and --discard do on a terminal
    #[arg(long)]
    yes: bool,
}

/// `ballastctl volume flatten ...`
#[derive(Debug, Args)]
#[command(after_help = FLATTEN_HELP)]
pub struct Flatten {
    /// Name or id
    pub volume: String,
    /// Leave zeroes in place of blocks that no replica can read
    #[arg(long)]
    skip_damaged: bool,
    /// Wait until it is done, or has made no progress for --timeout
    #[arg(long)]
    wait: bool,
}

/// Why a rollback or a flatten has not ended.
#[derive(Debug, Error)]
pub enum RewriteFailure {
    /// The user did not confirm it.
    #[error("volume {0:?} was not rolled back: its name was not typed")]
    NotConfirmed(String),
    /// It has met a block that it can't read.
    #[error(
        "the work on volume {volume:?} waits: no replica that answers can read the block at byte \
         {offset}. Start the volume's other nodes, or repeat the command with --skip-damaged to leave \
         zeroes there. An export may save more: see docs/guide/scrub.md{}",
        if *.is_flatten { OWN_MAP } else { "" }
    )]
    Damaged {
        /// The volume.
        volume: String,
        /// Where the block is.
        offset: u64,
        /// Whether the work is a flatten, not a rollback.
        is_flatten: bool,
    },
    /// It has made no progress within the time-out.
    #[error(
        "the work on volume {volume:?} has made no progress for {seconds} s: {why}. It goes on by \
         itself, and `ballastctl volume show` says when it is done"
    )]
    Stalled {
        /// The volume.
        volume: String,
        /// For how long.
        seconds: u64,
        /// What it waits for.
        why: &'static str,
    },
    /// No pool has erased a rekeyed volume's plain data within the time-out.
    #[error(
        "volume {volume:?} is encrypted, but no pool has erased its plain data for {seconds} s. \
         Plain data remains {remains}. The pools go on by themselves: see `ballastctl volume show`"
    )]
    NotErased {
        /// The volume.
        volume: String,
        /// For how long.
        seconds: u64,
        /// Where the data is.
        remains: String,
    },
    /// It will never end.
    #[error(
        "volume {0:?} was not rolled back to that snapshot: another rollback has taken its place, the \
         volume was deleted, or a recovery has lost the snapshot; see `ballastctl volume show`"
    )]
    Abandoned(String),
}

/// A volume's last rollback.
#[derive(Debug, Serialize)]
pub struct LastRollback {
    number: u64,
    snapshot: String,
    snapshot_id: String,
    /// The snapshot of what the volume held before.
    kept_as: Option<String>,
    phase: &'static str,
}

/// How far a rollback or a flatten has come.
#[derive(Debug, Serialize)]
pub struct Progress {
    pub percent: u32,
    written_bytes: u64,
    damaged_offset: Option<u64>,
    waits_for_space: bool,
}

/// `ballastctl volume rollback`.
#[derive(Debug, Serialize)]
struct RolledBack {
    volume: Volume,
}

/// `ballastctl volume flatten`.
#[derive(Debug, Serialize)]
struct Flattened {
    volume: Volume,
}

/// On a terminal, asks before something is lost. In a script the flags are consent enough.
pub fn confirm(it: &Rollback) -> Result<(), Failure> {
    let loss = match (it.discard, it.force) {
        _ if it.yes => return Ok(()),
        (true, _) => "What the volume holds now will be lost.",
        (false, true) => {
            "Hosts that use the volume lose it at once, with what they had not written yet."
        }
        (false, false) => return Ok(()),
    };
    match confirm::confirm_rollback(&it.volume, loss).map_err(Failure::Terminal)? {
        confirm::Answer::Yes | confirm::Answer::Nobody => Ok(()),
        confirm::Answer::No => Err(RewriteFailure::NotConfirmed(it.volume.clone()).into()),
    }
}

/// Rolls the volume back; returns what to print.
pub async fn roll_back(cli: &Cli, client: &Client, it: &Rollback) -> Result<String, Failure> {
    let before = get(cli, client, &it.volume, true).await?;
    let request = v1::RollbackVolumeRequest {
        volume: before.id.clone(),
        snapshot: it.to.clone(),
        force: it.force,
        discard: it.discard,
        skip_damaged: it.skip_damaged,
        seen_rollbacks: Some(before.rollback.as_ref().map_or(0, |last| last.number)),
    };
    let begun = client.rollback_volume(request).await?.rollback;
    let begun = begun.ok_or(Failure::AnswerIncomplete("rollback"))?;
    // The node that answers may not have heard of it yet.
    let is_over = |volume: &v1::Volume| {
        volume.rollback.as_ref().is_some_and(|last| {
            let has_ended = it.no_wait || last.phase() != v1::RollbackPhase::Running;
            last.number > begun.number || last.number == begun.number && has_ended
        })
    };
    let volume = watch(cli, client, &before.id, is_over).await?;
    let is_it = |last: &v1::Rollback| {
        last.number == begun.number && last.phase() != v1::RollbackPhase::Abandoned
    };
    if !volume.rollback.as_ref().is_some_and(is_it) {
        return Err(RewriteFailure::Abandoned(volume.name).into());
    }
    Ok(show(cli, &RolledBack { volume: volume.into() }))
}

/// Flattens the volume; returns what to print.
pub async fn flatten(cli: &Cli, client: &Client, it: &Flatten) -> Result<String, Failure> {
    let request =
        v1::FlattenVolumeRequest { volume: it.volume.clone(), skip_damaged: it.skip_damaged };
    client.flatten_volume(request).await?;
    let mut volume = get(cli, client, &it.volume, true).await?;
    if it.wait && volume.flattening {
        let is_over = |volume: &v1::Volume| {
            let is_flat = volume.origin.as_ref().is_some_and(|origin| origin.flattened);
            is_flat || volume.phase() == v1::VolumePhase::Deleting
        };
        volume = watch(cli, client, &volume.id, is_over).await?;
    }
    Ok(show(cli, &Flattened { volume: volume.into() }))
}

/// Each call has the whole time-out, because a rewrite takes as long as it takes.
pub async fn get(
    cli: &Cli,
    client: &Client,
    volume: &str,
    fresh: bool,
) -> Result<v1::Volume, Failure> {
    let client = client.clone().with_deadline(Instant::now() + cli.timeout);
    let answer =
        client.get_volume(v1::GetVolumeRequest { volume: volume.to_owned(), fresh }).await?;
    answer.volume.ok_or(Failure::AnswerIncomplete("volume"))
}

/// Polls a volume until `is_over`, and shows its progress on a terminal.
pub async fn watch(
    cli: &Cli,
    client: &Client,
    id: &str,
    is_over: impl Fn(&v1::Volume) -> bool,
) -> Result<v1::Volume, Failure> {
    let (mut pause, mut best, mut moved_at) = (POLL_MIN, (0, 0), Instant::now());
    let line = Line::new();
    loop {
        let volume = match get(cli, client, id, false).await {
            Ok(volume) if is_over(&volume) => return Ok(volume),
            Ok(volume) => volume,
            Err(Failure::Refused(it))
                if it.code() == Code::Unavailable && moved_at.elapsed() < cli.timeout =>
            {
                tokio::time::sleep(POLL_MAX).await;
                continue;
            }
            Err(failure) => return Err(failure),
        };
        let progress = volume.progress.unwrap_or_default();
        if let Some(offset) = progress.damaged_offset {
            let is_flatten =
                volume.rollback.is_none_or(|last| last.phase() != v1::RollbackPhase::Running);
            return Err(RewriteFailure::Damaged { volume: volume.name, offset, is_flatten }.into());
        }
        line.show(&Progress::from(progress).text());
        let now = (progress.written_bytes, progress.percent);
        if volume.progress.is_some() && std::mem::replace(&mut best, now) != now {
            moved_at = Instant::now();
        } else if moved_at.elapsed() >= cli.timeout {
            let why = match progress.waits_for_space {
                true => "a pool is full, so delete snapshots or volumes there",
                false => "see `ballastctl status`",
            };
            let (volume, seconds) = (volume.name, cli.timeout.as_secs());
            return Err(RewriteFailure::Stalled { volume, seconds, why }.into());
        }
        tokio::time::sleep(pause).await;
        pause = POLL_MAX.min(pause * 2);
    }
}

impl From<v1::Rollback> for LastRollback {
    fn from(it: v1::Rollback) -> Self {
        let phase = match it.phase() {
            v1::RollbackPhase::Unspecified => "unknown",
            v1::RollbackPhase::Running => "running",
            v1::RollbackPhase::Done => "done",
            v1::RollbackPhase::Abandoned => "abandoned",
        };
        let kept_as = Some(it.kept_as).filter(|name| !name.is_empty());
        Self {
            number: it.number,
            snapshot: it.snapshot,
            snapshot_id: it.snapshot_id,
            kept_as,
            phase,
        }
    }
}

impl From<v1::RewriteProgress> for Progress {
    fn from(it: v1::RewriteProgress) -> Self {
        let v1::RewriteProgress { percent, written_bytes, damaged_offset, waits_for_space } = it;
        Self { percent, written_bytes, damaged_offset, waits_for_space }
    }
}

impl Progress {
    pub fn text(&self) -> String {
        let stop = match self.damaged_offset {
            Some(offset) => format!("; no replica can read the block at byte {offset}"),
            None if self.waits_for_space => "; waits for space".to_owned(),
            None => String::new(),
        };
        format!("{}%, {} written{stop}", self.percent.min(99), show_size(self.written_bytes))
    }
}

/// A volume's phase in a list. One that is being rolled back is ready, but can't be used.
pub fn phase_of(volume: &Volume) -> &'static str {
    let is_running = volume.rollback.as_ref().is_some_and(|last| last.phase == "running");
    match volume.backups.as_ref().and_then(|backups| backups.restoring_job) {
        Some(_) => "restoring",
        None if is_running => "rolling-back",
        None => match volume.backups.as_ref().and_then(|backups| backups.standby.as_ref()) {
            Some(standby) if standby.demoted => "demoted",
            Some(_) => "standby",
            None => volume.phase,
        },
    }
}

/// The lines of `volume show` about rollbacks and flattening.
pub fn fields_of(volume: &Volume) -> Vec<(&'static str, String)> {
    let rollback = volume.rollback.iter();
    let rollback = rollback.map(|rollback| {
        ("Rollback", format!("to snapshot {}, {}", rollback.snapshot, rollback.phase))
    });
    let flattened = match volume.source.as_ref().filter(|source| source.flattened) {
        None => volume.flattening.then(|| "not yet: it is being copied".to_owned()),
        Some(source) if source.kept_by.is_empty() => Some("yes".to_owned()),
        Some(source) => Some(format!("yes; still read by {}", some_names(&source.kept_by))),
    };
    let progress = volume.progress.iter().map(|progress| ("Progress", progress.text()));
    rollback.chain(flattened.map(|text| ("Flattened", text))).chain(progress).collect()
}

impl Answer for RolledBack {
    fn text(&self) -> String {
        let Volume { name, rollback: Some(it), .. } = &self.volume else { return String::new() };
        let state = if it.phase == "done" { "is" } else { "is being" };
        let kept = it.kept_as.as_ref().map_or_else(String::new, |kept| {
            format!("What it held before is kept as snapshot {kept}, until you delete that.\n")
        });
        format!("volume {name} {state} rolled back to snapshot {}\n{kept}", it.snapshot)
    }
}

impl Answer for Flattened {
    fn text(&self) -> String {
        let Volume { name, flattening, source, .. } = &self.volume;
        match source.as_ref().filter(|source| source.flattened) {
            None if *flattening => {
                format!("volume {name} is being flattened: see `ballastctl volume show {name}`\n")
            }
            None => format!("volume {name} reads no source: nothing to flatten\n"),
            Some(source) if source.kept_by.is_empty() => format!("volume {name} is flattened\n"),
            Some(source) => format!(
                "volume {name} is flattened. Its older snapshots keep the source in use until they are \
                 deleted: {}\n",
                some_names(&source.kept_by)
            ),
        }
    }
}
