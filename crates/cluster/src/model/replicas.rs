use std::collections::BTreeSet;

use ballast_block::show::show_size;
use ballast_block::{DiskClass, GroupId, NodeId, PoolId, ReplicaId, ShardId};
use ballast_derive::Coded;

use crate::error::Code;
use crate::limits::MOVE_POOL_PERCENT_MAX;
use crate::stored::Stored;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Stored)]
pub struct Replica {
    /// Its id, which is its Raft member id too.
    #[stored(1, uint64)]
    pub id: ReplicaId,
    #[stored(2, uint64)]
    pub group_id: GroupId,
    #[stored(3, uint32)]
    pub node: NodeId,
    #[stored(4, bytes)]
    pub pool: PoolId,
    #[stored(5, enumeration)]
    pub state: ReplicaState,
}

impl Replica {
    pub fn is_lost(&self) -> bool {
        self.state == ReplicaState::Lost
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Stored)]
pub enum ReplicaState {
    #[stored(1)]
    Creating,
    #[stored(2)]
    Ready,
    /// Its pool was lost. It never votes again.
    #[stored(3)]
    Lost,
    /// Its node has yet to remove it and confirm that.
    #[stored(4)]
    Removing,
    /// Its pool confirmed the removal. Kept until all of the volume's replicas are removed, so that
    /// a node that was away learns of the removal.
    #[stored(5)]
    Removed,
}

impl ReplicaState {
    /// Whether a replica in this state serves, or will once it is made.
    pub fn may_serve(self) -> bool {
        matches!(self, ReplicaState::Creating | ReplicaState::Ready)
    }
}

/// The Raft group that replicates a volume, with the group's replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Stored)]
#[stored(flatten)]
pub struct Part {
    pub group_id: GroupId,
    /// The group's *home*: the shard number of its first replica, and below feature level 6 of all.
    /// The group's log names only the members' shards that differ from this, so it never changes.
    pub shard: ShardId,
    /// The replicas that count, lost ones included, in rising order. `changes` has the others.
    pub replicas: Vec<ReplicaId>,
    #[stored(omit_default)]
    pub changes: Changes,
    /// The newest [`crate::Volume::snapshot_revision`] that the group has reported as applied.
    pub snapshots_reported: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Stored)]
pub struct Changes {
    /// Raised by every step of every change. A command names the revision that its sender saw, so
    /// one that is late or repeated does nothing.
    #[stored(1, uint64)]
    pub revision: u64,
    #[stored(2, message)]
    pub open: Option<Box<Change>>,
    /// Replicas that have left the group, until their pools confirm that the data is gone.
    #[stored(3, uint64)]
    pub dropped: Vec<ReplicaId>,
    /// Why the open change, or else the last one, was cancelled.
    #[stored(4, enumeration)]
    pub cancelled: Option<Cause>,
    /// It is a new clone that is to have more replicas than its source. It is flattened first.
    #[stored(5, bool)]
    pub widening: bool,
    /// A term and an index of the volume's log. A replica whose log ends before them may not know
    /// of the last switch, so a recovery must not go by the voters that it names.
    #[stored(6, uint64; 7, uint64)]
    pub switched_at: (u64, u64),
    /// With [`Cause::NotVerified`]: what the verification has found, for users.
    #[stored(8, string)]
    pub problem: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub struct Change {
    /// Replicas being added. They count as copies only after the membership change completes.
    #[stored(1, uint64)]
    pub add: Vec<ReplicaId>,
    /// Replicas being removed. They count as copies until the membership change completes.
    #[stored(2, uint64)]
    pub drop: Vec<ReplicaId>,
    /// The volume's [`crate::Volume::replica_count`] afterwards.
    #[stored(3, uint32)]
    pub replica_count: u32,
    /// About how much each new replica takes on its pool, with the clones that follow it.
    #[stored(4, uint64)]
    pub bytes: u64,
    #[stored(5, enumeration)]
    pub stage: Stage,
    /// The newest term of the volume's group whose leader has taken a step.
    #[stored(6, uint64)]
    pub term: u64,
    #[stored(7, enumeration, omit_default)]
    pub motive: Motive,
    /// An administrator lets it delete a replica with blocks that no replica can read.
    #[stored(8, bool)]
    pub skips_damaged: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Stored)]
pub enum Motive {
    /// A user asked for it. The others are the planner's, the most urgent first.
    #[default]
    #[stored(1)]
    Asked,
    /// A replica's node or pool is gone.
    #[stored(2)]
    Repair,
    /// Its node is to be emptied.
    #[stored(3)]
    Drain,
    /// Its user wants another number of them, or another class of disks.
    #[stored(6)]
    Goal,
    /// It shares a zone or a rack with another one.
    #[stored(4)]
    Spread,
    /// Its pool is fuller than others.
    #[stored(5)]
    Balance,
}

impl Motive {
    pub fn name(self) -> &'static str {
        match self {
            Self::Asked => "request",
            Self::Repair => "repair",
            Self::Drain => "drain",
            Self::Goal => "goal",
            Self::Spread => "spread",
            Self::Balance => "balance",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Stored)]
pub enum Stage {
    /// The change only drops replicas, and one of them may have the only good copy of a block. So
    /// the volume is verified first, which repairs such blocks. The volume's leader does nothing.
    #[stored(5)]
    Verifying,
    /// The new replicas catch up.
    #[stored(1)]
    Filling,
    /// They have caught up, and clones still rest on the replicas that leave.
    #[stored(2)]
    MovingClones,
    /// A leader may change the voters, or has done so. Only its report tells which.
    #[stored(3)]
    Switching,
    /// The voters stay as they are, and the leader removes the new replicas from the group.
    #[stored(4)]
    Cancelled,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Stored, thiserror::Error)]
pub enum Cause {
    #[stored(1)]
    #[error("an administrator requested the cancellation")]
    Asked,
    /// A replica that it needs was lost with its pool.
    #[stored(2)]
    #[error("a required pool was lost")]
    PoolLost,
    /// The pool of a new replica has no space for it.
    #[stored(3)]
    #[error("the new replica's pool ran out of space")]
    NoSpace,
    /// What made the planner begin it is over.
    #[stored(4)]
    #[error("the change was no longer needed")]
    NotNeeded,
    /// The planner has stopped waiting for the new replica's node.
    #[stored(5)]
    #[error("the new replica's node was unreachable")]
    Silent,
    /// It would have dropped replicas, and the cluster was recovered.
    #[stored(6)]
    #[error("the cluster was recovered")]
    Recovered,
    /// The pool of a new replica could not create it.
    #[stored(7)]
    #[error("the new replica could not be created: see the log of its node")]
    NotCreated,
    /// A replica could not be read, or the replicas differ: see [`Changes::problem`].
    #[stored(8)]
    #[error("verification failed")]
    NotVerified,
    /// The volume needed a repair while it was being verified.
    #[stored(9)]
    #[error("the volume needed a repair first")]
    Repair,
}

impl Changes {
    /// Why the open change, or else the last one, was cancelled, in words for users.
    pub fn cancellation(&self) -> Option<String> {
        self.cancelled.map(|cause| match self.problem.is_empty() {
            true => cause.to_string(),
            false => format!("{cause}: {}", self.problem),
        })
    }
}

impl Part {
    pub fn is_verifying(&self) -> bool {
        self.stage() == Some(Stage::Verifying)
    }

    pub fn change(&self) -> Option<&Change> {
        self.changes.open.as_deref()
    }

    /// That of the open change.
    pub fn stage(&self) -> Option<Stage> {
        self.change().map(|change| change.stage)
    }

    pub fn joining(&self) -> &[ReplicaId] {
        self.change().map_or(&[], |change| &change.add)
    }

    /// The replicas that the open change takes away, unless it is cancelled.
    pub fn leaving(&self) -> &[ReplicaId] {
        self.change()
            .filter(|change| change.stage != Stage::Cancelled)
            .map_or(&[], |change| &change.drop)
    }

    /// Whether the cluster can't tell who votes: the replicas before the open change, those after
    /// it, or both.
    pub fn is_switching(&self) -> bool {
        self.stage() == Some(Stage::Switching)
    }

    /// The replicas that count once the open change is done.
    pub fn replicas_after(&self) -> BTreeSet<ReplicaId> {
        let all = self.replicas.iter().chain(self.joining());
        all.filter(|id| !self.leaving().contains(id)).copied().collect()
    }

    /// Every replica that has a record: those that count, that join, and that are dropped.
    pub fn all_replicas(&self) -> impl Iterator<Item = ReplicaId> {
        self.replicas.iter().chain(self.joining()).chain(&self.changes.dropped).copied()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    #[error(
        "already holds a replica of this volume (use `--to-pool` to move a replica within a node)"
    )]
    HasReplica,
    #[error(
        "must first delete an earlier replica of this volume, which happens as soon as the node \
         is running"
    )]
    StillRemoving,
    #[error("has no working pool for the replica (see `ballastctl pool list`)")]
    NoPool,
    #[error("has reached the pool's limit of replicas")]
    Crowded,
    #[error("is cordoned (see `ballastctl node list`)")]
    Cordoned,
    #[error("is cordoned and being drained (see `ballastctl node list`)")]
    Draining,
    #[error("is being removed from the cluster (see `ballastctl node list`)")]
    Leaving,
    #[error("has a disk that is not of the volume's class, {0} (see `ballastctl pool list`)")]
    OtherClass(DiskClass),
    #[error("has a disk that is failing or retired (see `ballastctl pool list`)")]
    Retired,
    #[error("is in maintenance")]
    InMaintenance,
    #[error("has no replica of the source volume {0:?}")]
    NoBase(String),
    #[error("is unreachable, so start the node first")]
    Absent,
    #[error(
        "has room for only {} of the {} needed before its pool is {MOVE_POOL_PERCENT_MAX}% full, \
         so free space there first",
        show_size(*room_bytes),
        show_size(*needs_bytes)
    )]
    NoRoom { needs_bytes: u64, room_bytes: u64 },
}

pub(crate) fn lacks_base(obstacles: &[(String, Obstacle)]) -> bool {
    obstacles.iter().any(|(_, obstacle)| matches!(obstacle, Obstacle::NoBase(_)))
}

fn shortage(wanted: usize, found: usize) -> String {
    match wanted {
        1 => "has no target node for a new replica".to_owned(),
        _ if found == 0 => {
            format!("needs {wanted} more nodes, but no other node can take a replica")
        }
        _ => format!("needs {wanted} more nodes, but only {found} can take a replica"),
    }
}

fn reasons(obstacles: &[(String, Obstacle)]) -> String {
    let mut parts: Vec<String> =
        obstacles.iter().map(|(node, obstacle)| format!("{node} {obstacle}")).collect();
    if parts.is_empty() {
        parts.push(
            "every other node already holds a replica. Keep fewer replicas, or add nodes \
             (docs/guide/nodes.md)"
                .to_owned(),
        );
    }
    if lacks_base(obstacles) {
        let remedy = "add `--with-source` to change the source too, or flatten the clone first";
        parts.push(remedy.to_owned());
    }
    parts.join("; ")
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Coded)]
#[code(FailedPrecondition)]
pub enum ReplicaError {
    #[code(NotFound)]
    #[error("{group_id} does not exist: its volume was deleted")]
    UnknownRaftGroup { group_id: GroupId },
    #[code(NotFound)]
    #[error("{replica} does not exist: its volume was deleted")]
    UnknownReplica { replica: ReplicaId },
    #[error("{replica} is lost: its pool may have forgotten what it acknowledged; remove its data")]
    ReplicaLost { replica: ReplicaId },
    #[error("{replica} is to be removed: remove its data and confirm")]
    ReplicaBeingRemoved { replica: ReplicaId },
    /// A node confirmed the removal of a replica that nobody asked it to remove.
    #[error("{replica} is not marked for removal: keep its data, and report this as a bug")]
    ReplicaNotRemoving { replica: ReplicaId },
    #[error(
        "cannot replace {replica} now: rebuilding needs a majority of the other replicas. Bring \
         back their nodes"
    )]
    ReplicaNotReplaceable { replica: ReplicaId },
    #[code(Aborted)]
    #[error(
        "the replicas of volume {volume:?} changed while the request was in progress: try again"
    )]
    ReplicasMovedOn { volume: String },
    #[error(
        "the replicas of volume {volume:?} are already changing: wait for the change to finish \
         (`ballastctl volume show`), or run `ballastctl volume move {volume} --cancel`"
    )]
    ChangeInProgress { volume: String },
    #[error(
        "cannot change the replicas of volume {volume:?}: most of them are lost. Recover the \
         volume first (docs/guide/recover.md)"
    )]
    VolumeLostMajority { volume: String },
    #[error(
        "volume {volume:?} has no replica on {node}: `ballastctl volume show` lists the replicas"
    )]
    NoReplicaOnNode { volume: String, node: String },
    #[code(by = code_of_no_place)]
    #[error("volume {volume:?} {}: {}", shortage(*wanted, *found), reasons(obstacles))]
    NoPlaceForReplica {
        volume: String,
        wanted: usize,
        found: usize,
        obstacles: Vec<(String, Obstacle)>,
    },
    /// As above, where the same change of the clone's source would make way.
    #[code(by = code_of_no_place)]
    #[error("volume {volume:?} {}: {}", shortage(*wanted, *found), reasons(obstacles))]
    NoPlaceBesideSource {
        volume: String,
        wanted: usize,
        found: usize,
        obstacles: Vec<(String, Obstacle)>,
    },
    #[code(by = code_of_no_place)]
    #[error(
        "clone {volume:?} cannot have more replicas than its source now: {}. Alternatively, \
         create the clone with {has}, and add replicas later (`ballastctl volume set --replicas`)",
        reasons(obstacles)
    )]
    NoPlaceForClone { volume: String, has: u32, obstacles: Vec<(String, Obstacle)> },
    #[error(
        "cannot reduce the replicas of volume {volume:?} to {count}: too few are in sync \
         ({in_sync}). See `ballastctl status`, and try again when the volume is repaired"
    )]
    TooFewReplicasInSync { volume: String, count: u32, in_sync: usize },
    #[error(
        "cannot reduce the replicas of volume {volume:?} to {count}: each of the {has} replicas \
         of clone {clone:?} depends on one of them. Reduce or flatten the clone first, or purge \
         the clone if it is in the trash"
    )]
    CloneHasMoreReplicas { volume: String, count: u32, clone: String, has: u32 },
    #[error(
        "clone {clone:?} would have to move with volume {volume:?}, but most of the clone's \
         replicas are unreachable: start their nodes, abandon their pools (`ballastctl pool \
         replace`), or delete the clone"
    )]
    CloneIsDown { volume: String, clone: String },
    #[code(ResourceExhausted)]
    #[error(
        "the clones of volume {volume:?} would have to move to the volume's remaining nodes, but \
         {node} {obstacle}. Alternatively, flatten the clones"
    )]
    NoRoomForClones { volume: String, node: String, obstacle: Obstacle },
    #[error(
        "volume {volume:?} is switching to its new replicas, which takes a moment if the \
         volume has a leader: see `ballastctl volume show`, and change the replicas back \
         afterwards"
    )]
    ChangeIsSwitching { volume: String },
    #[error(
        "cannot cancel the move of volume {volume:?}: clones already read from the new replica. \
         Let the move finish, then move the replica back. If the new pool is full, free space \
         there or delete clones. If the pool is dead, abandon it (`ballastctl pool replace`)"
    )]
    ClonesHaveMoved { volume: String },
    #[error(
        "volume {volume:?} is moving because its source {leads:?} is leaving the node: let both \
         moves finish, then move the source back"
    )]
    CloneFollowsSource { volume: String, leads: String },
    #[error(
        "volume {volume:?} is still building its initial replicas: wait until they are complete, \
         or delete the volume"
    )]
    CloneStillGetsReplicas { volume: String },
}

fn code_of_no_place(error: &ReplicaError) -> Code {
    let is_full = |(_, obstacle): &(String, Obstacle)| {
        matches!(obstacle, Obstacle::NoRoom { .. } | Obstacle::Crowded)
    };
    match error {
        ReplicaError::NoPlaceForReplica { obstacles, .. }
        | ReplicaError::NoPlaceBesideSource { obstacles, .. }
        | ReplicaError::NoPlaceForClone { obstacles, .. }
            if obstacles.iter().any(is_full) =>
        {
            Code::ResourceExhausted
        }
        _ => Code::FailedPrecondition,
    }
}
