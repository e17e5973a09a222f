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
    /// The new replicas. They count for nothing yet.
    #[stored(1, uint64)]
    pub add: Vec<ReplicaId>,
    /// The replicas that leave. They count until the change is closed.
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
    #[error("an administrator asked for that")]
    Asked,
    /// A replica that it needs was lost with its pool.
    #[stored(2)]
    #[error("a pool that it needed was lost")]
    PoolLost,
    /// The pool of a new replica has no space for it.
    #[stored(3)]
    #[error("the new replica's pool had no space for it")]
    NoSpace,
    /// What made the planner begin it is over.
    #[stored(4)]
    #[error("it was not needed any more")]
    NotNeeded,
    /// The planner has stopped waiting for the new replica's node.
    #[stored(5)]
    #[error("the new replica's node did not answer")]
    Silent,
    /// It would have dropped replicas, and the cluster was recovered.
    #[stored(6)]
    #[error("the cluster was recovered")]
    Recovered,
    /// The pool of a new replica could not create it.
    #[stored(7)]
    #[error("the new replica's pool could not create it: see that node's log")]
    NotCreated,
    /// A replica could not be read, or the replicas differ: see [`Changes::problem`].
    #[stored(8)]
    #[error("the replicas could not be verified")]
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
    #[error("has a replica of it already (`--to-pool` moves one within its node)")]
    HasReplica,
    #[error("has yet to delete an earlier replica of it, which it does as soon as it runs")]
    StillRemoving,
    #[error("has no working pool for it (`ballastctl pool list`)")]
    NoPool,
    #[error("has as many replicas in that pool as the pool can hold")]
    Crowded,
    #[error("is cordoned, draining or leaving (`ballastctl node list`)")]
    Cordoned,
    #[error("has a disk there that is not of the volume's class, {0} (`ballastctl pool list`)")]
    OtherClass(DiskClass),
    #[error("has a disk there that is failing or retired (`ballastctl pool list`)")]
    Retired,
    #[error("is in maintenance")]
    InMaintenance,
    #[error("has no replica of its source {0:?}")]
    NoBase(String),
    #[error("does not answer, so start it first")]
    Absent,
    #[error(
        "has room for {} of the {} before its pool is {MOVE_POOL_PERCENT_MAX}% full, so free space \
         there first",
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
        1 => "has no place for a new replica".to_owned(),
        _ => format!("needs {wanted} more nodes, and {found} can take a replica"),
    }
}

fn reasons(obstacles: &[(String, Obstacle)]) -> String {
    let mut parts: Vec<String> =
        obstacles.iter().map(|(node, obstacle)| format!("{node} {obstacle}")).collect();
    if parts.is_empty() {
        parts.push(
            "every other node has one already; keep fewer replicas, or add nodes \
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
    #[error("{replica} is not to be removed: keep its data, and report this as a bug")]
    ReplicaNotRemoving { replica: ReplicaId },
    #[error(
        "{replica} can't be replaced now: it takes a majority of the other replicas to bring back \
         what it held; bring back their nodes"
    )]
    ReplicaNotReplaceable { replica: ReplicaId },
    #[code(Aborted)]
    #[error("the replicas of volume {volume:?} have changed since the request was made: ask again")]
    ReplicasMovedOn { volume: String },
    #[error(
        "the replicas of volume {volume:?} are changing already: wait until that is done \
         (`ballastctl volume show`), or end it with `ballastctl volume move --cancel`"
    )]
    ChangeInProgress { volume: String },
    #[error(
        "most replicas of volume {volume:?} are lost, so it can't decide on others: recover it \
         first (docs/guide/recover.md)"
    )]
    VolumeLostMajority { volume: String },
    #[error("volume {volume:?} has no replica on {node}: `ballastctl volume show` lists them")]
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
        "clone {volume:?} can't have more replicas than its source now: {}; or make it with {has}, \
         and add the others later (`ballastctl volume set --replicas`)",
        reasons(obstacles)
    )]
    NoPlaceForClone { volume: String, has: u32, obstacles: Vec<(String, Obstacle)> },
    #[error(
        "volume {volume:?} can't be reduced to {count} while {in_sync} of its replicas are in \
         sync: see `ballastctl status`, and ask again when it is repaired"
    )]
    TooFewReplicasInSync { volume: String, count: u32, in_sync: usize },
    #[error(
        "volume {volume:?} can't be reduced to {count}: the {has} replicas of its clone {clone:?} \
         each read from one of its own; reduce or flatten the clone first, or purge it if it is in \
         the trash"
    )]
    CloneHasMoreReplicas { volume: String, count: u32, clone: String, has: u32 },
    #[error(
        "the clone {clone:?} would have to move with volume {volume:?}, and most of its replicas \
         don't answer: start their nodes, or abandon their pools (`ballastctl pool replace`), or \
         delete the clone"
    )]
    CloneIsDown { volume: String, clone: String },
    #[code(ResourceExhausted)]
    #[error(
        "the clones of volume {volume:?} would have to move to its remaining replicas, and {node} \
         {obstacle}, or flatten the clones"
    )]
    NoRoomForClones { volume: String, node: String, obstacle: Obstacle },
    #[error(
        "volume {volume:?} is switching to its new replicas, which takes a moment if it has a \
         leader: see `ballastctl volume show`, and change them back afterwards"
    )]
    ChangeIsSwitching { volume: String },
    #[error(
        "the move of volume {volume:?} can't be cancelled, because clones read from its new \
         replica already: let it end and move it back; if the new pool is full, free space there or \
         delete clones; if it is dead, abandon it (`ballastctl pool replace`)"
    )]
    ClonesHaveMoved { volume: String },
    #[error(
        "volume {volume:?} moves because its source {leads:?} leaves that node: let both end, and \
         move the source back"
    )]
    CloneFollowsSource { volume: String, leads: String },
    #[error(
        "volume {volume:?} is still getting the replicas that it was created with: wait for that, \
         or delete it"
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
