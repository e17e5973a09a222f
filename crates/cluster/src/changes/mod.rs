//! Changes of a volume's replicas: a move to another node, or another number of them.
//!
//! The cluster group opens and closes a change, and the volume's leader carries it out
//! (docs/internals/replica-changes.md). [`Volume::replicas`] has only the replicas that count: a
//! new one enters that list, and an old one leaves it, when the leader has reported the switch.
//! This file has the records and the command.

pub(crate) mod apply;
mod clones;
mod founders;
mod plan;
mod refusal;

use std::collections::BTreeSet;

use ballast_block::{Feature, NodeId, PoolId, ReplicaId, VolumeId};

pub use self::apply::check_cancel;
pub use self::clones::{clones_in_the_way, has_majority, moving_with, source_of};
pub(crate) use self::clones::{clones_of, offered, offers_base, width};
pub use self::founders::other_pool;
pub use self::plan::{Observed, Wish, plan, plan_for_clone};
pub(crate) use self::plan::{check_count, check_places};
pub use self::refusal::{ChangeRefusal, Obstacle};
use crate::command::Command;
use crate::disks::Condition;
use crate::records::{ReplicaState, Volume};
use crate::state::ClusterState;
use crate::stored::Stored;

/// What a volume keeps about changes of its replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Stored)]
pub struct Changes {
    /// Raised by every step of every change. A command names the revision that its sender saw, so
    /// one that is late or repeated does nothing.
    #[stored(1, uint64)]
    pub revision: u64,
    /// The change that is under way.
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
}

/// One change of a volume's replicas.
#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub struct Change {
    /// The new replicas. They count for nothing yet.
    #[stored(1, uint64)]
    pub add: Vec<ReplicaId>,
    /// The replicas that leave. They count until the change is closed.
    #[stored(2, uint64)]
    pub drop: Vec<ReplicaId>,
    /// The volume's [`Volume::replica_count`] afterwards.
    #[stored(3, uint32)]
    pub replica_count: u32,
    /// About how much each new replica takes on its pool, with the clones that follow it.
    #[stored(4, uint64)]
    pub bytes: u64,
    /// How far it has come.
    #[stored(5, enumeration)]
    pub stage: Stage,
    /// The newest term of the volume's group whose leader has taken a step.
    #[stored(6, uint64)]
    pub term: u64,
    /// Why it is made.
    #[stored(7, enumeration, omit_default)]
    pub motive: Motive,
    /// An administrator lets it delete a replica with blocks that no replica can read.
    #[stored(8, bool)]
    pub skips_damaged: bool,
}

/// Why replicas change.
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
    /// Its stable name in the API.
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

/// How far a change has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Stored)]
pub enum Stage {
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

/// Why a change was cancelled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Stored)]
pub enum Cause {
    /// An administrator asked for it.
    #[stored(1)]
    Asked,
    /// A replica that it needs was lost with its pool.
    #[stored(2)]
    PoolLost,
    /// The pool of a new replica has no space for it.
    #[stored(3)]
    NoSpace,
    /// What made the planner begin it is over.
    #[stored(4)]
    NotNeeded,
    /// The planner has stopped waiting for the new replica's node.
    #[stored(5)]
    Silent,
    /// It would have dropped replicas, and the cluster was recovered.
    #[stored(6)]
    Recovered,
    /// The pool of a new replica could not create it.
    #[stored(7)]
    NotCreated,
}

impl std::fmt::Display for Cause {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Cause::Asked => "an administrator asked for that",
            Cause::PoolLost => "a pool that it needed was lost",
            Cause::NoSpace => "the new replica's pool had no space for it",
            Cause::NotNeeded => "it was not needed any more",
            Cause::Silent => "the new replica's node did not answer",
            Cause::Recovered => "the cluster was recovered",
            Cause::NotCreated => "the new replica's pool could not create it: see that node's log",
        })
    }
}

/// See [`Command::ChangeReplicas`].
#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub struct ChangeReplicas {
    #[stored(1, bytes)]
    pub volume: VolumeId,
    /// The [`Changes::revision`] that the sender saw.
    #[stored(2, uint64)]
    pub seen_revision: u64,
    /// What is to happen.
    #[stored(3..=8)]
    pub step: Step,
}

/// One step of a change.
#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub enum Step {
    /// Open a change. It exchanges one replica, or only adds, or only drops.
    #[stored(3)]
    Begin {
        /// The pools of the new replicas.
        #[stored(1, bytes)]
        add: Vec<PoolId>,
        /// See [`Change::drop`].
        #[stored(2, uint64)]
        drop: Vec<ReplicaId>,
        /// See [`Change::bytes`].
        #[stored(3, uint64)]
        bytes: u64,
        /// See [`Change::motive`].
        #[stored(4, enumeration, omit_default)]
        motive: Motive,
    },
    /// Keep the replicas as they are.
    #[stored(4, enumeration)]
    Cancel(Cause),
    /// Set [`Change::skips_damaged`].
    #[stored(7, bool)]
    SkipDamaged,
    /// A pool can't create its replica of a new volume, which has no change: place it elsewhere.
    #[stored(8)]
    NotCreated {
        /// That replica. It has never run.
        #[stored(1, uint64)]
        replica: ReplicaId,
        /// The nodes that don't answer. They get no replica.
        #[stored(2, uint32)]
        absent: Vec<NodeId>,
    },
    /// The volume's leader asks whether it may switch. It may if the reply is
    /// [`Stage::Switching`], once, and in that term.
    #[stored(5)]
    Approve {
        /// The term in which it leads.
        #[stored(1, uint64)]
        term: u64,
        /// The voters that it would switch to.
        #[stored(2, uint64)]
        voters: BTreeSet<ReplicaId>,
    },
    /// The volume's leader tells its committed membership, which is not joint. It has committed an
    /// entry of its term, and will use no approval that it got before.
    #[stored(6)]
    Report {
        /// The term in which it leads.
        #[stored(1, uint64)]
        term: u64,
        /// The index of the membership in its log.
        #[stored(4, uint64)]
        index: u64,
        #[stored(2, uint64)]
        voters: BTreeSet<ReplicaId>,
        /// The other members.
        #[stored(3, uint64)]
        learners: BTreeSet<ReplicaId>,
    },
}

impl Step {
    /// The feature that the step belongs to.
    pub fn feature(&self) -> Feature {
        match self {
            Self::SkipDamaged => Feature::SkipDamaged,
            Self::Cancel(Cause::NotCreated) | Self::NotCreated { .. } => Feature::ReplicaLimits,
            _ => Feature::ReplicaChanges,
        }
    }
}

/// Whether the copy to a joining replica must wait for a block that no replica can read. The
/// change would delete an original, from which a later read or a rescue tool might get it.
pub fn waits_for_damaged(state: &ClusterState, new: ReplicaId) -> bool {
    let deletes_original = |change: &Change| {
        change.drop.iter().any(|id| state.replicas[id].state != ReplicaState::Lost)
    };
    change_that_adds(state, new)
        .is_some_and(|change| !change.skips_damaged && deletes_original(change))
}

/// Whether a replica joins its volume in place of one on a failing disk. Its copy is then as
/// urgent as a repair.
pub fn replaces_failing_disk(state: &ClusterState, new: ReplicaId) -> bool {
    let mut dropped = change_that_adds(state, new).into_iter().flat_map(|change| &change.drop);
    dropped.any(|id| state.pools[&state.replicas[id].pool].disk.condition == Condition::Failing)
}

/// The open change by which a replica joins its volume.
pub fn change_that_adds(state: &ClusterState, new: ReplicaId) -> Option<&Change> {
    let change = state.volume_of_group(state.replica(new)?.group_id)?.change()?;
    change.add.contains(&new).then_some(change)
}

impl Volume {
    /// The change of its replicas that is under way.
    pub fn change(&self) -> Option<&Change> {
        self.changes.open.as_deref()
    }

    /// The new replicas of the open change.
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
        self.change().is_some_and(|change| change.stage == Stage::Switching)
    }

    /// The replicas that count once the open change is done.
    pub fn replicas_after(&self) -> BTreeSet<ReplicaId> {
        let all = self.replicas.iter().chain(self.joining());
        all.filter(|id| !self.leaving().contains(id)).copied().collect()
    }

    /// The most replicas that it is to have, however its open change ends.
    pub fn replica_count_max(&self) -> u32 {
        self.change().map_or(0, |change| change.replica_count).max(self.replica_count)
    }

    /// Every replica that has a record: those that count, that join, and that are dropped.
    pub fn all_replicas(&self) -> impl Iterator<Item = ReplicaId> {
        self.replicas.iter().chain(self.joining()).chain(&self.changes.dropped).copied()
    }

    /// The command for the next step, by this copy of the volume.
    pub fn change_command(&self, step: Step) -> Command {
        let seen_revision = self.changes.revision;
        Command::ChangeReplicas(ChangeReplicas { volume: self.id, seen_revision, step })
    }
}
