//! Snapshots in the cluster's state: finding, creating, leasing and deleting them.
//!
//! The cluster only states intent. Each request raises the volume's snapshot revision; the volume's
//! group cuts and deletes under that revision, and its leader reports back (`report`). A record
//! stays until its group has reported that it is gone, and is not deleted while a clone holds it
//! (hazard **missing-base**).

mod check;
mod clones;
mod command;
mod records;
mod refusal;
mod report;
pub(crate) mod rewrites;

use ballast_block::{Epoch, Feature, NodeId, Sequence, SnapshotId, VolumeId};

pub(crate) use self::clones::check_source;
pub use self::command::{
    CloneVolume, CreateSnapshot, CutReport, FlattenVolume, RewritesApplied, RollbackVolume,
    SnapshotsApplied,
};
pub use self::records::{
    Ancestry, Base, Listing, Snapshot, SnapshotContent, SnapshotLease, SnapshotPhase, Snapshots,
    Source, Start,
};
pub use self::refusal::SnapshotRefusal;
pub use self::rewrites::{Flatten, Rewrites, Rollback, RollbackPhase};
use crate::backups::standby;
use crate::error::Refusal;
use crate::leases::check_host;
use crate::limits::{BASES_MAX, SNAPSHOT_POOL_PERCENT_MAX, VOLUME_SNAPSHOTS_MAX};
use crate::readers;
use crate::records::{Pool, PoolState, Volume, VolumePhase};
use crate::requests::check_repeat;
use crate::snapshot_groups;
use crate::state::{ClusterState, Outcome, Reply};
use crate::validate::check_snapshot_name;

impl ClusterState {
    /// All snapshots, also hidden and deleted ones, by volume and then by id.
    pub fn snapshots(&self) -> impl Iterator<Item = (&Volume, &Snapshot)> {
        self.volumes()
            .flat_map(|volume| volume.snapshots.iter().map(move |snapshot| (volume, snapshot)))
    }

    /// One snapshot, also a hidden or deleted one.
    pub fn snapshot(&self, id: SnapshotId) -> Option<(&Volume, &Snapshot)> {
        let volume = self.volume(*self.snapshot_volumes.get(&id)?)?;
        Some((volume, volume.snapshots.get(id)?))
    }

    /// The listed snapshot of that name.
    pub fn snapshot_by_name(&self, name: &str) -> Option<(&Volume, &Snapshot)> {
        self.snapshot(*self.snapshot_names.get(name)?)
    }

    /// The listed snapshot of that name or id.
    pub fn find_snapshot(&self, name_or_id: &str) -> Option<(&Volume, &Snapshot)> {
        let by_id = || self.listed(SnapshotId(uuid::Uuid::try_parse(name_or_id).ok()?)).ok();
        self.snapshot_by_name(name_or_id).or_else(by_id)
    }

    pub(crate) fn listed(&self, id: SnapshotId) -> Result<(&Volume, &Snapshot), SnapshotRefusal> {
        let found = self.snapshot(id).filter(|(_, snapshot)| snapshot.is_listed());
        found.ok_or(SnapshotRefusal::Unknown { snapshot: id })
    }

    pub(crate) fn create_snapshot(&mut self, command: CreateSnapshot) -> Result<Outcome, Refusal> {
        let CreateSnapshot { volume, name, random, created_at_ms, absent, request } = command;
        check_snapshot_name(&name)?;
        if let Some((owner, snapshot)) = self.snapshot_by_name(&name) {
            if owner.id != volume {
                let (volume, is_deleted) = (owner.name.clone(), owner.is_deleted());
                return Err(SnapshotRefusal::NameTaken { name, volume, is_deleted }.into());
            }
            check_repeat("snapshot", &name, snapshot.request, request)?;
            return Ok(Outcome { reply: Reply::Snapshot(snapshot.clone()), changed: false });
        }
        let hidden = self.draft_snapshot(volume, random, created_at_ms)?;
        self.check_fills(volume, &absent)?;
        let snapshot = Snapshot { name, listing: Listing::Listed, request, ..hidden };
        self.ask_group(snapshot.clone());
        Ok(Outcome { reply: Reply::Snapshot(snapshot), changed: true })
    }

    /// A volume that users may change.
    pub(crate) fn usable(&self, id: VolumeId) -> Result<&Volume, Refusal> {
        let volume = self.volume(id).filter(|volume| !volume.is_deleted());
        let volume = volume.ok_or(Refusal::UnknownVolume { volume: id })?;
        volume.check_not_restoring()?;
        let name = || volume.name.clone();
        match volume.phase {
            VolumePhase::Creating => Err(Refusal::VolumeNotReady { name: name() }),
            VolumePhase::Deleting => Err(Refusal::VolumeBeingDeleted { name: name() }),
            VolumePhase::Ready => Ok(volume),
        }
    }

    /// Refuses if a pool of the volume is too full for a snapshot, unless its node is `absent`.
    ///
    /// # Errors
    /// [`SnapshotRefusal::PoolTooFull`], or the volume can't be used.
    pub fn check_fills(&self, id: VolumeId, absent: &[NodeId]) -> Result<(), Refusal> {
        let volume = self.usable(id)?;
        let is_excused = |node| self.level.has(Feature::OwnWrites) && absent.contains(&node);
        for replica in self.replicas_of(volume.group_id).filter(|replica| !is_excused(replica.node))
        {
            check_fill(volume, &self.pools[&replica.pool])?;
        }
        Ok(())
    }

    /// The record of a new hidden snapshot, if the volume may have one. Changes nothing.
    pub(crate) fn draft_snapshot(
        &self,
        id: VolumeId,
        random: SnapshotId,
        created_at_ms: u64,
    ) -> Result<Snapshot, Refusal> {
        self.usable(id)?.check_not_following()?;
        self.draft_snapshot_of_any(id, random, created_at_ms)
    }

    /// The same, also of a standby.
    pub(crate) fn draft_snapshot_of_any(
        &self,
        id: VolumeId,
        random: SnapshotId,
        created_at_ms: u64,
    ) -> Result<Snapshot, Refusal> {
        let volume = self.usable(id)?;
        let name = || volume.name.clone();
        volume.check_not_rolling_back()?;
        if volume.changes.widening {
            // One from before the end of its flatten would tie it to its source's pools.
            return Err(Refusal::VolumeNotReady { name: name() });
        }
        if volume.snapshots.len() >= VOLUME_SNAPSHOTS_MAX {
            return Err(SnapshotRefusal::TooMany { volume: name() }.into());
        }
        if volume.depth() >= BASES_MAX {
            return Err(SnapshotRefusal::TooDeep { volume: name() }.into());
        }
        let snapshot = derive_id(random, self.revision);
        if self.snapshot(snapshot).is_some() {
            return Err(SnapshotRefusal::IdTaken { snapshot }.into());
        }
        Ok(Snapshot::cutting(snapshot, volume, created_at_ms))
    }

    /// Stores a record that the volume's group must act on, under the next snapshot revision.
    pub(crate) fn ask_group(&mut self, snapshot: Snapshot) {
        let volume = self.volumes.get_mut(&snapshot.volume).expect("the caller found it");
        volume.snapshot_revision += 1;
        let revision = volume.snapshot_revision;
        self.put_snapshot(Snapshot { revision, ..snapshot });
    }

    /// Adds or replaces a record, and keeps the indexes in step.
    pub(crate) fn put_snapshot(&mut self, snapshot: Snapshot) {
        let volume = self.volumes.get_mut(&snapshot.volume).expect("the caller found it");
        let before = volume.snapshots.put(snapshot.clone());
        if before.is_none() {
            self.snapshot_volumes.insert(snapshot.id, snapshot.volume);
        }
        match (before.is_some_and(|snapshot| snapshot.is_listed()), snapshot.is_listed()) {
            (false, true) => _ = self.snapshot_names.insert(snapshot.name, snapshot.id),
            (true, false) => _ = self.snapshot_names.remove(&snapshot.name),
            (false, false) | (true, true) => {}
        }
    }

    /// Drops a record in phase deleting.
    pub(crate) fn drop_snapshot(&mut self, id: SnapshotId) {
        let volume = self.snapshot_volumes.remove(&id).expect("the caller found it");
        self.volumes.get_mut(&volume).expect("it is indexed").snapshots.remove(id);
    }

    pub(crate) fn delete_snapshot(
        &mut self,
        id: SnapshotId,
        force: bool,
    ) -> Result<Outcome, Refusal> {
        let Ok((volume, snapshot)) = self.listed(id) else { return Ok(Outcome::done(false)) };
        standby::check_unneeded(self, volume, snapshot)?;
        snapshot.check_may_go(volume, force)?;
        let (listing, group) = (Listing::Deleted, snapshot.group);
        let deleted = Snapshot { listing, leases: Vec::new(), group: None, ..snapshot.clone() };
        if deleted.is_needed() {
            // The group has nothing to do yet, but every deletion has a revision.
            self.volumes.get_mut(&deleted.volume).expect("it was found").snapshot_revision += 1;
        }
        self.keep_if_needed(deleted);
        group.into_iter().for_each(|group| snapshot_groups::note_deleted(self, group));
        Ok(Outcome::done(true))
    }

    /// Stores a changed record, and begins its deletion if nothing needs it.
    pub(crate) fn keep_if_needed(&mut self, snapshot: Snapshot) {
        if snapshot.is_needed() {
            return self.put_snapshot(snapshot);
        }
        let volume = snapshot.volume;
        self.ask_group(Snapshot { phase: SnapshotPhase::Deleting, ..snapshot });
        self.remove_if_unneeded(volume);
    }

    pub(crate) fn acquire_snapshot_lease(
        &mut self,
        id: SnapshotId,
        host: String,
        at_ms: u64,
        seen_revision: Option<u64>,
    ) -> Result<Outcome, Refusal> {
        check_host(&host)?;
        let mut snapshot = self.listed(id)?.1.clone();
        let name = snapshot.name.clone();
        snapshot.check_ready()?;
        let Err(place) = snapshot.leases.binary_search_by(|lease| lease.host.cmp(&host)) else {
            return Ok(Outcome { reply: Reply::Snapshot(snapshot), changed: false });
        };
        let limit = readers::leases_max(self);
        if snapshot.leases.len() >= limit {
            return Err(SnapshotRefusal::TooManyLeases { name, limit }.into());
        }
        if seen_revision.is_some_and(|seen| seen < snapshot.released_at) {
            return Err(SnapshotRefusal::ReadersMovedOn { name }.into());
        }
        // As for a volume's lease: the revision that this command raises the state to.
        let epoch = Epoch::new(self.revision + 1).expect("one was added");
        snapshot.leases.insert(place, SnapshotLease { host, epoch, acquired_at_ms: at_ms });
        self.put_snapshot(snapshot.clone());
        Ok(Outcome { reply: Reply::Snapshot(snapshot), changed: true })
    }

    pub(crate) fn release_snapshot_lease(
        &mut self,
        id: SnapshotId,
        host: &str,
        epoch: Option<Epoch>,
        seen_revision: Option<u64>,
    ) -> Outcome {
        let Ok((_, snapshot)) = self.listed(id) else { return Outcome::done(false) };
        let is_meant = |lease: &SnapshotLease| {
            lease.host == host
                && epoch.is_none_or(|epoch| epoch == lease.epoch)
                && seen_revision.is_none_or(|seen| lease.epoch.get() <= seen)
        };
        // Even with no lease to end: an abandoned request for one may still be on its way.
        let is_news = seen_revision.is_some_and(|seen| seen >= snapshot.released_at);
        if !is_news && !snapshot.leases.iter().any(is_meant) {
            return Outcome::done(false);
        }
        let mut snapshot = snapshot.clone();
        snapshot.leases.retain(|lease| !is_meant(lease));
        if let Some(seen) = seen_revision {
            snapshot.released_at = self.revision.max(seen) + 1;
        }
        self.put_snapshot(snapshot);
        Outcome::done(true)
    }
}

impl Snapshot {
    /// A hidden snapshot that the volume's next snapshot revision asks for.
    fn cutting(id: SnapshotId, volume: &Volume, created_at_ms: u64) -> Self {
        Self {
            id,
            volume: volume.id,
            name: String::new(),
            phase: SnapshotPhase::Cutting,
            listing: Listing::Hidden,
            created_at_ms,
            size_bytes: volume.size_bytes,
            sequence: Sequence(0),
            content: SnapshotContent::Blank,
            data_bytes: 0,
            clones: 0,
            jobs: 0,
            schedule: String::new(),
            group: None,
            leases: Vec::new(),
            revision: volume.snapshot_revision + 1,
            released_at: 0,
            request: None,
        }
    }

    /// Refuses its deletion while its volume is rolled back to it, or a host reads it.
    pub(crate) fn check_may_go(&self, volume: &Volume, force: bool) -> Result<(), Refusal> {
        if volume.rewrites.rolling_back().is_some_and(|rollback| rollback.to == self.id) {
            volume.check_not_rolling_back()?;
        }
        if let Some(lease) = self.leases.first().filter(|_| !force) {
            let (name, host) = (self.name.clone(), lease.host.clone());
            return Err(SnapshotRefusal::Leased { name, host }.into());
        }
        Ok(())
    }

    /// Refuses unless it is cut, and not lost.
    pub fn check_ready(&self) -> Result<(), SnapshotRefusal> {
        let name = self.name.clone();
        match self.phase {
            SnapshotPhase::Ready => Ok(()),
            SnapshotPhase::Lost => Err(SnapshotRefusal::Lost { name }),
            SnapshotPhase::Cutting | SnapshotPhase::Deleting => {
                Err(SnapshotRefusal::NotReady { name })
            }
        }
    }
}

/// Mixes `revision` into the last six bytes, which carry neither the UUID's version nor variant.
fn derive_id(random: SnapshotId, revision: u64) -> SnapshotId {
    let mixed = u128::from_be_bytes(*random.as_bytes()) ^ u128::from(revision % (1 << 48));
    SnapshotId::from_bytes(mixed.to_be_bytes())
}

/// Refuses if a pool of `volume` is too full for a snapshot. A lost pool takes no writes.
fn check_fill(volume: &Volume, pool: &Pool) -> Result<(), SnapshotRefusal> {
    let used = u128::from(pool.space.used_bytes) * 100;
    let percent = used.checked_div(pool.space.capacity_bytes.into()).unwrap_or(100).min(100) as u64;
    if percent < SNAPSHOT_POOL_PERCENT_MAX || pool.state == PoolState::Lost {
        return Ok(());
    }
    let (volume, node) = (volume.name.clone(), pool.node);
    Err(SnapshotRefusal::PoolTooFull { volume, pool: pool.id, node, percent })
}
