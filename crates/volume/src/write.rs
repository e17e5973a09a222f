//! Steps 3 and 4 of a write on the leader: admission, merge, checksum, propose.
//!
//! All admission checks run here, before the write is proposed. A proposed write is never refused
//! for lack of space (guarantee **nothing-lost-when-full**).
//!
//! Before: `crates/volume/src/volume_group.rs`. After: `crates/volume/src/batching.rs`.

use std::rc::Rc;

use ballast_block::checksum::crcs_at;
use ballast_block::geometry::{BLOCK_SIZE, BLOCK_SIZE_U64};
use ballast_block::limits::TRANSFER_BYTES_MAX;
use ballast_block::{AlignedBuf, BlockRange, ByteRange, IoError, NodeId, ReplicaId};
use ballast_env::clock::Instant;
use ballast_raft_store::entry::{Body, Command, Origin};
use ballast_raft_store::types::{ApplyReply, Rejection};
use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use tokio::sync::SemaphorePermit;

use crate::read::end_block;
use crate::stages;
use crate::volume_group::{ExecuteError, OperationReply, Reservation, SpaceRequest, VolumeGroup};

/// Longest trim, in blocks, for which the map is read to count the blocks it frees. A longer range
/// is assumed to be fully allocated.
const COUNTED_BLOCKS_MAX: u64 = 4096;

/// What a merge writes over the existing contents.
enum Patch {
    /// A host's data, with the checksums computed on the node that received it.
    Data(Bytes, Rc<[u32]>),
    Zeroes,
}

impl VolumeGroup {
    pub(crate) async fn write(
        &self,
        origin: Origin,
        offset: u64,
        data: Bytes,
        crcs: Rc<[u32]>,
    ) -> Result<OperationReply, ExecuteError> {
        let range = ByteRange::new(offset, data.len() as u64);
        self.check_request_window(&origin)?;
        self.admit(range).await?;
        let start = self.inner.group.env().now();
        let blocks = range.covering_blocks();
        let adds = self.adds(blocks).await;
        self.reserve_space(origin, blocks, adds).await?;
        if range.is_block_aligned() && ballast_block::buffer::is_block_aligned(&data) {
            let _lock = self.inner.locks.shared(blocks).await;
            let permits = self.inner.intake.take(blocks.count).await;
            let taken = self.inner.group.env().now();
            let command = Command::write_of(origin, blocks.start, data, crcs);
            let written = self.propose_write(start, command, blocks, None).await;
            self.give_back(permits, taken);
            return written;
        }
        self.read_modify_write(origin, range, Patch::Data(data, crcs)).await
    }

    pub(crate) async fn zero(
        &self,
        origin: Origin,
        range: ByteRange,
    ) -> Result<OperationReply, ExecuteError> {
        self.check_request_window(&origin)?;
        self.admit(range).await?;
        let blocks = range.covering_blocks();
        let adds = if self.is_known_hole(blocks).await { 0 } else { self.adds(blocks).await };
        self.reserve_space(origin, blocks, adds).await?;
        self.read_modify_write(origin, range, Patch::Zeroes).await
    }

    pub(crate) async fn trim(
        &self,
        origin: Origin,
        start: u64,
        count: u64,
    ) -> Result<OperationReply, ExecuteError> {
        self.check_request_window(&origin)?;
        self.check_end(start.checked_add(count)).await?;
        // A lock holds at most 2^32 blocks; a longer trim takes the longest range there is.
        let locked = u32::try_from(count).unwrap_or(u32::MAX);
        let blocks = BlockRange::new(start, locked);
        let is_scarce = self.inner.services.is_scarce(&self.members());
        let freed = match is_scarce {
            true if count <= COUNTED_BLOCKS_MAX || self.inner.is_clone => {
                self.reclaimable(blocks).await
            }
            // Assume that the whole range was allocated.
            true => count,
            false => 0,
        };
        if is_scarce && freed == 0 && self.inner.group.replica().trim_hides_base(blocks) {
            // It frees nothing, and its tombstones make the map grow.
            self.reserve_space(origin, BlockRange::new(start, 1), 1).await?;
        }
        let _lock = self.inner.locks.shared(blocks).await;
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

    /// Makes the caller retry later while too many requests are applied ahead of unanswered ones.
    fn check_request_window(&self, origin: &Origin) -> Result<(), ExecuteError> {
        match self.state().must_wait(origin) {
            true => Err(ExecuteError::NotAdmittedYet),
            false => Ok(()),
        }
    }

    async fn admit(&self, range: ByteRange) -> Result<(), ExecuteError> {
        if range.length == 0 || range.length > TRANSFER_BYTES_MAX as u64 {
            return Err(IoError::TooLarge { limit: TRANSFER_BYTES_MAX as u64 }.into());
        }
        self.check_end(end_block(range)).await
    }

    /// Reserves space in the pools of all members, waiting as long as a write may. `adds`: how many
    /// of the blocks are new live data.
    pub(crate) async fn reserve_space(
        &self,
        origin: Origin,
        blocks: BlockRange,
        adds: u64,
    ) -> Result<(), ExecuteError> {
        // A write needs at most one header block.
        let bytes = (u64::from(blocks.count) + 1) * BLOCK_SIZE_U64;
        let (attachment, request) = (origin.attachment, origin.request);
        let term = self.inner.group.leading_term().unwrap_or(0);
        let ask = SpaceRequest { attachment, request, bytes, adds: adds * BLOCK_SIZE_U64, term };
        let members = self.members();
        let services = &self.inner.services;
        let mut reservation = services.reserve_space(&members, ask);
        if reservation == Reservation::Wait {
            reservation = services.wait_for_space(members, ask).await;
        }
        match reservation {
            Reservation::Taken => Ok(()),
            Reservation::Wait => Err(ExecuteError::NotAdmittedYet),
            Reservation::Full => Err(IoError::NoSpace.into()),
        }
    }

    /// How many blocks a write adds to the live data: those that overwrite nothing, or what a
    /// snapshot or a base holds. They are counted only while space is scarce; otherwise all are
    /// assumed to be new. A trim or cut in flight skews the count by the blocks that it concerns.
    pub(crate) async fn adds(&self, blocks: BlockRange) -> u64 {
        let count = u64::from(blocks.count);
        match self.inner.services.is_scarce(&self.members()) {
            true => count - self.reclaimable(blocks).await,
            false => count,
        }
    }

    /// How many of `blocks` are freed when they are replaced; 0 if this replica can't read its map.
    async fn reclaimable(&self, blocks: BlockRange) -> u64 {
        self.inner.group.replica().reclaimable(blocks).await.unwrap_or(0)
    }

    /// Whether space is scarce, and none of `blocks` has data.
    async fn is_known_hole(&self, blocks: BlockRange) -> bool {
        self.inner.services.is_scarce(&self.members())
            && self
                .inner
                .group
                .replica()
                .allocation(blocks)
                .await
                .is_ok_and(|runs| runs.iter().all(|(is_allocated, _)| !is_allocated))
    }

    /// The nodes whose space a write depends on: those of the voters that follow the log. A
    /// learner, a lost voter or one in need of a resync counts no more than a dead node.
    fn members(&self) -> Vec<NodeId> {
        let (group, term) = (&self.inner.group, self.inner.group.leading_term().unwrap_or(0));
        let metrics = group.raft().server_metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.membership_config.membership();
        let counts = |id: &u64, node| {
            members.get_joint_config().iter().any(|voters| voters.contains(id))
                && !group.acks().awaits_resync(ReplicaId(*id), term)
                && !self.inner.services.is_abandoned(node, ReplicaId(*id))
        };
        let nodes = members.nodes().map(|(id, member)| (id, member.node));
        nodes.filter(|&(id, node)| counts(id, node)).map(|(_, node)| node).collect()
    }

    /// Releases the intake permits that a write has held since `taken`.
    fn give_back(&self, permits: SemaphorePermit<'_>, taken: Instant) {
        self.inner.intake.give_back(permits, self.inner.group.env().now().since(taken));
    }

    async fn read_modify_write(
        &self,
        origin: Origin,
        range: ByteRange,
        patch: Patch,
    ) -> Result<OperationReply, ExecuteError> {
        let start = self.inner.group.env().now();
        let blocks = range.covering_blocks();
        let _lock = self.inner.locks.exclusive(blocks).await;
        let permits = self.inner.intake.take(blocks.count).await;
        let taken = self.inner.group.env().now();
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
        let command = match changes {
            true => Command::write(origin, blocks.start, buffer.freeze()),
            // A hole stays one. The log must still confirm the leader and the writer's lease.
            false => Command { origin, body: Body::Trim { start: blocks.start, count: 0 } },
        };
        let written = self.propose_write(start, command, blocks, Some(term)).await;
        self.give_back(permits, taken);
        written
    }

    async fn read_edges(
        &self,
        range: ByteRange,
        blocks: BlockRange,
        buffer: &mut AlignedBuf,
    ) -> Result<u64, ExecuteError> {
        let term = self.inner.group.wake_and_pass_gate().await?;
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
        let group = &self.inner.group;
        group.replica().wait_for_map_memory().await.map_err(|_gone| ExecuteError::Stopped)?;
        // Only the leader may report a duplicate as done. A follower may have applied a write that
        // the leader, which serves the next read, has not applied yet.
        if group.leading_term().is_none() {
            return Err(ExecuteError::NotLeader { hint: group.leader_node() });
        }
        // The write may have waited long. Keep it out of the log if every replica would reject it.
        if let Some(rejection) = self.state().certain_rejection(&command.origin) {
            return outcome(ApplyReply::Rejected(rejection));
        }
        let admitted = group.env().now();
        stages::note(&self.inner.stages.admission, began, admitted);
        let bytes = blocks.count as usize * BLOCK_SIZE;
        let (_, reply) = self.inner.batcher.propose(group, command, bytes, term).await?;
        stages::note(&self.inner.stages.commit, admitted, group.env().now());
        outcome(reply)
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
        ApplyReply::Control(_) => unreachable!("a write is not answered as a control command"),
    }
}
