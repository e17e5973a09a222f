//! Snapshots in the cluster's state: finding, creating, leasing and deleting them.
//!
//! The cluster only states intent. Each request raises the volume's snapshot revision; the volume's
//! group cuts and deletes under that revision, and its leader reports back (`report`). A record
//! stays until its group has reported that it is gone, and is not deleted while a clone holds it
//! (hazard **missing-base**).

mod clones;
mod drafts;
mod report;
pub(crate) mod rewrites;

use ballast_block::{Feature, Level, NodeId, SnapshotId, VolumeId};

pub use self::clones::CloneVolume;
pub use self::report::{CutReport, RewritesApplied, SnapshotsApplied};
pub use self::rewrites::{FlattenVolume, RollbackVolume};
use super::requests::check_repeat;
use super::{Apply, Effect, Reply};
use crate::error::Error;
pub use crate::model::snapshots::*;
use crate::model::{ClusterState, Id, level_of_settings};
use crate::stored::Stored;

#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub enum SnapshotCommand {
    /// Ask a volume's group for a snapshot. Returns the existing one if name and volume match, and
    /// the request's id if it has one.
    #[stored(32, message)]
    Create(CreateSnapshot),
    /// Delete a snapshot. Its name is free at once; its data stays while clones rest on it. A no-op
    /// if it is not listed.
    #[stored(33)]
    Delete {
        #[stored(1, bytes)]
        snapshot: SnapshotId,
        /// End its readers' leases, which otherwise prevent this.
        #[stored(2, bool)]
        force: bool,
    },
    /// A volume's leader reports what its group has cut and deleted.
    #[stored(34, message)]
    Applied(SnapshotsApplied),
    /// A volume's leader has found its group at an older snapshot revision than was reported: the
    /// group alone was recovered. Has it report all its snapshots. A no-op if that is due already.
    #[stored(38)]
    Doubt {
        #[stored(1, bytes)]
        volume: VolumeId,
    },
    /// Create a volume that begins as a copy of a snapshot or of another volume. Returns the
    /// existing volume if name, source, size and replica count match, and the request's id if it
    /// has one.
    #[stored(37, message)]
    CloneVolume(CloneVolume),
    /// Ask a volume's group to write the contents of one of its snapshots again. Takes the place of
    /// a rollback that is running.
    #[stored(39, message)]
    RollbackVolume(RollbackVolume),
    /// Ask a clone's group to copy what it reads from its base. A no-op for any other volume.
    #[stored(40, message)]
    FlattenVolume(FlattenVolume),
}

impl Apply for SnapshotCommand {
    fn name(&self) -> &'static str {
        match self {
            Self::Create(..) => "create-snapshot",
            Self::Delete { .. } => "delete-snapshot",
            Self::Applied(..) => "views-taken",
            Self::Doubt { .. } => "doubt-views",
            Self::CloneVolume(..) => "clone-volume",
            Self::RollbackVolume(..) => "rollback-volume",
            Self::FlattenVolume(..) => "flatten-volume",
        }
    }

    fn level(&self) -> Level {
        match self {
            Self::Create(CreateSnapshot { request: Some(_), .. })
            | Self::CloneVolume(CloneVolume { request: Some(_), .. }) => {
                Feature::RequestIds.since()
            }
            Self::Create(command) if !command.absent.is_empty() => Feature::OwnWrites.since(),
            Self::Applied(report) if report.rewrites.is_some() => Feature::OwnWrites.since(),
            Self::Applied(report) if report.cuts.iter().any(|cut| cut.at_ms.is_some()) => {
                Feature::CutTimes.since()
            }
            Self::Create(_) | Self::Delete { .. } | Self::Applied(_) | Self::Doubt { .. } => {
                Feature::History.since()
            }
            Self::CloneVolume(CloneVolume { disks, key, profile, .. }) => {
                level_of_settings(*disks, key.as_deref(), profile).max(Feature::Clones.since())
            }
            Self::RollbackVolume(_) | Self::FlattenVolume(_) => Feature::OwnWrites.since(),
        }
    }

    fn apply(self, state: &mut ClusterState) -> Result<Effect, Error> {
        match self {
            Self::Create(command) => state.create_snapshot(command),
            Self::Delete { snapshot, force } => state.delete_snapshot(snapshot, force),
            Self::Applied(report) => Ok(state.snapshots_applied(report)),
            Self::Doubt { volume } => Ok(state.doubt_snapshots_of(volume)),
            Self::CloneVolume(command) => state.clone_volume(command),
            Self::RollbackVolume(command) => rewrites::roll_back(state, &command),
            Self::FlattenVolume(command) => rewrites::flatten(state, &command),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Stored)]
pub struct CreateSnapshot {
    #[stored(1, bytes)]
    pub volume: VolumeId,
    /// A DNS label.
    #[stored(2, string)]
    pub name: String,
    /// Drawn by the proposer. The snapshot's id derives from it and from the state's revision, so
    /// that a late repetition of the command can't give a deleted snapshot's id to other data.
    #[stored(3, bytes)]
    pub random: SnapshotId,
    /// The proposer's wall clock, milliseconds since 1970. For display only.
    #[stored(4, uint64)]
    pub created_at_ms: u64,
    /// Nodes whose replica does not count now: they are down, or it is being rebuilt. The volume's
    /// writes don't wait for their pools, so it does not matter how full those are.
    #[stored(5, uint32)]
    pub absent: Vec<NodeId>,
    /// See [`crate::requests`].
    #[stored(6, message)]
    pub request: Option<Id>,
}

impl ClusterState {
    pub(crate) fn create_snapshot(&mut self, command: CreateSnapshot) -> Result<Effect, Error> {
        let CreateSnapshot { volume, name, random, created_at_ms, absent, request } = command;
        check_snapshot_name(&name)?;
        if let Some((owner, snapshot)) = self.snapshot_by_name(&name) {
            if owner.id != volume {
                let (volume, is_deleted) = (owner.name.clone(), owner.is_deleted());
                return Err(SnapshotError::SnapshotNameTaken { name, volume, is_deleted }.into());
            }
            check_repeat("snapshot", &name, snapshot.request, request)?;
            return Ok(Effect { reply: Reply::Snapshot(snapshot.clone()), changed: false });
        }
        let hidden = self.draft_snapshot(volume, random, created_at_ms)?;
        self.check_fills(volume, &absent)?;
        let snapshot = Snapshot { name, listing: Listing::Listed, request, ..hidden };
        self.ask_group(snapshot.clone());
        Ok(Effect { reply: Reply::Snapshot(snapshot), changed: true })
    }
}
