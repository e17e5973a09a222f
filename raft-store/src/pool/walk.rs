//! Reads a segment from front to back: its batch headers, and the payload between them. Not on the
//! path of a write.
//!
//! Both come from one window of the segment, so a segment costs a few large reads, however
//! small its writes were. The window only saves time: what it can't supply intact is read alone.

use ballast_block::Payload;
use ballast_block::geometry::BLOCK_SIZE;
use ballast_extent_map::Place;
use bytes::Bytes;

use crate::format::batch::Batch;
use crate::format::{SegmentNumber, pool_tag};
use crate::limits::CLEANER_TRANSFER_BYTES;
use crate::pool::shared::Shared;
use crate::replica::ReadError;
use crate::replica::core::ReplicaInner;
use crate::replica::read::{BadBlocks, bad_blocks};
use crate::segment::SegmentPin;

const WINDOW_BLOCKS: u32 = (CLEANER_TRANSFER_BYTES / BLOCK_SIZE) as u32;

/// One pass over a segment, which is not reused meanwhile.
pub(super) struct Walk<'a> {
    shared: &'a Shared,
    segment: SegmentNumber,
    /// The block of the next batch header.
    next: u32,
    window: Window,
    _pin: SegmentPin,
}

#[derive(Default)]
struct Window {
    blocks: std::ops::Range<u32>,
    /// `None` if the read failed. It is not repeated: a disk may take seconds over a bad sector.
    bytes: Option<Bytes>,
}

impl<'a> Walk<'a> {
    pub fn new(shared: &'a Shared, segment: SegmentNumber) -> Self {
        let first = shared.streams.segments().geometry().place(segment, 1);
        let _pin = shared.streams.pin_segment(first);
        Self { shared, segment, next: 1, window: Window::default(), _pin }
    }

    /// The next batch, and the place of its header; `None` after the last.
    pub async fn next_batch(&mut self) -> Option<(Batch, Place)> {
        let (streams, block) = (&self.shared.streams, self.next);
        let geometry = streams.segments().geometry();
        if block >= geometry.segment_blocks || self.shared.check().is_err() {
            return None;
        }
        let header = geometry.place(self.segment, block);
        let batch = match self.in_window(block).await {
            Some(bytes) => Batch::decode(&bytes),
            None => Batch::decode(&self.read(block, 1).await?),
        };
        let batch = batch.ok()?;
        // What follows the last batch is old data, which a host may have made to look like a
        // header.
        let fields = &batch.fields;
        let next = (block + 1).saturating_add(fields.payload_blocks);
        let is_its = fields.pool_tag == pool_tag(streams.info().pool)
            && (fields.segment, fields.block) == (self.segment, block)
            && next <= geometry.segment_blocks;
        is_its.then(|| {
            self.next = next;
            (batch, header)
        })
    }

    /// As [`ReplicaInner::read_payload`], for blocks of the current batch.
    pub async fn payload(
        &mut self,
        replica: &ReplicaInner,
        place: Place,
        crcs: &[u32],
    ) -> Result<(Payload, BadBlocks), ReadError> {
        match self
            .copy(place, crcs.len())
            .await
            .filter(|payload| bad_blocks(payload, crcs).is_empty())
        {
            Some(payload) => Ok((payload, Vec::new())),
            None => replica.read_payload(place, crcs).await,
        }
    }

    /// A copy, because a few blocks that wait to be written would hold a whole window.
    async fn copy(&mut self, place: Place, blocks: usize) -> Option<Payload> {
        let streams = &self.shared.streams;
        let (_, first) = streams.segments().geometry().locate(place)?;
        let mut copy = streams.buffers().get(blocks * BLOCK_SIZE);
        for (block, target) in (first..).zip(copy.as_chunks_mut::<BLOCK_SIZE>().0) {
            target.copy_from_slice(&self.in_window(block).await?);
        }
        Some(copy.freeze())
    }

    /// Moves the window to `block` if that is outside it.
    async fn in_window(&mut self, block: u32) -> Option<Bytes> {
        if !self.window.blocks.contains(&block) {
            let end = self.shared.streams.segments().geometry().segment_blocks;
            let count = end.checked_sub(block).filter(|left| *left > 0)?.min(WINDOW_BLOCKS);
            let bytes = self.read(block, count).await;
            self.window = Window { blocks: block..block + count, bytes };
        }
        let at = (block - self.window.blocks.start) as usize * BLOCK_SIZE;
        self.window.bytes.as_ref().map(|bytes| bytes.slice(at..at + BLOCK_SIZE))
    }

    async fn read(&self, block: u32, count: u32) -> Option<Bytes> {
        let streams = &self.shared.streams;
        let place = streams.segments().geometry().place(self.segment, block);
        streams.read_blocks(place, count).await.ok()
    }
}
