//! Detects a pool on a file or disk, and wipes it so that the disk can be reused.

use std::io;
use std::path::Path;

use ballast_block::{AlignedBuf, BLOCK_SIZE, ClusterId, NodeId, PoolId, ShardId};
use ballast_env::Env;
use ballast_env::disk::{File, OpenMode};

use super::geometry::{SUPERBLOCK_OFFSETS, VOTE_SLOTS_OFFSET};
use super::superblock::{DecodeSuperblockError, Superblock};

/// What the superblock area of a file holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holds {
    Nothing,
    Foreign,
    /// A damaged pool, or one of a newer version. Its identity can't be read.
    Remains,
    Pool {
        pool: PoolId,
        cluster: ClusterId,
        node: NodeId,
        /// Its shard, if it has recorded that.
        shard: Option<ShardId>,
    },
}

/// Inspects a file, even while a node has it open. Writes nothing.
pub async fn look(env: &Env, path: &Path) -> io::Result<Holds> {
    let file = env.open(path, OpenMode::ReadOnly).await?;
    Ok(what_it_holds(&start_of(&file).await?))
}

/// Zeroes the superblocks if the file still holds `expected`. Touches nothing else, because the
/// disk may have been partitioned since. The pool's data can't be recovered afterwards. If the file
/// holds something else, returns that and writes nothing.
///
/// # Errors
/// Any I/O error; `WouldBlock` while the file is in use.
pub async fn wipe(env: &Env, path: &Path, expected: Holds) -> io::Result<Result<(), Holds>> {
    let file = env.open(path, OpenMode::Exclusive).await?;
    let start = start_of(&file).await?;
    let holds = what_it_holds(&start);
    if holds != expected || !matches!(holds, Holds::Pool { .. } | Holds::Remains) {
        return Ok(Err(holds));
    }
    for offset in SUPERBLOCK_OFFSETS {
        if superblock(&start, offset).is_some() {
            file.write_at(offset, vec![AlignedBuf::zeroed(BLOCK_SIZE).freeze()]).await?;
        }
    }
    Ok(Ok(()))
}

/// Reads everything before the vote slots, or as much of it as the file has.
async fn start_of<F: File>(file: &F) -> io::Result<AlignedBuf> {
    let length = file.size().min(VOTE_SLOTS_OFFSET) as usize / BLOCK_SIZE * BLOCK_SIZE;
    let (read, start) = file.read_at(0, AlignedBuf::zeroed(length)).await;
    read.map(|()| start)
}

/// The superblock there, or the remains of one.
pub(super) fn superblock(
    start: &[u8],
    offset: u64,
) -> Option<Result<Superblock, DecodeSuperblockError>> {
    let block = start.get(offset as usize..)?.get(..BLOCK_SIZE)?;
    let decoded = Superblock::decode(block);
    (decoded != Err(DecodeSuperblockError::NotASuperblock)).then_some(decoded)
}

fn what_it_holds(start: &[u8]) -> Holds {
    let copies = SUPERBLOCK_OFFSETS.iter().filter_map(|&offset| superblock(start, offset));
    let copies: Vec<_> = copies.collect();
    let mut whole = copies.iter().flatten();
    match (whole.next(), whole.next()) {
        (Some(one), other) if other.is_none_or(|other| other.pool == one.pool) => {
            let shard = one.shard.or(other.and_then(|other| other.shard));
            Holds::Pool { pool: one.pool, cluster: one.cluster, node: one.node, shard }
        }
        _ if !copies.is_empty() => Holds::Remains,
        // A file shorter than one block does not count as a blank disk.
        _ if !start.is_empty() && start.iter().all(|&byte| byte == 0) => Holds::Nothing,
        _ => Holds::Foreign,
    }
}
