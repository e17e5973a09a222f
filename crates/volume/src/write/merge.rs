//! Step 3 of a write whose range or buffer is unaligned: merges it with the stored contents of its
//! first and last block. The caller holds an exclusive lock on the blocks.

use std::rc::Rc;

use ballast_block::checksum::{block_crcs, crcs_at};
use ballast_block::geometry::{BLOCK_SIZE, BLOCK_SIZE_U64};
use ballast_block::{AlignedBuf, BlockRange, ByteRange, IoError};
use ballast_env::planted::PlantedBug;
use ballast_raft_store::pool::turns::Work;
use bytes::Bytes;

use super::Patch;
use crate::context::VolumeContext;
use crate::operation::ExecuteError;

/// Returns the whole blocks with their checksums, unless the patch changes nothing, and the term in
/// which the edge blocks were read.
pub(super) async fn read_modify_write(
    volume: &VolumeContext,
    range: ByteRange,
    patch: Patch,
) -> Result<(Option<(Bytes, Rc<[u32]>)>, u64), ExecuteError> {
    let blocks = range.covering_blocks();
    let mut buffer = volume.buffers.get(blocks.count as usize * BLOCK_SIZE);
    // The entry must be appended in the term in which its edge blocks were read. In a later term,
    // other writes may have come in between (hazard **partial-block-race**).
    let term = read_edges(volume, range, blocks, &mut buffer).await?;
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
    let crcs = changes.then(|| block_crcs(&buffer).collect());
    Ok((crcs.map(|crcs| (buffer.freeze(), crcs)), term))
}

async fn read_edges(
    volume: &VolumeContext,
    range: ByteRange,
    blocks: BlockRange,
    buffer: &mut AlignedBuf,
) -> Result<u64, ExecuteError> {
    let term = volume.group.wake_and_pass_gate().await?;
    let is_planted = volume.group.env().is_planted(PlantedBug::TurnOverEdgeRead);
    let turns = is_planted.then(|| volume.group.replica().turns());
    let _turn = turns.map(|turns| turns.to_read(Work::of_blocks(blocks.count)));
    let last = blocks.count - 1;
    if !range.offset.is_multiple_of(BLOCK_SIZE_U64) || range.length < BLOCK_SIZE_U64 {
        volume.read_block(blocks.start, &mut buffer[..BLOCK_SIZE]).await?;
    }
    if last > 0 && !range.end().is_multiple_of(BLOCK_SIZE_U64) {
        let at = last as usize * BLOCK_SIZE;
        volume.read_block(blocks.start + u64::from(last), &mut buffer[at..]).await?;
    }
    Ok(term)
}
