//! The places that a map owns, for the collector of leaked blocks.
//!
//! A map that has lost a page of changes may have missed moves, so some of its places may belong to
//! others by now. Such a map is *stale*: it frees no payload, and leaves that to the collector.

use std::collections::BTreeSet;

use crate::ExtentMap;
use crate::delta::ChangeKind;
use crate::lookup::{Loaded, Missing};
use crate::state::{State, range_of};
use crate::types::{FreedSink, MapError, PageIo, Place};
use crate::version::{RANGE_BLOCKS, TOMBSTONE};

impl<I: PageIo + FreedSink + 'static> ExtentMap<I> {
    /// For the next range at or after block `from` that has any: every place that the map refers to
    /// or has yet to free, and the first block after the range. `None` at the end of the map.
    pub async fn next_places(&self, from: u64) -> Result<Option<(u64, Vec<Place>)>, MapError> {
        self.with_pages(|state, loaded| {
            let Some(range) = state.directory.next_present(range_of(from), u32::MAX) else {
                return Ok(None);
            };
            let places = places_of(state, range, loaded)?.into_iter().map(Place).collect();
            Ok(Some(((u64::from(range) + 1) * RANGE_BLOCKS, places)))
        })
        .await
    }

    /// Whether some of the map's places may belong to others.
    pub fn is_stale(&self) -> bool {
        self.state.borrow().is_stale
    }

    /// Sets [`Self::is_stale`]. The root does not record it. It may be cleared once every version
    /// that the map had at its loss is replaced and pruned.
    pub fn set_stale(&self, is_stale: bool) {
        self.state.borrow_mut().is_stale = is_stale;
    }

    /// Reports payload that no version refers to any more.
    pub(crate) fn free(&self, place: Place, count: u32) {
        match self.is_stale() {
            true => self.io.leaked(),
            false => self.io.freed(place, count),
        }
    }
}

fn places_of(state: &State, range: u32, loaded: &Loaded) -> Result<BTreeSet<u64>, Vec<Missing>> {
    let mut places = BTreeSet::new();
    let all = |_: &_| true;
    state.visit_pages(range, loaded, all, |_, page| {
        page.for_each(0, u8::MAX, |version| _ = places.insert(version.place));
    })?;
    for change in state.directory.changes(range) {
        match change.kind {
            ChangeKind::Write => {
                let blocks = change.start..=change.last;
                places.extend(blocks.map(|block| change.version(block).place));
            }
            ChangeKind::Move => {
                let (from, to) = change.places();
                // In a stale map, `from` may be the place of a second version.
                if !state.is_stale {
                    places.remove(&from);
                }
                places.insert(to);
            }
            ChangeKind::Trim | ChangeKind::Mark => {}
        }
    }
    places.remove(&TOMBSTONE);
    Ok(places)
}
