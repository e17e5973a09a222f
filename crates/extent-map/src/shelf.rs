//! Abandoned pages that gave an I/O error, and so may be readable again later.
//!
//! The map goes on without such a page, but keeps it *shelved*: its space stays in use, and its
//! range keeps what is needed to put its versions back. That is every tombstone, because one may
//! hide a version in the page, and every move that matched no version.

use std::collections::BTreeMap;

use crate::page::PageKind;
use crate::types::{Move, PageAddress};
use crate::version::Version;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShelvedPage {
    pub at: PageAddress,
    pub crc: u32,
    /// Its kind, as in its header.
    pub kind: u8,
}

/// The shelved pages of one range. They have all that the range has lost.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Shelf {
    pub pages: Vec<ShelvedPage>,
    /// Moves that may be of their versions, oldest first. The new places stay live.
    pub moves: Vec<Move>,
}

impl Shelf {
    /// Whether the range's newest versions are among them.
    pub(crate) fn has_head(&self) -> bool {
        self.pages.iter().any(|page| PageKind::from_byte(page.kind).is_some_and(PageKind::is_head))
    }

    /// Gives a version of one of the pages the place that it has now.
    pub(crate) fn follow_moves(&self, block: u64, version: &mut Version) {
        for one in &self.moves {
            if (one.block, one.sequence.0, one.from.0) == (block, version.sequence, version.place) {
                version.place = one.to.0;
            }
        }
    }
}

/// By range.
pub(crate) type Shelves = BTreeMap<u32, Shelf>;
