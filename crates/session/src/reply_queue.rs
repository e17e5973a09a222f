//! The bytes that a connection has yet to send, as headers and shared pieces of data.
//!
//! Never copies the data of a read: it is queued by reference. Write path, step 8.

use std::collections::VecDeque;
use std::io::IoSlice;

use ballast_block::command::ReadPart;
use bytes::{Buf, BufMut, Bytes, BytesMut};

/// Bytes to send, in order. Read it as a [`Buf`], best with [`Buf::chunks_vectored`].
#[derive(Debug)]
pub struct ReplyQueue {
    pieces: VecDeque<Bytes>,
    /// Collects headers and small data; sent after `pieces`.
    tail: BytesMut,
    remaining: usize,
    /// Whether the tail allocates [`TAIL_BYTES`] at once.
    is_reserved: bool,
}

/// Bytes that the tail allocates at once: a hundred headers share an allocation.
const TAIL_BYTES: usize = 4096;

/// Data up to this size is copied in after its header, which is cheaper than another piece.
const COPIED_BYTES_MAX: usize = 512;

static ZEROES: [u8; 64 << 10] = [0; 64 << 10];

impl Default for ReplyQueue {
    fn default() -> Self {
        let tail = BytesMut::with_capacity(TAIL_BYTES);
        Self { pieces: VecDeque::new(), tail, remaining: 0, is_reserved: true }
    }
}

impl ReplyQueue {
    /// A queue that takes memory only as it needs it, for connections that are mostly idle.
    pub fn unreserved() -> Self {
        Self { pieces: VecDeque::new(), tail: BytesMut::new(), remaining: 0, is_reserved: false }
    }

    /// Prepares it for many replies. Until then each header before data takes two allocations.
    pub fn reserve(&mut self) {
        if !std::mem::replace(&mut self.is_reserved, true) {
            // A `BytesMut` that is used up allocates as much as it was made with.
            let waiting = std::mem::replace(&mut self.tail, BytesMut::with_capacity(TAIL_BYTES));
            self.tail.put_slice(&waiting);
        }
    }

    /// Appends what `encode` writes.
    pub fn put(&mut self, encode: impl FnOnce(&mut BytesMut)) {
        let before = self.tail.len();
        encode(&mut self.tail);
        self.remaining += self.tail.len() - before;
    }

    /// Appends `data`, by reference unless it is small.
    pub fn put_data(&mut self, data: Bytes) {
        if data.len() <= COPIED_BYTES_MAX {
            return self.put(|out| out.put_slice(&data));
        }
        self.remaining += data.len();
        if !self.tail.is_empty() {
            self.pieces.push_back(self.tail.split().freeze());
        }
        self.pieces.push_back(data);
    }

    /// Appends `length` zeroes, which take no memory.
    pub fn put_zeroes(&mut self, mut length: u64) {
        while length > 0 {
            let part = length.min(ZEROES.len() as u64);
            self.put_data(Bytes::from_static(&ZEROES[..part as usize]));
            length -= part;
        }
    }

    pub fn put_part(&mut self, part: ReadPart) {
        match part {
            ReadPart::Data(data) => self.put_data(data),
            ReadPart::Hole(length) => self.put_zeroes(length),
        }
    }
}

impl Buf for ReplyQueue {
    fn remaining(&self) -> usize {
        self.remaining
    }

    fn chunk(&self) -> &[u8] {
        match self.pieces.front() {
            Some(piece) => piece,
            None => &self.tail,
        }
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let pieces = self.pieces.iter().map(|piece| &piece[..]).chain([&self.tail[..]]);
        let mut count = 0;
        for (slice, piece) in slices.iter_mut().zip(pieces.filter(|piece| !piece.is_empty())) {
            *slice = IoSlice::new(piece);
            count += 1;
        }
        count
    }

    fn advance(&mut self, mut count: usize) {
        assert!(count <= self.remaining, "more was sent than there was");
        self.remaining -= count;
        while count > 0 {
            let Some(front) = self.pieces.front_mut() else { return self.tail.advance(count) };
            let part = count.min(front.len());
            front.advance(part);
            count -= part;
            if front.is_empty() {
                self.pieces.pop_front();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_share_an_allocation_once_it_is_reserved_and_none_is_lost_by_that() {
        let mut queue = ReplyQueue::unreserved();
        queue.put(|out| out.put_u8(1));
        for header in 2..4 {
            queue.reserve();
            queue.put(|out| out.put_u8(header));
            queue.put_zeroes(4096);
        }
        let [first, _, second, _] = &*queue.pieces.make_contiguous() else { panic!("four pieces") };
        assert_eq!((&first[..], &second[..]), (&[1, 2][..], &[3][..]));
        assert_eq!(first.as_ptr_range().end, second.as_ptr());
    }
}
