//! The table of segments: use, live blocks, retained entries, pins.
//!
//! Tracks which segments are free and decides when a used one may be cleaned or becomes free. Does
//! no I/O and does not know which replica owns a block.

use std::cell::RefCell;
use std::rc::Rc;

use super::free::FreeList;
use super::reserves::Reserves;
use ballast_extent_map::Place;

use crate::format::record::StreamId;
use crate::format::segment_header::SegmentUse;
use crate::format::{PoolGeometry, SegmentNumber};
use crate::segment::SpaceClass;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SegmentState {
    Free,
    /// Reserved as the next segment of a stream.
    Reserved(StreamId),
    /// Being appended to.
    Open(StreamId),
    /// No longer appended to.
    Full(StreamId),
    /// Holds a part of a checkpoint's body.
    Checkpoint,
}

impl SegmentState {
    pub(super) fn used_for(self) -> Option<SegmentUse> {
        match self {
            SegmentState::Free | SegmentState::Reserved(_) => None,
            SegmentState::Open(stream) | SegmentState::Full(stream) => {
                Some(SegmentUse::Stream(stream))
            }
            SegmentState::Checkpoint => Some(SegmentUse::Checkpoint),
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Segment {
    pub(super) state: SegmentState,
    /// Differs at each use.
    pub(super) generation: u64,
    /// Its number within its stream.
    pub(super) sequence: u64,
    /// One bit per block; empty until a block first becomes live.
    pub(super) live: Vec<u64>,
    pub(super) live_blocks: u32,
    /// Retained log entries that lie here.
    pub(super) retained: u32,
    /// Readers and transfers that keep the segment from being reused.
    pins: u32,
    /// Nothing durable refers to the segment any more. It is freed when its last pin is dropped.
    doomed: bool,
}

impl Segment {
    const FREE: Segment = Segment {
        state: SegmentState::Free,
        generation: 0,
        sequence: 0,
        live: Vec::new(),
        live_blocks: 0,
        retained: 0,
        pins: 0,
        doomed: false,
    };

    fn is_live(&self, block: u32) -> bool {
        self.live.get((block / 64) as usize).is_some_and(|word| word & (1 << (block % 64)) != 0)
    }

    fn set_live(&mut self, first: u32, count: u32, live: bool, segment_blocks: u32) {
        if self.live.is_empty() {
            if !live {
                return;
            }
            self.live = vec![0; segment_blocks.div_ceil(64) as usize];
        }
        for block in first..first + count {
            let (word, bit) = ((block / 64) as usize, 1u64 << (block % 64));
            if (self.live[word] & bit != 0) != live {
                self.live[word] ^= bit;
                self.live_blocks = if live { self.live_blocks + 1 } else { self.live_blocks - 1 };
            }
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SegmentCounts {
    pub total: u32,
    pub free: u32,
    /// Free ones that [`SpaceClass::Normal`] may use.
    pub free_normal: u32,
    /// Live blocks, all segments together.
    pub live_blocks: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Victim {
    pub segment: SegmentNumber,
    pub live_blocks: u32,
}

pub(super) struct Inner {
    pub(super) segments: Vec<Segment>,
    pub(super) free: FreeList,
    generation: u64,
    live_blocks: u64,
    /// Blocks that the checkpoint in progress has replaced since its freeze.
    superseded: Vec<(Place, u32)>,
    /// Hot segments from this sequence on are replayed by recovery: never freed, never cleaned.
    replayed_from: u64,
    /// Segments that streams opened since the pool was opened.
    opened: u64,
}

/// The segments of an open pool. Lives on one thread; every call is short and does no I/O.
pub struct SegmentTable {
    geometry: PoolGeometry,
    reserves: Reserves,
    pub(super) inner: RefCell<Inner>,
}

/// Keeps a segment from being reused.
pub struct SegmentPin {
    table: Rc<SegmentTable>,
    segment: SegmentNumber,
}

impl Drop for SegmentPin {
    fn drop(&mut self) {
        let mut inner = self.table.inner.borrow_mut();
        let segment = inner.segment(self.segment);
        segment.pins -= 1;
        if segment.pins == 0 && segment.doomed {
            inner.free(self.segment);
        }
    }
}

/// One use of a segment that nothing refers to any more.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Unreferenced {
    number: SegmentNumber,
    generation: u64,
}

/// The table as it was at one moment.
#[derive(Clone, Debug)]
pub struct FrozenTable {
    /// By segment number; `None` = free or only reserved.
    pub(super) segments: Vec<Option<Segment>>,
}

impl Inner {
    fn segment(&mut self, number: SegmentNumber) -> &mut Segment {
        &mut self.segments[number.0 as usize]
    }

    fn free(&mut self, number: SegmentNumber) {
        let segment = self.segment(number);
        assert!(segment.pins == 0 && segment.retained == 0);
        let live = u64::from(segment.live_blocks);
        *segment = Segment::FREE;
        self.live_blocks -= live;
        self.free.add(number);
    }
}

impl SegmentTable {
    /// A table with all segments free. Generations derive from `boot_counter`, so that no two uses
    /// of a segment share one.
    pub(crate) fn new(geometry: PoolGeometry, boot_counter: u64) -> Self {
        let inner = Inner {
            segments: vec![Segment::FREE; geometry.segments as usize],
            free: FreeList::new(geometry.segments),
            generation: boot_counter << 32,
            live_blocks: 0,
            superseded: Vec::new(),
            replayed_from: 0,
            opened: 0,
        };
        let reserves = Reserves::new(geometry.segments);
        Self { geometry, reserves, inner: RefCell::new(inner) }
    }

    pub fn geometry(&self) -> PoolGeometry {
        self.geometry
    }

    fn locate(&self, place: Place) -> (SegmentNumber, u32) {
        self.geometry.locate(place).expect("the caller's places lie in segments")
    }

    fn set_live(&self, place: Place, count: u32, live: bool) {
        let (number, first) = self.locate(place);
        assert!(first + count <= self.geometry.segment_blocks);
        let mut inner = self.inner.borrow_mut();
        let segment = inner.segment(number);
        let before = u64::from(segment.live_blocks);
        segment.set_live(first, count, live, self.geometry.segment_blocks);
        let after = u64::from(segment.live_blocks);
        inner.live_blocks = inner.live_blocks + after - before;
    }

    /// Marks blocks as live. Append and replay do this for their payload. Idempotent.
    pub fn mark_live(&self, place: Place, count: u32) {
        self.set_live(place, count, true);
    }

    /// Marks blocks as dead: nothing refers to them any more. Idempotent.
    pub fn mark_dead(&self, place: Place, count: u32) {
        self.set_live(place, count, false);
    }

    /// Like [`SegmentTable::mark_dead`], for blocks that the checkpoint in progress has replaced
    /// and does not refer to. Other blocks that die between its freeze and its commit stay live in
    /// the checkpoint, because a crash may bring them back.
    pub fn mark_superseded(&self, place: Place, count: u32) {
        self.set_live(place, count, false);
        self.inner.borrow_mut().superseded.push((place, count));
    }

    pub fn is_live(&self, place: Place) -> bool {
        let (number, block) = self.locate(place);
        self.inner.borrow().segments[number.0 as usize].is_live(block)
    }

    /// Clears the live bits in all segments of a stream, so that the caller can set them afresh.
    pub fn clear_live(&self, stream: StreamId) {
        let mut inner = self.inner.borrow_mut();
        let inner = &mut *inner;
        for segment in &mut inner.segments {
            if segment.state.used_for() == Some(SegmentUse::Stream(stream)) {
                inner.live_blocks -= u64::from(segment.live_blocks);
                segment.live_blocks = 0;
                segment.live.fill(0);
            }
        }
    }

    /// Counts a retained log entry, which a follower may still need, against the segment of
    /// `place`.
    pub fn retain(&self, place: Place) {
        let (number, _) = self.locate(place);
        self.inner.borrow_mut().segment(number).retained += 1;
    }

    /// The reverse of one [`SegmentTable::retain`].
    ///
    /// # Panics
    /// When nothing is retained there: a bug of the caller.
    pub fn release(&self, place: Place) {
        let (number, _) = self.locate(place);
        let mut inner = self.inner.borrow_mut();
        let retained = &mut inner.segment(number).retained;
        *retained = retained.checked_sub(1).expect("released what was retained");
    }

    /// Keeps the segment of `place` from being reused until the pin is dropped.
    pub fn pin(self: &Rc<Self>, place: Place) -> SegmentPin {
        let (segment, _) = self.locate(place);
        self.inner.borrow_mut().segment(segment).pins += 1;
        SegmentPin { table: self.clone(), segment }
    }

    pub fn state(&self, segment: SegmentNumber) -> SegmentState {
        self.inner.borrow().segments[segment.0 as usize].state
    }

    /// The generation of the segment of `place`. Within one, a place is written only once.
    pub(crate) fn generation_of(&self, place: Place) -> u64 {
        let (number, _) = self.locate(place);
        self.inner.borrow().segments[number.0 as usize].generation
    }

    /// Whether the segment of `place` began its present use before the pool was opened.
    pub(crate) fn is_from_earlier_start(&self, place: Place) -> bool {
        self.generation_of(place) >> 32 < self.inner.borrow().generation >> 32
    }

    pub fn counts(&self) -> SegmentCounts {
        let inner = self.inner.borrow();
        SegmentCounts {
            total: self.geometry.segments,
            free: inner.free.count(),
            free_normal: self.free_for(SpaceClass::Normal),
            live_blocks: inner.live_blocks,
        }
    }

    /// Segments that streams opened since the pool was opened.
    pub fn opened(&self) -> u64 {
        self.inner.borrow().opened
    }

    /// Free segments that a class may take.
    pub fn free_for(&self, class: SpaceClass) -> u32 {
        let free = self.inner.borrow().free.count();
        free.saturating_sub(self.reserves.kept_from(class))
    }

    /// Segments that a checkpoint made now would free: nothing in them is live or retained.
    pub fn reclaimable(&self) -> u32 {
        let inner = self.inner.borrow();
        let dead = |segment: &&Segment| {
            matches!(segment.state, SegmentState::Full(_))
                && segment.live_blocks == 0
                && segment.retained == 0
                && segment.pins == 0
        };
        inner.segments.iter().filter(dead).count() as u32
    }

    /// The number of full meta segments, and their live blocks.
    pub fn meta(&self) -> (u32, u64) {
        let inner = self.inner.borrow();
        let meta = |segment: &&Segment| segment.state == SegmentState::Full(StreamId::Meta);
        let all = inner.segments.iter().filter(meta);
        all.fold((0, 0), |(count, live), one| (count + 1, live + u64::from(one.live_blocks)))
    }

    /// The live blocks of the hot and the cold stream.
    pub fn live_payload(&self) -> u64 {
        let inner = self.inner.borrow();
        let meta = Some(SegmentUse::Stream(StreamId::Meta));
        let others = inner.segments.iter().filter(|segment| segment.state.used_for() != meta);
        others.map(|segment| u64::from(segment.live_blocks)).sum()
    }

    /// The live blocks of a segment as runs, in order.
    pub fn live_runs(&self, segment: SegmentNumber) -> Vec<(Place, u32)> {
        let inner = self.inner.borrow();
        let is_live = |&block: &u32| inner.segments[segment.0 as usize].is_live(block);
        let mut runs: Vec<(Place, u32)> = Vec::new();
        for block in (0..self.geometry.segment_blocks).filter(is_live) {
            let place = self.geometry.place(segment, block);
            match runs.last_mut() {
                Some((first, count)) if first.plus(u64::from(*count)) == place => *count += 1,
                _ => runs.push((place, 1)),
            }
        }
        runs
    }

    /// The emptiest hot and cold segments that may be cleaned. They have 1 to `live_max` live
    /// blocks and no retained entries, and precede the recovery start of the last durable
    /// checkpoint.
    pub fn victims(&self, most: usize, live_max: u32) -> Vec<Victim> {
        self.victims_of(most, live_max, may_be_cleaned)
    }

    /// The emptiest full segments of map pages, with at most so many live blocks each.
    pub fn meta_victims(&self, most: usize, live_max: u32) -> Vec<Victim> {
        let meta = SegmentState::Full(StreamId::Meta);
        self.victims_of(most, live_max, |segment, _| segment.state == meta && segment.retained == 0)
    }

    fn victims_of(
        &self,
        most: usize,
        live_max: u32,
        may: impl Fn(&Segment, u64) -> bool,
    ) -> Vec<Victim> {
        let inner = self.inner.borrow();
        let mut victims: Vec<Victim> = inner
            .segments
            .iter()
            .zip(0..)
            .filter(|(segment, _)| (1..=live_max).contains(&segment.live_blocks))
            .filter(|(segment, _)| may(segment, inner.replayed_from))
            .map(|(segment, number)| Victim {
                segment: SegmentNumber(number),
                live_blocks: segment.live_blocks,
            })
            .collect();
        victims.sort_by_key(|victim| (victim.live_blocks, victim.segment));
        victims.truncate(most);
        victims
    }

    /// Takes a free segment, or `None` when the class may take no more.
    pub(crate) fn allocate(&self, class: SpaceClass, state: SegmentState) -> Option<SegmentNumber> {
        let mut inner = self.inner.borrow_mut();
        if inner.free.count() <= self.reserves.kept_from(class) {
            return None;
        }
        let number = inner.free.take_next()?;
        inner.segment(number).state = state;
        Some(number)
    }

    /// Takes the free, not yet discarded segment that would be reused last.
    pub(crate) fn take_stale(&self) -> Option<SegmentNumber> {
        self.inner.borrow_mut().free.take_stale()
    }

    /// Puts a segment from [`SegmentTable::take_stale`] back on the free list, as discarded.
    pub(crate) fn put_back(&self, number: SegmentNumber) {
        self.inner.borrow_mut().free.put_back(number);
    }

    /// Gives back segments that were allocated, and that nothing refers to.
    pub(crate) fn give_back(&self, numbers: &[SegmentNumber]) {
        numbers.iter().for_each(|&number| self.inner.borrow_mut().free(number));
    }

    /// Whether recovery may claim a segment for `generation`: it holds no live data of another use.
    pub(crate) fn may_claim(&self, number: SegmentNumber, generation: u64) -> bool {
        let inner = self.inner.borrow();
        let segment = &inner.segments[number.0 as usize];
        match segment.state {
            SegmentState::Free => true,
            SegmentState::Full(_) => segment.generation == generation || segment.live_blocks == 0,
            SegmentState::Checkpoint | SegmentState::Reserved(_) | SegmentState::Open(_) => false,
        }
    }

    /// Takes this very segment, which recovery found in use.
    pub(crate) fn claim(
        &self,
        number: SegmentNumber,
        state: SegmentState,
        generation: u64,
        sequence: u64,
    ) {
        let mut inner = self.inner.borrow_mut();
        if inner.segments[number.0 as usize].generation != generation {
            // The checkpoint describes an earlier use of the segment, which was freed since.
            let live = u64::from(inner.segments[number.0 as usize].live_blocks);
            inner.live_blocks -= live;
            *inner.segment(number) = Segment::FREE;
        }
        inner.free.take(number);
        let segment = inner.segment(number);
        segment.state = state;
        segment.generation = generation;
        segment.sequence = sequence;
    }

    /// Sets the live blocks of a segment that was just claimed.
    pub(super) fn set_image(&self, number: SegmentNumber, live: Vec<u64>, live_blocks: u32) {
        let mut inner = self.inner.borrow_mut();
        let segment = inner.segment(number);
        segment.live = live;
        segment.live_blocks = live_blocks;
        inner.live_blocks += u64::from(live_blocks);
    }

    /// Opens an allocated or reserved segment; returns its generation.
    pub(crate) fn open(&self, number: SegmentNumber, stream: StreamId, sequence: u64) -> u64 {
        let mut inner = self.inner.borrow_mut();
        inner.generation += 1;
        inner.opened += 1;
        let generation = inner.generation;
        let segment = inner.segment(number);
        segment.state = SegmentState::Open(stream);
        segment.generation = generation;
        segment.sequence = sequence;
        generation
    }

    pub(crate) fn close(&self, number: SegmentNumber, stream: StreamId) {
        let mut inner = self.inner.borrow_mut();
        let segment = inner.segment(number);
        assert_eq!(segment.state, SegmentState::Open(stream));
        segment.state = SegmentState::Full(stream);
    }

    /// A new generation for a segment that belongs to no stream.
    pub(crate) fn next_generation(&self) -> u64 {
        let mut inner = self.inner.borrow_mut();
        inner.generation += 1;
        inner.generation
    }

    /// Recovery starts here from now on.
    pub(crate) fn set_replayed_from(&self, sequence: u64) {
        self.inner.borrow_mut().replayed_from = sequence;
    }

    /// The table as it is now, for a checkpoint that begins.
    pub(crate) fn begin_checkpoint(&self) -> FrozenTable {
        self.inner.borrow_mut().superseded.clear();
        self.freeze()
    }

    /// Updates `frozen` with the map pages written and superseded since the freeze.
    pub(crate) fn renew_meta(&self, frozen: &mut FrozenTable) {
        let superseded = std::mem::take(&mut self.inner.borrow_mut().superseded);
        for (place, count) in superseded {
            let (number, first) = self.locate(place);
            if let Some(segment) = &mut frozen.segments[number.0 as usize] {
                segment.set_live(first, count, false, self.geometry.segment_blocks);
            }
        }
        frozen.unite_meta(self.freeze());
    }

    fn freeze(&self) -> FrozenTable {
        let inner = self.inner.borrow();
        let live: u64 = inner.segments.iter().map(|segment| u64::from(segment.live_blocks)).sum();
        assert_eq!(live, inner.live_blocks, "the pool's live blocks are those of its segments");
        let segments = inner.segments.iter();
        let segments = segments
            .map(|segment| segment.state.used_for().is_some().then(|| segment.clone()))
            .collect();
        FrozenTable { segments }
    }

    /// Frees the segments that [`FrozenTable::drop_unreferenced`] left out of the checkpoint that
    /// has just become durable. A pinned segment is freed when its last pin is dropped. Returns how
    /// many were freed now.
    pub(crate) fn free_all(&self, unreferenced: &[Unreferenced], replayed_from: u64) -> usize {
        let mut inner = self.inner.borrow_mut();
        inner.replayed_from = replayed_from;
        let mut freed = 0;
        for &Unreferenced { number, generation } in unreferenced {
            let segment = inner.segment(number);
            if segment.generation != generation {
                // Freed since with its last pin, and perhaps in use again.
                continue;
            }
            assert!(
                segment.live_blocks == 0 && segment.retained == 0,
                "{number} has live blocks again"
            );
            if segment.pins == 0 {
                inner.free(number);
                freed += 1;
            } else {
                segment.doomed = true;
            }
        }
        freed
    }
}

impl FrozenTable {
    /// Removes and returns the segments that nothing refers to and recovery would not replay: full,
    /// without a live block or retained entry, and before hot segment `replayed_from`. The
    /// checkpoint must omit them, so that they are still free after a crash.
    pub(crate) fn drop_unreferenced(&mut self, replayed_from: u64) -> Vec<Unreferenced> {
        let mut dropped = Vec::new();
        for (number, slot) in self.segments.iter_mut().enumerate() {
            let Some(segment) = slot else { continue };
            let is_over = match segment.state {
                SegmentState::Full(StreamId::Hot) => segment.sequence < replayed_from,
                SegmentState::Full(_) => true,
                _ => false,
            };
            if is_over && segment.live_blocks == 0 && segment.retained == 0 {
                let number = SegmentNumber(number as u32);
                dropped.push(Unreferenced { number, generation: segment.generation });
                *slot = None;
            }
        }
        dropped
    }
}

/// Whether a segment's payload may be moved.
fn may_be_cleaned(segment: &Segment, replayed_from: u64) -> bool {
    segment.retained == 0
        && match segment.state {
            SegmentState::Full(StreamId::Hot) => segment.sequence < replayed_from,
            SegmentState::Full(StreamId::Cold) => true,
            _ => false,
        }
}
