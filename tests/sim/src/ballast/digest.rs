//! Digests of what replicas hold, for comparing them. Zero blocks are skipped, because a host
//! cannot tell them from unwritten ones.

use ballast_block::BlockRange;
use ballast_block::checksum::crc32;
use ballast_block::geometry::BLOCK_SIZE;
use ballast_raft_store::replica::{ReadContent, ReadError};
use ballast_volume::volume_group::VolumeGroup;

use crate::oracle::stamp;
use crate::rng::Rng;

/// A digest of the first `blocks` blocks.
pub(super) async fn digest(member: &VolumeGroup, blocks: u64) -> Result<u64, ReadError> {
    const STEP: u32 = 256;
    let mut digest = 0_u64;
    let mut start = 0;
    while start < blocks {
        let range = BlockRange::new(start, STEP.min((blocks - start) as u32));
        let mut block = start;
        let mut parts = member.group().replica().read(range).await?;
        // It has its key, so a rekey has ended meanwhile.
        let changed = |_| ReadError::PartlyResynced(member.group().replica().id());
        member.decrypt(start, &mut parts).map_err(changed)?;
        for part in parts {
            if let ReadContent::Data(data) = &part.content {
                digest ^= digest_of(block, data);
            }
            block += u64::from(part.count);
        }
        start = range.end();
    }
    Ok(digest)
}

/// A digest of whole blocks from `first` on. Digests of adjacent data combine by XOR.
pub(super) fn digest_of(first: u64, data: &[u8]) -> u64 {
    let blocks = (first..).zip(data.chunks(BLOCK_SIZE)).filter(|(_, bytes)| !stamp::is_zero(bytes));
    let sums = blocks.map(|(block, bytes)| Rng::named(block, "digest", crc32(bytes).into()).draw());
    sums.fold(0, |all, one| all ^ one)
}
