//! `ballastctl volume rollback`, `flatten` and `rekey`, which rewrite a volume's blocks.

use std::io::{self, IsTerminal};
use std::time::Duration;

use ballast_api::json::non_empty;
use ballast_api::v1;
use clap::Args;

use super::text;
use crate::context::{Context, get_volume};
use crate::failure::{Failure, required};
use crate::output::{object, some_names};
use crate::prompt::Prompt;
use crate::wait::{POLL, Poll, Wait, wait_until};

/// The first pause between two polls. A rollback of few blocks takes about this long.
const FIRST_POLL: Duration = Duration::from_millis(10);

const ROLLBACK_HELP: &str = "\
First stop everything that uses the volume. The volume keeps its name, id, size and snapshots,
and cannot be used until the rollback is done. The time and space needed depend on how much has
changed since the snapshot. A rejected rollback changes nothing. To undo a rollback, roll back
to the snapshot VOLUME-before-rollback-N.

The command waits until the rollback is done, or has made no progress for --timeout.

Example:
  ballastctl volume rollback db --to db-monday";

const FLATTEN_HELP: &str = "\
Host I/O continues. Flattening needs space for all data that the clone has not overwritten. The
clone's existing snapshots depend on the source until they are deleted.

Example:
  ballastctl volume flatten db-test --wait";

const REKEY_HELP: &str = "\
Host I/O continues, and new writes use the new data key. Snapshots keep their old key or remain
unencrypted, so their blocks then use space twice. A clone is also flattened. Each run creates a
new data key. After the first rekey of an unencrypted volume, its pools erase the unencrypted
blocks, which rewrites each pool once.

Example:
  ballastctl volume rekey db --wait";

/// A flatten does not skip what the clone's own map has lost.
const OWN_MAP: &str = ". If `ballastctl status` reports that the clone's own map is damaged, \
                       overwrite the affected blocks";

#[derive(Debug, Args)]
#[command(after_help = ROLLBACK_HELP)]
pub struct Rollback {
    /// Name or id
    pub volume: String,
    /// The snapshot of this volume to roll back to, by name or id
    #[arg(long, value_name = "SNAPSHOT")]
    to: String,
    /// Roll back even if the volume is in use, and end its leases and sessions
    #[arg(long)]
    force: bool,
    /// Do not keep a snapshot of the current contents
    #[arg(long)]
    discard: bool,
    /// Leave zeroes in place of blocks that no replica can read, even those that an export marks
    /// "OLDER?"
    #[arg(long)]
    skip_damaged: bool,
    /// Return as soon as the rollback has started
    #[arg(long)]
    no_wait: bool,
    /// Wait until the rollback is done (the default)
    #[arg(long, conflicts_with = "no_wait")]
    wait: bool,
    /// Do not ask for the confirmation that --force and --discard request on a terminal
    #[arg(long)]
    yes: bool,
}

#[derive(Debug, Args)]
#[command(after_help = FLATTEN_HELP)]
pub struct Flatten {
    /// Name or id
    pub volume: String,
    /// Leave zeroes in place of blocks that no replica can read
    #[arg(long)]
    skip_damaged: bool,
    /// Wait until the clone is flattened, or there has been no progress for --timeout
    #[arg(long)]
    wait: bool,
}

#[derive(Debug, Args)]
#[command(after_help = REKEY_HELP)]
pub struct Rekey {
    /// Name or id
    pub volume: String,
    /// The new wrapping key [default: the current key, or `default` for an unencrypted volume]
    #[arg(long, value_name = "NAME")]
    key: Option<String>,
    /// Wait until all blocks are rewritten and the reachable pools have erased the unencrypted
    /// blocks. While unencrypted snapshots exist, the erasure is deferred and is not waited for.
    /// --timeout limits only the time without progress
    #[arg(long)]
    wait: bool,
}

impl Rollback {
    /// On a terminal, the user confirms a loss. In a script the flags are consent enough.
    pub fn prompt(&self) -> Option<Prompt<'_>> {
        let loss = match (self.discard, self.force) {
            _ if self.yes || !io::stdin().is_terminal() => return None,
            (true, _) => "The volume's current contents will be lost.",
            (false, true) => {
                "Hosts that use the volume will immediately lose access and any unwritten data."
            }
            (false, false) => return None,
        };
        let volume = &self.volume;
        let question = format!("{loss} Type the name of volume {volume:?} to roll it back");
        Some(Prompt::new(question, volume, format!("volume {volume:?} was not rolled back")))
    }

    pub async fn run(&self, cx: &Context) -> Result<String, Failure> {
        let before = get_volume(&cx.renewed(), &self.volume, true).await?;
        let request = v1::RollbackVolumeRequest {
            volume: before.id.clone(),
            snapshot: self.to.clone(),
            force: self.force,
            discard: self.discard,
            skip_damaged: self.skip_damaged,
            seen_rollbacks: Some(before.rollback.as_ref().map_or(0, |last| last.number)),
        };
        let begun = required(cx.client.rollback_volume(request).await?.rollback, "rollback")?;
        // The node that answers may not have heard of the rollback yet.
        let is_over = |volume: &v1::Volume| {
            volume.rollback.as_ref().is_some_and(|last| {
                let has_ended = self.no_wait || last.phase() != v1::RollbackPhase::Running;
                last.number > begun.number || last.number == begun.number && has_ended
            })
        };
        let volume = watch(cx, &before.id, is_over).await?;
        if let Some(later) = volume.rollback.as_ref().filter(|last| last.number > begun.number) {
            return Err(Failure::Failed(format!(
                "volume {:?} was not rolled back to that snapshot: another rollback, to snapshot \
                 {}, has superseded this one. See `ballastctl volume show`",
                volume.name, later.snapshot
            )));
        }
        let Some(last) = volume.rollback.as_ref().filter(|last| {
            last.number == begun.number && last.phase() != v1::RollbackPhase::Abandoned
        }) else {
            return Err(abandoned(&volume));
        };
        Ok(cx.show(&object!(volume), || {
            let state = if last.phase() == v1::RollbackPhase::Done { "is" } else { "is being" };
            let kept = non_empty(&last.kept_as).map_or_default(|kept| {
                format!("The previous contents are kept as snapshot {kept} until you delete it.\n")
            });
            format!(
                "volume {} {state} rolled back to snapshot {}\n{kept}",
                volume.name, last.snapshot
            )
        }))
    }
}

/// The failure of a rollback that will never end.
pub fn abandoned(volume: &v1::Volume) -> Failure {
    let why = match volume.phase() {
        v1::VolumePhase::Deleting => "the volume was deleted",
        _ => "a recovery has lost the snapshot",
    };
    Failure::Failed(format!(
        "volume {:?} was not rolled back to that snapshot: {why}. See `ballastctl volume show`",
        volume.name
    ))
}

impl Flatten {
    pub async fn run(&self, cx: &Context) -> Result<String, Failure> {
        let request = v1::FlattenVolumeRequest {
            volume: self.volume.clone(),
            skip_damaged: self.skip_damaged,
        };
        cx.client.flatten_volume(request).await?;
        let mut volume = get_volume(&cx.renewed(), &self.volume, true).await?;
        if self.wait && volume.flattening {
            let is_over = |volume: &v1::Volume| {
                let is_flat = volume.origin.as_ref().is_some_and(|origin| origin.flattened);
                is_flat || volume.phase() == v1::VolumePhase::Deleting
            };
            volume = watch(cx, &volume.id, is_over).await?;
        }
        let name = &volume.name;
        Ok(cx.show(&object!(volume), || {
        match volume.origin.as_ref().filter(|source| source.flattened) {
            None if volume.flattening => {
                format!("volume {name} is being flattened: see `ballastctl volume show {name}`\n")
            }
            None => format!("volume {name} does not depend on a source: nothing to flatten\n"),
            Some(source) if source.kept_by.is_empty() => format!("volume {name} is flattened\n"),
            Some(source) => format!(
                "volume {name} is flattened. Its older snapshots keep the source in use until they are \
                 deleted: {}\n",
                some_names(&source.kept_by)
            ),
            }
        }))
    }
}

impl Rekey {
    pub async fn run(&self, cx: &Context) -> Result<String, Failure> {
        let (volume, key) = (self.volume.clone(), self.key.clone().unwrap_or_default());
        let id = cx.client.rekey_volume(v1::RekeyVolumeRequest { volume, key }).await?.volume_id;
        let mut volume = get_volume(&cx.renewed(), &id, true).await?;
        if self.wait {
            let is_over = |volume: &v1::Volume| {
                is_rekeyed(volume) || volume.phase() == v1::VolumePhase::Deleting
            };
            volume = until_erased(cx, watch(cx, &id, is_over).await?).await?;
        }
        Ok(cx.show(&object!(volume), || rekey_text(&volume)))
    }
}

fn is_rekeyed(volume: &v1::Volume) -> bool {
    let rekeying = volume.encryption.as_ref().and_then(|encryption| encryption.rekeying);
    rekeying == Some(false) && !volume.flattening
}

fn rekey_text(volume: &v1::Volume) -> String {
    let name = &volume.name;
    if !is_rekeyed(volume) {
        return format!(
            "volume {name} is being rewritten with a new data key: see `ballastctl volume show \
             {name}`\n"
        );
    }
    let remains = match text::plain_data(volume) {
        Some(plain) => format!("Unencrypted data remains {}.\n", text::plain_data_places(plain)),
        None if volume.snapshots > 0 => "Its snapshots keep their old key.\n".into(),
        None => String::new(),
    };
    format!("volume {name} is encrypted with a new data key\n{remains}")
}

/// Waits while a pool erases the volume's plain data, or will do so without an administrator.
async fn until_erased(cx: &Context, volume: v1::Volume) -> Result<v1::Volume, Failure> {
    let (id, mut first) = (volume.id.clone(), Some(volume));
    wait_until(Wait::new(cx.options.timeout, POLL), async || {
        let volume = match first.take() {
            Some(first) => first,
            None => watch(cx, &id, |_| true).await?,
        };
        let Some(plain) = text::plain_data(&volume) else { return Ok(Poll::Done(volume)) };
        let has = |phase| plain.pools.iter().any(|pool| pool.phase() == phase);
        let places = text::plain_data_places(plain);
        let progress = format!("unencrypted data remains {places}");
        Ok(if has(v1::ErasurePhase::Running) {
            Poll::Advancing(progress)
        } else if has(v1::ErasurePhase::Waiting) {
            let message = format!(
                "volume {:?} is encrypted, but erasing its unencrypted data has made no progress \
                 for {} s. Unencrypted data remains {places}. Erasing continues in the \
                 background: see `ballastctl volume show`",
                volume.name,
                cx.options.timeout.as_secs()
            );
            Poll::Stalled(progress, Failure::Unfinished(message))
        } else {
            Poll::Done(volume)
        })
    })
    .await
}

/// Polls a volume until its rewrite `is_over`. Only the time without progress is limited.
pub async fn watch(
    cx: &Context,
    id: &str,
    is_over: impl Fn(&v1::Volume) -> bool,
) -> Result<v1::Volume, Failure> {
    let wait = Wait::new(cx.options.timeout, POLL).starting_at(FIRST_POLL).through_outages();
    let mut last = (0, 0);
    wait_until(wait, async || {
        let volume = get_volume(&cx.renewed(), id, false).await?;
        if is_over(&volume) {
            return Ok(Poll::Done(volume));
        }
        let (name, progress) = (&volume.name, volume.progress.unwrap_or_default());
        if let Some(offset) = progress.damaged_offset {
            return Err(Failure::Unfinished(format!(
                "the rewrite of volume {name:?} is blocked: no reachable replica can read the \
                 block at byte {offset}. Start the volume's other nodes, or repeat the command \
                 with --skip-damaged to leave zeroes there. An export may recover more data: \
                 see docs/guide/scrub.md{}",
                if text::is_rolling_back(&volume) { "" } else { OWN_MAP }
            )));
        }
        let now = (progress.written_bytes, progress.percent);
        if volume.progress.is_some() && std::mem::replace(&mut last, now) != now {
            return Ok(Poll::Advancing(text::progress(&progress)));
        }
        let why = match progress.waits_for_space {
            true => "a pool is full. Delete snapshots or volumes in that pool",
            false => "see `ballastctl status`",
        };
        let message = format!(
            "the rewrite of volume {name:?} has made no progress for {} s: {why}. The rewrite \
             continues in the background, and `ballastctl volume show` shows its progress",
            cx.options.timeout.as_secs()
        );
        Ok(Poll::Stalled(text::progress(&progress), Failure::Unfinished(message)))
    })
    .await
}
