//! The frames that wait for one connection. Step 5 of a write, between
//! `crates/node/src/peers/connection.rs` and the socket.
//!
//! Groups take turns by bytes, so that one volume's backlog does not delay another's small frame.
//! The frames of one group keep their order, and a frame is never split.

use std::collections::{BTreeMap, VecDeque};
use std::io::IoSlice;
use std::pin::Pin;
use std::task::{Poll, ready};

use ballast_block::GroupId;
use ballast_block::buffer::BufferPool;
use bytes::{Buf, Bytes};
use tokio::io::AsyncWrite;

use super::wire::{Frame, HEADER_BYTES};

/// Bytes of a peer's queue whose order is settled, so that many small frames share a system call. A
/// frame of another group waits behind them.
const PEER_ORDERED_BYTES: usize = 128 << 10;

/// Frames on their way out, written many at a time.
#[derive(Default)]
pub struct OutQueue {
    /// Parts of the frames whose order is settled, each with the memory that it holds.
    parts: VecDeque<(Bytes, usize)>,
    /// Their bytes on the wire.
    ordered: usize,
    /// The other frames, by their virtual end and then by arrival.
    waiting: BTreeMap<(u64, u64), Frame>,
    /// For each group among those, the virtual end of its last frame.
    ends: BTreeMap<GroupId, u64>,
    /// The bytes that each waiting group would have sent by now, had they shared the link evenly.
    /// A newcomer starts there: a small frame overtakes large ones, but not for ever.
    time: u64,
    arrived: u64,
    bytes: usize,
}

impl OutQueue {
    pub fn push(&mut self, frame: Frame) {
        self.bytes += frame.held_bytes();
        if self.waiting.is_empty() && self.ordered < PEER_ORDERED_BYTES {
            return self.settle(frame);
        }
        let end = self.ends.entry(frame.group_id).or_insert(self.time);
        *end += frame.wire_bytes() as u64;
        self.arrived += 1;
        self.waiting.insert((*end, self.arrived), frame);
    }

    fn settle(&mut self, frame: Frame) {
        self.ordered += frame.wire_bytes();
        self.parts.push_back((frame.encode_head(), HEADER_BYTES + frame.body.len()));
        for part in frame.payload.into_iter().filter(|part| !part.is_empty()) {
            let held = BufferPool::capacity_of(part.len());
            self.parts.push_back((part, held));
        }
    }

    /// The memory that the frames hold, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn is_empty(&self) -> bool {
        self.parts.is_empty() && self.waiting.is_empty()
    }

    /// Whether frames of this group wait for their turn.
    pub fn has_waiting(&self, group_id: GroupId) -> bool {
        self.ends.contains_key(&group_id)
    }

    pub fn clear(&mut self) {
        *self = Self::default();
    }

    /// Writes as much of the queue as one system call accepts.
    pub fn poll_write<W: AsyncWrite + Unpin>(
        &mut self,
        writer: &mut W,
        context: &mut std::task::Context<'_>,
    ) -> Poll<std::io::Result<()>> {
        const SLICES_MAX: usize = 64;
        self.settle_next();
        let mut slices = [IoSlice::new(&[]); SLICES_MAX];
        let mut used = 0;
        for (slice, (part, _)) in slices.iter_mut().zip(&self.parts) {
            *slice = IoSlice::new(part);
            used += 1;
        }
        match ready!(Pin::new(writer).poll_write_vectored(context, &slices[..used]))? {
            0 => return Poll::Ready(Err(std::io::ErrorKind::WriteZero.into())),
            written => self.advance(written),
        }
        Poll::Ready(Ok(()))
    }

    fn settle_next(&mut self) {
        while self.ordered < PEER_ORDERED_BYTES
            && let Some(((end, _), frame)) = self.waiting.pop_first()
        {
            let bytes = frame.wire_bytes() as u64;
            let even = self.time + bytes.div_ceil(self.ends.len() as u64);
            self.time = self.time.max(even.clamp(end - bytes, end));
            if self.ends.get(&frame.group_id) == Some(&end) {
                self.ends.remove(&frame.group_id);
            }
            self.settle(frame);
        }
    }

    fn advance(&mut self, mut written: usize) {
        self.ordered -= written;
        while written > 0 {
            let (part, held) = self.parts.front_mut().expect("no more was written than waited");
            let step = written.min(part.len());
            part.advance(step);
            written -= step;
            if part.is_empty() {
                self.bytes -= *held;
                self.parts.pop_front();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::task::{Context, Waker};

    use futures_util::FutureExt;

    use super::*;
    use crate::peers::wire::{FrameReader, Kind};

    fn frame(group: u64, id: u64, kib: usize) -> Frame {
        let payload = vec![BufferPool::default().get(kib << 10).freeze()];
        Frame { group_id: GroupId(group), payload, ..Frame::plain(Kind::Append, id, Bytes::new()) }
    }

    #[test]
    fn a_queue_counts_whole_buffers_until_they_are_sent() {
        let frame = frame(1, 7, 132);
        let (mut queue, wire_bytes) = (OutQueue::default(), frame.wire_bytes());
        queue.push(frame);
        assert_eq!(queue.bytes(), HEADER_BYTES + (256 << 10));
        queue.advance(wire_bytes - 1);
        assert_eq!(queue.bytes(), 256 << 10);
        queue.advance(1);
        assert_eq!(queue.bytes(), 0);
    }

    #[test]
    fn groups_take_turns_by_bytes_and_each_keeps_its_order() {
        let mut queue = OutQueue::default();
        (10..14).for_each(|id| queue.push(frame(1, id, 1000)));
        (20..25).for_each(|id| queue.push(frame(2, id, 400)));
        queue.push(frame(3, 30, 4));
        assert!(queue.has_waiting(GroupId(3)));
        let mut wire = Vec::new();
        while !queue.is_empty() {
            let context = &mut Context::from_waker(Waker::noop());
            assert_matches!(queue.poll_write(&mut wire, context), Poll::Ready(Ok(())));
        }
        assert_eq!((queue.bytes(), queue.has_waiting(GroupId(3))), (0, false));
        let mut reader = FrameReader::new(&wire[..], BufferPool::default());
        let ids = [(); 10].map(|()| reader.next().now_or_never().unwrap().unwrap().id);
        assert_eq!(ids, [10, 30, 20, 21, 11, 22, 23, 12, 24, 13]);
    }

    #[test]
    fn a_small_frame_overtakes_a_round_of_large_ones_that_has_begun() {
        let (mut queue, mut wire) = (OutQueue::default(), Vec::new());
        let context = &mut Context::from_waker(Waker::noop());
        (1..=10).for_each(|group| queue.push(frame(group, group, 1000)));
        (0..3).for_each(|_| assert!(queue.poll_write(&mut wire, context).is_ready()));
        queue.push(frame(11, 11, 4));
        assert!(queue.poll_write(&mut wire, context).is_ready());
        let mut reader = FrameReader::new(&wire[..], BufferPool::default());
        let ids = [(); 4].map(|()| reader.next().now_or_never().unwrap().unwrap().id);
        assert_eq!(ids, [1, 2, 3, 11]);
    }

    #[test]
    fn groups_with_one_frame_at_a_time_starve_no_backlog() {
        let mut queue = OutQueue::default();
        (0..4).for_each(|id| queue.push(frame(9, id, 1000)));
        for round in 0..20 {
            for group in 1..=3 {
                if !queue.has_waiting(GroupId(group)) {
                    queue.push(frame(group, 100 + round, 1000));
                }
            }
            let context = &mut Context::from_waker(Waker::noop());
            assert!(queue.poll_write(&mut Vec::new(), context).is_ready());
        }
        assert!(!queue.has_waiting(GroupId(9)));
    }
}
