//! Finds the moves again that a map has lost with a page of changes. Not on the path of a write.
//!
//! Such a map still names the old places of those blocks, and the pool reuses them. The new places
//! are live, and their headers in the cold stream say which versions they hold. Without this, an
//! only copy would lose blocks while its node runs (guarantee **recoverable**).

use std::rc::Rc;

use ballast_block::{BlockRange, Sequence};
use ballast_extent_map::Place;
use prost::Message;

use crate::format::SegmentNumber;
use crate::format::batch::BatchRecord;
use crate::pool::CheckpointError;
use crate::pool::shared::Shared;
use crate::pool::walk::Walk;
use crate::replica::core::ReplicaInner;
use crate::replica::record::MovedV1;
use crate::segment::SegmentState;
use crate::stream::{RecordKind, StreamId};

/// Reads the headers of the cold stream, for as long as a stale map has lost blocks. No pass of the
/// collector may run meanwhile.
pub(super) async fn relink(shared: &Rc<Shared>) -> Result<(), CheckpointError> {
    let mut stale = shared.all();
    stale.retain(|replica| replica.map().is_stale());
    if !stale.is_empty() && shared.unused_maps.can_be_freed() {
        // The blocks of an abandoned resync have such headers, too.
        shared.checkpoint().await?;
    }
    let segments = shared.streams.segments();
    for segment in (0..segments.geometry().segments).map(SegmentNumber) {
        stale.retain(|replica| !replica.losses.is_empty() && !replica.is_dropped());
        if stale.is_empty() {
            break;
        }
        let (SegmentState::Open(StreamId::Cold) | SegmentState::Full(StreamId::Cold)) =
            segments.state(segment)
        else {
            continue;
        };
        let first = segments.geometry().place(segment, 1);
        if !segments.is_from_earlier_start(first) {
            // It has no lost move, but may have blocks that a running resync or repair owns.
            continue;
        }
        let mut walk = Walk::new(shared, segment);
        while let Some((batch, header)) = walk.next_batch().await
            && batch.fields.generation == segments.generation_of(first)
        {
            for record in &batch.records {
                if let Some(replica) =
                    stale.iter().find(|replica| replica.descriptor.replica == record.replica)
                {
                    let place = header.plus(1 + u64::from(record.payload_first));
                    adopt(replica, record, place).await;
                    // A replica that is dropped meanwhile must not end this for the others.
                    replica.wait_for_map_memory().await.or_else(|_| shared.check())?;
                }
            }
        }
    }
    Ok(())
}

/// Points the map at those blocks of a record that are live, and may be versions that it has lost.
async fn adopt(replica: &ReplicaInner, record: &BatchRecord, first: Place) {
    let moved = (record.kind == RecordKind::Moved).then(|| MovedV1::decode(&record.body[..]).ok());
    let Some(moved) =
        moved.flatten().filter(|moved| moved.crcs.len() == record.payload_blocks as usize)
    else {
        return;
    };
    let (map, sequence) = (replica.map(), Sequence(moved.sequence));
    for (nth, crc) in (0..).zip(moved.crcs) {
        let (block, place) = (moved.block + nth, first.plus(nth));
        let may_be_lost = || {
            let lost = replica.losses.of(None, block..block + 1);
            replica.shared.streams.segments().is_live(place)
                && lost.first().is_some_and(|(_, loss)| sequence <= loss.upto)
        };
        if may_be_lost() && matches!(map.holds(block, place).await, Ok(None)) && may_be_lost() {
            map.write(sequence, BlockRange::new(block, 1), place, &[crc]);
            replica.note_changed(1);
        }
    }
}
