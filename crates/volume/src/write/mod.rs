//! Steps 3 and 4 of a write, on the leader. `WritePath::write` calls the stages in order.
//!
//! Before: `crates/volume/src/volume_group.rs`. After: `crates/volume/src/raft/proposal.rs`.

mod admission;
mod batching;
mod encryption;
pub(crate) mod holds;
mod intake;
mod locks;
mod merge;
mod outrun;
pub mod rewrite;
mod schedule;

use std::cell::Cell;
use std::ops::ControlFlow;
use std::rc::{Rc, Weak};

use ballast_block::buffer::is_block_aligned;
use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_block::{BlockRange, ByteRange, IoError};
use ballast_env::planted::PlantedBug;
use ballast_raft_store::entry::{Body, Command, Origin};
use ballast_raft_store::types::{ApplyReply, Rejection};
use bytes::Bytes;

use self::batching::WriteBatcher;
use self::holds::Holds;
use self::intake::Intake;
use self::locks::RangeLocks;
use self::outrun::Lead;
use self::rewrite::Progress;
use self::schedule::Scheduled;
use crate::context::VolumeContext;
use crate::operation::{ExecuteError, OperationReply};
use crate::raft::proposal::Proposal;

/// What a host writes over the existing contents.
pub(crate) enum Patch {
    /// A host's data, with the checksums computed on the node that received it.
    Data(Bytes, Rc<[u32]>),
    Zeroes,
}

/// The queues of one volume in which its writes wait, in the order in which a write passes them.
#[derive(Default)]
pub(crate) struct WritePath {
    pub holds: Holds,
    locks: RangeLocks,
    intake: Intake,
    lead: Lead,
    batcher: WriteBatcher,
    /// Set while this member runs a rewrite.
    pub rewrite_progress: Cell<Option<Progress>>,
}

impl WritePath {
    /// The only way of a host's bytes into the log.
    pub async fn write(
        &self,
        volume: &VolumeContext,
        origin: Origin,
        range: ByteRange,
        patch: Patch,
    ) -> Result<OperationReply, ExecuteError> {
        // Hold: only while a group of snapshots is being taken.
        if !self.holds.is_empty() {
            Box::pin(self.holds.pass()).await;
        }

        // Admit: check the range, and the number of the writer's unanswered requests.
        admission::admit(volume, &origin, range).await?;
        let (env, blocks) = (volume.group.env(), range.covering_blocks());
        let admitted_at = env.now();

        // Reserve: space in the voters' pools, because a proposed write must not fail for space.
        admission::reserve(volume, &origin, blocks, matches!(patch, Patch::Zeroes)).await?;

        // Lock: the blocks, then a share of the payload in flight. Both are held until apply.
        let merges = match &patch {
            Patch::Data(data, _) => !range.is_block_aligned() || !is_block_aligned(data),
            Patch::Zeroes => true,
        };
        let (began, _lock) = match merges {
            true => (env.now(), self.locks.exclusive(blocks).await),
            false => (admitted_at, self.locks.shared(blocks).await),
        };
        let permits = self.intake.take(blocks.count).await;
        let in_flight_since = env.now();

        // Merge: unaligned data becomes whole blocks, which are valid only in `term`.
        let (whole, term) = match patch {
            Patch::Data(data, crcs) if !merges => (Some((data, crcs)), None),
            patch => {
                let (whole, term) =
                    Box::pin(merge::read_modify_write(volume, range, patch)).await?;
                (whole, Some(term))
            }
        };

        // Encrypt: the blocks become a command, as ciphertext if the volume is encrypted.
        let start = blocks.start;
        let command = match whole {
            Some((data, crcs)) => encryption::command_to_write(volume, origin, start, data, crcs)?,
            // A hole stays one. The log must still confirm the leader and the writer's lease.
            None => Command { origin, body: Body::Trim { start, count: 0 } },
        };

        // Schedule: wait for congested followers, the maps' memory and the pool's I/O scheduler.
        let result = match schedule::wait(volume, &self.lead, &command, blocks, began).await {
            // Propose: alone or in a batch, and wait until the entry is applied here.
            ControlFlow::Continue(ready) => self.propose(volume, ready, command, term).await,
            ControlFlow::Break(result) => result,
        };
        self.intake.give_back(permits, env.now().since(in_flight_since));
        result
    }

    async fn propose(
        &self,
        volume: &VolumeContext,
        mut scheduled: Scheduled<'_>,
        command: Command,
        term: Option<u64>,
    ) -> Result<OperationReply, ExecuteError> {
        let (_, reply) = match scheduled.slot.take() {
            None => self.batcher.propose(volume, command, term).await?,
            Some(slot) => {
                let (proposal, answer) = Proposal::new(command, term);
                proposal.send(&volume.group).await;
                let answer = answer.wait().await;
                drop(slot);
                answer?
            }
        };
        volume.stages.commit.record(volume.group.env().now().since(scheduled.since));
        outcome(reply)
    }

    /// A trim has no payload, so it goes from its lock straight to its proposal.
    pub async fn trim(
        &self,
        volume: &VolumeContext,
        origin: Origin,
        start: u64,
        count: u64,
    ) -> Result<OperationReply, ExecuteError> {
        if !self.holds.is_empty() && !volume.group.env().is_planted(PlantedBug::TrimsPassHold) {
            self.holds.pass().await;
        }
        admission::check_request_window(volume, &origin)?;
        volume.check_end(start.checked_add(count)).await?;
        // A lock holds at most 2^32 blocks; a longer trim takes the longest range there is.
        let blocks = BlockRange::new(start, u32::try_from(count).unwrap_or(u32::MAX));
        let freed = admission::reserve_to_trim(volume, &origin, blocks, count).await?;
        let _lock = self.locks.shared(blocks).await;
        let command = Command { origin, body: Body::Trim { start, count } };
        let (_, reply) = volume.group.propose(command, None).await?;
        volume.services.give_back(freed * BLOCK_SIZE_U64);
        outcome(reply)
    }
}

/// The task that proposes a volume's batches when they are due. It must not keep the member alive.
pub(crate) async fn run_batch_timer(volume: Weak<VolumeContext>, writes: Rc<WritePath>) {
    writes.batcher.run_timer(volume).await;
}

fn outcome(reply: ApplyReply) -> Result<OperationReply, ExecuteError> {
    match reply {
        // A duplicate is a node's retry of a write that was already applied, so it succeeded.
        ApplyReply::Applied(_) | ApplyReply::Rejected(Rejection::Duplicate) => {
            Ok(OperationReply::Done)
        }
        ApplyReply::Rejected(Rejection::StaleGeneration | Rejection::StaleEpoch) => {
            Err(IoError::Fenced.into())
        }
        ApplyReply::Rejected(Rejection::OutsideVolume) => Err(IoError::RangeOutside.into()),
        // The serving node resends the write, and it is encrypted with the new key.
        ApplyReply::Rejected(Rejection::StaleKey) => Err(ExecuteError::NotAdmittedYet),
        ApplyReply::Control(_) | ApplyReply::Joined(_) => unreachable!("a write got {reply}"),
    }
}
