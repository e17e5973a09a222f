//! Steps 3 and 4 of a write on the leader: admission, merge, checksum, propose.
//!
//! Everything that can refuse a write does so here, before it is proposed; what was proposed is
//! never refused for want of space (guarantee **nothing-lost-when-full**).

use std::rc::Rc;

use ballast_block::checksum::crcs_at;
use ballast_block::geometry::{BLOCK_SIZE, BLOCK_SIZE_U64};
use ballast_block::limits::TRANSFER_BYTES_MAX;
use ballast_block::{AlignedBuf, BlockRange, ByteRange, IoError, NodeId};
use ballast_env::Env;
use ballast_env::clock::Instant;
use ballast_raft_store::entry::{Body, Command, Origin};
use ballast_raft_store::types::{ApplyReply, Rejection};
use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use tokio::sync::SemaphorePermit;

use crate::read::end_block;
use crate::stages;
use crate::state::ROOT_BRANCH;
use crate::volume_group::{ExecuteError, OperationReply, Reservation, SpaceRequest, VolumeGroup};

/// Blocks of a trim whose contents are counted, which reads their map. A longer one is taken for full.
const COUNTED_BLOCKS_MAX: u64 = 4096;

/// What a write puts over what is there.
enum Over {
    /// With the checksums that were taken where it came in.
    Data(Bytes, Rc<[u32]>),
    Zeroes,
}

impl<E: Env> VolumeGroup<E> {
    pub(crate) async fn write(
        &self,
        origin: Origin,
        offset: u64,
        data: Bytes,
        crcs: Rc<[u32]>,
    ) -> Result<OperationReply, ExecuteError> {
        let range = ByteRange::new(offset, data.len() as u64);
        self.let_go_first(&origin)?;
        self.admit(range).await?;
        let start = self.inner.group.env().now();
        let blocks = range.covering_blocks();
        let adds = self.adds(blocks).await;
        self.reserve_space(origin, blocks, adds).await?;
        if range.is_block_aligned() && ballast_block::buffer::is_block_aligned(&data) {
            let _lock = self.inner.locks.shared(blocks).await;
            let permits = self.inner.intake.take(blocks.count).await;
            let taken = self.inner.group.env().now();
            let origin = Origin { branch: ROOT_BRANCH, ..origin };
            let command = Command::write_of(origin, blocks.start, data, crcs);
            let written = self.propose_write(start, command, blocks, None).await;
            self.give_back(permits, taken);
            return written;
        }
        self.merge(origin, range, Over::Data(data, crcs)).await
    }

    pub(crate) async fn zero(
        &self,
        origin: Origin,
        range: ByteRange,
    ) -> Result<OperationReply, ExecuteError> {
        self.let_go_first(&origin)?;
        self.admit(range).await?;
        // The end of a trim, mostly: on a full pool it must go on.
        self.reserve_space(origin, range.covering_blocks(), 0).await?;
        self.merge(origin, range, Over::Zeroes).await
    }

    pub(crate) async fn trim(
        &self,
        origin: Origin,
        start: u64,
        count: u64,
    ) -> Result<OperationReply, ExecuteError> {
        self.let_go_first(&origin)?;
        self.check_end(start.checked_add(count)).await?;
        // A lock holds at most 2^32 blocks; a longer trim takes the longest range there is.
        let locked = u32::try_from(count).unwrap_or(u32::MAX);
        let blocks = BlockRange::new(start, locked);
        let _lock = self.inner.locks.shared(blocks).await;
        let freed = match self.inner.services.is_scarce(&self.members()) {
            true if count <= COUNTED_BLOCKS_MAX => self.allocated(blocks).await,
            // All that it may have been given.
            true => count,
            false => 0,
        };
        let branch = ROOT_BRANCH;
        let command =
            Command { origin: Origin { branch, ..origin }, body: Body::Trim { start, count } };
        let (_, reply) = self.inner.group.propose(command, None).await?;
        self.inner.services.give_back(freed * BLOCK_SIZE_U64);
        outcome(reply)
    }

    /// Has a request asked again later while too many are applied ahead of earlier ones.
    fn let_go_first(&self, origin: &Origin) -> Result<(), ExecuteError> {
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

    /// Takes room in the pools of all members; waits for some as long as a write may. `adds`: how many of these
    /// blocks live then that did not before.
    async fn reserve_space(
        &self,
        origin: Origin,
        blocks: BlockRange,
        adds: u64,
    ) -> Result<(), ExecuteError> {
        // A header block each, at most.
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

    /// How many of these blocks a write adds to what lives: those without a content that it makes dead. They
    /// are counted only while the pools have little left; else all of them may be. A trim that is on its way
    /// makes it wrong by as many blocks as that frees.
    async fn adds(&self, blocks: BlockRange) -> u64 {
        let count = u64::from(blocks.count);
        match self.inner.services.is_scarce(&self.members()) {
            true => count - self.allocated(blocks).await,
            false => count,
        }
    }

    /// How many of these blocks have a content; none, as far as this replica can't tell.
    async fn allocated(&self, blocks: BlockRange) -> u64 {
        let runs = self.inner.group.replica().allocation(ROOT_BRANCH, blocks).await;
        let allocated = |(allocated, count): &(bool, u32)| allocated.then_some(u64::from(*count));
        runs.map_or(0, |runs| runs.iter().filter_map(allocated).sum())
    }

    /// The nodes that are to have what is written: of learners, too.
    fn members(&self) -> Vec<NodeId> {
        let metrics = self.inner.group.raft().server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.membership().nodes().map(|(_, member)| member.node).collect()
    }

    /// Gives back the room among the proposed and not yet applied payloads that it has since `taken`.
    fn give_back(&self, permits: SemaphorePermit<'_>, taken: Instant) {
        self.inner.intake.give_back(permits, self.inner.group.env().now().since(taken));
    }

    async fn merge(
        &self,
        origin: Origin,
        range: ByteRange,
        over: Over,
    ) -> Result<OperationReply, ExecuteError> {
        let start = self.inner.group.env().now();
        let blocks = range.covering_blocks();
        let _lock = self.inner.locks.exclusive(blocks).await;
        let permits = self.inner.intake.take(blocks.count).await;
        let taken = self.inner.group.env().now();
        let mut buffer = self.inner.buffers.get(blocks.count as usize * BLOCK_SIZE);
        // The entry must be made in the term in which its edges were read: in another one, other
        // writes may have come between (hazard 24).
        let term = self.read_edges(range, blocks, &mut buffer).await?;
        let at = usize::try_from(range.offset % BLOCK_SIZE_U64).expect("less than a block");
        let length = usize::try_from(range.length).expect("admitted");
        let target = &mut buffer[at..at + length];
        match over {
            Over::Data(data, crcs) => {
                target.copy_from_slice(&data);
                // The merged blocks get new checksums, which would cover damage in memory so far.
                if !crcs_at(range.offset, target).eq(crcs.iter().copied()) {
                    return Err(IoError::Damaged.into());
                }
            }
            Over::Zeroes => target.fill(0),
        }
        let origin = Origin { branch: ROOT_BRANCH, ..origin };
        let command = Command::write(origin, blocks.start, buffer.freeze());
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
        // A follower may have applied what its leader has not yet, and the leader answers the next read: only who
        // leads says that a write is done.
        if group.leading_term().is_none() {
            return Err(ExecuteError::NotLeader { hint: group.leader_node() });
        }
        // It may have waited long: the log need not carry what no replica would apply.
        if let Some(rejection) = self.state().foregone(&command.origin) {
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
        // A duplicate is a retry of ours whose first copy was applied: it is done.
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
