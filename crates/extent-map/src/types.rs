use std::fmt;

use ballast_block::Sequence;
use ballast_block::geometry::BLOCK_SIZE_U64;
use bytes::Bytes;
use thiserror::Error;

/// Bits of a place on disk: 2^40 blocks of 4 KiB are 4 PiB, more than one disk will be.
pub const PLACE_BITS: u32 = 40;

/// A block of the pool's file or disk, counted from its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Place(pub u64);

impl Place {
    /// The block that starts at byte `offset`.
    ///
    /// # Panics
    /// When `offset` is not on a block boundary: a bug of the caller.
    pub fn from_offset(offset: u64) -> Self {
        assert!(offset.is_multiple_of(BLOCK_SIZE_U64));
        Self(offset / BLOCK_SIZE_U64)
    }

    /// Its first byte in the pool.
    pub fn offset(self) -> u64 {
        self.0 * BLOCK_SIZE_U64
    }

    /// The place `blocks` further on.
    pub fn plus(self, blocks: u64) -> Self {
        Self(self.0 + blocks)
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "place-{}", self.0)
    }
}

/// Where a page of the map lies in the pool.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct PageAddress {
    /// First byte, from the start of the pool; 56 bits on disk, never 0.
    pub offset: u64,
    /// Length in bytes; at most [`crate::limits::PAGE_BYTES_MAX`].
    pub length: u32,
}

impl fmt::Display for PageAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "bytes {}+{}", self.offset, self.length)
    }
}

/// A page could not be read or queued. Holds the lower layer's message.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("{0}")]
pub struct PageIoError(pub String);

/// The disk as the map sees it.
pub trait PageIo {
    /// Queues a page for writing and returns its address. The page is readable at once. The
    /// checkpoint waits until the layer below reports it durable.
    fn append_page(&self, page: Bytes) -> Result<PageAddress, PageIoError>;

    /// Like [`Self::append_page`] for several pages, which may then share blocks. Neighbours should
    /// be pages that live about equally long. Returns the addresses in the same order.
    fn append_pages(&self, pages: Vec<Bytes>) -> Result<Vec<PageAddress>, PageIoError> {
        pages.into_iter().map(|page| self.append_page(page)).collect()
    }

    /// Whether history may be written with the end of each version, which older releases can't
    /// read. Once true, it stays so.
    fn stores_ends(&self) -> bool;

    /// Reads exactly the bytes of a page. Checksums are checked by the map.
    fn read_page(&self, at: PageAddress) -> impl Future<Output = Result<Bytes, PageIoError>>;
}

/// Is notified of places and pages that the map no longer refers to. The map is not borrowed during
/// the calls.
pub trait FreedSink {
    /// `count` payload blocks from `place` on: no version of this map refers to them. Each place
    /// given to [`crate::ExtentMap::write`] or as `to` of a [`Move`] is reported exactly once.
    fn freed(&self, place: Place, count: u32);

    /// A stale map has dropped a place without reporting it: see [`crate::ExtentMap::is_stale`].
    fn leaked(&self) {}

    /// The page there is not part of the root that [`crate::ExtentMap::write_frozen`] is about to
    /// return. The space may be reused once the checkpoint with that root is durable, not before.
    fn page_freed(&self, at: PageAddress);
}

/// A run of consecutive blocks in a look-up's result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Run {
    /// First block, counted from the start of the volume.
    pub start: u64,
    /// Number of blocks, at least 1.
    pub count: u32,
    pub what: RunContent,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RunContent {
    /// Zeroes.
    Hole,
    /// What the clone's base holds there.
    Inherited,
    /// Payload, back to back.
    Data {
        /// Where the payload of the first block lies.
        first: Place,
        versions: Vec<BlockVersion>,
    },
}

/// Which version of a block is visible, and its checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockVersion {
    /// CRC-32 of the payload block.
    pub crc: u32,
    pub sequence: Sequence,
}

/// The cleaner moved the payload of one version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Move {
    pub block: u64,
    pub sequence: Sequence,
    pub from: Place,
    pub to: Place,
}

/// Names a pin, which keeps the versions of one sequence until it is unpinned. Not kept over a
/// restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PinId(pub(crate) u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiffCursor {
    /// The first block that is not complete.
    pub block: u64,
    /// That block's versions up to this sequence were given already. One block may have more
    /// versions than fit a page.
    pub partly: Option<Sequence>,
}

impl From<u64> for DiffCursor {
    fn from(block: u64) -> Self {
        Self { block, partly: None }
    }
}

/// How much of a write a map lacks, in ascending order of the space needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lacks {
    /// The map has this version, or a later one and no snapshot or pin that would show this one.
    Nothing,
    /// The write replaces versions that no snapshot or pin holds, and so frees as much as it takes.
    Version,
    /// At least one block takes new space.
    Block,
}

/// One page of a diff: the changes of consecutive blocks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiffPage {
    pub runs: Vec<DiffRun>,
    /// The block to ask from next; `None` when this was the last page.
    pub next: Option<u64>,
    /// See [`DiffCursor::partly`].
    pub partly: Option<Sequence>,
}

/// Versions of consecutive blocks, all from one write or trim.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiffRun {
    pub start: u64,
    /// Number of blocks, at least 1.
    pub count: u32,
    /// The write or trim.
    pub sequence: Sequence,
    /// The payload; `None` = trimmed since.
    pub data: Option<DiffData>,
}

/// Payload of a [`DiffRun`], back to back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiffData {
    /// The place of the first block's payload.
    pub first: Place,
    /// One CRC-32 per block.
    pub crcs: Vec<u32>,
}

#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum MapError {
    /// A page of the map failed validation: the replica must be resynced.
    #[error("map page of {what} at {at} is damaged ({problem}): resync this replica")]
    DamagedPage { what: PageSubject, at: PageAddress, problem: &'static str },
    #[error("can't read map page of {what} at {at}: {source}")]
    ReadPage { what: PageSubject, at: PageAddress, source: PageIoError },
    /// A page could not be queued for writing.
    #[error("can't write map page: {0}")]
    WritePage(PageIoError),
    /// The checkpoint's root is damaged, or has a format that this version can't read.
    #[error(
        "map root is damaged or newer than this program ({0}): upgrade, or resync this replica"
    )]
    DamagedRoot(&'static str),
    /// Tombstones that the diff needs are gone: all blocks must be compared.
    #[error(
        "the map no longer has the changes since {since}, only those since {floor}; resync in full"
    )]
    DiffTooOld {
        since: Sequence,
        /// The oldest sequence that a diff can start from.
        floor: Sequence,
    },
    #[error("the map has no pin {0:?}; take a new pin")]
    NotPinned(PinId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PageSubject {
    /// 256 blocks from this one on.
    Blocks(u64),
    /// Directory of 65,536 blocks from this one on.
    Directory(u64),
    /// Changes that were not merged at a checkpoint.
    Changes,
}

impl fmt::Display for PageSubject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PageSubject::Blocks(first) => write!(f, "blocks {first}+256"),
            PageSubject::Directory(first) => write!(f, "the directory of blocks {first}+65536"),
            PageSubject::Changes => write!(f, "unmerged changes"),
        }
    }
}
