//! Decides which of the clones that are led here get flattened without being asked for: those that
//! are deep, and those whose deleted bases keep more space than a copy would take.
//!
//! Only asks the cluster group; `crates/node/src/groups/snapshots/mod.rs` does the rest. It asks
//! only if the pools have room for the copy at that time.

use std::rc::Rc;
use std::time::Duration;

use ballast_block::limits::{BASES_MAX, CLONE_DEPTH_MAX};
use ballast_block::{GroupId, NodeId, Sequence};
use ballast_cluster::limits::{REWRITE_POOL_PERCENT_MAX, SNAPSHOT_POOL_PERCENT_MAX};
use ballast_cluster::snapshots::SnapshotCommand;
use ballast_cluster::{ClusterState, FlattenVolume, Snapshot, Source, Volume, VolumePhase};
use ballast_env::clock::Instant;
use ballast_raft_store::replica::Goal;
use ballast_volume::volume_group::VolumeGroup;

use super::rewrite_cost::{COUNT_MAX, check_room_beside, running_beside};
use crate::controller::{Controller, Requeue, SAFETY_PASS, Schedule};
use crate::groups::Groups;

/// Time between two polls of all clones.
const ROUND: Duration = Duration::from_secs(1);

/// A clone's blocks are counted again after this many times as long as the last count took.
const COUNT_PAUSE_TIMES: u32 = 100;

/// The least that a flatten must free, in bytes, and as one part in this many of what it copies.
const GAIN_BYTES_MIN: u64 = 1 << 20;
const GAIN_ONE_IN: u64 = 16;

/// Snapshots of a clone keep its base after a flatten. It must then be this many times the copy.
const WITH_SNAPSHOTS_TIMES: u64 = 4;

/// The last count of what a clone inherits.
#[derive(Default)]
pub(crate) struct Counted {
    /// The clone is not counted again before this.
    again_at: Instant,
    /// The clone's sequence and the most that it could have copied, if the copy was too large.
    too_large_at: Option<(Sequence, u64)>,
}

/// Why a clone is flattened. Each reason has a controller of its own, because the counts for
/// deleted bases may take long.
#[derive(Clone, Copy)]
pub(crate) enum FlattenReason {
    /// It is deep. It is flattened as soon as it is ready, before it has a snapshot that would keep
    /// the chain.
    Depth,
    /// Its deleted base keeps more space than a copy would take.
    DeletedBase,
}

pub(crate) struct Flattening(pub(crate) Rc<Groups>, pub(crate) FlattenReason);

impl Flattening {
    fn watches(&self, volume: &Volume) -> bool {
        match self.1 {
            FlattenReason::Depth => volume.depth() >= CLONE_DEPTH_MAX,
            FlattenReason::DeletedBase => volume.can_be_flattened(),
        }
    }
}

impl Controller for Flattening {
    type Key = GroupId;
    type Memory = Counted;

    /// One clone at a time, so that each check for room counts the flattens that began before.
    const SCHEDULE: Schedule = Schedule::on_change(SAFETY_PASS).concurrency(1);

    fn all(&self, state: &ClusterState) -> Vec<GroupId> {
        let watched = state.volumes().filter(|volume| self.watches(volume));
        watched.map(|volume| volume.part.group_id).collect()
    }

    fn due(&self, old: &ClusterState, new: &ClusterState) -> Vec<GroupId> {
        Vec::from_iter(new.groups_changed_since(old))
    }

    async fn reconcile(&self, id: GroupId, counted: &mut Counted) -> Requeue {
        let Self(groups, reason) = self;
        if !is_on_pool(groups, id, |volume| self.watches(volume)) {
            return Requeue::Done;
        }
        match reason {
            FlattenReason::Depth => shorten_chain(groups, id, counted).await,
            FlattenReason::DeletedBase => free_base(groups, id, counted).await,
        }
        // Neither the deletion of a base nor its growth changes the clone's record.
        Requeue::Within(ROUND)
    }
}

async fn shorten_chain(groups: &Groups, id: GroupId, counted: &mut Counted) {
    let Some((member, clone)) = candidate(groups, id) else { return };
    if serves_a_reader(&groups.cluster.state(), &clone) {
        return;
    }
    let base = |state: &ClusterState| Some(state.snapshot(clone.held()?)?.1.data_bytes);
    let at_most = base(&groups.cluster.state()).unwrap_or(0);
    let percent = SNAPSHOT_POOL_PERCENT_MAX;
    if !flatten_if_room(groups, &member, &clone, at_most, percent).await
        && let Some(bytes) = count(groups, &member, u64::MAX, counted).await
    {
        flatten_if_room(groups, &member, &clone, bytes, percent).await;
    }
}

/// Whether the group's volume is `such`, and has a replica on this pool.
fn is_on_pool(groups: &Groups, id: GroupId, such: impl Fn(&Volume) -> bool) -> bool {
    let state = groups.cluster.state();
    state.volume_of_group(id).is_some_and(such)
        && state.members_of(id).any(|replica| replica.pool == groups.pool.id())
}

/// Whether it may be the copy through which a host mounts a volume for reading. That lasts only as
/// long as the mount, and gets no deeper.
fn serves_a_reader(state: &ClusterState, clone: &Volume) -> bool {
    let Some(Source::Volume(id)) = clone.ancestry.as_ref().map(|ancestry| ancestry.source) else {
        return false;
    };
    clone.depth() < BASES_MAX
        && clone.snapshots.is_empty()
        && state.volume(id).is_some_and(Volume::has_only_readers)
}

async fn free_base(groups: &Groups, id: GroupId, counted: &mut Counted) {
    let is_on_deleted = |state: &ClusterState| {
        state.volume_of_group(id).is_some_and(|clone| deleted_base(state, clone).is_some())
    };
    if !is_on_deleted(&groups.cluster.state()) {
        return;
    }
    let Some((member, clone)) = &candidate(groups, id) else { return };
    let kept = kept_for(groups, &groups.cluster.state(), clone);
    let Some(most) = worth_copying(kept, !clone.snapshots.is_empty()) else { return };
    let Some(bytes) = count(groups, member, most, counted).await else { return };
    let is_last =
        deleted_base(&groups.cluster.state(), clone).is_some_and(|(_, base)| base.clones == 1);
    let frees_now = is_last && clone.snapshots.is_empty();
    let percent = if frees_now { REWRITE_POOL_PERCENT_MAX } else { SNAPSHOT_POOL_PERCENT_MAX };
    flatten_if_room(groups, member, clone, bytes, percent).await;
}

/// A clone that is led here, and that a flatten could begin on now.
fn candidate(groups: &Groups, id: GroupId) -> Option<(VolumeGroup, Volume)> {
    let member = groups.volume_group(id).filter(VolumeGroup::leads)?;
    let state = groups.cluster.state();
    let clone = state.volume_of_group(id).filter(|clone| {
        clone.is_live()
            && clone.phase == VolumePhase::Ready
            && clone.can_be_flattened()
            && clone.rewrites.open().is_none()
    })?;
    Some((member, clone.clone()))
}

/// The base of `clone` and its volume, if it stays only for clones.
fn deleted_base<'a>(state: &'a ClusterState, clone: &Volume) -> Option<(&'a Volume, &'a Snapshot)> {
    state.snapshot(clone.base()?.snapshot).filter(|(_, base)| !base.is_listed())
}

/// The clone's share of the bytes that this pool keeps only for deleted bases, at least.
fn kept_for(groups: &Groups, state: &ClusterState, clone: &Volume) -> u64 {
    let Some((source, base)) = deleted_base(state, clone) else { return 0 };
    let Some(member) = groups.volume_group(source.part.group_id) else { return 0 };
    let charged = member.replica().snapshot_bytes().get(&base.id).copied().unwrap_or(0);
    // What an older snapshot shows passes to that one.
    let older = source
        .snapshots
        .iter()
        .filter(|other| other.id != base.id && other.sequence <= base.sequence);
    let stays =
        older.max_by_key(|snapshot| snapshot.sequence).map_or(0, |snapshot| snapshot.data_bytes);
    let goes_too = source.headless && source.snapshots.len() == 1;
    let below = if goes_too { kept_for(groups, state, source) } else { 0 };
    (charged.saturating_sub(stays) + below) / u64::from(base.clones.max(1))
}

/// The most bytes that are worth copying to free `kept` bytes.
fn worth_copying(kept: u64, has_snapshots: bool) -> Option<u64> {
    let most = match has_snapshots {
        true => kept / WITH_SNAPSHOTS_TIMES,
        false => kept / (GAIN_ONE_IN + 1) * GAIN_ONE_IN,
    };
    Some(most.min(kept.checked_sub(GAIN_BYTES_MIN)?))
}

/// The bytes that a flatten would copy, unless they are more than `most` or no count is due.
async fn count(
    groups: &Groups,
    member: &VolumeGroup,
    most: u64,
    last: &mut Counted,
) -> Option<u64> {
    let (replica, began) = (member.replica(), groups.env.now());
    let now_at = Some((replica.applied_sequence(), most));
    if began < last.again_at || last.too_large_at == now_at {
        return None;
    }
    let (mut bytes, mut next) = (0, Some(0));
    while let Some(from) = next.filter(|_| bytes <= most) {
        let Ok(part) = member.cost(Goal::Flatten, from, COUNT_MAX / 10).await else { break };
        (bytes, next) = (bytes + part.write_bytes, part.next);
    }
    let again_at = began.after(groups.env.now().since(began) * COUNT_PAUSE_TIMES);
    *last = Counted { again_at, too_large_at: now_at.filter(|_| bytes > most) };
    (next.is_none() && bytes <= most).then_some(bytes)
}

/// Asks for the flatten, unless it and those that run beside it would take a pool over `percent`.
/// Returns whether there is room.
async fn flatten_if_room(
    groups: &Groups,
    member: &VolumeGroup,
    clone: &Volume,
    adds_bytes: u64,
    percent: u64,
) -> bool {
    let has_room = {
        let state = groups.cluster.state();
        let beside = running_beside(&state, clone);
        let places = state.replicas_of(clone.part.group_id).map(|replica| state.place_of(replica));
        let absent: Vec<NodeId> =
            places.filter(|&place| !groups.links.is_up(place)).map(|place| place.node).collect();
        let room = check_room_beside(&state, clone, (adds_bytes, percent), &beside, &absent, "");
        adds_bytes == 0 || room.is_ok()
    };
    if has_room && member.leads() {
        tracing::info!(
            volume = clone.name,
            depth = clone.depth(),
            adds_bytes,
            "flattening a clone"
        );
        let flatten = FlattenVolume { volume: clone.id, skip_damaged: false, adds_bytes };
        groups.cluster.try_propose(SnapshotCommand::FlattenVolume(flatten)).await;
    }
    has_room
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn a_copy_must_free_more_than_it_takes() {
        assert_eq!(worth_copying(MIB - 1, false), None);
        assert_eq!(worth_copying(4 * MIB, false), Some(3 * MIB));
        assert_eq!(worth_copying(170 * MIB, false), Some(160 * MIB));
        assert_eq!(worth_copying(160 * MIB, true), Some(40 * MIB));
    }
}
