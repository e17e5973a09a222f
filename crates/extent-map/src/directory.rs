//! The directory: the pages and unmerged changes of each range of 256 blocks.
//!
//! A leaf holds 256 ranges (256 MiB). Its page list is copy-on-write, so freezing a map does not
//! copy it. On disk a leaf is usually one page, rewritten when anything in it has changed.

use std::cell::Cell;
use std::ops::RangeInclusive;
use std::rc::Rc;

use bytes::Bytes;

use crate::delta::{Change, Delta};
use crate::label::{LABEL_BYTES, Label};
use crate::limits::LEAF_PAGE_BYTES;
use crate::page::{HEADER_BYTES, Page, PageHeader, PageKind, is_labelled};
use crate::types::PageAddress;
use crate::version::{check_branch, get, get32, put};

pub(crate) const LEAF_RANGES: usize = 256;

const RANGE_ENTRY: usize = 14;
const SLOT_ENTRY: usize = 21;

#[derive(Clone, Debug)]
pub(crate) struct Slot {
    pub kind: PageKind,
    /// First and last block that it may have records of.
    pub first: u8,
    pub last: u8,
    /// Not on disk yet: `at` is meaningless and `page` is present.
    pub dirty: bool,
    pub crc: u32,
    pub at: PageAddress,
    /// When the versions of a chunk were replaced.
    pub label: Label,
    pub page: Option<Rc<Page>>,
}

impl Slot {
    pub fn fresh(page: Page, label: Label) -> Self {
        let header = page.header();
        Self {
            kind: header.kind,
            first: header.first,
            last: header.last,
            dirty: true,
            crc: page.crc(),
            at: PageAddress::default(),
            label,
            page: Some(Rc::new(page)),
        }
    }

    /// The page's length, whether it is on disk or not.
    pub fn bytes(&self) -> usize {
        self.page.as_ref().map_or(self.at.length as usize, |page| page.bytes().len())
    }
}

/// The pages of a range: mostly none or one.
#[derive(Clone, Debug, Default)]
pub(crate) enum Slots {
    #[default]
    None,
    One(Slot),
    Many(Vec<Slot>),
}

impl Slots {
    #[inline]
    pub fn as_slice(&self) -> &[Slot] {
        match self {
            Slots::None => &[],
            Slots::One(slot) => std::slice::from_ref(slot),
            Slots::Many(slots) => slots,
        }
    }

    pub fn as_mut_slice(&mut self) -> &mut [Slot] {
        match self {
            Slots::None => &mut [],
            Slots::One(slot) => std::slice::from_mut(slot),
            Slots::Many(slots) => slots,
        }
    }

    pub fn from_vec(mut slots: Vec<Slot>) -> Self {
        match slots.len() {
            0 | 1 => slots.pop().map_or(Slots::None, Slots::One),
            _ => Slots::Many(slots),
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Range {
    /// The head, then chunks, oldest first.
    pub slots: Slots,
    /// Highest sequence in the pages.
    pub newest: u64,
    /// Changes of this and earlier generations are in the pages.
    pub merged: u32,
    /// Accessed since the cache's last eviction pass.
    pub used: Cell<bool>,
    /// Listed in the cache's ring.
    pub ringed: bool,
}

impl Range {
    pub fn slots(&self) -> &[Slot] {
        self.slots.as_slice()
    }

    pub fn has_history(&self) -> bool {
        self.labels().next().is_some()
    }

    /// Whether the head page is lost, so that the newest versions that are left lie in chunks.
    pub fn lacks_head(&self) -> bool {
        self.slots().first().is_some_and(|slot| !slot.kind.is_head())
    }

    /// The label of each history chunk.
    pub fn labels(&self) -> impl Iterator<Item = Label> {
        self.slots().iter().filter(|slot| slot.kind == PageKind::Chunk).map(|slot| slot.label)
    }
}

/// 256 ranges.
pub(crate) struct Leaf {
    pub ranges: Rc<Vec<Range>>,
    pub deltas: Vec<Option<Box<Delta>>>,
    /// Addresses and checksums of the leaf's own pages in the last checkpoint.
    pub at: Vec<(PageAddress, u32)>,
    /// Changed since it was last frozen.
    pub dirty: bool,
}

impl Default for Leaf {
    fn default() -> Self {
        Self {
            ranges: Rc::new(vec![Range::default(); LEAF_RANGES]),
            deltas: std::iter::repeat_with(|| None).take(LEAF_RANGES).collect(),
            at: Vec::new(),
            dirty: false,
        }
    }
}

/// All leaves; the number of a leaf is its index.
#[derive(Default)]
pub(crate) struct Directory {
    pub leaves: Vec<Option<Box<Leaf>>>,
}

/// Leaf and position within it of range number `range`.
#[inline]
pub(crate) fn split(range: u32) -> (usize, usize) {
    (range as usize / LEAF_RANGES, range as usize % LEAF_RANGES)
}

impl Directory {
    #[inline]
    pub fn leaf(&self, range: u32) -> Option<&Leaf> {
        self.leaves.get(split(range).0)?.as_deref()
    }

    #[inline]
    pub fn leaf_mut(&mut self, range: u32) -> &mut Leaf {
        let index = split(range).0;
        if index >= self.leaves.len() {
            self.leaves.resize_with(index + 1, || None);
        }
        self.leaves[index].get_or_insert_default()
    }

    #[inline]
    pub fn range(&self, range: u32) -> Option<&Range> {
        Some(&self.leaf(range)?.ranges[split(range).1])
    }

    /// Mutable access. Copies the leaf first if a frozen map still shares it.
    pub fn range_mut(&mut self, range: u32) -> &mut Range {
        &mut Rc::make_mut(&mut self.leaf_mut(range).ranges)[split(range).1]
    }

    #[inline]
    pub fn delta(&self, range: u32) -> Option<&Delta> {
        self.leaf(range)?.deltas[split(range).1].as_deref()
    }

    /// The pages of a range.
    pub fn slots(&self, range: u32) -> &[Slot] {
        self.range(range).map_or(&[], Range::slots)
    }

    /// The unmerged changes of a range, oldest first.
    pub fn changes(&self, range: u32) -> impl Iterator<Item = Change<'_>> {
        self.delta(range).into_iter().flat_map(Delta::changes)
    }

    /// The ranges in `from..end` that have a page or a change.
    pub fn present(&self, from: u32, end: u32) -> impl Iterator<Item = u32> {
        let next = move |range: &u32| self.next_present(range + 1, end);
        std::iter::successors(self.next_present(from, end), next)
    }

    /// The first range in `from..end` that has a page or a change.
    pub fn next_present(&self, from: u32, end: u32) -> Option<u32> {
        let mut at = from;
        while at < end {
            let (index, within) = split(at);
            if index >= self.leaves.len() {
                return None;
            }
            let Some(leaf) = &self.leaves[index] else {
                at = ((index + 1) * LEAF_RANGES) as u32;
                continue;
            };
            if !leaf.ranges[within].slots().is_empty() || leaf.deltas[within].is_some() {
                return Some(at);
            }
            at += 1;
        }
        None
    }
}

/// Encodes a leaf as pages; an empty leaf yields none. Includes each range that has pages, or that
/// is merged up to generation `oldest` or later, because change runs of those generations may still
/// be on disk. `address` returns where each slot's page lies. Only a map with snapshots is
/// `labelled`: the others stay readable for versions without labels.
pub(crate) fn encode_leaf(
    number: u32,
    ranges: &[Range],
    oldest: u32,
    labelled: bool,
    mut address: impl FnMut(&Slot) -> PageAddress,
) -> Vec<Bytes> {
    let (mut pages, mut page) = (Vec::new(), PageHeader::space(0));
    let mut header = PageHeader::empty(PageKind::Leaf, number);
    for (i, range) in ranges.iter().enumerate() {
        if range.slots().is_empty() && range.merged < oldest {
            continue;
        }
        let labels = if labelled { range.labels().count() } else { 0 };
        let bytes = RANGE_ENTRY + SLOT_ENTRY * range.slots().len() + LABEL_BYTES * labels;
        if header.count > 0 && page.len() + bytes > LEAF_PAGE_BYTES {
            let full = std::mem::replace(&mut page, PageHeader::space(bytes));
            pages.push(header.seal_as(full, labelled));
            (header.count, header.newest) = (0, 0);
        }
        let within = u8::try_from(i).expect("a leaf has 256 ranges");
        if header.count == 0 {
            header.first = within;
        }
        header.last = within;
        header.count += 1;
        header.newest = header.newest.max(range.newest);
        page.extend_from_slice(&[within, 0]);
        page.extend_from_slice(&put::<2>(range.slots().len() as u64));
        page.extend_from_slice(&range.merged.to_le_bytes());
        page.extend_from_slice(&put::<6>(range.newest));
        for slot in range.slots() {
            let at = address(slot);
            page.extend_from_slice(&[slot.kind as u8, slot.first, slot.last]);
            page.extend_from_slice(&put::<3>(slot.kind.branch().into()));
            page.extend_from_slice(&put::<7>(at.offset));
            page.extend_from_slice(&at.length.to_le_bytes());
            page.extend_from_slice(&slot.crc.to_le_bytes());
            if labelled && slot.kind == PageKind::Chunk {
                page.extend_from_slice(&slot.label.0);
            }
        }
    }
    if header.count > 0 {
        pages.push(header.seal_as(page, labelled));
    }
    pages
}

/// The reverse of [`encode_leaf`], page by page. Returns the first and the last range listed.
pub(crate) fn decode_leaf(
    number: u32,
    page: &[u8],
    crc: u32,
    ranges: &mut [Range],
) -> Result<RangeInclusive<u8>, &'static str> {
    let header = PageHeader::open_as(page, crc, PageKind::Leaf, number)?;
    let mut rest = &page[HEADER_BYTES..];
    for _ in 0..header.count {
        let entry = rest.split_off(..RANGE_ENTRY).ok_or("length")?;
        let count = get32::<2>(entry, 2) as usize;
        let slots = (0..count).map(|_| decode_slot(&mut rest, is_labelled(page)));
        ranges[usize::from(entry[0])] = Range {
            slots: Slots::from_vec(slots.collect::<Result<_, _>>()?),
            newest: get::<6>(entry, 8),
            merged: get32::<4>(entry, 4),
            ..Range::default()
        };
    }
    if rest.is_empty() { Ok(header.first..=header.last) } else { Err("length") }
}

/// Decodes the entry of one page, and advances `rest` past it.
fn decode_slot(rest: &mut &[u8], labelled: bool) -> Result<Slot, &'static str> {
    let entry = rest.split_off(..SLOT_ENTRY).ok_or("length")?;
    let kind = PageKind::from_byte(entry[0]);
    let kind =
        kind.filter(|kind| kind.is_head() || *kind == PageKind::Chunk).ok_or("directory entry")?;
    let at = PageAddress { offset: get::<7>(entry, 6), length: get32::<4>(entry, 13) };
    check_branch(get32::<3>(entry, 3), kind.branch())?;
    let (first, last, crc) = (entry[1], entry[2], get32::<4>(entry, 17));
    let mut label = Label::ANY;
    if labelled && kind == PageKind::Chunk {
        label.0.copy_from_slice(rest.split_off(..LABEL_BYTES).ok_or("length")?);
    }
    Ok(Slot { kind, first, last, dirty: false, crc, at, label, page: None })
}
