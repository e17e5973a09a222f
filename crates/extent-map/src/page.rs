//! Pages: the newest versions of 256 blocks (dense or run-coded), and history chunks.
//!
//! Formats: docs/internals/extent-map.md. A page stays encoded in memory and is immutable: a merge
//! builds a new one. A page read from disk is validated once, here, and the accessors then trust
//! it.

use ballast_block::checksum::crc32;
use ballast_block::geometry::BLOCK_SIZE;
use bytes::Bytes;

use crate::label::Label;
use crate::limits::{CHUNK_RECORDS_MAX, PAGE_BYTES_MAX};
use crate::version::{ONLY_BRANCH, TOMBSTONE, Version, check_branch, get, get32, put};

pub(crate) const HEADER_BYTES: usize = 32;
const FORMAT_VERSION: u8 = 1;
/// The version of a leaf whose chunk entries have labels, and of a chunk whose records have ends.
const EXTENDED_VERSION: u8 = 2;
const DENSE_ENTRY: usize = 15;
const DENSE_BYTES: usize = HEADER_BYTES + 256 * DENSE_ENTRY;
const RUN_ENTRY: usize = 14;
const RECORD: usize = 19;
const END_BYTES: usize = 6;

/// How new history chunks are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    /// As feature level 6 knows them.
    Plain,
    /// Each record has its version's end.
    WithEnds,
}

/// The records of a history chunk of this length and format.
pub(crate) fn chunk_records(bytes: usize, format: Format) -> usize {
    let record = if format == Format::WithEnds { RECORD + END_BYTES } else { RECORD };
    bytes.saturating_sub(HEADER_BYTES) / record
}

/// Whether a leaf page has labels.
pub(crate) fn is_labelled(leaf: &[u8]) -> bool {
    leaf[5] == EXTENDED_VERSION
}

/// The length of each record in a history chunk.
#[inline]
fn record_bytes(chunk: &[u8]) -> usize {
    if chunk[5] == EXTENDED_VERSION { RECORD + END_BYTES } else { RECORD }
}

/// The kind of a page, with its number on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum PageKind {
    /// Newest versions, 15 bytes per block.
    HeadDense = 1,
    /// Newest versions, by runs of one write.
    HeadRuns = 2,
    /// Older versions, sorted.
    Chunk = 3,
    /// Directory of 256 ranges.
    Leaf = 4,
    /// Unmerged changes.
    Changes = 5,
}

impl PageKind {
    pub fn from_byte(byte: u8) -> Option<Self> {
        [Self::HeadDense, Self::HeadRuns, Self::Chunk, Self::Leaf, Self::Changes]
            .into_iter()
            .find(|&kind| kind as u8 == byte)
    }

    pub fn is_head(self) -> bool {
        matches!(self, Self::HeadDense | Self::HeadRuns)
    }

    /// The branch field of such a page, in its header and in its directory entry.
    pub fn branch(self) -> u32 {
        if self.is_head() { ONLY_BRANCH } else { 0 }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PageHeader {
    pub kind: PageKind,
    /// First and last block with a record; 0 where it has no meaning.
    pub first: u8,
    pub last: u8,
    /// Number of the range, of the leaf, or of the generation.
    pub subject: u32,
    /// Records, runs or entries.
    pub count: u32,
    /// Highest sequence in it.
    pub newest: u64,
}

impl PageHeader {
    /// The header of a page without records.
    pub fn empty(kind: PageKind, subject: u32) -> Self {
        Self { kind, first: 0, last: 0, subject, count: 0, newest: 0 }
    }

    /// Writes the header and the checksum into the space at the start of `page`.
    pub fn seal(&self, page: Vec<u8>) -> Bytes {
        self.seal_as(page, false)
    }

    /// Like [`Self::seal`], for a leaf that may have labels, or a chunk that may have ends.
    pub fn seal_as(&self, mut page: Vec<u8>, is_extended: bool) -> Bytes {
        assert!(page.len() >= HEADER_BYTES && page.len() <= PAGE_BYTES_MAX);
        page[4] = self.kind as u8;
        page[5] = if is_extended { EXTENDED_VERSION } else { FORMAT_VERSION };
        page[6] = self.first;
        page[7] = self.last;
        page[8..12].copy_from_slice(&self.subject.to_le_bytes());
        page[12..16].copy_from_slice(&self.kind.branch().to_le_bytes());
        page[16..20].copy_from_slice(&self.count.to_le_bytes());
        page[20..24].fill(0);
        page[24..32].copy_from_slice(&self.newest.to_le_bytes());
        let crc = crc32(&page[4..]);
        page[..4].copy_from_slice(&crc.to_le_bytes());
        Bytes::from(page.into_boxed_slice())
    }

    /// A buffer with space for the header, and capacity to append `body` bytes.
    pub fn space(body: usize) -> Vec<u8> {
        let mut page = Vec::with_capacity(HEADER_BYTES + body);
        page.resize(HEADER_BYTES, 0);
        page
    }

    /// Checks length, checksum and header of what was read.
    pub fn open(page: &[u8], crc: u32) -> Result<Self, &'static str> {
        if page.len() < HEADER_BYTES {
            return Err("too short");
        }
        if crc32(&page[4..]) != get32::<4>(page, 0) {
            return Err("checksum");
        }
        if crc != get32::<4>(page, 0) {
            return Err("not the page that was written here last");
        }
        let may_be_extended = [PageKind::Leaf as u8, PageKind::Chunk as u8].contains(&page[4]);
        if page[5] != FORMAT_VERSION && !(page[5] == EXTENDED_VERSION && may_be_extended) {
            return Err("unknown version");
        }
        let kind = PageKind::from_byte(page[4]).ok_or("unknown kind")?;
        check_branch(get32::<4>(page, 12), kind.branch())?;
        Ok(Self::read(page, kind))
    }

    /// Like [`Self::open`], for a page that must have this kind and subject.
    pub fn open_as(
        page: &[u8],
        crc: u32,
        kind: PageKind,
        subject: u32,
    ) -> Result<Self, &'static str> {
        let header = Self::open(page, crc)?;
        ((header.kind, header.subject) == (kind, subject))
            .then_some(header)
            .ok_or("page of something else")
    }

    fn read(page: &[u8], kind: PageKind) -> Self {
        Self {
            kind,
            first: page[6],
            last: page[7],
            subject: get32::<4>(page, 8),
            count: get32::<4>(page, 16),
            newest: get::<8>(page, 24),
        }
    }
}

/// A checked page with versions of blocks: a head or a chunk.
#[derive(Debug)]
pub(crate) struct Page {
    bytes: Bytes,
    kind: PageKind,
    count: usize,
}

impl Page {
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    pub fn header(&self) -> PageHeader {
        PageHeader::read(&self.bytes, self.kind)
    }

    pub fn crc(&self) -> u32 {
        get32::<4>(&self.bytes, 0)
    }

    /// Memory that it takes, in bytes.
    pub fn memory(&self) -> usize {
        self.bytes.len() + 96
    }

    /// The page's cost while dirty: its size in whole disk blocks, or its memory if that is larger.
    pub fn dirty_bytes(&self) -> usize {
        self.memory().max(self.bytes.len().next_multiple_of(BLOCK_SIZE))
    }

    fn trusted(bytes: Bytes) -> Self {
        let kind = PageKind::from_byte(bytes[4]).expect("sealed or opened");
        let count = get32::<4>(&bytes, 16) as usize;
        Self { bytes, kind, count }
    }

    /// Validates a page read from disk against its directory entry (kind, range, crc).
    pub fn open(bytes: Bytes, kind: PageKind, range: u32, crc: u32) -> Result<Self, &'static str> {
        let count = PageHeader::open_as(&bytes, crc, kind, range)?.count as usize;
        let body = bytes.len() - HEADER_BYTES;
        match kind {
            PageKind::HeadDense if body == 256 * DENSE_ENTRY => {}
            PageKind::HeadRuns => check_runs(&bytes, count)?,
            PageKind::Chunk if body == count * record_bytes(&bytes) => check_chunk(&bytes, count)?,
            _ => return Err("length"),
        }
        Ok(Self::trusted(bytes))
    }

    /// Builds a head page from the newest versions. `tips` must be non-empty and ascending by
    /// block, with at most one version per block.
    pub fn head(range: u32, tips: &[Version]) -> Self {
        let runs = runs_of(tips);
        let mapped = tips.iter().filter(|tip| !tip.is_tombstone()).count();
        let run_bytes = HEADER_BYTES + runs.len() * RUN_ENTRY + mapped * 4;
        let kind = if run_bytes < DENSE_BYTES { PageKind::HeadRuns } else { PageKind::HeadDense };
        let mut page;
        let count = if kind == PageKind::HeadRuns {
            page = PageHeader::space(run_bytes - HEADER_BYTES);
            put_runs(&mut page, &runs, tips);
            runs.len()
        } else {
            page = vec![0; DENSE_BYTES];
            for tip in tips {
                let at = HEADER_BYTES + usize::from(tip.block) * DENSE_ENTRY;
                page[at..at + 5].copy_from_slice(&put::<5>(tip.place));
                page[at + 5..at + 9].copy_from_slice(&tip.crc.to_le_bytes());
                page[at + 9..at + 15].copy_from_slice(&put::<6>(tip.sequence));
            }
            tips.len()
        };
        Self::trusted(header_of(kind, range, count, tips).seal(page))
    }

    /// Builds a history chunk from 1 to [`CHUNK_RECORDS_MAX`] versions, ascending by
    /// [`Version::key`], and the end of each if it is to have them.
    pub fn chunk(range: u32, versions: &[Version], ends: Option<&[u64]>) -> Self {
        assert!(!versions.is_empty() && versions.len() <= CHUNK_RECORDS_MAX);
        let mut page = PageHeader::space(versions.len() * (RECORD + END_BYTES));
        for (nth, version) in versions.iter().enumerate() {
            page.push(version.block);
            page.extend_from_slice(&put::<3>(ONLY_BRANCH.into()));
            page.extend_from_slice(&put::<6>(version.sequence));
            page.extend_from_slice(&put::<5>(version.place));
            page.extend_from_slice(&version.crc.to_le_bytes());
            page.extend(ends.into_iter().flat_map(|ends| put::<END_BYTES>(ends[nth])));
        }
        let header = header_of(PageKind::Chunk, range, versions.len(), versions);
        Self::trusted(header.seal_as(page, ends.is_some()))
    }

    /// Whether it is a chunk whose records have ends.
    pub fn has_ends(&self) -> bool {
        record_bytes(&self.bytes) > RECORD
    }

    /// Like [`Self::for_each`] for a chunk, with the end of each version. A record that has none
    /// gets the lowest of the chunk's `label`.
    pub fn for_each_ended(
        &self,
        (first, last): (u8, u8),
        label: Label,
        mut each: impl FnMut(Version, u64),
    ) {
        for i in self.records_of(first, last) {
            let at = HEADER_BYTES + i * (RECORD + END_BYTES) + RECORD;
            let end = self.has_ends().then(|| get::<END_BYTES>(&self.bytes, at));
            each(record(&self.bytes, i), end.unwrap_or(label.lowest()));
        }
    }

    /// The numbers of a chunk's records of blocks `first..=last`.
    fn records_of(&self, first: u8, last: u8) -> impl Iterator<Item = usize> {
        let length = record_bytes(&self.bytes);
        let block = move |i: usize| self.bytes[HEADER_BYTES + i * length];
        let from = partition(self.count, |i| block(i) >= first);
        (from..self.count).take_while(move |&i| block(i) <= last)
    }

    /// The version of `block` in a head page.
    #[inline]
    pub fn tip(&self, block: u8) -> Option<Version> {
        match self.kind {
            PageKind::HeadDense => self.dense(block),
            PageKind::HeadRuns => {
                let starts_after = |run: usize| self.bytes[HEADER_BYTES + run * RUN_ENTRY] > block;
                let after = partition(self.count, starts_after);
                let run = self.run(after.checked_sub(1)?);
                (block - run.start <= run.last).then(|| self.in_run(&run, block))
            }
            _ => None,
        }
    }

    /// Every version of blocks `first..=last`, in [`Version::key`] order.
    pub fn for_each(&self, first: u8, last: u8, mut each: impl FnMut(Version)) {
        match self.kind {
            PageKind::HeadDense => {
                (first..=last).filter_map(|block| self.dense(block)).for_each(each);
            }
            PageKind::HeadRuns => {
                for run in (0..self.count).map(|run| self.run(run)) {
                    let end = run.start + run.last;
                    for block in run.start.max(first)..=end.min(last) {
                        each(self.in_run(&run, block));
                    }
                }
            }
            PageKind::Chunk => {
                self.records_of(first, last).for_each(|i| each(record(&self.bytes, i)))
            }
            PageKind::Leaf | PageKind::Changes => {}
        }
    }

    #[inline]
    fn dense(&self, block: u8) -> Option<Version> {
        let at = HEADER_BYTES + usize::from(block) * DENSE_ENTRY;
        let entry = &self.bytes[at..at + DENSE_ENTRY];
        let place = get::<5>(entry, 0);
        let (crc, sequence) = (get32::<4>(entry, 5), get::<6>(entry, 9));
        (place != 0).then_some(Version { sequence, place, crc, block })
    }

    #[inline]
    fn run(&self, i: usize) -> HeadRun {
        let at = HEADER_BYTES + i * RUN_ENTRY;
        let entry = &self.bytes[at..at + RUN_ENTRY];
        HeadRun {
            start: entry[0],
            last: entry[1],
            crc_index: entry[2],
            sequence: get::<6>(entry, 3),
            place: get::<5>(entry, 9),
        }
    }

    fn in_run(&self, run: &HeadRun, block: u8) -> Version {
        let within = block - run.start;
        let (place, crc) = if run.place == TOMBSTONE {
            (TOMBSTONE, 0)
        } else {
            let index = usize::from(run.crc_index) + usize::from(within);
            let at = HEADER_BYTES + self.count * RUN_ENTRY + index * 4;
            (run.place + u64::from(within), get32::<4>(&self.bytes, at))
        };
        Version { sequence: run.sequence, place, crc, block }
    }
}

/// The most blocks that a head page of this length can map: one run, and a checksum for each.
pub(crate) fn mapped_max(page_bytes: usize) -> usize {
    page_bytes.saturating_sub(HEADER_BYTES + RUN_ENTRY) / size_of::<u32>()
}

fn record(bytes: &[u8], i: usize) -> Version {
    let at = HEADER_BYTES + i * record_bytes(bytes);
    let entry = &bytes[at..at + RECORD];
    Version {
        block: entry[0],
        sequence: get::<6>(entry, 4),
        place: get::<5>(entry, 10),
        crc: get32::<4>(entry, 15),
    }
}

fn header_of(kind: PageKind, range: u32, count: usize, of: &[Version]) -> PageHeader {
    PageHeader {
        kind,
        first: of[0].block,
        last: of[of.len() - 1].block,
        subject: range,
        count: u32::try_from(count).expect("bounded by the page size"),
        newest: of.iter().map(|version| version.sequence).max().unwrap_or(0),
    }
}

/// Blocks of one write with consecutive numbers and places.
#[derive(Clone, Copy, Debug)]
struct HeadRun {
    start: u8,
    /// Its last block, counted from `start`.
    last: u8,
    /// Number of the checksum of its first block.
    crc_index: u8,
    sequence: u64,
    place: u64,
}

fn runs_of(tips: &[Version]) -> Vec<HeadRun> {
    let mut runs: Vec<HeadRun> = Vec::new();
    let mut mapped = 0u64;
    for tip in tips {
        let next_place = |run: &HeadRun| match run.place {
            TOMBSTONE => TOMBSTONE,
            place => place + u64::from(run.last) + 1,
        };
        match runs.last_mut() {
            Some(run)
                if usize::from(run.start) + usize::from(run.last) + 1 == usize::from(tip.block)
                    && run.sequence == tip.sequence
                    && next_place(run) == tip.place =>
            {
                run.last += 1;
            }
            _ => runs.push(HeadRun {
                start: tip.block,
                last: 0,
                crc_index: if tip.is_tombstone() { 0 } else { mapped as u8 },
                sequence: tip.sequence,
                place: tip.place,
            }),
        }
        mapped += u64::from(!tip.is_tombstone());
    }
    runs
}

fn put_runs(page: &mut Vec<u8>, runs: &[HeadRun], tips: &[Version]) {
    for run in runs {
        page.extend_from_slice(&[run.start, run.last, run.crc_index]);
        page.extend_from_slice(&put::<6>(run.sequence));
        page.extend_from_slice(&put::<5>(run.place));
    }
    for tip in tips.iter().filter(|tip| !tip.is_tombstone()) {
        page.extend_from_slice(&tip.crc.to_le_bytes());
    }
}

fn check_runs(bytes: &[u8], count: usize) -> Result<(), &'static str> {
    if count > 256 || bytes.len() < HEADER_BYTES + count * RUN_ENTRY {
        return Err("length");
    }
    let (mut free_from, mut mapped) = (0, 0);
    for entry in bytes[HEADER_BYTES..][..count * RUN_ENTRY].as_chunks::<RUN_ENTRY>().0 {
        let (start, blocks) = (usize::from(entry[0]), usize::from(entry[1]) + 1);
        if start < free_from || start + blocks > 256 {
            return Err("runs overlap");
        }
        free_from = start + blocks;
        if get::<5>(entry, 9) != TOMBSTONE {
            if usize::from(entry[2]) != mapped {
                return Err("checksum index");
            }
            mapped += blocks;
        }
    }
    (bytes.len() == HEADER_BYTES + count * RUN_ENTRY + mapped * 4).ok_or("length")
}

fn check_chunk(bytes: &[u8], count: usize) -> Result<(), &'static str> {
    for entry in bytes[HEADER_BYTES..].chunks_exact(record_bytes(bytes)) {
        check_branch(get32::<3>(entry, 1), ONLY_BRANCH)?;
    }
    let sorted = (1..count).all(|i| record(bytes, i - 1).key() < record(bytes, i).key());
    if sorted { Ok(()) } else { Err("records out of order") }
}

/// The first index in `0..count` for which `after` holds. It must hold for all later ones too.
#[inline]
fn partition(count: usize, after: impl Fn(usize) -> bool) -> usize {
    let (mut low, mut high) = (0, count);
    while low < high {
        let middle = (low + high) / 2;
        if after(middle) { high = middle } else { low = middle + 1 }
    }
    low
}
