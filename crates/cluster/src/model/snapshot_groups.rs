use ballast_block::{SnapshotId, VolumeId};

use super::{AsId, ClusterState, Id, Snapshot, Volume};
use crate::shared::SharedMap;
use crate::stored::{Record, StateProblem, Stored};

#[derive(Clone, Debug, Default, PartialEq, Eq, Stored)]
pub struct SnapshotGroup {
    #[stored(1, message)]
    pub id: Id,
    /// Empty while it is pending: nobody has confirmed that its members are one cut.
    #[stored(2, string)]
    pub name: String,
    /// When all volumes held their writes, by the wall clock of the node that asked them.
    #[stored(3, uint64)]
    pub created_at_ms: u64,
    /// By volume. Those that were deleted stay here, so that a repeated request is recognised.
    #[stored(4, message)]
    pub members: Vec<Member>,
    /// The schedule that made it, and deletes it in time; else empty.
    #[stored(5, string)]
    pub schedule: String,
    /// The state's revision when it began. It orders groups, which no clock can.
    #[stored(6, uint64)]
    pub revision: u64,
    /// The request that made it, if that had an id.
    #[stored(7, message)]
    pub request: Option<Id>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Stored)]
pub struct Member {
    #[stored(1, message, with = AsId)]
    pub volume: VolumeId,
    #[stored(2, message, with = AsId)]
    pub snapshot: SnapshotId,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotGroups {
    pub(crate) pending: SharedMap<Id, SnapshotGroup>,
    pub(crate) listed: SharedMap<String, SnapshotGroup>,
    /// Derived from `listed`.
    pub(crate) names: SharedMap<Id, String>,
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

    pub fn is_pending(&self, id: Id) -> bool {
        self.pending.get(&id).is_some()
    }

    /// One group, also a pending one.
    pub fn get(&self, id: Id) -> Option<&SnapshotGroup> {
        self.pending.get(&id).or_else(|| self.listed_with(id))
    }

    pub fn by_name(&self, name: &str) -> Option<&SnapshotGroup> {
        self.listed.get(name)
    }

    /// The listed group of that name or id.
    pub fn find(&self, name_or_id: &str) -> Option<&SnapshotGroup> {
        let by_id = || self.listed_with(uuid::Uuid::try_parse(name_or_id).ok()?.into());
        self.by_name(name_or_id).or_else(by_id)
    }

    pub(crate) fn listed_with(&self, id: Id) -> Option<&SnapshotGroup> {
        self.listed.get(self.names.get(&id)?)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &SnapshotGroup> {
        self.pending().chain(self.listed())
    }

    pub(crate) fn insert(&mut self, group: SnapshotGroup) {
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
    type Record = Vec<Record<SnapshotGroup>>;

    fn store(&self) -> Self::Record {
        self.all().map(Stored::store).collect()
    }

    fn load(records: Self::Record) -> Result<Self, StateProblem> {
        let mut groups = Self::default();
        for group in Vec::<SnapshotGroup>::load(records)? {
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
        let known = self.members.iter().filter_map(|member| state.snapshot(member.snapshot));
        known.filter(|(_, snapshot)| snapshot.group == Some(self.id))
    }

    pub fn is_of(&self, volumes: &[VolumeId]) -> bool {
        volumes.len() == self.members.len()
            && self.members.iter().all(|member| volumes.contains(&member.volume))
    }
}
