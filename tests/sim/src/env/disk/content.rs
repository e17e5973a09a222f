//! What one file of a simulated disk stores, and the writes to it that are in flight or recent.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use ballast_block::geometry::{BLOCK_SIZE, BLOCK_SIZE_U64};
use bytes::Bytes;

use super::{Forgets, length_of};

/// The unit that a disk writes atomically, in bytes.
pub(super) const SECTOR: usize = 512;
const BLOCK_SECTORS: usize = BLOCK_SIZE / SECTOR;

/// How many recent writes are remembered per file.
const LAST_WRITES: usize = 4;

/// A confirmed write: its offset, and what was there before, by block.
pub(super) type Undo = (u64, Vec<(u64, Option<Box<[u8]>>)>);

pub(super) type Blocks = BTreeMap<u64, Box<[u8]>>;

pub(super) struct Content {
    pub path: PathBuf,
    pub size: u64,
    pub blocks: RefCell<Blocks>,
    pub unreadable: RefCell<BTreeSet<u64>>,
    /// Offset and length of the last writes that were stored, oldest first.
    pub last_writes: RefCell<VecDeque<(u64, u64)>>,
    pub in_flight: RefCell<BTreeMap<u64, (u64, Vec<Bytes>)>>,
    /// Undo data for the last confirmed writes, oldest first, if a crash may revert them.
    pub undo: RefCell<VecDeque<Undo>>,
    pub numbered: Cell<u64>,
    pub locked: Cell<bool>,
    /// Each operation in flight holds a clone.
    pub operations: Rc<()>,
}

impl Content {
    pub fn new(path: &Path, size: u64) -> Self {
        Self {
            path: path.to_owned(),
            size,
            blocks: RefCell::default(),
            unreadable: RefCell::default(),
            last_writes: RefCell::default(),
            in_flight: RefCell::default(),
            undo: RefCell::default(),
            numbered: Cell::new(0),
            locked: Cell::new(false),
            operations: Rc::new(()),
        }
    }

    pub fn is_being_written(&self, bytes: Range<u64>) -> bool {
        self.in_flight.borrow().values().any(|(start, parts)| {
            let length: usize = parts.iter().map(Bytes::len).sum();
            *start < bytes.end && bytes.start < start + length as u64
        })
    }

    /// Saves the blocks that a write is about to replace, so that a crash can revert it.
    pub fn note_undo(&self, writes: usize, offset: u64, length: usize) {
        if writes == 0 {
            return;
        }
        let blocks = self.blocks.borrow();
        let range = offset / BLOCK_SIZE_U64..(offset + length as u64) / BLOCK_SIZE_U64;
        let before = range.map(|number| (number, blocks.get(&number).cloned())).collect();
        let mut undo = self.undo.borrow_mut();
        undo.push_back((offset, before));
        while undo.len() > writes {
            undo.pop_front();
        }
    }

    pub fn forget(&self, forgets: Option<Forgets>) {
        let undo = self.undo.take().into_iter().rev();
        let Some(Forgets { writes, from }) = forgets else { return };
        let undo = undo.take(writes);
        let mut blocks = self.blocks.borrow_mut();
        for (number, before) in undo.take_while(|(at, _)| *at >= from).flat_map(|(_, it)| it) {
            match before {
                Some(bytes) => blocks.insert(number, bytes),
                None => blocks.remove(&number),
            };
        }
    }

    /// Stores the sectors that `kept` names, counted from the start of the write.
    pub fn store(&self, offset: u64, parts: &[Bytes], mut kept: impl FnMut(u64) -> bool) {
        let mut last = self.last_writes.borrow_mut();
        last.push_back((offset, length_of(parts) as u64));
        if last.len() > LAST_WRITES {
            last.pop_front();
        }
        let mut blocks = self.blocks.borrow_mut();
        let written = parts.iter().flat_map(|part| part.chunks(BLOCK_SIZE));
        for (nth, new) in (0..).zip(written) {
            let number = offset / BLOCK_SIZE_U64 + nth;
            let kept: [bool; BLOCK_SECTORS] =
                std::array::from_fn(|sector| kept(nth * BLOCK_SECTORS as u64 + sector as u64));
            if !kept.contains(&true) {
                continue;
            }
            self.unreadable.borrow_mut().remove(&number);
            if !kept.contains(&false) {
                blocks.insert(number, new.into());
                continue;
            }
            let block = blocks.entry(number).or_insert_with(|| vec![0; BLOCK_SIZE].into());
            let sectors = block.chunks_mut(SECTOR).zip(new.chunks(SECTOR)).zip(kept);
            sectors.filter(|(_, kept)| *kept).for_each(|((old, new), _)| old.copy_from_slice(new));
        }
    }

    /// Has the blocks read as zeroes, without the memory that storing them would take.
    pub fn clear(&self, offset: u64, length: usize) {
        let range = offset / BLOCK_SIZE_U64..(offset + length as u64) / BLOCK_SIZE_U64;
        self.unreadable.borrow_mut().extract_if(range.clone(), |_| true).for_each(drop);
        self.blocks.borrow_mut().extract_if(range, |_, _| true).for_each(drop);
    }

    pub fn copy_out(&self, offset: u64, into: &mut [u8]) {
        let blocks = self.blocks.borrow();
        let first = offset / BLOCK_SIZE_U64;
        for (number, chunk) in (first..).zip(into.chunks_mut(BLOCK_SIZE)) {
            match blocks.get(&number) {
                Some(block) => chunk.copy_from_slice(&block[..chunk.len()]),
                None => chunk.fill(0),
            }
        }
    }

    pub fn check(&self, offset: u64, length: usize, eof: io::ErrorKind) -> io::Result<()> {
        if !offset.is_multiple_of(BLOCK_SIZE_U64) || !length.is_multiple_of(BLOCK_SIZE) {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "direct I/O is not aligned"));
        }
        if offset.checked_add(length as u64).is_none_or(|end| end > self.size) {
            return Err(io::Error::new(eof, "past the end of the file"));
        }
        Ok(())
    }
}
