//! Steps 3 and 4 of a write on the leader: once `crates/volume/src/admission.rs` has admitted it,
//! merges it into whole blocks, builds its entry and proposes that.
//!
//! Before: `crates/volume/src/volume_group.rs`. After: `crates/volume/src/batching.rs`.

use ballast_block::checksum::{block_crcs, crcs_at};
use ballast_block::geometry::{BLOCK_SIZE, BLOCK_SIZE_U64};
use ballast_block::{AlignedBuf, BlockRange, ByteRange, IoError};
use ballast_env::clock::Instant;
use ballast_env::planted::PlantedBug;
use ballast_raft_store::entry::{Body, Command, Origin};
use ballast_raft_store::pool::turns::{Turn, Work};
use ballast_raft_store::types::{ApplyReply, Rejection};
use bytes::Bytes;

use crate::admission::Patch;
use crate::limits::BATCHING_BYTES_MAX;
use crate::proposal::Proposal;
use crate::stages;
use crate::volume_group::{ExecuteError, OperationReply, VolumeGroup, Waits};

/// Leader leases, of 0.7 s each, for which a write that has had its turn waits for a majority's
/// heartbeats: longer than the slowest flush of a disk that still works.
const TURN_LEASES_MAX: usize = 8;

impl VolumeGroup {
    pub(crate) async fn trim(
        &self,
        origin: Origin,
        start: u64,
        count: u64,
    ) -> Result<OperationReply, ExecuteError> {
        let (_lock, freed) = self.admit_trim(origin, start, count).await?;
        let command = Command { origin, body: Body::Trim { start, count } };
        let (_, reply) = self.inner.group.propose(command, None).await?;
        self.inner.services.give_back(freed * BLOCK_SIZE_U64);
        outcome(reply)
    }

    /// Whether this replica leads, and has applied the write already.
    pub fn has_applied(&self, origin: &Origin) -> bool {
        self.inner.group.leading_term().is_some()
            && self.state().certain_rejection(origin) == Some(Rejection::Duplicate)
    }

    /// The one way of a host's bytes into the log.
    pub(crate) async fn write(
        &self,
        origin: Origin,
        range: ByteRange,
        patch: Patch,
    ) -> Result<OperationReply, ExecuteError> {
        let admitted = self.admit(origin, range, &patch).await?;
        let blocks = range.covering_blocks();
        let (content, term) = match patch {
            Patch::Data(data, crcs) if !admitted.merges => (Some((data, crcs)), None),
            patch => {
                let (merged, term) = Box::pin(self.read_modify_write(range, patch)).await?;
                let crcs = merged.as_ref().map(|data| block_crcs(data).collect());
                (merged.zip(crcs), Some(term))
            }
        };
        let command = match content {
            Some((data, crcs)) => self.command_to_write(origin, blocks.start, data, crcs)?,
            // A hole stays one. The log must still confirm the leader and the writer's lease.
            None => Command { origin, body: Body::Trim { start: blocks.start, count: 0 } },
        };
        let written = self.propose_write(admitted.began, command, blocks, term).await;
        self.release(admitted);
        written
    }

    /// Returns the whole blocks, unless the patch changes nothing, and the term of their edges.
    async fn read_modify_write(
        &self,
        range: ByteRange,
        patch: Patch,
    ) -> Result<(Option<Bytes>, u64), ExecuteError> {
        let blocks = range.covering_blocks();
        let mut buffer = self.inner.buffers.get(blocks.count as usize * BLOCK_SIZE);
        // The entry must be appended in the term in which its edge blocks were read. In a later
        // term, other writes may have come in between (hazard **partial-block-race**).
        let term = self.read_edges(range, blocks, &mut buffer).await?;
        let at = usize::try_from(range.offset % BLOCK_SIZE_U64).expect("less than a block");
        let length = usize::try_from(range.length).expect("admitted");
        let target = &mut buffer[at..at + length];
        let mut changes = true;
        match patch {
            Patch::Data(data, crcs) => {
                target.copy_from_slice(&data);
                // Verify first: the merged blocks get new checksums, which would hide any memory
                // corruption so far.
                if !crcs_at(range.offset, target).eq(crcs.iter().copied()) {
                    return Err(IoError::Damaged.into());
                }
            }
            Patch::Zeroes => {
                // Only the edges were read.
                let has_whole_block =
                    range.offset.div_ceil(BLOCK_SIZE_U64) < range.end() / BLOCK_SIZE_U64;
                changes = has_whole_block || target.iter().any(|byte| *byte != 0);
                target.fill(0);
            }
        }
        Ok((changes.then(|| buffer.freeze()), term))
    }

    async fn read_edges(
        &self,
        range: ByteRange,
        blocks: BlockRange,
        buffer: &mut AlignedBuf,
    ) -> Result<u64, ExecuteError> {
        let term = self.inner.group.wake_and_pass_gate().await?;
        let is_planted = self.inner.group.env().is_planted(PlantedBug::TurnOverEdgeRead);
        let turns = is_planted.then(|| self.inner.group.replica().turns());
        let _turn = turns.map(|turns| turns.to_read(Work::of_blocks(blocks.count)));
        let last = blocks.count - 1;
        if !range.offset.is_multiple_of(BLOCK_SIZE_U64) || range.length < BLOCK_SIZE_U64 {
            self.read_block(blocks.start, &mut buffer[..BLOCK_SIZE]).await?;
        }
        if last > 0 && !range.end().is_multiple_of(BLOCK_SIZE_U64) {
            let at = last as usize * BLOCK_SIZE;
            self.read_block(blocks.start + u64::from(last), &mut buffer[at..]).await?;
        }
        Ok(term)
    }

    async fn propose_write(
        &self,
        began: Instant,
        command: Command,
        blocks: BlockRange,
        term: Option<u64>,
    ) -> Result<OperationReply, ExecuteError> {
        let (group, lead) = (&self.inner.group, &self.inner.lead);
        let (bytes, work) = (blocks.count as usize * BLOCK_SIZE, Work::of_command(&command));
        let _passed = match lead.try_pass(group, bytes) {
            Some(passed) => passed,
            None => {
                let _reserved = self.keep_reserved(blocks, Waits::ForAFollower);
                Box::pin(lead.pass(group, bytes)).await
            }
        };
        group.replica().wait_for_map_memory().await.map_err(|_gone| ExecuteError::Stopped)?;
        if let Some(result) = self.result_without_entry(&command.origin) {
            return result;
        }
        let admitted = group.env().now();
        stages::note(&self.inner.stages.admission, began, admitted);
        // A batch waits for followers, so its writes can't hold turns. They count once appended.
        let turns = group.replica().turns();
        let (_, reply) = if bytes <= BATCHING_BYTES_MAX && !turns.is_crowded_for(work) {
            self.inner.batcher.propose(&self.inner, command, term).await?
        } else {
            group.wake_to_lead().await;
            let turn = turns.to_write(work);
            if turn.was_queued() {
                let _reserved = self.keep_reserved(blocks, Waits::ForItsPool);
                Box::pin(self.wait_for_turn(&turn)).await;
                if let Some(result) = self.result_without_entry(&command.origin) {
                    return result;
                }
            }
            let (proposal, answer) = Proposal::new(command, term);
            proposal.send(group).await;
            let answer = answer.wait().await;
            drop(turn);
            answer?
        };
        stages::note(&self.inner.stages.commit, admitted, group.env().now());
        outcome(reply)
    }

    /// Waits until a queued write may be proposed.
    async fn wait_for_turn(&self, turn: &Turn) {
        let group = &self.inner.group;
        turn.wait().await;
        // Behind a stalled disk it may have fallen asleep.
        group.wake();
        if group.gate().is_open() {
            return;
        }
        // A follower answers no heartbeat while it flushes, so on slow disks the leader's lease
        // runs out. openraft would refuse the write, which would queue again behind younger ones.
        let _stall = group.replica().turns().stall();
        for _ in 0..TURN_LEASES_MAX {
            if group.wake_and_pass_gate().await.is_ok() {
                break;
            }
        }
    }

    /// The result of a write that is not to be proposed after all: it may have waited long.
    fn result_without_entry(
        &self,
        origin: &Origin,
    ) -> Option<Result<OperationReply, ExecuteError>> {
        let group = &self.inner.group;
        // Only the leader may report a duplicate as done. A follower may have applied a write that
        // the leader, which serves the next read, has not applied yet.
        let Some(term) = group.leading_term() else {
            // Otherwise the host would wait for this group's turn to elect a leader.
            if group.is_dormant() {
                group.wake();
            }
            return Some(Err(ExecuteError::NotLeader { hint: group.leader() }));
        };
        if self.awaits_end_of_leases(term) {
            return Some(Err(ExecuteError::NotLeader { hint: None }));
        }
        let rejection = self.state().certain_rejection(origin)?;
        Some(outcome(ApplyReply::Rejected(rejection)))
    }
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
        // The serving node sends it again, and it is encrypted anew.
        ApplyReply::Rejected(Rejection::StaleKey) => Err(ExecuteError::NotAdmittedYet),
        ApplyReply::Control(_) | ApplyReply::Joined(_) => unreachable!("a write got {reply}"),
    }
}
