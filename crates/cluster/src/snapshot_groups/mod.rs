//! Groups of snapshots in the cluster's state (docs/decisions/0046-group-snapshots.md).
//!
//! A group begins *pending*, with hidden members that are cut like any snapshot. It is listed only
//! once every volume's leader has confirmed its cut: guarantee **one-cut**. From then on its
//! members are ordinary snapshots, and it goes with the last of them.

mod records;
mod refusal;

use ballast_block::limits::NAME_BYTES_MAX;
use ballast_block::{NodeId, VolumeId};

pub use self::records::{
    Begin, Confirm, ConfirmedCut, Delete, Member, NoteProblem, SnapshotGroup, SnapshotGroupCommand,
};
pub use self::refusal::SnapshotGroupRefusal;
use crate::backups::schedules::derive;
use crate::backups::{Id, jobs, together};
use crate::error::Refusal;
use crate::limits::GROUP_VOLUMES_MAX;
use crate::records::Volume;
use crate::shared_map::SharedMap;
use crate::snapshots::{Listing, Snapshot, SnapshotPhase};
use crate::state::{ClusterState, Outcome};
use crate::stored::{StateProblem, Stored};
use crate::validate::{check_snapshot_name, is_name};

/// The cluster's groups of snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotGroups {
    pending: SharedMap<Id, SnapshotGroup>,
    listed: SharedMap<String, SnapshotGroup>,
    /// Derived from `listed`.
    names: SharedMap<Id, String>,
}

impl SnapshotGroups {
    /// Those that users see, by name.
    pub fn listed(&self) -> impl Iterator<Item = &SnapshotGroup> {
        self.listed.values()
    }

    /// Those that nobody has confirmed yet.
    pub fn pending(&self) -> impl Iterator<Item = &SnapshotGroup> {
        self.pending.values()
    }

    /// One group, also a pending one.
    pub fn get(&self, id: Id) -> Option<&SnapshotGroup> {
        self.pending.get(&id).or_else(|| self.listed_with(id))
    }

    /// The listed group of that name.
    pub fn by_name(&self, name: &str) -> Option<&SnapshotGroup> {
        self.listed.get(name)
    }

    /// The listed group of that name or id.
    pub fn find(&self, name_or_id: &str) -> Option<&SnapshotGroup> {
        let by_id = || self.listed_with(uuid::Uuid::try_parse(name_or_id).ok()?.into());
        self.by_name(name_or_id).or_else(by_id)
    }

    fn listed_with(&self, id: Id) -> Option<&SnapshotGroup> {
        self.listed.get(self.names.get(&id)?)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &SnapshotGroup> {
        self.pending().chain(self.listed())
    }

    fn insert(&mut self, group: SnapshotGroup) {
        if group.name.is_empty() {
            self.pending.insert(group.id, group);
        } else {
            self.names.insert(group.id, group.name.clone());
            self.listed.insert(group.name.clone(), group);
        }
    }

    pub(crate) fn length_at_most(&self) -> usize {
        /// Without its strings and members: every number at its longest, with tags and lengths.
        const GROUP_BYTES: usize = 76;
        const MEMBER_BYTES: usize = 42;
        let strings = |group: &SnapshotGroup| group.name.len() + group.schedule.len();
        self.all()
            .map(|group| GROUP_BYTES + strings(group) + group.members.len() * MEMBER_BYTES)
            .sum()
    }
}

impl Stored for SnapshotGroups {
    type Record = Vec<SnapshotGroup>;

    fn store(&self) -> Vec<SnapshotGroup> {
        self.all().cloned().collect()
    }

    fn load(records: Vec<SnapshotGroup>) -> Result<Self, StateProblem> {
        let mut groups = Self::default();
        for group in records {
            if groups.get(group.id).or(groups.by_name(&group.name)).is_some() {
                return Err(StateProblem::Duplicate);
            }
            groups.insert(group);
        }
        Ok(groups)
    }
}

impl SnapshotGroup {
    /// Its members that are not deleted.
    pub fn snapshots<'a>(
        &'a self,
        state: &'a ClusterState,
    ) -> impl Iterator<Item = (&'a Volume, &'a Snapshot)> {
        let known =
            self.members.iter().filter_map(|member| state.snapshot(member.snapshot.snapshot()));
        known.filter(|(_, snapshot)| snapshot.group == Some(self.id))
    }

    /// Whether it was taken of exactly these volumes.
    pub fn is_of(&self, volumes: &[VolumeId]) -> bool {
        volumes.len() == self.members.len()
            && self.members.iter().all(|member| volumes.contains(&member.volume.volume()))
    }
}

pub(crate) fn apply(
    state: &mut ClusterState,
    command: SnapshotGroupCommand,
) -> Result<Outcome, Refusal> {
    Ok(Outcome::done(match command {
        SnapshotGroupCommand::Begin(it) => begin(state, &it)?,
        SnapshotGroupCommand::Confirm(it) => confirm(state, it)?,
        SnapshotGroupCommand::Abandon(id) => abandon(state, id),
        SnapshotGroupCommand::Delete(it) => delete(state, it)?,
        SnapshotGroupCommand::NoteProblem(it) => {
            together::note_problem(state, &it.schedule, &it.problem)
        }
    }))
}

/// Refuses a number of volumes that no group can have.
///
/// # Errors
/// [`SnapshotGroupRefusal::VolumeCount`].
pub fn check_count(volumes: usize) -> Result<(), SnapshotGroupRefusal> {
    match volumes {
        1..=GROUP_VOLUMES_MAX => Ok(()),
        _ => Err(SnapshotGroupRefusal::VolumeCount(volumes)),
    }
}

/// The members that `begin` would get, by volume. Changes nothing, so a node can ask before it has
/// any host wait.
///
/// # Errors
/// [`Refusal`], as for a snapshot of each volume.
pub fn draft(state: &ClusterState, begin: &Begin) -> Result<Vec<Snapshot>, Refusal> {
    check_count(begin.volumes.len())?;
    let absent = Vec::from_iter(begin.absent.iter().copied().map(NodeId));
    let mut members: Vec<Snapshot> = Vec::new();
    for volume in begin.volumes.iter().map(|id| id.volume()) {
        let random = derive(begin.id, &volume.to_string()).snapshot();
        let hidden = state.draft_snapshot(volume, random, begin.at_ms)?;
        if members.iter().any(|member| member.volume == volume) {
            let name = state.volumes[&volume].name.clone();
            return Err(SnapshotGroupRefusal::VolumeTwice(name).into());
        }
        match begin.is_for_backups {
            true => jobs::check_room(state, volume, &absent)?,
            false => state.check_fills(volume, &absent)?,
        }
        members.push(Snapshot { group: Some(begin.id), ..hidden });
    }
    members.sort_by_key(|member| member.volume);
    Ok(members)
}

fn begin(state: &mut ClusterState, begin: &Begin) -> Result<bool, Refusal> {
    if state.snapshot_groups.get(begin.id).is_some() {
        return Ok(false);
    }
    let mut members = Vec::new();
    for snapshot in draft(state, begin)? {
        members.push(Member { volume: snapshot.volume.0.into(), snapshot: snapshot.id.0.into() });
        state.ask_group(snapshot);
    }
    let (id, created_at_ms, revision) = (begin.id, begin.at_ms, state.revision);
    let group = SnapshotGroup { id, created_at_ms, members, revision, ..SnapshotGroup::default() };
    state.snapshot_groups.insert(group);
    Ok(true)
}

fn confirm(state: &mut ClusterState, command: Confirm) -> Result<bool, Refusal> {
    let Confirm { id, name, cuts, schedule, request } = command;
    check_snapshot_name(&name)?;
    match state.snapshot_groups.by_name(&name) {
        Some(it) if it.id == id => return Ok(false),
        Some(_) => return Err(SnapshotGroupRefusal::NameTaken(name).into()),
        None => {}
    }
    let as_reported = |(_, member): (&Volume, &Snapshot)| {
        let (snapshot, sequence, at_ms) =
            (member.id.0.into(), member.sequence.0, member.created_at_ms);
        (member.phase == SnapshotPhase::Ready).then_some(ConfirmedCut { snapshot, sequence, at_ms })
    };
    let is_confirmed = |group: &&SnapshotGroup| {
        group.snapshots(state).map(as_reported).eq(cuts.iter().copied().map(Some))
            && schedule.as_ref().is_none_or(|seen| {
                together::owing(state, seen)
                    .is_some_and(|schedule| together::is_in_turn(state, schedule, group))
            })
    };
    let Some(group) = state.snapshot_groups.pending.get(&id).filter(is_confirmed).cloned() else {
        return Err(SnapshotGroupRefusal::NotAsConfirmed(name).into());
    };
    let (schedule, created_at_ms) =
        (schedule.map_or_default(|seen| seen.name), group.created_at_ms);
    if let Some(owing) = state.backups.schedules().get(&schedule) {
        let is_for_backups = owing.repository.is_some();
        together::settle(state, &schedule, &group)?;
        if is_for_backups {
            for member in take_pending(state, id) {
                state.put_snapshot(Snapshot { group: None, created_at_ms, ..member });
            }
            return Ok(true);
        }
    }
    for member in take_pending(state, id) {
        let name = member_name(state, &name, &member);
        state.put_snapshot(Snapshot { name, listing: Listing::Listed, created_at_ms, ..member });
    }
    state.snapshot_groups.insert(SnapshotGroup { name, schedule, request, ..group });
    Ok(true)
}

/// `GROUP-VOLUME`. If that won't do, the start of the member's id takes the place of its end.
fn member_name(state: &ClusterState, group: &str, member: &Snapshot) -> String {
    let (plain, id) = (format!("{group}-{}", state.volumes[&member.volume].name), member.id);
    let start = &id.to_string()[..8];
    let ends =
        [start.to_owned()].into_iter().chain((2_u64..).map(|number| format!("{start}-{number}")));
    let others = ends.map(|end| {
        let room = NAME_BYTES_MAX - end.len() - 1;
        format!("{}-{end}", &plain[..plain.len().min(room)])
    });
    let mut names = [plain.clone()].into_iter().chain(others);
    names
        .find(|name| is_name(name) && state.snapshot_by_name(name).is_none())
        .expect("they never end")
}

/// Removes a pending group, and returns its members, which the caller must store anew.
fn take_pending(state: &mut ClusterState, id: Id) -> Vec<Snapshot> {
    let Some(group) = state.snapshot_groups.pending.remove(&id) else { return Vec::new() };
    group.snapshots(state).map(|(_, snapshot)| snapshot.clone()).collect()
}

fn abandon(state: &mut ClusterState, id: Id) -> bool {
    let members = take_pending(state, id);
    let changed = !members.is_empty();
    for member in members {
        state.keep_if_needed(Snapshot { group: None, ..member });
    }
    changed
}

fn delete(state: &mut ClusterState, Delete { id, force }: Delete) -> Result<bool, Refusal> {
    let Some(group) = state.snapshot_groups.listed_with(id) else { return Ok(false) };
    // A refusal must change nothing, and a copy shares all that it does not change.
    let mut after = state.clone();
    for (_, member) in group.snapshots(state) {
        after.delete_snapshot(member.id, force)?;
    }
    *state = after;
    Ok(true)
}

/// Removes a listed group if the member that was just deleted was its last.
pub(crate) fn note_deleted(state: &mut ClusterState, id: Id) {
    let group = state.snapshot_groups.listed_with(id).expect("a listed member's group is listed");
    if group.snapshots(state).next().is_none() {
        let name = state.snapshot_groups.names.remove(&id).expect("it was found");
        state.snapshot_groups.listed.remove(&name);
    }
}

/// Makes the members of pending groups snapshots of their own. The log that a recovery has lost may
/// have listed them, so they must stay; but nobody knows any more whether they are one cut.
pub(crate) fn recover(state: &mut ClusterState) {
    for id in Vec::from_iter(state.snapshot_groups.pending.keys().copied()) {
        for member in take_pending(state, id) {
            let name = state.name_for_adopted(member.id);
            state.put_snapshot(Snapshot { name, listing: Listing::Listed, group: None, ..member });
        }
    }
}

/// Whether each group has members that fit it, and each member its group.
pub(crate) fn check(state: &ClusterState) -> Result<(), StateProblem> {
    let mut members = 0;
    for group in state.snapshot_groups.all() {
        let (count, listing) = match group.name.is_empty() {
            true => (group.members.len().max(1), Listing::Hidden),
            false => (1, Listing::Listed),
        };
        let fitting =
            group.snapshots(state).filter(|(_, snapshot)| snapshot.listing == listing).count();
        if fitting < count {
            return Err(StateProblem::GroupMismatch);
        }
        members += fitting;
    }
    match state.snapshots().filter(|(_, snapshot)| snapshot.group.is_some()).count() == members {
        true => Ok(()),
        false => Err(StateProblem::GroupMismatch),
    }
}
