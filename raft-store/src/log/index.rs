//! The index of retained log entries of one replica: memory only.
//!
//! An entry without its payload stays in memory until it is purged: that is what apply and the
//! consensus library need. Bounded by the retention limit: every entry counts at least one block
//! there, and takes some 300 bytes here.

use std::collections::VecDeque;
use std::ops::{RangeBounds, RangeInclusive};
use std::rc::Rc;

use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_extent_map::Place;

use crate::entry::{Targets, write_of};
use crate::limits::TERMS_KEPT_MAX;
use crate::types::{Entry, LogId, Vote, term_of};

/// The terms that a log retains. Votes and append streams carry some 35 bytes for each.
const TERMS_RETAINED_MAX: usize = 8 * TERMS_KEPT_MAX;

#[derive(Clone, Debug)]
pub(crate) struct Slot {
    /// The entry; the payload of a write is `Stored`.
    pub entry: Entry,
    /// First block of its payload, if it has some.
    pub place: Place,
    /// Blocks of payload.
    pub blocks: u32,
    /// The payload on this disk is not what was written.
    pub damaged: bool,
    /// The entry's position in the hot stream, in bytes since the pool was opened, unused ends of
    /// segments included. Used to judge its age. 0 = appended before the open.
    pub born: u64,
}

impl Slot {
    /// Bytes charged against the retention limit: the payload plus one header block.
    fn charge(&self) -> u64 {
        (u64::from(self.blocks) + 1) * BLOCK_SIZE_U64
    }

    pub fn is_write(&self) -> bool {
        self.write().is_some()
    }

    /// The blocks and checksums of a write.
    pub fn write(&self) -> Option<(&Targets, &Rc<[u32]>)> {
        write_of(&self.entry)
    }
}

/// The retained entries, with the log's purge point, commit hint and vote.
#[derive(Debug, Default)]
pub(crate) struct LogIndex {
    slots: VecDeque<Slot>,
    bytes: u64,
    purged: Option<LogId>,
    /// A hint: known to be committed.
    pub committed: Option<LogId>,
    pub vote: Option<Vote>,
}

impl LogIndex {
    /// Restores what a checkpoint kept beside the entries.
    pub fn recall(&mut self, vote: Option<Vote>, purged: Option<LogId>, committed: Option<LogId>) {
        (self.vote, self.purged, self.committed) = (vote, purged, committed);
    }

    /// The term of the vote; 0 before the first.
    pub fn term(&self) -> u64 {
        self.vote.map_or(0, |vote| vote.leader_id.term)
    }

    pub fn purged(&self) -> Option<LogId> {
        self.purged
    }

    pub fn raise_committed(&mut self, committed: LogId) {
        self.committed = self.committed.max(Some(committed));
    }

    /// The last entry, or where the log was purged up to.
    pub fn last(&self) -> Option<LogId> {
        self.slots.back().map(|slot| slot.entry.log_id).or(self.purged)
    }

    /// Which entry is at `index`, if that is known.
    fn id_at(&self, index: u64) -> Option<LogId> {
        let retained = self.get(index).map(|slot| slot.entry.log_id);
        retained.or(self.purged.filter(|purged| purged.index == index))
    }

    /// Whether the log holds exactly this entry. If so, all earlier entries match its leader's log.
    pub fn holds(&self, id: LogId) -> bool {
        self.id_at(id.index) == Some(id)
    }

    /// Whether the log before `id` is known to match that of its leader: the preceding entry is
    /// from the same leader, or `id` is the first entry.
    pub fn is_followed_by(&self, id: LogId) -> bool {
        let Some(before) = id.index.checked_sub(1) else { return true };
        self.id_at(before).is_some_and(|before| before.leader_id == id.leader_id)
    }

    /// Retained entries in bytes on disk, an upper bound.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Retained entries, oldest first.
    pub fn slots(&self) -> impl Iterator<Item = &Slot> {
        self.slots.iter()
    }

    fn first_index(&self) -> Option<u64> {
        self.slots.front().map(|slot| slot.entry.log_id.index)
    }

    pub fn push(&mut self, slot: Slot) {
        if let Some(last) = self.slots.back() {
            let (last, next) = (last.entry.log_id, slot.entry.log_id);
            assert!(next.index == last.index + 1, "log has a hole: {next} after {last}");
            assert!(next.leader_id >= last.leader_id, "log goes back: {next} after {last}");
        }
        self.bytes += slot.charge();
        self.slots.push_back(slot);
    }

    fn offset(&self, index: u64) -> Option<usize> {
        let offset = usize::try_from(index.checked_sub(self.first_index()?)?).ok()?;
        (offset < self.slots.len()).then_some(offset)
    }

    pub fn get(&self, index: u64) -> Option<&Slot> {
        self.slots.get(self.offset(index)?)
    }

    pub fn get_mut(&mut self, index: u64) -> Option<&mut Slot> {
        let offset = self.offset(index)?;
        self.slots.get_mut(offset)
    }

    /// Exactly this entry, if it is retained.
    pub fn find(&self, id: LogId) -> Option<&Slot> {
        self.get(id.index).filter(|slot| slot.entry.log_id == id)
    }

    pub fn find_mut(&mut self, id: LogId) -> Option<&mut Slot> {
        self.get_mut(id.index).filter(|slot| slot.entry.log_id == id)
    }

    /// The retained entry before `id`, or else where the log was purged up to.
    pub fn before(&self, id: LogId) -> Option<LogId> {
        let before = id.index.checked_sub(1).and_then(|index| self.get(index));
        before.map(|slot| slot.entry.log_id).or(self.purged)
    }

    /// How many retained entries have a lower index.
    fn count_below(&self, index: u64) -> usize {
        let count = index.saturating_sub(self.first_index().unwrap_or(0));
        usize::try_from(count).unwrap_or(usize::MAX).min(self.slots.len())
    }

    /// The retained entries in `start..end`.
    pub fn range(&self, start: u64, end: u64) -> impl Iterator<Item = &Slot> {
        self.slots.range(self.count_below(start)..self.count_below(end.max(start)))
    }

    /// Removes the entries after `last` and returns them.
    pub fn truncate_after(&mut self, last: Option<LogId>) -> Vec<Slot> {
        self.remove(last.map_or(0, |last| self.count_below(last.index + 1))..)
    }

    /// Removes the entries up to `upto`, inclusive, and returns them.
    pub fn purge(&mut self, upto: LogId) -> Vec<Slot> {
        self.purged = self.purged.max(Some(upto));
        self.remove(..self.count_below(upto.index + 1))
    }

    fn remove(&mut self, offsets: impl RangeBounds<usize>) -> Vec<Slot> {
        let removed: Vec<Slot> = self.slots.drain(offsets).collect();
        self.bytes -= removed.iter().map(Slot::charge).sum::<u64>();
        removed
    }

    /// The last entry to purge so that at most `bytes` and [`TERMS_RETAINED_MAX`] terms remain, and
    /// no remaining entry was born before `horizon`. Never above `applied`.
    pub fn purge_target(&self, bytes: u64, horizon: u64, applied: Option<LogId>) -> Option<LogId> {
        let applied = applied?;
        let mut left = self.bytes;
        let mut target = None;
        let too_old = self.end_of_excess_terms();
        for slot in &self.slots {
            let may_stay = left <= bytes && slot.born >= horizon;
            if (may_stay && Some(slot.entry.log_id) > too_old) || slot.entry.log_id > applied {
                break;
            }
            left -= slot.charge();
            target = Some(slot.entry.log_id);
        }
        target
    }

    /// The last entry before the latest [`TERMS_RETAINED_MAX`] terms.
    fn end_of_excess_terms(&self) -> Option<LogId> {
        let (first, last) = (self.slots.front()?.entry.log_id, self.slots.back()?.entry.log_id);
        if term_of(&last).saturating_sub(term_of(&first)) < TERMS_RETAINED_MAX as u64 {
            return None;
        }
        self.key_log_ids(first..=last).into_iter().nth_back(TERMS_RETAINED_MAX)
    }

    /// The last retained entry of each leader in `range`. (openraft's documentation of the trait
    /// says "first"; its code and its suite say "last".)
    pub fn key_log_ids(&self, range: RangeInclusive<LogId>) -> Vec<LogId> {
        let mut keys: Vec<LogId> = Vec::new();
        let mut offset = self.offset(range.start().index).unwrap_or(0);
        let end = self.offset(range.end().index).map_or(self.slots.len(), |last| last + 1);
        while offset < end {
            let leader = self.slots[offset].entry.log_id.leader_id;
            // Leaders only grow along the log.
            let is_not_later = |slot: &Slot| slot.entry.log_id.leader_id <= leader;
            offset = self.slots.partition_point(is_not_later).min(end);
            keys.push(self.slots[offset - 1].entry.log_id);
        }
        keys
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{EntryPayload, log_id};

    fn index_of(ids: &[(u64, u64)]) -> LogIndex {
        let mut index = LogIndex::default();
        for &(term, at) in ids {
            let entry = Entry { log_id: log_id(term, at), payload: EntryPayload::Blank };
            let (place, born) = (Place(0), at * 100);
            index.push(Slot { entry, place, blocks: 1, damaged: false, born });
        }
        index
    }

    #[test]
    fn keys_are_the_last_of_each_leader() {
        let index = index_of(&[(2, 2), (2, 3), (5, 4), (5, 5)]);
        let keys = index.key_log_ids(log_id(2, 2)..=log_id(5, 5));
        assert_eq!(keys, [log_id(2, 3), log_id(5, 5)]);
        let one = index.key_log_ids(log_id(5, 5)..=log_id(5, 5));
        assert_eq!(one, [log_id(5, 5)]);
    }

    #[test]
    fn truncate_and_purge_keep_the_count_of_bytes() {
        let mut index = index_of(&[(1, 5), (1, 6), (1, 7), (2, 8)]);
        assert_eq!(index.bytes(), 4 * 2 * BLOCK_SIZE_U64);
        assert_eq!(index.truncate_after(Some(log_id(1, 6))).len(), 2);
        assert_eq!(index.last(), Some(log_id(1, 6)));
        assert_eq!(index.purge(log_id(1, 5)).len(), 1);
        assert_eq!(index.range(0, 100).count(), 1);
        assert_eq!(index.purge(log_id(3, 50)).len(), 1);
        assert_eq!((index.bytes(), index.last()), (0, Some(log_id(3, 50))));
        assert!(index.truncate_after(None).is_empty());
    }

    #[test]
    fn a_log_retains_only_so_many_terms() {
        let target = |terms: usize| {
            let index = index_of(&Vec::from_iter((1..=terms as u64).map(|at| (3 * at, at))));
            index.purge_target(u64::MAX, 0, index.last())
        };
        assert_eq!(target(TERMS_RETAINED_MAX), None);
        assert_eq!(target(TERMS_RETAINED_MAX + 2), Some(log_id(6, 2)));
    }

    #[test]
    fn purge_target_stops_at_applied() {
        let index = index_of(&[(1, 1), (1, 2), (1, 3), (1, 4)]);
        let target = |bytes, horizon| index.purge_target(bytes, horizon, Some(log_id(1, 3)));
        assert_eq!(target(0, 0), Some(log_id(1, 3)));
        assert_eq!(target(6 * BLOCK_SIZE_U64, 0), Some(log_id(1, 1)));
        assert_eq!(target(u64::MAX, 0), None);
        assert_eq!(target(u64::MAX, 300), Some(log_id(1, 2)));
        assert_eq!(target(u64::MAX, 1000), Some(log_id(1, 3)));
        assert_eq!(index.purge_target(0, 0, None), None);
    }
}
