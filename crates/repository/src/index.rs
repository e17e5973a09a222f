//! A pack's index: which blocks it has, as runs, and the lengths of its frames. Pure.
//!
//! The runs stay encoded, because a reader may hold the indexes of 128 packs.

use std::ops::Range;

use ballast_block::BLOCK_SIZE;
use bytes::Bytes;
use prost::Message;
use prost::encoding::{decode_varint, encode_varint};

use crate::error::Problem;
use crate::limits::{BLOCKS_MAX, FRAME_BYTES_MAX, PACK_BLOCKS_MAX};
use crate::sealed::SEALED_BYTES_MAX;

/// What the blocks of a run are. The numbers are the format's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Data = 0,
    Hole = 1,
    Unreadable = 2,
}

/// Adjacent blocks of one kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Run {
    pub(crate) blocks: Range<u64>,
    pub(crate) kind: Kind,
    /// Blocks of data that the pack has before it.
    pub(crate) data_before: u32,
}

#[derive(Clone, PartialEq, Message)]
struct IndexV1 {
    #[prost(uint32, tag = "1")]
    frame_blocks: u32,
    #[prost(uint32, repeated, tag = "2")]
    frame_bytes: Vec<u32>,
    #[prost(bytes = "bytes", tag = "3")]
    runs: Bytes,
}

/// An index that has been checked.
#[derive(Clone, Debug)]
pub struct Index {
    /// From its first block to its last.
    pub span: Range<u64>,
    /// Its blocks of data.
    pub held: u32,
    pub(crate) frame_blocks: u32,
    /// Where each frame of data begins, counted from the first, and where the last ends.
    pub(crate) offsets: Vec<u64>,
    pub(crate) runs: Runs,
}

/// The runs that are left of an index.
#[derive(Clone, Debug)]
pub(crate) struct Runs {
    encoded: Bytes,
    end: u64,
    data: u32,
}

impl Runs {
    fn try_next(&mut self) -> Option<Run> {
        let gap = decode_varint(&mut self.encoded).ok()?;
        let word = decode_varint(&mut self.encoded).ok()?;
        let kind = *[Kind::Data, Kind::Hole, Kind::Unreadable].get((word & 3) as usize)?;
        let (start, length) = (self.end.checked_add(gap)?, word >> 2);
        self.end = start.checked_add(length).filter(|end| length > 0 && *end <= BLOCKS_MAX)?;
        let data_before = self.data;
        if kind == Kind::Data {
            self.data = self.data.checked_add(length.try_into().ok()?)?;
        }
        Some(Run { blocks: start..self.end, kind, data_before })
    }
}

impl Iterator for Runs {
    type Item = Run;

    fn next(&mut self) -> Option<Run> {
        (!self.encoded.is_empty()).then(|| self.try_next().expect("decoding has checked them"))
    }
}

impl Index {
    /// The first frame of a pack, before it is sealed. The runs ascend.
    pub(crate) fn encode(
        runs: &[(Range<u64>, Kind)],
        frame_blocks: u32,
        frames: &[Bytes],
    ) -> Vec<u8> {
        let (mut encoded, mut end) = (Vec::new(), 0);
        for (blocks, kind) in runs {
            encode_varint(blocks.start - end, &mut encoded);
            encode_varint((blocks.end - blocks.start) << 2 | *kind as u64, &mut encoded);
            end = blocks.end;
        }
        let frame_bytes = frames.iter().map(|frame| frame.len() as u32).collect();
        IndexV1 { frame_blocks, frame_bytes, runs: encoded.into() }.encode_to_vec()
    }

    /// Reads the first frame of a pack, once it is opened.
    pub fn decode(frame: &[u8]) -> Result<Self, Problem> {
        let IndexV1 { frame_blocks, frame_bytes, runs } =
            IndexV1::decode(frame).map_err(|_| Problem::Invalid("its index is not protobuf"))?;
        let runs = Runs { encoded: runs, end: 0, data: 0 };
        let (mut rest, invalid) = (runs.clone(), Problem::Invalid("its index has a wrong run"));
        let first = rest.try_next().ok_or(invalid)?.blocks.start;
        while !rest.encoded.is_empty() {
            rest.try_next().ok_or(invalid)?;
        }
        let fits = rest.data <= PACK_BLOCKS_MAX
            && (1..=FRAME_BYTES_MAX / BLOCK_SIZE).contains(&(frame_blocks as usize))
            && frame_bytes.len() == rest.data.div_ceil(frame_blocks) as usize
            && frame_bytes.iter().all(|bytes| (1..=SEALED_BYTES_MAX).contains(&(*bytes as usize)));
        if !fits {
            return Err(Problem::Invalid("its frames do not fit its runs"));
        }
        let mut offsets = vec![0];
        for bytes in frame_bytes {
            offsets.push(offsets[offsets.len() - 1] + u64::from(bytes));
        }
        Ok(Self { span: first..rest.end, held: rest.data, frame_blocks, offsets, runs })
    }

    /// How many frames of data follow it.
    pub fn frames(&self) -> usize {
        self.offsets.len() - 1
    }
}
