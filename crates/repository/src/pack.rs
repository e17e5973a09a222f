//! A pack: its index, how it is filled in memory, and how a stored one is read.
//!
//! The index says which blocks the pack has, as runs, and the lengths of its frames. The runs stay
//! encoded, because a reader may hold the indexes of 128 packs.

use std::ops::Range;

use ballast_block::BLOCK_SIZE;
use bytes::Bytes;
use prost::Message;
use prost::encoding::{decode_varint, encode_varint};

use crate::catalog::Pack;
use crate::error::{Error, Problem};
use crate::limits::{BLOCKS_MAX, FRAME_BYTES_MAX, PACK_BLOCKS_MAX, PACK_RUNS_MAX, Shape};
use crate::names::{ObjectId, SeriesId};
use crate::repository::Repository;
use crate::sealed::{Cipher, HEADER_BYTES, SEALED_BYTES_MAX};
use crate::store::{Part, Pending, Store};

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
    offsets: Vec<u64>,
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
    fn encode(runs: &[(Range<u64>, Kind)], frame_blocks: u32, frames: &[Bytes]) -> Vec<u8> {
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
        let (mut rest, invalid) = (runs.clone(), || Problem::Invalid("its index has a wrong run"));
        let first = rest.try_next().ok_or_else(invalid)?.blocks.start;
        while !rest.encoded.is_empty() {
            rest.try_next().ok_or_else(invalid)?;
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

/// Takes blocks in ascending order. Frames are sealed as they fill up.
pub(crate) struct PackBuilder {
    id: ObjectId,
    shape: Shape,
    cipher: Cipher,
    header: Bytes,
    runs: Vec<(Range<u64>, Kind)>,
    frames: Vec<Bytes>,
    open_frame: Vec<u8>,
    held: u32,
}

pub(crate) struct Built {
    pub(crate) pack: Pack,
    pub(crate) parts: Vec<Bytes>,
    pub(crate) unreadable: u64,
}

impl PackBuilder {
    pub(crate) fn new(
        repository: &Repository,
        series: SeriesId,
        id: ObjectId,
        shape: Shape,
    ) -> Self {
        assert!(shape.pack_blocks <= PACK_BLOCKS_MAX, "no reader would take {shape:?}");
        let (cipher, header) =
            Cipher::draw(repository.secret(), &series.pack(id), &*repository.system);
        let (runs, frames, open_frame) = Default::default();
        Self { id, shape, cipher, header, runs, frames, open_frame, held: 0 }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.held >= self.shape.pack_blocks || self.runs.len() >= PACK_RUNS_MAX as usize
    }

    /// A block of zeroes becomes a hole.
    pub(crate) fn add_block(&mut self, block: u64, bytes: &[u8; BLOCK_SIZE]) {
        if *bytes == [0; BLOCK_SIZE] {
            return self.add_run(block..block + 1, Kind::Hole);
        }
        self.add_run(block..block + 1, Kind::Data);
        self.open_frame.extend_from_slice(bytes);
        self.held += 1;
        if self.held.is_multiple_of(self.shape.frame_blocks) {
            self.seal_frame();
        }
    }

    /// Holes or unreadable blocks.
    pub(crate) fn add_run(&mut self, blocks: Range<u64>, kind: Kind) {
        match self.runs.last_mut() {
            Some((last, of)) if last.end == blocks.start && *of == kind => last.end = blocks.end,
            _ => self.runs.push((blocks, kind)),
        }
    }

    fn seal_frame(&mut self) {
        self.frames.push(self.cipher.seal(self.frames.len() as u32 + 1, &self.open_frame));
        self.open_frame.clear();
    }

    /// The pack of the backup with this number. It must have a block.
    pub(crate) fn finish(mut self, added: u32) -> Built {
        if !self.open_frame.is_empty() {
            self.seal_frame();
        }
        let index = Index::encode(&self.runs, self.shape.frame_blocks, &self.frames);
        let mut parts = vec![self.header, self.cipher.seal(0, &index)];
        let length = |parts: &[Bytes]| parts.iter().map(|part| part.len() as u32).sum();
        let head_bytes = length(&parts);
        parts.extend(self.frames);
        let pack = Pack {
            id: self.id,
            first: self.runs[0].0.start,
            end: self.runs[self.runs.len() - 1].0.end,
            bytes: length(&parts),
            head_bytes,
            held: self.held,
            shown: self.held,
            added,
            dropped: None,
            is_damaged: false,
            is_archived: false,
        };
        let unreadable = self.runs.iter().filter(|(_, kind)| *kind == Kind::Unreadable);
        Built { pack, parts, unreadable: unreadable.map(|(run, _)| run.end - run.start).sum() }
    }
}

impl Pack {
    /// Records the result of reading the pack.
    pub(crate) fn note(&mut self, problem: Option<&Problem>) {
        self.is_damaged = problem.is_some();
        self.is_archived = problem == Some(&Problem::Archived);
    }
}

const NOTHING: (Range<usize>, Part) = (0..0, Err(Problem::Missing));

/// A pack whose header and index have been asked for.
pub(crate) struct Opening {
    pub(crate) pack: Pack,
    name: String,
    head: Pending<Part>,
}

/// A pack whose index is whole. Reads frames in ascending order, and returns no byte unchecked.
pub(crate) struct PackReader {
    name: String,
    head_bytes: u64,
    cipher: Cipher,
    pub(crate) index: Index,
    /// Frames as they are stored, or as much of them as the object has.
    fetched: (Range<usize>, Part),
    ahead: Option<(Range<usize>, Pending<Part>)>,
    /// The frame that was last asked for.
    current: Option<(usize, Result<Bytes, Problem>)>,
}

impl Opening {
    pub(crate) fn begin(repository: &Repository, series: SeriesId, pack: Pack) -> Self {
        let name = series.pack(pack.id);
        Self { pack, head: repository.store.get(&name, 0..pack.head_bytes.into()), name }
    }

    pub(crate) async fn finish(self, repository: &Repository) -> Result<PackReader, Error> {
        let Self { pack, name, head } = self;
        let head = head.await?;
        let open = || {
            let head = head.as_ref().map_err(Problem::clone)?;
            let frame =
                head.get(HEADER_BYTES..pack.head_bytes as usize).ok_or(Problem::Truncated)?;
            let cipher = Cipher::of(repository.secret(), &name, head)?;
            let index = Index::decode(&cipher.open(0, frame, FRAME_BYTES_MAX)?)?;
            let bytes = u64::from(pack.head_bytes) + index.offsets[index.frames()];
            match (&index.span, index.held, bytes) == (&pack.span(), pack.held, pack.bytes.into()) {
                true => Ok((cipher, index)),
                false => Err(Problem::Invalid("its index does not agree with the catalog")),
            }
        };
        let (cipher, index) = open().map_err(|problem: Problem| problem.of(&name))?;
        let (head_bytes, fetched) = (pack.head_bytes.into(), NOTHING);
        Ok(PackReader { name, head_bytes, cipher, index, fetched, ahead: None, current: None })
    }
}

impl PackReader {
    /// The blocks of a frame of data, counted from 0. It asks the store for `range_bytes` at once,
    /// and for as many again in advance.
    pub(crate) async fn frame(
        &mut self,
        store: &dyn Store,
        frame: usize,
        range_bytes: u64,
    ) -> Result<Bytes, Error> {
        let opened = match self.current.take() {
            Some((current, opened)) if current == frame => opened,
            _ => {
                self.fetch(store, frame, range_bytes).await?;
                let opened = self.open(frame);
                if self.fetched.0.end == frame + 1 {
                    self.fetched = NOTHING;
                }
                opened
            }
        };
        self.current = Some((frame, opened.clone()));
        Ok(opened.map_err(|problem| problem.of(&self.name))?)
    }

    async fn fetch(&mut self, store: &dyn Store, frame: usize, bytes: u64) -> Result<(), Error> {
        if self.fetched.0.contains(&frame) {
            return Ok(());
        }
        self.fetched = NOTHING;
        let ahead = self.ahead.take().filter(|(frames, _)| frames.contains(&frame));
        let (frames, pending) = ahead.unwrap_or_else(|| self.ask(store, frame, bytes));
        // Where many packs share the memory, none can hold a second frame.
        if frames.len() > 1 && frames.end < self.index.frames() {
            self.ahead = Some(self.ask(store, frames.end, bytes));
        }
        self.fetched = (frames, pending.await?);
        // One bad sector fails a whole range, and must cost only its frame.
        if self.fetched.1 == Err(Problem::Unreadable) && self.fetched.0.len() > 1 {
            let (frames, pending) = self.ask(store, frame, 0);
            self.fetched = (frames, pending.await?);
        }
        Ok(())
    }

    fn ask(&self, store: &dyn Store, first: usize, bytes: u64) -> (Range<usize>, Pending<Part>) {
        let offsets = &self.index.offsets;
        let end = (offsets.partition_point(|offset| *offset <= offsets[first] + bytes) - 1)
            .max(first + 1);
        let range = self.head_bytes + offsets[first]..self.head_bytes + offsets[end];
        (first..end, store.get(&self.name, range))
    }

    fn open(&self, frame: usize) -> Result<Bytes, Problem> {
        let ((frames, stored), index) = (&self.fetched, &self.index);
        let at = |frame: usize| (index.offsets[frame] - index.offsets[frames.start]) as usize;
        let stored = stored.as_ref().map_err(Problem::clone)?;
        let sealed = stored.get(at(frame)..at(frame + 1)).ok_or(Problem::Truncated)?;
        let blocks = index.frame_blocks.min(index.held - frame as u32 * index.frame_blocks);
        let bytes = blocks as usize * BLOCK_SIZE;
        let plain = self.cipher.open(frame as u32 + 1, sealed, bytes)?;
        match plain.len() == bytes {
            true => Ok(plain.into()),
            false => Err(Problem::Invalid("a frame has too few blocks")),
        }
    }
}
