//! Finds out whether the hot stream continues in the segment that was reserved for it: from the
//! segment's header, or from its batches if the header is damaged.

use ballast_env::disk::File;

use super::{ScanError, Scanner, Successor, UNREADABLE_MIN, WalkedSegment, decode_batch};
use crate::format::record::StreamId;
use crate::format::segment_header::{SegmentHeader, SegmentUse};
use crate::format::{SegmentNumber, pool_tag};

impl<F: File> Scanner<'_, F> {
    pub(super) async fn next_of(
        &mut self,
        walked: &WalkedSegment,
    ) -> Result<Option<Successor>, ScanError> {
        match walked.next {
            Some(next) => self.successor(next, walked.sequence + 1).await,
            None => Ok(None),
        }
    }

    /// What can be learnt of the segment that should be number `sequence` of the stream.
    pub(super) async fn successor(
        &mut self,
        segment: SegmentNumber,
        sequence: u64,
    ) -> Result<Option<Successor>, ScanError> {
        if segment.0 >= self.geometry.segments {
            return Ok(None);
        }
        if let Some(header) = self.segment_header(segment, sequence).await {
            let generation = header.generation;
            let walked = WalkedSegment { segment, generation, sequence, next: header.next };
            return Ok(Some(Successor {
                walked,
                first: Some(header.first_sequence),
                block: 1,
                sequence: header.first_sequence,
                proven: header.first_sequence,
                previous: header.previous,
                header_lost: false,
            }));
        }
        let (mut found, mut unread): (Option<Successor>, usize) = (None, 0);
        for block in 1..self.geometry.segment_blocks {
            let Some(bytes) = self.reader.block(segment, block).await else {
                unread += 1;
                continue;
            };
            let place = self.geometry.place(segment, block);
            let own = (pool_tag(self.pool), segment, block);
            let Some(batch) = decode_batch(bytes, place, own)? else { continue };
            let fields = batch.fields;
            let belongs = fields.stream == StreamId::Hot
                && fields.pool_tag == pool_tag(self.pool)
                && (fields.segment, fields.block) == (segment, block)
                && fields.segment_sequence == sequence
                && found.as_ref().is_none_or(|found| found.walked.generation == fields.generation);
            if !belongs {
                continue;
            }
            let generation = fields.generation;
            let walked = WalkedSegment { segment, generation, sequence, next: fields.next };
            let successor = found.get_or_insert(Successor {
                walked,
                first: (block == 1).then_some(fields.sequence),
                block,
                sequence: fields.sequence,
                proven: 0,
                previous: batch.previous,
                header_lost: true,
            });
            successor.proven = successor.proven.max(fields.write_first);
        }
        // The header is written with the first batch. If its block is readable and holds no header,
        // nothing was written here.
        let is_open = found.is_none() && self.reader.block(segment, 0).await.is_none();
        if is_open && unread > UNREADABLE_MIN {
            // The stream may have continued here, and stopping would drop everything after it.
            let place = self.geometry.place(segment, 1);
            return Err(ScanError::Unreadable { place, blocks: unread });
        }
        Ok(found)
    }

    pub(super) async fn segment_header(
        &mut self,
        segment: SegmentNumber,
        sequence: u64,
    ) -> Option<SegmentHeader> {
        self.reader.insist(segment, 0).await;
        let header = SegmentHeader::decode(self.reader.block(segment, 0).await?).ok()?;
        let belongs = header.pool == self.pool
            && header.used_for == SegmentUse::Stream(StreamId::Hot)
            && header.segment == segment
            && header.segment_sequence == sequence
            && header.next.is_none_or(|next| next.0 < self.geometry.segments);
        belongs.then_some(header)
    }
}
