//! Puts a log entry's payload together from copies that are each damaged in other blocks.
//!
//! An entry may hold many writes, and none may be lost while every block is intact somewhere.

use std::rc::Rc;

use ballast_block::checksum::crc32;
use ballast_block::geometry::BLOCK_SIZE;
use ballast_block::{AlignedBuf, Payload};
use ballast_extent_map::Place;
use bytes::Bytes;

use crate::replica::Replica;
use crate::types::LogId;

/// The intact blocks of an entry that have been found so far.
pub struct Remains {
    crcs: Rc<[u32]>,
    blocks: Vec<Option<Bytes>>,
}

impl Remains {
    /// No block yet of exactly that write in the log of `replica`.
    pub fn new(replica: &Replica, id: LogId) -> Self {
        let crcs = find(replica, id).map_or_default(|(_, crcs)| crcs);
        Self { blocks: vec![None; crcs.len()], crcs }
    }

    /// The **unchecked** copy that `replica` has, for [`Self::add`]; empty if it has none. A bad
    /// sector may make this take seconds.
    pub async fn copy_in(replica: &Replica, id: LogId) -> Bytes {
        let Some((place, crcs)) = find(replica, id) else { return Bytes::new() };
        let read = replica.inner.read_payload(place, &crcs).await;
        read.map_or_default(|(payload, _bad)| payload)
    }

    pub fn is_empty(&self) -> bool {
        self.blocks.iter().all(Option::is_none)
    }

    /// Takes the intact blocks of one more copy. Returns the payload once it is whole.
    pub fn add(&mut self, copy: &Bytes) -> Option<Payload> {
        let parts = copy.as_chunks::<BLOCK_SIZE>().0.iter().zip(self.crcs.iter());
        for (block, (part, crc)) in self.blocks.iter_mut().zip(parts) {
            if block.is_none() && crc32(part) == *crc {
                *block = Some(copy.slice_ref(part));
            }
        }
        if self.blocks.is_empty() || self.blocks.contains(&None) {
            return None;
        }
        let mut whole = AlignedBuf::zeroed(self.blocks.len() * BLOCK_SIZE);
        for (to, block) in whole.chunks_mut(BLOCK_SIZE).zip(self.blocks.iter().flatten()) {
            to.copy_from_slice(block);
        }
        Some(whole.freeze())
    }
}

fn find(replica: &Replica, id: LogId) -> Option<(Place, Rc<[u32]>)> {
    let log = replica.inner.log();
    let slot = log.get(id.index).filter(|slot| slot.entry.log_id == id)?;
    Some((slot.place, slot.write()?.1))
}
