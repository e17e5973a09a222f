//! Installs a resync: switches to the new state when the install record is appended or replayed,
//! then moves the resync's changes into the replica's map.

use std::rc::Rc;
use std::time::Duration;

use ballast_block::BlockRange;
use ballast_block::geometry::BLOCK_SIZE;
use ballast_block::limits::TRANSFER_BYTES_MAX;
use ballast_env::knobs::Knob;
use ballast_extent_map::MapError;

use crate::entry::{INLINE_BYTES_MAX, padded};
use crate::pool::PoolFailure;
use crate::pool::unused_maps::Owns;
use crate::replica::core::ReplicaInner;
use crate::replica::staged::{ALL, ResyncState};
use crate::replica::{InstallState, ResyncError, Snapshots};
use crate::stream::{RecordKind, SpaceClass, StreamPosition};

/// Blocks moved into the replica's map between two waits for map memory.
const DRAIN_BLOCKS: usize = 4096;

impl ReplicaInner {
    pub fn fits_record(&self, encoded: &[u8]) -> bool {
        encoded.len()
            <= self.shared.streams.env().knob(Knob::InstallRecordBytes, TRANSFER_BYTES_MAX)
    }

    /// Appends the install record. `encoded` is an [`crate::replica::record::InstallV1`].
    pub async fn append_install(&self, encoded: &[u8]) -> Result<StreamPosition, PoolFailure> {
        assert!(self.fits_record(encoded), "an install of {} bytes", encoded.len());
        if encoded.len() <= INLINE_BYTES_MAX {
            return self.append_control(RecordKind::Install, encoded).await;
        }
        let (class, kind) = (SpaceClass::Control, RecordKind::Install);
        let body = (encoded.len() as u64).to_le_bytes();
        let appended = self.append_or_wait(class, kind, &body, Some(padded(encoded)), &[]).await?;
        // Nothing refers to this payload once a checkpoint holds the state.
        let blocks = encoded.len().div_ceil(BLOCK_SIZE) as u32;
        self.shared.streams.segments().mark_dead(appended.place, blocks);
        Ok(appended.at)
    }

    /// The switch itself: memory only, no await.
    pub fn switch(&self, state: &InstallState, snapshots: &Snapshots, resync: &ResyncState) {
        resync.note_installed();
        self.inherited.hide_all(&resync.hidden());
        self.switch_snapshots(snapshots, resync.from_empty.then_some(&*resync.map));
        if self.log().find(state.applied).is_none() {
            // The log diverges or is too short, so drop all of it. The map still uses the payload
            // of applied entries wherever the resync changed nothing.
            self.clear_index();
        }
        self.purge_index(state.applied);
        let (id, membership) = (Some(state.applied), state.membership.clone());
        self.applied.restore(id, state.sequence, membership, state.state.clone());
        self.log_mut().raise_committed(state.applied);
        self.drop_unnamed();
        self.check();
    }

    /// Moves the changes of an installed resync into the map, waiting for map memory as needed.
    pub async fn drain(&self) -> Result<(), ResyncError> {
        self.drain_into_map(true).await
    }

    /// Like `drain`, but never waits for memory: nothing merges during recovery, so it would hang.
    pub async fn drain_at_open(&self) -> Result<(), ResyncError> {
        self.drain_into_map(false).await
    }

    async fn drain_into_map(&self, in_turn: bool) -> Result<(), ResyncError> {
        let Some(resync) = self.resync.current() else { return Ok(()) };
        assert!(resync.is_installed());
        if resync.is_damaged() {
            self.lose_resync();
            return Err(ResyncError::Damaged(self.descriptor.replica));
        }
        if resync.from_empty {
            let old = self.replace_map(resync.map.clone());
            self.resync.end();
            self.resync.note_map_replaced();
            self.losses.end(0..u64::MAX);
            self.drop_unnamed();
            self.note_delta();
            self.shared.unused_maps.add(self.descriptor.replica, old, Owns::All);
            self.shared.work.notify_one();
            return Ok(());
        }
        // Settle first, so that this map frees nothing that the replica's map has taken over.
        resync.map.settle().await.map_err(|error| self.resync_error(&resync, &error))?;
        self.move_changes(&resync, in_turn).await?;
        if !self.resync.is(&resync) {
            // Another task found the resync damaged meanwhile.
            return Err(ResyncError::Damaged(self.descriptor.replica));
        }
        self.resync.end();
        self.shared.unused_maps.add(self.descriptor.replica, resync.map.clone(), Owns::Nothing);
        self.note_delta();
        Ok(())
    }

    fn resync_error(&self, resync: &Rc<ResyncState>, error: &MapError) -> ResyncError {
        self.note_resync_damage(resync, error);
        ResyncError::Damaged(self.descriptor.replica)
    }

    async fn move_changes(
        &self,
        resync: &Rc<ResyncState>,
        in_turn: bool,
    ) -> Result<(), ResyncError> {
        let mut blocks = 0;
        while resync.moved() != ALL {
            // Take one range at a time. Otherwise the cleaner could move its blocks while the next
            // range is read from disk, and the map would get their old places.
            let step = resync.map.next_versions(resync.moved()).await;
            let step = step.map_err(|error| self.resync_error(resync, &error))?;
            if !self.resync.is(resync) {
                // Whoever abandoned the resync relies on `moved` as it was then.
                return Ok(self.alive()?);
            }
            let (next, runs) = step.unwrap_or((ALL, Vec::new()));
            blocks += runs.iter().map(|run| run.count as usize).sum::<usize>();
            for run in runs {
                let map = self.map();
                match run.data {
                    None => map.mark_hole(run.sequence, run.start, run.count.into()),
                    Some(data) => {
                        let range = BlockRange::new(run.start, run.count);
                        map.write(run.sequence, range, data.first, &data.crcs);
                    }
                }
            }
            // Set together with the map changes, so that a checkpoint has both or neither.
            resync.note_moved(next);
            self.note_delta();
            // An install without changes never waits: the cluster group's must not be stuck behind
            // a map that can't be merged.
            let is_due = blocks >= DRAIN_BLOCKS || blocks > 0 && next == ALL;
            if in_turn && is_due {
                blocks = 0;
                self.wait_for_map_memory().await?;
            }
            let env = self.shared.streams.env();
            if let pause_ms @ 1.. = env.knob(Knob::InstallPauseMs, 0) {
                env.sleep(Duration::from_millis(pause_ms)).await;
            }
        }
        Ok(())
    }

    /// Discards the changes of a resync that will not be installed, or whose replica is dropped.
    pub fn abandon_resync(&self) {
        let Some(resync) = self.resync.end() else { return };
        self.note_delta();
        if resync.may_leak() {
            self.shared.leaks.suspect();
        }
        self.shared.unused_maps.add(self.descriptor.replica, resync.map.clone(), resync.owns());
        // Other tasks may be waiting for the memory that these changes used.
        self.shared.merged.notify_waiters();
        self.shared.work.notify_one();
    }
}
