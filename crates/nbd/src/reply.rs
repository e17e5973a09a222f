//! Replies: what goes back to the client, as headers and shared pieces of data.
//!
//! Owns the encoding of every answer in the transmission phase. Never copies the data of a
//! read. Write path, step 8.

use ballast_block::command::{ReadPart, StatusExtent};
use ballast_block::limits::TRANSFER_BYTES_MAX;
use ballast_block::{ByteRange, IoError};
use ballast_session::ReplyQueue;
use bytes::BufMut;

use crate::limits::NBD_STATUS_EXTENTS_MAX;
use crate::wire::{self, Errno, Request, STRING_BYTES_MAX, allocation, chunk, command_flag};

/// Encodes a connection's replies in the negotiated format.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Replier {
    pub(crate) structured: bool,
}

impl Replier {
    /// Success without data.
    pub(crate) fn done(self, out: &mut ReplyQueue, cookie: u64) {
        out.put(|out| wire::put_simple_reply(out, None, cookie));
    }

    /// Success of a zero-length read. A structured reply still needs its final chunk.
    pub(crate) fn empty_read(self, out: &mut ReplyQueue, cookie: u64) {
        if self.structured {
            out.put(|out| wire::put_chunk(out, true, chunk::NONE, cookie, 0));
        } else {
            self.done(out, cookie);
        }
    }

    /// A failure. Only a structured reply can carry the human-readable `message`.
    pub(crate) fn error(self, out: &mut ReplyQueue, cookie: u64, errno: Errno, message: &str) {
        if !self.structured {
            return out.put(|out| wire::put_simple_reply(out, Some(errno), cookie));
        }
        let message = clipped(message);
        out.put(|out| {
            let length = u32::try_from(6 + message.len()).expect("clipped");
            wire::put_chunk(out, true, chunk::ERROR, cookie, length);
            out.put_u32(errno as u32);
            out.put_u16(u16::try_from(message.len()).expect("clipped"));
            out.put_slice(message.as_bytes());
        });
    }

    /// Data of a successful `read`.
    ///
    /// # Panics
    /// When the parts do not add up to the range: a bug of the caller.
    pub(crate) fn data(self, out: &mut ReplyQueue, read: Request, parts: Vec<ReadPart>) {
        let total: u64 = parts.iter().map(ReadPart::len).sum();
        assert_eq!(total, u64::from(read.length), "parts of a read must add up to its length");
        if !self.structured {
            out.put(|out| wire::put_simple_reply(out, None, read.cookie));
            parts.into_iter().for_each(|part| out.put_part(part));
        } else if read.has(command_flag::DF) {
            one_chunk(out, read, parts);
        } else {
            chunks(out, read, parts);
        }
    }

    /// Extents of a successful block status: merged, clipped to its range.
    ///
    /// # Panics
    /// When there are none: a bug of the caller.
    pub(crate) fn status(self, out: &mut ReplyQueue, ask: Request, all: &[StatusExtent]) {
        let extents = merged(ask, all);
        assert!(!extents.is_empty(), "a block status must cover the start of its range");
        out.put(|out| {
            let length = u32::try_from(4 + 8 * extents.len()).expect("bounded by limits");
            wire::put_chunk(out, true, chunk::BLOCK_STATUS, ask.cookie, length);
            out.put_u32(wire::ALLOCATION_CONTEXT_ID);
            for extent in &extents {
                out.put_u32(u32::try_from(extent.length).expect("clipped to a 32-bit length"));
                let hole = allocation::HOLE | allocation::ZERO;
                out.put_u32(if extent.allocated { 0 } else { hole });
            }
        });
    }
}

/// Queues one chunk per run of data and per hole, and marks the last as final. Data chunks are
/// split between parts to stay within the advertised maximum payload, which no single part exceeds.
fn chunks(out: &mut ReplyQueue, read: Request, mut parts: Vec<ReadPart>) {
    parts.retain(|part| !part.is_empty());
    let mut offset = read.offset;
    let mut parts = parts.into_iter();
    while let Some(first) = parts.as_slice().first() {
        let hole = is_hole(first);
        let (mut count, mut length) = (1, first.len());
        while let Some(next) = parts.as_slice().get(count)
            && is_hole(next) == hole
            && (hole || length + next.len() <= TRANSFER_BYTES_MAX as u64)
        {
            (count, length) = (count + 1, length + next.len());
        }
        let done = count == parts.len();
        let run = parts.by_ref().take(count);
        if hole {
            run.for_each(drop);
            put_hole(out, done, read.cookie, offset, length);
        } else {
            put_data_head(out, done, read.cookie, offset, length);
            run.for_each(|part| out.put_part(part));
        }
        offset += length;
    }
}

fn is_hole(part: &ReadPart) -> bool {
    matches!(part, ReadPart::Hole(_))
}

/// Queues a single chunk: a hole if the whole range is one, else data with the holes zero-filled.
fn one_chunk(out: &mut ReplyQueue, read: Request, parts: Vec<ReadPart>) {
    let ByteRange { offset, length } = read.range();
    if parts.iter().all(|part| part.is_empty() || is_hole(part)) {
        return put_hole(out, true, read.cookie, offset, length);
    }
    put_data_head(out, true, read.cookie, offset, length);
    parts.into_iter().for_each(|part| out.put_part(part));
}

fn put_hole(out: &mut ReplyQueue, done: bool, cookie: u64, offset: u64, length: u64) {
    out.put(|out| {
        wire::put_chunk(out, done, chunk::OFFSET_HOLE, cookie, 12);
        out.put_u64(offset);
        out.put_u32(u32::try_from(length).expect("a read is within the request limit"));
    });
}

fn put_data_head(out: &mut ReplyQueue, done: bool, cookie: u64, offset: u64, length: u64) {
    out.put(|out| {
        let length = u32::try_from(8 + length).expect("a read is within the request limit");
        wire::put_chunk(out, done, chunk::OFFSET_DATA, cookie, length);
        out.put_u64(offset);
    });
}

fn merged(ask: Request, all: &[StatusExtent]) -> Vec<StatusExtent> {
    let limit = if ask.has(command_flag::REQ_ONE) { 1 } else { NBD_STATUS_EXTENTS_MAX };
    let mut extents: Vec<StatusExtent> = Vec::new();
    let mut left = u64::from(ask.length);
    for extent in all {
        let length = extent.length.min(left);
        if length == 0 {
            continue;
        }
        let full = extents.len() == limit;
        match extents.last_mut() {
            Some(last) if last.allocated == extent.allocated => last.length += length,
            _ if full => break,
            _ => extents.push(StatusExtent { length, ..*extent }),
        }
        left -= length;
    }
    extents
}

/// Truncates `message` to the protocol's maximum string length.
pub(crate) fn clipped(message: &str) -> &str {
    &message[..message.floor_char_boundary(STRING_BYTES_MAX)]
}

/// The error number of a failed command. `error` must not be one that ends the session.
///
/// `beyond_end` is the protocol's number for a range outside the volume, which differs by command.
pub(crate) fn errno_of(error: &IoError, beyond_end: Errno) -> Errno {
    match error {
        IoError::RangeOutside => beyond_end,
        IoError::TooLarge { .. } => Errno::Invalid,
        IoError::ReadOnly => Errno::NotPermitted,
        IoError::NoSpace => Errno::NoSpace,
        IoError::Fenced | IoError::ShuttingDown => unreachable!("they end the session unanswered"),
        IoError::Damaged | IoError::TimedOut => Errno::Io,
    }
}

#[cfg(test)]
mod tests {
    use std::io::IoSlice;

    use bytes::{Buf, Bytes};

    use super::*;
    use crate::wire::command;

    const SIMPLE: Replier = Replier { structured: false };
    const STRUCTURED: Replier = Replier { structured: true };

    fn sent(queue: &mut ReplyQueue) -> Vec<u8> {
        queue.copy_to_bytes(queue.remaining()).to_vec()
    }

    fn read(offset: u64, length: u64, one_chunk: bool) -> Request {
        let flags = if one_chunk { command_flag::DF } else { 0 };
        Request { flags, command: command::READ, cookie: 7, offset, length: length as u32 }
    }

    fn status(length: u32) -> Request {
        Request { flags: 0, command: command::BLOCK_STATUS, cookie: 7, offset: 0, length }
    }

    fn data(bytes: &'static [u8]) -> ReadPart {
        ReadPart::Data(Bytes::from_static(bytes))
    }

    const COOKIE: &[u8] = b"\0\0\0\0\0\0\0\x07";

    #[test]
    fn simple_read_spells_holes_out() {
        let mut queue = ReplyQueue::default();
        let parts = vec![data(b"ab"), ReadPart::Hole(3), data(b"c")];
        SIMPLE.data(&mut queue, read(0, 6, false), parts);
        let expected = [b"\x67\x44\x66\x98\0\0\0\0", COOKIE, b"ab\0\0\0c"].concat();
        assert_eq!(sent(&mut queue), expected);
    }

    #[test]
    fn structured_read_has_a_chunk_per_run() {
        let mut queue = ReplyQueue::default();
        let parts = vec![data(b"a"), data(b"b"), ReadPart::Hole(3), data(b""), ReadPart::Hole(1)];
        STRUCTURED.data(&mut queue, read(0x1000, 6, false), parts);
        let expected = [
            b"\x66\x8e\x33\xef\0\0\0\x01",
            COOKIE,
            b"\0\0\0\x0a\0\0\0\0\0\0\x10\0ab",
            b"\x66\x8e\x33\xef\0\x01\0\x02",
            COOKIE,
            b"\0\0\0\x0c\0\0\0\0\0\0\x10\x02\0\0\0\x04",
        ]
        .concat();
        assert_eq!(sent(&mut queue), expected);
    }

    #[test]
    fn no_chunk_exceeds_the_advertised_maximum() {
        const HALF: usize = TRANSFER_BYTES_MAX / 2;
        let mut queue = ReplyQueue::default();
        let parts = vec![ReadPart::Data(vec![1; HALF].into()); 5];
        STRUCTURED.data(&mut queue, read(0, 5 * HALF as u64, false), parts);
        let mut chunks = Vec::new();
        while queue.has_remaining() {
            queue.advance(16);
            let length = queue.get_u32() as usize - 8;
            chunks.push((queue.get_u64() as usize / HALF, length / HALF));
            queue.advance(length);
        }
        assert_eq!(chunks, [(0, 2), (2, 2), (4, 1)]);
    }

    #[test]
    fn unfragmented_read_is_one_chunk() {
        let mut queue = ReplyQueue::default();
        let parts = vec![ReadPart::Hole(2), data(b"b")];
        STRUCTURED.data(&mut queue, read(0, 3, true), parts);
        let head: &[u8] = b"\x66\x8e\x33\xef\0\x01\0\x01";
        let expected = [head, COOKIE, b"\0\0\0\x0b\0\0\0\0\0\0\0\0\0\0b"].concat();
        assert_eq!(sent(&mut queue), expected);

        let parts = vec![ReadPart::Hole(2), ReadPart::Hole(1)];
        STRUCTURED.data(&mut queue, read(0, 3, true), parts);
        let head: &[u8] = b"\x66\x8e\x33\xef\0\x01\0\x02";
        let expected = [head, COOKIE, b"\0\0\0\x0c\0\0\0\0\0\0\0\0\0\0\0\x03"].concat();
        assert_eq!(sent(&mut queue), expected);
    }

    #[test]
    fn status_is_merged_and_clipped() {
        let extent = |length, allocated| StatusExtent { length, allocated };
        let all = [extent(1, true), extent(2, true), extent(0, false), extent(9, false)];
        let mut ask = status(8);
        let mut queue = ReplyQueue::default();
        STRUCTURED.status(&mut queue, ask, &all);
        let head: &[u8] = b"\x66\x8e\x33\xef\0\x01\0\x05";
        let allocated = b"\0\0\0\x03\0\0\0\0";
        let expected =
            [head, COOKIE, b"\0\0\0\x14\0\0\0\x01", allocated, b"\0\0\0\x05\0\0\0\x03"].concat();
        assert_eq!(sent(&mut queue), expected);

        ask.flags = command_flag::REQ_ONE;
        STRUCTURED.status(&mut queue, ask, &all);
        let expected = [head, COOKIE, b"\0\0\0\x0c\0\0\0\x01", allocated].concat();
        assert_eq!(sent(&mut queue), expected);
    }

    #[test]
    fn status_of_a_shredded_range_is_bounded() {
        let all: Vec<_> = (0..NBD_STATUS_EXTENTS_MAX as u64 * 2)
            .map(|number| StatusExtent { length: 4096, allocated: number % 2 == 0 })
            .collect();
        assert_eq!(merged(status(u32::MAX), &all), all[..NBD_STATUS_EXTENTS_MAX]);
    }

    #[test]
    fn structured_errors_carry_a_message() {
        let mut queue = ReplyQueue::default();
        STRUCTURED.error(&mut queue, 7, Errno::NoSpace, "full");
        let head: &[u8] = b"\x66\x8e\x33\xef\0\x01\x80\x01";
        let expected = [head, COOKIE, b"\0\0\0\x0a\0\0\0\x1c\0\x04full"].concat();
        assert_eq!(sent(&mut queue), expected);
        SIMPLE.error(&mut queue, 7, Errno::NoSpace, "full");
        assert_eq!(sent(&mut queue), [b"\x67\x44\x66\x98\0\0\0\x1c", COOKIE].concat());
    }

    #[test]
    fn errors_of_commands() {
        let at = |error| errno_of(&error, Errno::NoSpace);
        assert_eq!(at(IoError::RangeOutside), Errno::NoSpace);
        assert_eq!(errno_of(&IoError::RangeOutside, Errno::Invalid), Errno::Invalid);
        assert_eq!(at(IoError::TooLarge { limit: 1 }), Errno::Invalid);
        assert_eq!(at(IoError::ReadOnly), Errno::NotPermitted);
        assert_eq!(at(IoError::NoSpace), Errno::NoSpace);
        assert_eq!(at(IoError::Damaged), Errno::Io);
        assert_eq!(at(IoError::TimedOut), Errno::Io);
    }

    #[test]
    fn large_data_is_not_copied() {
        let block = Bytes::from(vec![9; 4096]);
        let mut queue = ReplyQueue::default();
        let part = ReadPart::Data(block.clone());
        STRUCTURED.data(&mut queue, read(0, 4096, false), vec![part]);
        STRUCTURED.done(&mut queue, 8);
        assert_eq!(queue.remaining(), 28 + 4096 + 16);
        let mut slices = [IoSlice::new(&[]); 8];
        assert_eq!(queue.chunks_vectored(&mut slices), 3);
        assert_eq!(slices[1].as_ptr(), block.as_ptr());
        queue.advance(28 + 4000);
        assert_eq!(queue.chunk().len(), 96);
        queue.advance(96 + 16);
        assert!(!queue.has_remaining());
        assert!(queue.chunk().is_empty());
    }

    #[test]
    fn zeroes_of_a_large_simple_read_take_no_memory() {
        let length = 32 << 20;
        let mut queue = ReplyQueue::default();
        let hole = vec![ReadPart::Hole(length)];
        SIMPLE.data(&mut queue, read(0, length, false), hole);
        assert_eq!(queue.remaining() as u64, 16 + length);
        let mut slices = [IoSlice::new(&[]); 8];
        assert_eq!(queue.chunks_vectored(&mut slices), 8);
        assert!(slices[2..].iter().all(|piece| piece.as_ptr() == slices[1].as_ptr()));
    }

    #[test]
    fn long_messages_are_clipped_at_a_character() {
        let message = format!("a{}", "é".repeat(STRING_BYTES_MAX));
        assert_eq!(clipped(&message).len(), STRING_BYTES_MAX - 1);
    }
}
