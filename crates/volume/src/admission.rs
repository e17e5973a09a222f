//! Step 3 of a write on the leader: the checks, and the waits for space, locks and the intake.
//!
//! Never proposes. A proposed write is never refused for lack of space (guarantee
//! **nothing-lost-when-full**). Only the wait for the maps' memory is not here: it must come last,
//! after a merge has read its edges.
//!
//! Before and after: `crates/volume/src/write.rs`.

use std::any::Any;
use std::rc::Rc;

use ballast_block::buffer::is_block_aligned;
use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_block::limits::TRANSFER_BYTES_MAX;
use ballast_block::{BlockRange, ByteRange, IoError, NodeShard, ReplicaId};
use ballast_env::clock::Instant;
use ballast_raft_store::entry::Origin;
use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use tokio::sync::SemaphorePermit;

use crate::locks::RangeLock;
use crate::read::end_block;
use crate::volume_group::{ExecuteError, Reservation, SpaceRequest, VolumeGroup, Waits};

/// Longest trim, in blocks, for which the map is read to count the blocks it frees. A longer range
/// is assumed to be fully allocated.
const COUNTED_BLOCKS_MAX: u64 = 4096;

/// What a host writes over the existing contents.
pub(crate) enum Patch {
    /// A host's data, with the checksums computed on the node that received it.
    Data(Bytes, Rc<[u32]>),
    Zeroes,
}

/// What a write holds from its admission until it is applied.
pub(crate) struct Admitted<'a> {
    /// It must be merged into whole blocks, and has them locked exclusively for that.
    pub(crate) merges: bool,
    /// Where the metrics let its admission begin.
    pub(crate) began: Instant,
    permits: SemaphorePermit<'a>,
    /// When it got the permits.
    taken: Instant,
    _lock: RangeLock,
}

/// The bytes that a write takes in a pool, with at most one header block.
fn space_for(blocks: BlockRange) -> u64 {
    (u64::from(blocks.count) + 1) * BLOCK_SIZE_U64
}

impl VolumeGroup {
    /// Checks a host's write, and waits until it may be proposed.
    pub(crate) async fn admit(
        &self,
        origin: Origin,
        range: ByteRange,
        patch: &Patch,
    ) -> Result<Admitted<'_>, ExecuteError> {
        self.check_request_window(&origin)?;
        if range.length == 0 || range.length > TRANSFER_BYTES_MAX as u64 {
            return Err(IoError::TooLarge { limit: TRANSFER_BYTES_MAX as u64 }.into());
        }
        self.check_end(end_block(range)).await?;
        let (env, blocks) = (self.inner.group.env(), range.covering_blocks());
        let checked = env.now();
        let (merges, is_zeroes) = match patch {
            Patch::Data(data, _) => (!range.is_block_aligned() || !is_block_aligned(data), false),
            Patch::Zeroes => (true, true),
        };
        self.reserve_to_write(origin, blocks, is_zeroes).await?;
        let (began, lock) = match merges {
            true => (env.now(), self.inner.locks.exclusive(blocks).await),
            false => (checked, self.inner.locks.shared(blocks).await),
        };
        let permits = self.inner.intake.take(blocks.count).await;
        Ok(Admitted { merges, began, permits, taken: env.now(), _lock: lock })
    }

    /// Ends an admission, and tells the intake how long its write took.
    pub(crate) fn release(&self, admitted: Admitted<'_>) {
        let took = self.inner.group.env().now().since(admitted.taken);
        self.inner.intake.give_back(admitted.permits, took);
    }

    /// Admits a trim, which has no payload. Also returns how many scarce blocks it will free.
    pub(crate) async fn admit_trim(
        &self,
        origin: Origin,
        start: u64,
        count: u64,
    ) -> Result<(RangeLock, u64), ExecuteError> {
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
            self.reserve_space(self.members(), origin, BlockRange::new(start, 1), 1).await?;
        }
        Ok((self.inner.locks.shared(blocks).await, freed))
    }

    /// Makes the caller retry later while too many requests are applied ahead of unanswered ones.
    fn check_request_window(&self, origin: &Origin) -> Result<(), ExecuteError> {
        match self.state().must_wait(origin) {
            true => Err(ExecuteError::NotAdmittedYet),
            false => Ok(()),
        }
    }

    /// Reserves space for a write in the pools of all members, waiting as long as a write may.
    pub(crate) async fn reserve_to_write(
        &self,
        origin: Origin,
        blocks: BlockRange,
        is_zeroes: bool,
    ) -> Result<(), ExecuteError> {
        let members = self.members();
        // The map is read only while space is scarce. Otherwise all blocks are assumed to be new.
        if !self.inner.services.is_scarce(&members) {
            return self.reserve_space(members, origin, blocks, blocks.count.into()).await;
        }
        let adds = Box::pin(self.adds(blocks, is_zeroes)).await;
        self.reserve_space(self.members(), origin, blocks, adds).await
    }

    /// `adds`: how many of the blocks are new live data.
    async fn reserve_space(
        &self,
        members: Vec<NodeShard>,
        origin: Origin,
        blocks: BlockRange,
        adds: u64,
    ) -> Result<(), ExecuteError> {
        let bytes = space_for(blocks);
        let (attachment, request) = (origin.attachment, origin.request);
        let term = self.inner.group.leading_term().unwrap_or(0);
        let ask = SpaceRequest { attachment, request, bytes, adds: adds * BLOCK_SIZE_U64, term };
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

    /// Keeps the reservation of a write that has to wait, until the result is dropped.
    pub(crate) fn keep_reserved(&self, blocks: BlockRange, waits: Waits) -> Box<dyn Any> {
        self.inner.services.keep_reserved(self.members(), space_for(blocks), waits)
    }

    /// How many blocks a write adds to the live data: those that overwrite nothing, or what a
    /// snapshot or a base holds. Zeroes over a hole add none. A trim or cut in flight skews the
    /// count by the blocks that it concerns.
    async fn adds(&self, blocks: BlockRange, is_zeroes: bool) -> u64 {
        match is_zeroes && self.is_hole(blocks).await {
            true => 0,
            false => u64::from(blocks.count) - self.reclaimable(blocks).await,
        }
    }

    /// How many of `blocks` are freed when they are replaced; 0 if this replica can't read its map.
    async fn reclaimable(&self, blocks: BlockRange) -> u64 {
        self.inner.group.replica().reclaimable(blocks).await.unwrap_or(0)
    }

    /// Whether none of `blocks` has data.
    async fn is_hole(&self, blocks: BlockRange) -> bool {
        let runs = self.inner.group.replica().allocation(blocks).await;
        runs.is_ok_and(|runs| runs.iter().all(|(is_allocated, _)| !is_allocated))
    }

    /// The shards whose space a write depends on: those of the voters that follow the log. A
    /// learner, a lost voter or one in need of a resync counts no more than a dead node.
    fn members(&self) -> Vec<NodeShard> {
        let (group, term) = (&self.inner.group, self.inner.group.leading_term().unwrap_or(0));
        let metrics = group.raft().server_metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.membership_config.membership();
        let counts = |id: &u64, node| {
            members.get_joint_config().iter().any(|voters| voters.contains(id))
                && !group.acks().awaits_resync(ReplicaId(*id), term)
                && !self.inner.services.is_abandoned(node, ReplicaId(*id))
        };
        let counted = members.nodes().filter(|(id, member)| counts(id, member.node));
        counted.map(|(_, &member)| group.place_of(member)).collect()
    }
}
