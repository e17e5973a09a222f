//! Frames between nodes: layout, reading, writing. docs/internals/peer-wire.md describes it.
//!
//! Step 5 of a write, between `crates/node/src/peers/connection.rs` on the leader and
//! `crates/node/src/peers/inbound.rs` on a follower. A frame is a fixed header, a body (protobuf or
//! a frozen binary encoding) and a payload of whole blocks, which lands in block-aligned memory so
//! that it goes to the disk without a copy. Never interprets a body.

use ballast_block::buffer::BufferPool;
use ballast_block::checksum::crc32;
use ballast_block::{GroupId, ReplicaId};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncReadExt};

use crate::limits::PEER_FRAME_BYTES_MAX;

pub const WIRE_VERSION: u8 = 1;

pub const HEADER_BYTES: usize = 56;

const MAGIC: u16 = 0x4c42;

/// Read buffer of a peer connection, in bytes. Holds many small frames per read, but is kept small
/// because payload that lands in it must be copied.
const READ_BUFFER_BYTES: usize = 16 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(u8)]
pub enum Kind {
    /// First frame of a connection, from the side that dialled.
    Hello = 1,
    /// Its answer.
    HelloReply = 2,
    /// One AppendEntries of a stream (`id` = stream).
    Append = 3,
    /// One answer of a stream.
    AppendReply = 4,
    AppendEnd = 5,
    /// A request (`id` = call); the body names it.
    Call = 6,
    CallReply = 7,
    /// A call or stream that failed at the receiver: the body is an error code.
    Failed = 8,
    /// Liveness of the connection.
    Ping = 9,
    /// Its answer.
    Pong = 10,
}

#[derive(Clone, Debug)]
pub struct Frame {
    pub kind: Kind,
    /// The call or stream it belongs to.
    pub id: u64,
    /// The Raft group that it concerns (also 0 if it concerns none).
    pub group_id: GroupId,
    pub from: ReplicaId,
    /// The receiver's replica. The receiver answers "not here" for an unknown one, and never
    /// creates it (hazard **amnesia**).
    pub to: ReplicaId,
    pub body: Bytes,
    /// Blocks, in parts when sent, one part when received.
    pub payload: Vec<Bytes>,
}

impl Frame {
    pub fn plain(kind: Kind, id: u64, body: Bytes) -> Self {
        let none = ReplicaId(0);
        Self { kind, id, group_id: GroupId(0), from: none, to: none, body, payload: Vec::new() }
    }

    pub fn wire_bytes(&self) -> usize {
        HEADER_BYTES + self.body.len() + self.payload.iter().map(Bytes::len).sum::<usize>()
    }

    /// The memory that the frame holds while it waits, in bytes: a part keeps its whole buffer.
    pub fn held_bytes(&self) -> usize {
        let parts = self.payload.iter().filter(|part| !part.is_empty());
        let buffers: usize = parts.map(|part| BufferPool::capacity_of(part.len())).sum();
        HEADER_BYTES + self.body.len() + buffers
    }

    /// Header and body as one buffer; the payload parts follow it on the wire.
    pub fn encode_head(&self) -> Bytes {
        let payload: usize = self.payload.iter().map(Bytes::len).sum();
        assert!(self.body.len() + payload <= PEER_FRAME_BYTES_MAX);
        let mut head = BytesMut::with_capacity(HEADER_BYTES + self.body.len());
        head.put_u16_le(MAGIC);
        head.put_u8(WIRE_VERSION);
        head.put_u8(self.kind as u8);
        head.put_u32_le(u32::try_from(self.body.len()).expect("asserted"));
        head.put_u32_le(u32::try_from(payload).expect("asserted"));
        head.put_u32_le(crc32(&self.body));
        head.put_u64_le(self.id);
        head.put_u64_le(self.group_id.0);
        head.put_u64_le(self.from.0);
        head.put_u64_le(self.to.0);
        head.put_u32_le(0);
        let crc = crc32(&head);
        head.put_u32_le(crc);
        head.put_slice(&self.body);
        head.freeze()
    }
}

#[derive(Debug, Error)]
pub enum ReadFrameError {
    #[error("peer connection ended: {0}")]
    ConnectionEnded(#[from] std::io::Error),
    /// Not our protocol, or bytes damaged on the way.
    #[error("peer frame is damaged: {0}")]
    FrameDamaged(&'static str),
    #[error("peer speaks wire version {0}, this node {WIRE_VERSION}: upgrade the older one")]
    VersionUnknown(u8),
    #[error("peer frame of {0} bytes is over the limit")]
    FrameTooLarge(usize),
    #[error("peer sent {0} bytes more before the answer to its last frame: it must await that")]
    BytesReadAhead(usize),
}

pub struct FrameReader<R> {
    inner: R,
    pool: BufferPool,
    /// `ahead[start..end]` is received but not yet consumed.
    ahead: Box<[u8]>,
    start: usize,
    end: usize,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    /// Over one half of a connection; payload memory comes from `pool`.
    pub fn new(inner: R, pool: BufferPool) -> Self {
        Self { inner, pool, ahead: vec![0; READ_BUFFER_BYTES].into(), start: 0, end: 0 }
    }

    /// Returns the connection, so that another reader can continue after the frames consumed.
    ///
    /// # Errors
    /// [`ReadFrameError::BytesReadAhead`] if further bytes are buffered, which would be lost.
    pub fn into_inner(self) -> Result<R, ReadFrameError> {
        match self.end - self.start {
            0 => Ok(self.inner),
            ahead => Err(ReadFrameError::BytesReadAhead(ahead)),
        }
    }

    /// Fills `target`. Reads a large remainder directly into it, and a small one through the
    /// read-ahead buffer.
    async fn fill(&mut self, target: &mut [u8]) -> std::io::Result<()> {
        let mut filled = 0;
        loop {
            let step = (target.len() - filled).min(self.end - self.start);
            let ready = &self.ahead[self.start..self.start + step];
            target[filled..filled + step].copy_from_slice(ready);
            filled += step;
            self.start += step;
            let rest = &mut target[filled..];
            if rest.is_empty() {
                return Ok(());
            }
            let in_place = rest.len() >= READ_BUFFER_BYTES / 2;
            let count = match in_place {
                true => self.inner.read(rest).await?,
                false => self.inner.read(&mut self.ahead).await?,
            };
            if count == 0 {
                return Err(std::io::ErrorKind::UnexpectedEof.into());
            }
            if in_place {
                filled += count;
            } else {
                (self.start, self.end) = (0, count);
            }
        }
    }

    /// Not cancel-safe: the connection is of no further use after a drop or an error.
    pub async fn next(&mut self) -> Result<Frame, ReadFrameError> {
        let mut fixed = [0; HEADER_BYTES];
        self.fill(&mut fixed).await?;
        let crc_at = HEADER_BYTES - 4;
        if crc32(&fixed[..crc_at]).to_le_bytes() != fixed[crc_at..] {
            return Err(ReadFrameError::FrameDamaged("header checksum"));
        }
        let mut input = &fixed[..];
        if input.get_u16_le() != MAGIC {
            return Err(ReadFrameError::FrameDamaged("magic"));
        }
        let version = input.get_u8();
        if version != WIRE_VERSION {
            return Err(ReadFrameError::VersionUnknown(version));
        }
        let kind = input.get_u8();
        let kind = Kind::try_from(i32::from(kind))
            .map_err(|_| ReadFrameError::FrameDamaged("unknown kind"))?;
        let body_len = input.get_u32_le() as usize;
        let payload_len = input.get_u32_le() as usize;
        let body_crc = input.get_u32_le();
        let total = body_len.saturating_add(payload_len);
        if total > PEER_FRAME_BYTES_MAX {
            return Err(ReadFrameError::FrameTooLarge(total));
        }
        let id = input.get_u64_le();
        let group_id = GroupId(input.get_u64_le());
        let from = ReplicaId(input.get_u64_le());
        let to = ReplicaId(input.get_u64_le());
        let mut body = vec![0; body_len];
        self.fill(&mut body).await?;
        if crc32(&body) != body_crc {
            return Err(ReadFrameError::FrameDamaged("body checksum"));
        }
        let mut payload = Vec::new();
        if payload_len > 0 {
            let mut buffer = self.pool.get(payload_len);
            self.fill(&mut buffer).await?;
            payload.push(buffer.freeze());
        }
        Ok(Frame { kind, id, group_id, from, to, body: body.into(), payload })
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn next(reader: &mut FrameReader<&[u8]>) -> Frame {
        reader.next().now_or_never().expect("memory is always ready").unwrap()
    }

    #[test]
    fn the_connection_is_given_back_where_nothing_was_read_ahead() {
        let frame = Frame::plain(Kind::Hello, 7, Bytes::from_static(b"who"));
        let bytes = frame.encode_head();
        let reader = FrameReader::new(&bytes[..], BufferPool::default());
        assert_eq!(reader.into_inner().unwrap(), &bytes[..]);

        let mut reader = FrameReader::new(&bytes[..], BufferPool::default());
        assert_eq!(next(&mut reader).body, frame.body);
        assert!(reader.into_inner().unwrap().is_empty());

        let two = [&bytes[..], &bytes[..]].concat();
        let mut reader = FrameReader::new(&two[..], BufferPool::default());
        next(&mut reader);
        match reader.into_inner().unwrap_err() {
            ReadFrameError::BytesReadAhead(ahead) => assert_eq!(ahead, bytes.len()),
            other => panic!("{other}"),
        }
        let mut reader = FrameReader::new(&two[..], BufferPool::default());
        next(&mut reader);
        next(&mut reader);
        assert!(reader.into_inner().is_ok());
    }
}
