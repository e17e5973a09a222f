//! Blocks of writes that were applied with damaged payload. Usually a crash tore the write here
//! while a majority committed it elsewhere.
//!
//! Followers serve no reads, so without this list such a block would silently lack a copy until the
//! next scrub. The list is in memory only; after a second crash, the scrub has to find the blocks.

use ballast_block::{BlockRange, Sequence};
use ballast_extent_map::RunContent;

use crate::pool::shared::count;
use crate::replica::core::ReplicaInner;
use crate::replica::{DamagedBlock, ReadError, Replica};

impl ReplicaInner {
    /// Remembers the blocks of a write at `start`, some of which are damaged.
    #[cold]
    pub fn note_torn(&self, sequence: Sequence, start: u64, crcs: &[u32]) {
        count(&self.shared.counters.torn_applied, 1);
        let blocks = (start..).zip(crcs);
        self.damage.note_torn(blocks.map(|(block, &crc)| DamagedBlock { block, sequence, crc }));
    }

    /// Whether that version is the block's newest or a snapshot may show it, and it is damaged.
    async fn is_torn(&self, block: DamagedBlock) -> Result<bool, ReadError> {
        let runs = self.lookup(None, BlockRange::new(block.block, 1)).await?;
        let place = match runs.into_iter().next().map(|run| run.what) {
            Some(RunContent::Data { first, versions })
                if versions[0].sequence == block.sequence =>
            {
                Some(first)
            }
            _ if self.map().is_held(block.sequence) => self.place_of(&block).await?,
            _ => None,
        };
        let Some(place) = place else { return Ok(false) };
        let (_, bad) = self.read_payload(place, &[block.crc]).await?;
        Ok(!bad.is_empty())
    }
}

impl Replica {
    /// Whether the head or a snapshot may still show that version, and it is damaged here.
    pub async fn is_still_damaged(&self, block: DamagedBlock) -> bool {
        self.inner.is_torn(block).await.unwrap_or(true)
    }

    /// Blocks that were applied with damaged payload and still have it, to be repaired.
    pub async fn torn_blocks(&self) -> Vec<DamagedBlock> {
        let mut torn = Vec::new();
        for block in self.inner.damage.torn_in_turn() {
            match self.inner.is_torn(block).await {
                Ok(true) => torn.push(block),
                Ok(false) => self.inner.damage.note_not_torn(block),
                // The map is being repaired; the next call tries again.
                Err(_) => break,
            }
        }
        torn
    }
}
