//! What the steps of a change do to the state, and what a lost pool or a repair does to a change.
//!
//! | stage | `Approve` | `Report` of the old voters | `Report` of the new ones | `Cancel` |
//! |---|---|---|---|---|
//! | filling, moving clones | moving clones, or switching | nothing | closed | cancelled |
//! | switching | switching | filling, or moving clones | closed | refused |
//! | cancelled | refused | closed, once no new replica is a member | closed | nothing |
//!
//! Only a report marks a replica for removal (hazard **early-free**). New voters outside the stage
//! "switching" come from a recovery that has lost the approval.

use std::collections::BTreeSet;

use ballast_block::{GroupId, PoolId, ReplicaId, VolumeId};

use super::clones::{carries_clones, clones_in_the_way, source_of};
use super::founders::give_up;
use super::plan::check_begin;
use super::{Cause, Change, ChangeRefusal, ChangeReplicas, Changes, Motive, Stage, Step};
use crate::attributes::{end_goal_with_change, goal_left};
use crate::error::Refusal;
use crate::records::{Pool, PoolState, Replica, ReplicaState, Volume};
use crate::state::{ClusterState, Outcome, Reply};

pub(crate) fn apply(state: &mut ClusterState, command: ChangeReplicas) -> Result<Outcome, Refusal> {
    let ChangeReplicas { volume: id, seen_revision, step } = command;
    let before = state.volume(id).ok_or(Refusal::UnknownVolume { volume: id })?.clone();
    if seen_revision != before.changes.revision {
        return Err(moved_on(&before));
    }
    let mut changed = false;
    match step {
        Step::Begin { add, drop, bytes, motive } => {
            begin(state, &before, &add, drop, bytes, motive)?
        }
        Step::Cancel(cause) => {
            check_cancel(state, &before)?;
            // Its leader would begin again. After another cause, that is what should happen.
            if cause == Cause::Asked && before.changes.widening && before.leaving().is_empty() {
                return Err(ChangeRefusal::Widening { volume: before.name }.into());
            }
            if cause == Cause::Asked {
                end_goal_with_change(state, id);
            }
            cancel(volume_mut(state, id), cause);
        }
        Step::SkipDamaged => {
            if let Some(change) = &mut volume_mut(state, id).changes.open {
                change.skips_damaged = true;
            }
        }
        Step::NotCreated { replica, absent } => changed = give_up(state, &before, replica, &absent),
        Step::Approve { term, voters } => approve(state, &before, term, &voters)?,
        Step::Report { term, index, voters, learners } => {
            report(state, &before, (term, index), &voters, &learners)?;
        }
    }
    let goal = goal_left(state, &state.volumes[&id]);
    let volume = volume_mut(state, id);
    volume.goal = goal;
    changed |= *volume != before;
    volume.changes.revision += u64::from(changed);
    Ok(Outcome { reply: Reply::Volume(volume.clone()), changed })
}

fn volume_mut(state: &mut ClusterState, id: VolumeId) -> &mut Volume {
    state.volumes.get_mut(&id).expect("the caller found it")
}

fn moved_on(volume: &Volume) -> Refusal {
    ChangeRefusal::MovedOn { volume: volume.name.clone() }.into()
}

fn begin(
    state: &mut ClusterState,
    volume: &Volume,
    add: &[PoolId],
    drop: Vec<ReplicaId>,
    bytes: u64,
    motive: Motive,
) -> Result<(), Refusal> {
    let replica_count = check_begin(state, volume, add, &drop)?;
    if replica_count != volume.replica_count && Some(replica_count) != volume.goal.replicas {
        // The goal has changed since the planner saw it, or an administrator overrules it.
        if motive == Motive::Goal {
            return Err(moved_on(volume));
        }
        volume_mut(state, volume.id).goal.replicas = None;
    }
    let add: Vec<_> = add.iter().map(|&pool| state.add_replica(volume.group_id, pool)).collect();
    let volume = volume_mut(state, volume.id);
    volume.changes.cancelled = None;
    if add.is_empty() && drop.is_empty() {
        // It lacks replicas, and those that it has are declared enough.
        (volume.replica_count, volume.changes.widening) = (replica_count, false);
    } else {
        let (stage, skips_damaged) = (Stage::Filling, false);
        let change =
            Change { add, drop, replica_count, bytes, stage, term: 0, motive, skips_damaged };
        volume.changes.open = Some(Box::new(change));
    }
    Ok(())
}

/// Whether the volume's open change, if it has one, can be cancelled now.
pub fn check_cancel(state: &ClusterState, volume: &Volume) -> Result<(), ChangeRefusal> {
    let name = || volume.name.clone();
    if volume.is_switching() {
        return Err(ChangeRefusal::Switching { volume: name() });
    }
    if volume.joining().iter().any(|&id| carries_clones(state, volume, id)) {
        return Err(ChangeRefusal::ClonesHaveMoved { volume: name() });
    }
    let pool = |id: &ReplicaId| state.replicas[id].pool;
    let is_followed = |source: &&Volume| {
        source.change().is_some_and(|change| change.stage == Stage::MovingClones)
            && volume
                .leaving()
                .iter()
                .any(|id| source.leaving().iter().any(|other| pool(other) == pool(id)))
    };
    match source_of(state, volume).filter(is_followed) {
        Some(source) => Err(ChangeRefusal::Follows { volume: name(), leads: source.name.clone() }),
        None => Ok(()),
    }
}

fn cancel(volume: &mut Volume, cause: Cause) {
    if let Some(change) =
        volume.changes.open.as_mut().filter(|change| change.stage != Stage::Cancelled)
    {
        change.stage = Stage::Cancelled;
        volume.changes.cancelled = Some(cause);
    }
}

/// The open change, unless a leader of a newer term than `term` has taken a step of it. That one
/// may have switched without the older one knowing (hazard **stale-switch**).
fn open_for(volume: &Volume, term: u64) -> Result<&Change, Refusal> {
    volume.change().filter(|change| change.term <= term).ok_or_else(|| moved_on(volume))
}

fn set_stage(volume: &mut Volume, stage: Stage, term: u64) {
    let change = volume.changes.open.as_mut().expect("the caller found it");
    (change.stage, change.term) = (stage, term);
}

fn approve(
    state: &mut ClusterState,
    volume: &Volume,
    term: u64,
    voters: &BTreeSet<ReplicaId>,
) -> Result<(), Refusal> {
    let is_cancelled = open_for(volume, term)?.stage == Stage::Cancelled;
    if is_cancelled || is_hopeless(state, volume) || *voters != volume.replicas_after() {
        return Err(moved_on(volume));
    }
    let may_switch = volume.is_switching() || clones_in_the_way(state, volume).is_empty();
    let volume = volume_mut(state, volume.id);
    set_stage(volume, if may_switch { Stage::Switching } else { Stage::MovingClones }, term);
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
) -> Result<(), Refusal> {
    let change = open_for(volume, term)?;
    let has_switched = change.add.iter().any(|id| voters.contains(id))
        || volume.is_switching() && *voters == volume.replicas_after();
    match change.stage {
        _ if has_switched => {
            finish(state, volume, change, voters);
            volume_mut(state, volume.id).changes.switched_at = (term, index);
        }
        Stage::Switching => {
            let have_moved = change.add.iter().any(|&id| carries_clones(state, volume, id));
            let stage = if have_moved { Stage::MovingClones } else { Stage::Filling };
            set_stage(volume_mut(state, volume.id), stage, term);
            cancel_if_hopeless(state, volume.id);
        }
        Stage::Cancelled if change.add.iter().all(|id| !learners.contains(id)) => {
            close(state, volume.id, &change.add);
        }
        Stage::Filling | Stage::MovingClones | Stage::Cancelled => {}
    }
    if volume.is_switching() {
        replace_lost(state, volume);
    }
    Ok(())
}

/// Makes up for a replacement pool that started during the switch, and so got no replica of the
/// volume, nor of its clones.
fn replace_lost(state: &mut ClusterState, volume: &Volume) {
    let pools = state.replicas_of(volume.group_id).filter_map(|replica| state.pool(replica.pool));
    for old in pools.filter(|pool| pool.state == PoolState::Lost).copied().collect::<Vec<_>>() {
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
    let after = volume_mut(state, volume.id);
    let is_chosen = change.motive == Motive::Asked && !change.drop.is_empty();
    after.chosen_nodes.retain(|node| !left.contains(node) || reached.contains(node) && !is_chosen);
    if is_chosen {
        after.chosen_nodes.extend(reached);
    }
    after.replicas.retain(|id| !gone.contains(id));
    after.replicas.extend(&change.add);
    after.replicas.sort_unstable();
    after.replica_count = change.replica_count;
    after.changes.cancelled = None;
    after.changes.widening &= after.replicas.len() < change.replica_count as usize;
    close(state, volume.id, &gone);
}

/// Ends the open change, and has the pools remove `gone`, which are no members.
fn close(state: &mut ClusterState, id: VolumeId, gone: &[ReplicaId]) {
    volume_mut(state, id).changes.open = None;
    for replica in gone {
        if state.replicas[replica].state == ReplicaState::Lost {
            state.replicas.remove(replica);
        } else {
            state.replicas.set_state(*replica, ReplicaState::Removing);
            volume_mut(state, id).changes.dropped.push(*replica);
        }
    }
}

/// Whether a new replica is lost, or one that is to stay while their number falls.
fn is_hopeless(state: &ClusterState, volume: &Volume) -> bool {
    let is_lost = |id: &ReplicaId| state.replicas[id].state == ReplicaState::Lost;
    match volume.joining() {
        [] => volume.replicas_after().iter().any(is_lost),
        joining => joining.iter().any(is_lost),
    }
}

/// Returns whether it has cancelled the change. One that is switching waits for its leader's
/// report.
fn cancel_if_hopeless(state: &mut ClusterState, id: VolumeId) -> bool {
    let volume = &state.volumes[&id];
    let can_be = volume
        .change()
        .is_some_and(|change| matches!(change.stage, Stage::Filling | Stage::MovingClones));
    let is_due = can_be && is_hopeless(state, volume);
    if is_due {
        cancel(volume_mut(state, id), Cause::PoolLost);
    }
    is_due
}

/// Cancels the changes that a lost pool has made hopeless.
pub(crate) fn note_lost_pool(state: &mut ClusterState) {
    let open = state.volumes().filter(|volume| volume.change().is_some());
    for id in open.map(|volume| volume.id).collect::<Vec<_>>() {
        if cancel_if_hopeless(state, id) {
            volume_mut(state, id).changes.revision += 1;
        }
    }
}

/// Gives the place of `old` to its successor, also in the open change.
pub(crate) fn note_successor(volume: &mut Volume, old: &Replica, new: ReplicaId) {
    let of_change = volume
        .changes
        .open
        .iter_mut()
        .flat_map(|change| change.add.iter_mut().chain(&mut change.drop));
    volume
        .replicas
        .iter_mut()
        .chain(of_change)
        .filter(|id| **id == old.id)
        .for_each(|id| *id = new);
    volume.replicas.sort_unstable();
}

/// Deletes the records of dropped replicas whose data is gone.
pub(crate) fn delete_removed(state: &mut ClusterState, group_id: GroupId) {
    let Some(volume) = state.volume_of_group(group_id) else { return };
    let id = volume.id;
    for replica in volume.changes.dropped.clone() {
        if state.replicas[&replica].state == ReplicaState::Removed {
            state.replicas.remove(&replica);
            volume_mut(state, id).changes.dropped.retain(|id| *id != replica);
        }
    }
}

/// Cancels each change that would leave fewer replicas, for a recovery: the lost log may have.
pub(crate) fn cancel_reductions(state: &mut ClusterState) {
    let is_due = |volume: &&Volume| {
        volume.change().is_some_and(|change| change.replica_count < volume.replica_count)
            && check_cancel(state, volume).is_ok()
    };
    for id in Vec::from_iter(state.volumes().filter(is_due).map(|volume| volume.id)) {
        let volume = volume_mut(state, id);
        cancel(volume, Cause::Recovered);
        volume.changes.revision += 1;
    }
}

/// Ends the change of a volume that is being deleted: all its replicas go alike.
pub(crate) fn note_deleted(volume: &mut Volume) {
    let all: BTreeSet<ReplicaId> = volume.all_replicas().collect();
    volume.replicas = all.into_iter().collect();
    volume.changes = Changes { revision: volume.changes.revision, ..Changes::default() };
}
