//! A pack that is being filled, in memory. Frames are sealed as they fill up.

use std::ops::Range;

use ballast_block::BLOCK_SIZE;
use bytes::Bytes;

use crate::catalog::Pack;
use crate::index::{Index, Kind};
use crate::limits::{PACK_BLOCKS_MAX, PACK_RUNS_MAX, Shape};
use crate::names::{ObjectId, SeriesId};
use crate::repository::Repository;
use crate::sealed::Cipher;

/// Takes blocks in ascending order.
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
        };
        let unreadable = self.runs.iter().filter(|(_, kind)| *kind == Kind::Unreadable);
        Built { pack, parts, unreadable: unreadable.map(|(run, _)| run.end - run.start).sum() }
    }
}
