//! Page I/O for the extent maps, and accounting for the blocks that they free.
//!
//! Pages are records of the meta stream. A page begins on a block border and owns its blocks,
//! except that small pages which are written together share a block. Shared by all maps of a pool.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use ballast_block::geometry::{BLOCK_SIZE, BLOCK_SIZE_U64};
use ballast_block::{AlignedBuf, Feature, ReplicaId};
use ballast_extent_map::{FreedSink, PageAddress, PageIo, PageIoError, Place};
use bytes::Bytes;

use crate::pool::reclaim::Leaks;
use crate::stream::{RecordHead, RecordKind, SpaceClass, StreamId, StreamSet};

pub(crate) struct MapIo {
    streams: StreamSet,
    leaks: Rc<Leaks>,
    /// The pages in use in each shared block: see [`bit_of`]. In memory only, because opening a
    /// pool lists all pages anyway.
    shared: RefCell<BTreeMap<Place, u128>>,
}

pub(crate) fn blocks_of(at: PageAddress) -> (Place, u32) {
    let within = (at.offset % BLOCK_SIZE_U64) as u32;
    (Place(at.offset / BLOCK_SIZE_U64), (within + at.length).div_ceil(BLOCK_SIZE as u32))
}

/// The bit of a page in its block. No two have the same, because a page's header alone has 32
/// bytes.
fn bit_of(at: PageAddress) -> u128 {
    1 << (at.offset % BLOCK_SIZE_U64 / 32)
}

impl MapIo {
    pub fn new(streams: StreamSet, leaks: Rc<Leaks>) -> Self {
        Self { streams, leaks, shared: RefCell::default() }
    }

    /// Counts all pages of some maps as live. No two maps share a block.
    pub fn add_pages(&self, pages: &[PageAddress]) {
        let segments = self.streams.segments();
        let inside = pages.iter().filter(|at| !at.offset.is_multiple_of(BLOCK_SIZE_U64));
        let mut shared: BTreeMap<_, _> = inside.map(|at| (blocks_of(*at).0, 0)).collect();
        for &at in pages {
            let (place, blocks) = blocks_of(at);
            segments.mark_live(place, blocks);
            shared.entry(place).and_modify(|bits| *bits |= bit_of(at));
        }
        self.shared.borrow_mut().append(&mut shared);
    }

    /// Writes pages back to back as one record: a single page, or several that fit one block.
    fn append_together(&self, pages: &[Bytes]) -> Result<Vec<PageAddress>, PageIoError> {
        let bytes: usize = pages.iter().map(Bytes::len).sum();
        let mut padded: AlignedBuf = self.streams.buffers().get(bytes.next_multiple_of(BLOCK_SIZE));
        let mut addresses = Vec::with_capacity(pages.len());
        let mut end = 0;
        for page in pages {
            let length = u32::try_from(page.len()).expect("PAGE_BYTES_MAX fits");
            addresses.push(PageAddress { offset: end as u64, length });
            padded[end..][..page.len()].copy_from_slice(page);
            end += page.len();
        }
        padded[end..].fill(0);
        let head = RecordHead { kind: RecordKind::Page, replica: ReplicaId(0), op: 0, body: &[] };
        let payload = Some(padded.freeze());
        let appended =
            self.streams.append(StreamId::Meta, SpaceClass::Checkpoint, head, payload, &[]);
        let place = appended.map_err(|error| PageIoError(error.to_string()))?.place;
        addresses.iter_mut().for_each(|at| at.offset += place.offset());
        // A block may be reused with an entry left over from a map whose pages were lost.
        let mut shared = self.shared.borrow_mut();
        for nth in 0..bytes.div_ceil(BLOCK_SIZE) {
            shared.remove(&place.plus(nth as u64));
        }
        if pages.len() > 1 {
            shared.insert(place, addresses.iter().fold(0, |bits, at| bits | bit_of(*at)));
        }
        Ok(addresses)
    }
}

impl PageIo for MapIo {
    fn append_page(&self, page: Bytes) -> Result<PageAddress, PageIoError> {
        Ok(self.append_together(&[page])?[0])
    }

    fn append_pages(&self, pages: Vec<Bytes>) -> Result<Vec<PageAddress>, PageIoError> {
        let (mut addresses, mut rest) = (Vec::with_capacity(pages.len()), &pages[..]);
        while !rest.is_empty() {
            let mut bytes = 0;
            let fit = rest.iter().take_while(|page| {
                bytes += page.len();
                bytes <= BLOCK_SIZE
            });
            let (these, later) = rest.split_at(fit.count().max(1));
            addresses.extend(self.append_together(these)?);
            rest = later;
        }
        Ok(addresses)
    }

    fn stores_ends(&self) -> bool {
        self.streams.level().has(Feature::ReplacedAt)
    }

    async fn read_page(&self, at: PageAddress) -> Result<Bytes, PageIoError> {
        let (place, blocks) = blocks_of(at);
        let within = (at.offset % BLOCK_SIZE_U64) as usize;
        let read = self.streams.read_blocks(place, blocks).await;
        let bytes = read.map_err(|error| PageIoError(error.to_string()))?;
        Ok(bytes.slice(within..within + at.length as usize))
    }
}

impl FreedSink for MapIo {
    fn freed(&self, place: Place, count: u32) {
        self.streams.segments().mark_dead(place, count);
    }

    fn leaked(&self) {
        self.leaks.suspect();
    }

    fn page_freed(&self, at: PageAddress) {
        let (place, blocks) = blocks_of(at);
        let mut shared = self.shared.borrow_mut();
        if let Some(bits) = shared.get_mut(&place) {
            *bits &= !bit_of(at);
            if *bits != 0 {
                return;
            }
            shared.remove(&place);
        }
        self.streams.segments().mark_superseded(place, blocks);
    }
}
