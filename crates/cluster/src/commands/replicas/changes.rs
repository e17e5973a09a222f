//! What the steps of a change do to the state, and what a lost pool or a repair does to a change.
//!
//! | stage | `Approve` | `Report` of the old voters | `Report` of the new ones | `Cancel` |
//! |---|---|---|---|---|
//! | verifying | refused | nothing | nothing | closed |
//! | filling, moving clones | moving clones, or switching | nothing | closed | cancelled |
//! | switching | switching | filling, or moving clones | closed | refused |
//! | cancelled | refused | closed, once no new replica is a member | closed | nothing |
//!
//! A change that only drops replicas begins in the stage "verifying", and `Verified` takes it to
//! "filling". Any repair of the volume cancels it before that, because what was verified must be
//! the replicas that stay.
//!
//! Only a report marks a replica for removal (hazard **early-free**). New voters outside the stage
//! "switching" come from a recovery that has lost the approval.

use std::collections::BTreeSet;

use ballast_block::{Feature, NodeId, PoolId, ReplicaId, VolumeId};

use super::checks::check_begin;
use super::founders::give_up;
use crate::commands::volumes::{end_goal_with_change, goal_left};
use crate::commands::{Effect, truncated};
use crate::error::Error;
use crate::model::{
    Cause, Change, ClusterState, Condition, Motive, Part, Pool, PoolState, Replica, ReplicaError,
    ReplicaState, Stage, Volume, VolumeError, carries_clones, clones_in_the_way, source_of,
};
use crate::stored::Stored;

/// Length of `Changes::problem`, in bytes: a sentence that names a few nodes.
const PROBLEM_BYTES_MAX: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub struct ChangeReplicas {
    #[stored(1, bytes)]
    pub volume: VolumeId,
    /// The `Changes::revision` that the sender saw.
    #[stored(2, uint64)]
    pub seen_revision: u64,
    #[stored(3..=10)]
    pub step: Step,
}

/// One step of a change.
#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub enum Step {
    /// Open a change. It exchanges one replica, or only adds, or only drops.
    #[stored(3)]
    Begin {
        #[stored(1, bytes)]
        add: Vec<PoolId>,
        #[stored(2, uint64)]
        drop: Vec<ReplicaId>,
        #[stored(3, uint64)]
        bytes: u64,
        #[stored(4, enumeration, omit_default)]
        motive: Motive,
        /// A change that only drops replicas leaves out [`Stage::Verifying`].
        #[stored(5, bool)]
        skip_verify: bool,
    },
    /// All replicas were read and agree: the change leaves [`Stage::Verifying`]. The command must
    /// name the revision that the sender saw *before* the verification began.
    #[stored(9, bool)]
    Verified,
    /// Cancels a change in [`Stage::Verifying`], and keeps the text as `Changes::problem`.
    #[stored(10, string)]
    NotVerified(String),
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
        #[stored(1, uint64)]
        term: u64,
        #[stored(2, uint64)]
        voters: BTreeSet<ReplicaId>,
    },
    /// The volume's leader tells its committed membership, which is not joint. It has committed an
    /// entry of its term, and will use no approval that it got before.
    #[stored(6)]
    Report {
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
    pub fn feature(&self) -> Feature {
        match self {
            Self::Begin { skip_verify: true, .. }
            | Self::Verified
            | Self::NotVerified(_)
            | Self::Cancel(Cause::NotVerified | Cause::Repair) => Feature::VerifiedReductions,
            Self::SkipDamaged => Feature::SkipDamaged,
            Self::Cancel(Cause::NotCreated) | Self::NotCreated { .. } => Feature::ReplicaLimits,
            _ => Feature::ReplicaChanges,
        }
    }
}

/// Whether the copy to a joining replica must wait for a block that no replica can read. The
/// change would delete an original, from which a later read or a rescue tool might get it.
pub fn waits_for_damaged(state: &ClusterState, new: ReplicaId) -> bool {
    let deletes_original =
        |change: &Change| change.drop.iter().any(|id| !state.replicas[id].is_lost());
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
    let change = state.volume_of_group(state.replica(new)?.group_id)?.part.change()?;
    change.add.contains(&new).then_some(change)
}

/// Whether a change that only drops replicas opens in [`Stage::Verifying`]. Below that feature
/// level, the proposer must verify the volume before it begins such a change.
pub fn verifies_reductions(state: &ClusterState) -> bool {
    state.level.has(Feature::VerifiedReductions)
}

pub(crate) fn change_replicas(
    state: &mut ClusterState,
    command: ChangeReplicas,
) -> Result<Effect, Error> {
    let ChangeReplicas { volume: id, seen_revision, step } = command;
    let before = state.volume(id).ok_or(VolumeError::UnknownVolume { volume: id })?.clone();
    if seen_revision != before.part.changes.revision {
        return Err(moved_on(&before));
    }
    let mut changed = false;
    match step {
        Step::Begin { add, drop, bytes, motive, skip_verify } => {
            let verifies = add.is_empty() && !skip_verify && verifies_reductions(state);
            let stage = if verifies { Stage::Verifying } else { Stage::Filling };
            begin(state, &before, &add, drop, bytes, motive, stage)?
        }
        Step::Verified | Step::NotVerified(_) if !before.part.is_verifying() => {
            return Err(moved_on(&before));
        }
        Step::Verified if is_goal_withdrawn(state, &before) => cancel(state, id, Cause::NotNeeded),
        Step::Verified => set_stage(&mut state.volumes[&id].part, Stage::Filling, 0),
        Step::NotVerified(problem) => {
            cancel(state, id, Cause::NotVerified);
            state.volumes[&id].part.changes.problem = truncated(problem, PROBLEM_BYTES_MAX);
        }
        Step::Cancel(cause) => {
            check_cancel(state, &before)?;
            // Its leader would begin again. After another cause, that is what should happen.
            if cause == Cause::Asked
                && before.part.changes.widening
                && before.part.leaving().is_empty()
            {
                return Err(ReplicaError::CloneStillGetsReplicas { volume: before.name }.into());
            }
            if cause == Cause::Asked {
                end_goal_with_change(state, id);
            }
            cancel(state, id, cause);
        }
        Step::SkipDamaged => {
            if let Some(change) = &mut state.volumes[&id].part.changes.open {
                change.skips_damaged = true;
            }
        }
        Step::NotCreated { replica, absent } => changed = give_up(state, &before, replica, &absent),
        Step::Approve { term, voters } => approve(state, &before, term, &voters)?,
        Step::Report { term, index, voters, learners } => {
            report(state, &before, (term, index), &voters, &learners)?;
        }
    }
    trim_goal(state, id);
    let volume = &mut state.volumes[&id];
    changed |= *volume != before;
    volume.part.changes.revision += u64::from(changed);
    Ok(Effect::volume(volume, changed))
}

fn moved_on(volume: &Volume) -> Error {
    ReplicaError::ReplicasMovedOn { volume: volume.name.clone() }.into()
}

fn begin(
    state: &mut ClusterState,
    volume: &Volume,
    add: &[PoolId],
    drop: Vec<ReplicaId>,
    bytes: u64,
    motive: Motive,
    stage: Stage,
) -> Result<(), Error> {
    let replica_count = check_begin(state, volume, add, &drop)?;
    if replica_count != volume.replica_count && Some(replica_count) != volume.goal.replicas {
        // The goal has changed since the planner saw it, or an administrator overrules it.
        if motive == Motive::Goal {
            return Err(moved_on(volume));
        }
        state.volumes[&volume.id].goal.replicas = None;
    }
    let add: Vec<_> =
        add.iter().map(|&pool| state.add_replica(volume.part.group_id, pool)).collect();
    let volume = &mut state.volumes[&volume.id];
    volume.part.changes.cancelled = None;
    volume.part.changes.problem.clear();
    if add.is_empty() && drop.is_empty() {
        // It lacks replicas, and those that it has are declared enough.
        (volume.replica_count, volume.part.changes.widening) = (replica_count, false);
    } else {
        let change = Change {
            add,
            drop,
            replica_count,
            bytes,
            stage,
            term: 0,
            motive,
            skips_damaged: false,
        };
        volume.part.changes.open = Some(Box::new(change));
    }
    Ok(())
}

/// Whether the volume's open change, if it has one, can be cancelled now.
pub fn check_cancel(state: &ClusterState, volume: &Volume) -> Result<(), Error> {
    let name = || volume.name.clone();
    if volume.part.is_verifying() {
        return Ok(());
    }
    if volume.part.is_switching() {
        return Err(ReplicaError::ChangeIsSwitching { volume: name() }.into());
    }
    if volume.part.joining().iter().any(|&id| carries_clones(state, volume, id)) {
        return Err(ReplicaError::ClonesHaveMoved { volume: name() }.into());
    }
    let pool = |id: &ReplicaId| state.replicas[id].pool;
    let is_followed = |source: &&Volume| {
        source.part.stage() == Some(Stage::MovingClones)
            && volume
                .part
                .leaving()
                .iter()
                .any(|id| source.part.leaving().iter().any(|other| pool(other) == pool(id)))
    };
    match source_of(state, volume).filter(is_followed) {
        Some(source) => {
            Err(ReplicaError::CloneFollowsSource { volume: name(), leads: source.name.clone() }
                .into())
        }
        None => Ok(()),
    }
}

fn cancel(state: &mut ClusterState, id: VolumeId, cause: Cause) {
    let changes = &mut state.volumes[&id].part.changes;
    let Some(change) = changes.open.as_mut().filter(|change| change.stage != Stage::Cancelled)
    else {
        return;
    };
    changes.cancelled = Some(cause);
    if std::mem::replace(&mut change.stage, Stage::Cancelled) == Stage::Verifying {
        // The volume's leader has nothing to undo, so its report is not needed.
        changes.open = None;
        trim_goal(state, id);
    }
}

fn trim_goal(state: &mut ClusterState, id: VolumeId) {
    state.volumes[&id].goal = goal_left(state, &state.volumes[&id]);
}

/// Whether the open change is a goal's reduction, and that goal has changed or the planner was
/// paused since.
pub(crate) fn is_goal_withdrawn(state: &ClusterState, volume: &Volume) -> bool {
    volume.part.change().is_some_and(|change| {
        let is_wanted =
            change.replica_count == volume.goal.replicas.unwrap_or(volume.replica_count);
        change.motive == Motive::Goal && (!is_wanted || state.is_planner_paused)
    })
}

/// Cancels a verification of a volume whose replicas a repair has just changed.
pub(crate) fn note_repair(state: &mut ClusterState, id: VolumeId) {
    if state.volumes[&id].part.is_verifying() {
        cancel(state, id, Cause::Repair);
        state.volumes[&id].part.changes.revision += 1;
    }
}

/// The open change, unless a leader of a newer term than `term` has taken a step of it. That one
/// may have switched without the older one knowing (hazard **stale-switch**).
fn open_for(volume: &Volume, term: u64) -> Result<&Change, Error> {
    volume.part.change().filter(|change| change.term <= term).ok_or_else(|| moved_on(volume))
}

fn set_stage(part: &mut Part, stage: Stage, term: u64) {
    let change = part.changes.open.as_mut().expect("the caller found it");
    (change.stage, change.term) = (stage, term);
}

fn approve(
    state: &mut ClusterState,
    volume: &Volume,
    term: u64,
    voters: &BTreeSet<ReplicaId>,
) -> Result<(), Error> {
    let is_barred = matches!(open_for(volume, term)?.stage, Stage::Verifying | Stage::Cancelled);
    if is_barred || is_hopeless(state, &volume.part) || *voters != volume.part.replicas_after() {
        return Err(moved_on(volume));
    }
    let may_switch = volume.part.is_switching() || clones_in_the_way(state, volume).is_empty();
    let volume = &mut state.volumes[&volume.id];
    let stage = if may_switch { Stage::Switching } else { Stage::MovingClones };
    set_stage(&mut volume.part, stage, term);
    // The leader commits this revision to the volume's log before it switches. A later leader sees
    // there that its own copy of this state is too old to choose members by.
    volume.lease_revision += u64::from(may_switch);
    Ok(())
}

fn report(
    state: &mut ClusterState,
    volume: &Volume,
    (term, index): (u64, u64),
    voters: &BTreeSet<ReplicaId>,
    learners: &BTreeSet<ReplicaId>,
) -> Result<(), Error> {
    let change = open_for(volume, term)?;
    let has_switched = change.add.iter().any(|id| voters.contains(id))
        || volume.part.is_switching() && *voters == volume.part.replicas_after();
    match change.stage {
        _ if has_switched => {
            finish(state, volume, change, voters);
            state.volumes[&volume.id].part.changes.switched_at = (term, index);
        }
        Stage::Switching => {
            let have_moved = change.add.iter().any(|&id| carries_clones(state, volume, id));
            let stage = if have_moved { Stage::MovingClones } else { Stage::Filling };
            set_stage(&mut state.volumes[&volume.id].part, stage, term);
            cancel_if_hopeless(state, volume.id);
        }
        Stage::Cancelled if change.add.iter().all(|id| !learners.contains(id)) => {
            close(state, volume.id, &change.add);
        }
        Stage::Verifying | Stage::Filling | Stage::MovingClones | Stage::Cancelled => {}
    }
    if volume.part.is_switching() {
        replace_lost(state, &volume.part);
    }
    Ok(())
}

/// Makes up for a replacement pool that started during the switch, and so got no replica of the
/// volume, nor of its clones.
fn replace_lost(state: &mut ClusterState, part: &Part) {
    let pools = state.pools_under(part);
    for old in pools.filter(|pool| pool.is_lost()).copied().collect::<Vec<_>>() {
        let works = |pool: &&Pool| pool.state == PoolState::Ok;
        let Some(&Pool { id: new, .. }) = state.pools_of(old.node, old.shard).find(works) else {
            continue;
        };
        state.replace_replicas(old.node, old.shard, new);
        state.delete_empty_pools(old.node, old.shard);
    }
}

fn finish(
    state: &mut ClusterState,
    volume: &Volume,
    change: &Change,
    voters: &BTreeSet<ReplicaId>,
) {
    // Only after a recovery is a replica that was to leave still needed.
    let is_needed = |id: &ReplicaId| voters.contains(id) || carries_clones(state, volume, *id);
    let gone: Vec<ReplicaId> = change.drop.iter().copied().filter(|id| !is_needed(id)).collect();
    let nodes = |ids: &[ReplicaId]| Vec::from_iter(ids.iter().map(|id| state.replicas[id].node));
    let (left, reached) = (nodes(&gone), nodes(&change.add));
    let after = &mut state.volumes[&volume.id];
    let is_chosen = change.motive == Motive::Asked && !change.drop.is_empty();
    after.chosen_nodes.retain(|node| !left.contains(node) || reached.contains(node) && !is_chosen);
    if is_chosen {
        after.chosen_nodes.extend(reached);
    }
    after.part.replicas.retain(|id| !gone.contains(id));
    after.part.replicas.extend(&change.add);
    after.part.replicas.sort_unstable();
    after.replica_count = change.replica_count;
    after.part.changes.cancelled = None;
    after.part.changes.widening &= after.part.replicas.len() < change.replica_count as usize;
    close(state, volume.id, &gone);
}

/// Ends the open change, and has the pools remove `gone`, which are no members.
fn close(state: &mut ClusterState, id: VolumeId, gone: &[ReplicaId]) {
    state.volumes[&id].part.changes.open = None;
    for replica in gone {
        if state.replicas[replica].is_lost() {
            state.replicas.remove(replica);
        } else {
            state.replicas.set_state(*replica, ReplicaState::Removing);
            state.volumes[&id].part.changes.dropped.push(*replica);
        }
    }
}

/// Whether a new replica is lost, or one that is to stay while their number falls.
fn is_hopeless(state: &ClusterState, part: &Part) -> bool {
    let is_lost = |id: &ReplicaId| state.replicas[id].is_lost();
    match part.joining() {
        [] => part.replicas_after().iter().any(is_lost),
        joining => joining.iter().any(is_lost),
    }
}

/// Returns whether it has cancelled the change. One that is switching waits for its leader's
/// report.
fn cancel_if_hopeless(state: &mut ClusterState, id: VolumeId) -> bool {
    let part = &state.volumes[&id].part;
    let can_be = !matches!(part.stage(), None | Some(Stage::Switching | Stage::Cancelled));
    let is_due = can_be && is_hopeless(state, part);
    if is_due {
        cancel(state, id, Cause::PoolLost);
    }
    is_due
}

/// Cancels the changes that a lost pool has made hopeless.
pub(crate) fn note_lost_pool(state: &mut ClusterState) {
    for id in state.volume_ids(|volume| volume.part.change().is_some()) {
        if cancel_if_hopeless(state, id) {
            state.volumes[&id].part.changes.revision += 1;
        }
    }
}

/// Gives the place of `old` to its successor, also in the open change.
pub(crate) fn note_successor(part: &mut Part, old: &Replica, new: ReplicaId) {
    let of_change = part
        .changes
        .open
        .iter_mut()
        .flat_map(|change| change.add.iter_mut().chain(&mut change.drop));
    part.replicas.iter_mut().chain(of_change).filter(|id| **id == old.id).for_each(|id| *id = new);
    part.replicas.sort_unstable();
}

/// Cancels each change that would leave fewer replicas, for a recovery: the lost log may have.
pub(crate) fn cancel_reductions(state: &mut ClusterState) {
    let is_due = |volume: &Volume| {
        let reduces =
            volume.part.change().is_some_and(|change| change.replica_count < volume.replica_count);
        (reduces || volume.part.is_verifying()) && check_cancel(state, volume).is_ok()
    };
    for id in state.volume_ids(is_due) {
        cancel(state, id, Cause::Recovered);
        state.volumes[&id].part.changes.revision += 1;
    }
}
