//! Step 3 of a write: its checks, and the reservation of its space. A proposed write is never
//! rejected for lack of space (guarantee **nothing-lost-when-full**).

use std::any::Any;

use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_block::limits::TRANSFER_BYTES_MAX;
use ballast_block::{BlockRange, ByteRange, IoError, NodeShard, ReplicaId};
use ballast_raft_store::entry::Origin;

use crate::context::{VolumeContext, end_block};
use crate::operation::ExecuteError;
use crate::services::{Reservation, SpaceRequest, Waits};

/// Longest trim, in blocks, for which the map is read to count the blocks it frees. A longer range
/// is assumed to be fully allocated.
const COUNTED_BLOCKS_MAX: u64 = 4096;

pub(super) async fn admit(
    volume: &VolumeContext,
    origin: &Origin,
    range: ByteRange,
) -> Result<(), ExecuteError> {
    check_request_window(volume, origin)?;
    if range.length == 0 || range.length > TRANSFER_BYTES_MAX as u64 {
        return Err(IoError::TooLarge { limit: TRANSFER_BYTES_MAX as u64 }.into());
    }
    volume.check_end(end_block(range)).await
}

/// Makes the caller retry later while too many requests are applied ahead of unanswered ones.
pub(super) fn check_request_window(
    volume: &VolumeContext,
    origin: &Origin,
) -> Result<(), ExecuteError> {
    if volume.state().must_wait(origin) { Err(ExecuteError::NotAdmittedYet) } else { Ok(()) }
}

/// Reserves space for a write in the pools of all members, waiting as long as a write may.
pub(super) async fn reserve(
    volume: &VolumeContext,
    origin: &Origin,
    blocks: BlockRange,
    is_zeroes: bool,
) -> Result<(), ExecuteError> {
    let shards = members(volume);
    // The map is read only while space is scarce. Otherwise all blocks are assumed to be new.
    if !volume.services.is_scarce(&shards) {
        return reserve_space(volume, shards, origin, blocks, blocks.count.into()).await;
    }
    let adds = Box::pin(added_blocks(volume, blocks, is_zeroes)).await;
    reserve_space(volume, members(volume), origin, blocks, adds).await
}

/// Reserves space for a trim of `count` blocks that needs any. `blocks` are at most its first 2^32.
/// Returns how many blocks the trim will free if space is scarce, and otherwise 0.
pub(super) async fn reserve_to_trim(
    volume: &VolumeContext,
    origin: &Origin,
    blocks: BlockRange,
    count: u64,
) -> Result<u64, ExecuteError> {
    if !volume.services.is_scarce(&members(volume)) {
        return Ok(0);
    }
    let is_counted = count <= COUNTED_BLOCKS_MAX || volume.is_clone;
    let freed = if is_counted { reclaimable(volume, blocks).await } else { count };
    if freed == 0 && volume.group.replica().trim_hides_base(blocks) {
        // The trim frees nothing, and its tombstones make the map grow.
        reserve_space(volume, members(volume), origin, BlockRange::new(blocks.start, 1), 1).await?;
    }
    Ok(freed)
}

/// `adds`: how many of the blocks are new live data.
async fn reserve_space(
    volume: &VolumeContext,
    members: Vec<NodeShard>,
    origin: &Origin,
    blocks: BlockRange,
    adds: u64,
) -> Result<(), ExecuteError> {
    let bytes = space_for(blocks);
    let (attachment, request) = (origin.attachment, origin.request);
    let term = volume.group.leading_term().unwrap_or(0);
    let ask = SpaceRequest { attachment, request, bytes, adds: adds * BLOCK_SIZE_U64, term };
    let mut reservation = volume.services.reserve_space(&members, ask);
    if reservation == Reservation::Wait {
        reservation = volume.services.wait_for_space(members, ask).await;
    }
    match reservation {
        Reservation::Taken => Ok(()),
        Reservation::Wait => Err(ExecuteError::NotAdmittedYet),
        Reservation::Full => Err(IoError::NoSpace.into()),
    }
}

/// Keeps the reservation of a write that has to wait, until the result is dropped.
pub(super) fn keep_reserved(
    volume: &VolumeContext,
    blocks: BlockRange,
    waits: Waits,
) -> Box<dyn Any> {
    volume.services.keep_reserved(members(volume), space_for(blocks), waits)
}

/// The bytes that a write takes in a pool, with at most one header block.
fn space_for(blocks: BlockRange) -> u64 {
    (u64::from(blocks.count) + 1) * BLOCK_SIZE_U64
}

/// How many blocks a write adds to the live data: those that overwrite nothing, or what a snapshot
/// or a base holds. Zeroes over a hole add none. A trim or snapshot in flight skews the count by
/// the blocks that it concerns.
async fn added_blocks(volume: &VolumeContext, blocks: BlockRange, is_zeroes: bool) -> u64 {
    if is_zeroes
        && let Ok(runs) = volume.group.replica().allocation(blocks).await
        && runs.iter().all(|(is_allocated, _)| !is_allocated)
    {
        return 0;
    }
    u64::from(blocks.count) - reclaimable(volume, blocks).await
}

/// How many of `blocks` are freed when they are replaced; 0 if this replica can't read its map.
pub(super) async fn reclaimable(volume: &VolumeContext, blocks: BlockRange) -> u64 {
    volume.group.replica().reclaimable(blocks).await.unwrap_or(0)
}

/// The shards whose space a write depends on: those of the voters that follow the log. A learner,
/// a lost voter or one in need of a resync counts no more than a dead node.
fn members(volume: &VolumeContext) -> Vec<NodeShard> {
    let (group, term) = (&volume.group, volume.group.leading_term().unwrap_or(0));
    group.with_membership(|members| {
        let counts = |id: &u64, node| {
            members.get_joint_config().iter().any(|voters| voters.contains(id))
                && !group.acks().awaits_resync(ReplicaId(*id), term)
                && !volume.services.is_abandoned(node, ReplicaId(*id))
        };
        let counted = members.nodes().filter(|(id, member)| counts(id, member.node));
        counted.map(|(_, &member)| group.place_of(member)).collect()
    })
}
