//! Apply: step 7 of a write. Points the map at payload in the log. Memory only, no await.
//!
//! Before: `raft-store/src/replica/mod.rs`, called by `crates/volume/src/raft/machine.rs`. After:
//! `crates/extent-map/src/lib.rs`.

use std::pin::pin;

use ballast_block::Sequence;

use crate::entry::{Body, Command};
use crate::log::index::Slot;
use crate::pool::PoolFailure;
use crate::pool::shared::Counted;
use crate::replica::core::ReplicaInner;
use crate::types::{Entry, EntryPayload, LogId, Membership, StoredMembership};

impl ReplicaInner {
    pub fn apply_writes(&self, id: LogId, sequences: &[Option<Sequence>]) {
        let log = self.log();
        let slot = log.get(id.index).filter(|slot| slot.entry.log_id == id);
        let Some(Slot { entry, place, damaged, .. }) = slot else {
            panic!("{}: apply of {id}, which the log does not hold", self.descriptor.replica)
        };
        let EntryPayload::Normal(Command { body: Body::Write { targets, crcs, .. }, .. }) =
            &entry.payload
        else {
            panic!("{}: apply of {id} as a write, which it is not", self.descriptor.replica)
        };
        assert_eq!(targets.ranges().count(), sequences.len(), "each write of {id} is decided");
        let (segments, map) = (self.shared.streams.segments(), self.map());
        let (mut first, mut written) = (0, 0);
        for (range, sequence) in targets.ranges().zip(sequences) {
            let (place, crcs) = (place.plus(first as u64), &crcs[first..][..range.count as usize]);
            first += crcs.len();
            let Some(sequence) = *sequence else {
                segments.mark_dead(place, range.count);
                continue;
            };
            let is_live = segments.is_live(place);
            assert!(is_live || *damaged || self.shared.salvages, "the payload of {id} was freed");
            map.write(sequence, range, place, crcs);
            if *damaged {
                self.note_torn(sequence, range.start, crcs);
            }
            written += u64::from(range.count);
        }
        drop(log);
        if written > 0 {
            self.note_changed(written);
            self.applied.note_written(written);
        }
        self.advance(id, sequences.iter().flatten().last().copied());
    }

    pub fn apply_trim(&self, id: LogId, sequence: Sequence, start: u64, count: u64) {
        self.hide_base(sequence, start, count);
        self.trim_lost(sequence, start, count);
        self.unmap(sequence, start, count);
        self.advance(id, Some(sequence));
    }

    /// Trims the replica's own blocks, and those that a resync in place has yet to bring.
    pub(super) fn unmap(&self, sequence: Sequence, start: u64, count: u64) {
        let waits = self.map().trim(sequence, start, count);
        if let Some(resync) = self.resync.current().filter(|resync| resync.in_place().is_some()) {
            let end = start.saturating_add(count);
            resync.note_trim(sequence, start, end);
        }
        // Pruning takes its time, and no writer of the pool must wait for it.
        self.note_changed(if waits { 0 } else { count });
        if waits {
            self.shared.work.notify_one();
        }
    }

    pub fn apply_other(
        &self,
        id: LogId,
        membership: Option<Membership>,
        sequence: Option<Sequence>,
    ) {
        if let Some(membership) = membership {
            self.applied.note_membership(StoredMembership::new(Some(id), membership));
        }
        self.advance(id, sequence);
    }

    pub(super) fn advance(&self, id: LogId, sequence: Option<Sequence>) {
        self.applied.advance(self.descriptor.replica, id, sequence);
        if sequence.is_some_and(|applied| self.snapshots.is_name_overdue(applied)) {
            self.drop_unnamed();
        }
        self.check();
    }

    /// Calls [`Self::wait_for_map_memory`] only if the entry changes the map. All maps of a pool
    /// share one memory budget, and a map that can't be merged may use all of it. The cluster group
    /// must then still be able to apply the entry that replaces that replica.
    pub async fn ready_to_apply(&self, entry: &Entry) -> Result<(), PoolFailure> {
        match &entry.payload {
            EntryPayload::Normal(command) if command.changes_map() => {
                self.wait_for_map_memory().await
            }
            _ => self.alive(),
        }
    }

    /// Waits until the maps have memory for more unmerged changes. Waiters are served in turn, or a
    /// replica with a backlog would take all that each merge frees. Fails if the replica was
    /// dropped meanwhile, because its log and space may already be reused.
    pub async fn wait_for_map_memory(&self) -> Result<(), PoolFailure> {
        if self.shared.delta_is_full() || self.shared.waiting_for_merge.get() > 0 {
            Box::pin(self.wait_in_turn()).await;
        }
        self.alive()
    }

    async fn wait_in_turn(&self) {
        let shared = &self.shared;
        let _waiting = Counted::among(&shared.waiting_for_merge);
        let (mut next_turn, mut turn) = (pin!(shared.merge_turns.lock()), None);
        // A damaged resync map can't be merged, and holds its memory until the resync ends. Stop
        // waiting, so that the resync's caller sees the damage.
        let is_broken = || self.resync.current().is_some_and(|resync| resync.is_damaged());
        while self.alive().is_ok() && (turn.is_none() || shared.delta_is_full()) && !is_broken() {
            let mut failure = shared.failure.clone();
            let merged = shared.merged.notified();
            if shared.delta_is_full() {
                shared.work.notify_one();
            }
            tokio::select! {
                biased;
                mine = &mut next_turn, if turn.is_none() => turn = Some(mine),
                () = merged => {}
                _ended = failure.wait_for(Option::is_some) => {}
            }
        }
    }
}
