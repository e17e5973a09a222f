//! Which replicas count and are in sync, what follows for their group, and what a group waits for.

use std::collections::BTreeSet;

use ballast_block::{GroupId, KeyId, NodeId, NodeShard, PoolId, ShardId};

use super::{NodeReportV1, Observation, ReplicaKeyV1, ReplicaReportV1, Role, StallV1, of_group};
use crate::model::{Node, Part, Replica, ReplicaState, Volume, VolumePhase};

/// A volume's state by its replicas alone, for guards and the planner. The health that users see
/// has further causes, such as a full pool, which must not block a repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Redundancy {
    /// It is being created or deleted, or the observing node does not see its shards.
    Unknown,
    /// As many replicas as it is to have are in sync.
    Ok,
    /// It serves, with fewer.
    Degraded,
    /// Its hosts wait.
    Unavailable,
}

impl Observation {
    /// The replicas of which a volume needs a majority, lost ones included. Only this function and
    /// [`Self::is_good`] decide which replicas count.
    pub fn counted(&self, volume: &Volume) -> impl Iterator<Item = &Replica> {
        let ids = self.recorded(volume).map_or_default(|volume| volume.part.replicas.as_slice());
        ids.iter().map(|id| &self.state.replicas[id])
    }

    /// The [`Self::counted`] replicas, and then those that join.
    pub fn with_joining(&self, volume: &Volume) -> impl Iterator<Item = &Replica> {
        let joining = self.recorded(volume).map_or_default(|volume| volume.part.joining());
        self.counted(volume).chain(joining.iter().map(|id| &self.state.replicas[id]))
    }

    /// The caller's record may be of another moment, and name other replicas. A lookup by id is
    /// quicker than one by group, because that is the order in which a status takes the volumes.
    fn recorded(&self, volume: &Volume) -> Option<&Volume> {
        self.state.volume(volume.id)
    }

    /// Whether one of the [`Self::counted`] replicas is a whole copy of its volume. Guards and the
    /// planner protect data, and a replica stores data without a key.
    pub fn is_good(&self, replica: &Replica) -> bool {
        replica.state == ReplicaState::Ready && self.in_sync(replica)
    }

    /// Whether a volume can rely on one of the [`Self::with_joining`] replicas while another node
    /// stops: the replica is a whole copy, and has the key to serve hosts. Needs reports on all
    /// volumes.
    pub fn is_reliable(&self, volume: &Volume, replica: &Replica) -> bool {
        self.is_good_when_it_votes(&volume.part, replica) && !self.lacks_key(volume, replica)
    }

    /// A switch waits for the replicas that join. Once it has begun, they may vote already.
    fn is_good_when_it_votes(&self, part: &Part, replica: &Replica) -> bool {
        if !part.joining().contains(&replica.id) {
            return self.is_good(replica);
        }
        let leader = self.leader(part.group_id).filter(|_| self.report(replica).is_some());
        !part.is_switching()
            || leader.is_some_and(|(_, report)| report.caught_up.contains(&replica.id.0))
    }

    /// Whether a replica answers, and its node lacks the volume's wrapping key.
    pub fn lacks_key(&self, volume: &Volume, replica: &Replica) -> bool {
        match self.report(replica).map(|report| &report.key) {
            None => false,
            Some(Some(said)) => said.is_missing,
            // After a start, a replica can be in sync before it has applied its first data key.
            Some(None) => {
                let wanted = volume.key().and_then(|name| self.state.keys().get(name));
                wanted.is_some_and(|key| !self.has_key(replica.node, &key.id))
            }
        }
    }

    fn has_key(&self, node: NodeId, key: &KeyId) -> bool {
        let mut held = self.reports_of(node).flat_map(|report| &report.keys);
        held.any(|held| held.id().fingerprint == key.fingerprint)
    }

    /// Whether a volume is locked, and no node that answers has the key. No further restart can
    /// then harm the volume. Nodes without a replica count too: if they have the key, the locked
    /// node has failed to load it, and they would fail alike.
    pub fn is_key_lost(&self, volume: &Volume) -> bool {
        let is_held = |key: KeyId| self.state.nodes().any(|node| self.has_key(node.id, &key));
        let said = self.counted(volume).filter_map(|replica| self.key_report(replica));
        self.is_locked(volume) && !said.map(|said| said.key.id()).any(is_held)
    }

    /// Whether a replica and its leader both say that it is in sync.
    pub fn in_sync(&self, replica: &Replica) -> bool {
        self.index().member(replica).is_some_and(|member| member.is_in_sync)
    }

    /// Counts a volume's in-sync replicas outside `pool`.
    pub fn in_sync_without(&self, volume: &Volume, pool: PoolId) -> usize {
        let others = self.counted(volume).filter(|replica| replica.pool != pool);
        others.filter(|replica| self.is_good(replica)).count()
    }

    /// Counts the in-sync members of the cluster group on nodes other than `without`.
    pub fn members_in_sync_without(&self, without: NodeId) -> usize {
        let all = self.reports.get(&ShardId(0)).into_iter().flatten();
        all.filter(|(node, _)| **node != without && self.is_member_in_sync(**node)).count()
    }

    /// Whether the node votes in the cluster group, and is in sync.
    pub fn is_member_in_sync(&self, node: NodeId) -> bool {
        let mut replicas = self.node_report(node).into_iter().flat_map(|report| &report.replicas);
        replicas.any(|report| report.group_id == GroupId::CLUSTER.0 && self.says_in_sync(report))
    }

    /// Counts a group's replicas outside a node that are in sync, or may turn out to be once an
    /// election is over.
    pub fn undecided_without(&self, group_id: GroupId, without: NodeId) -> usize {
        let leader = self.leader(group_id).map(|(_, leader)| leader);
        let others = self.reports.values().flatten().filter(|(node, _)| **node != without);
        let may_be = |report: &&ReplicaReportV1| {
            // A leader that has only just begun has heard from nobody.
            let is_near = |leader: &ReplicaReportV1| report.last_index + 1 >= leader.last_index;
            let is_well =
                !report.suspect && report.role() != Role::Learner && leader.is_none_or(is_near);
            is_well || self.says_in_sync(report)
        };
        others.filter_map(|(_, report)| of_group(report, group_id)).filter(may_be).count()
    }

    fn says_in_sync(&self, live: &ReplicaReportV1) -> bool {
        let leader = self.leader(GroupId(live.group_id));
        leader.is_some_and(|(_, leader)| leader.says_in_sync(live))
    }

    /// What its leader says about a replica that answers, and whose resync gets nowhere.
    pub fn stall(&self, replica: &Replica) -> Option<&StallV1> {
        let (_, leader) = self.leader(replica.group_id)?;
        let stall = leader.stalls.iter().find(|stall| stall.replica == replica.id.0);
        stall.filter(|_| self.report(replica).is_some() && !self.in_sync(replica))
    }

    /// Whether a replica answers, is behind, and gets no further.
    pub fn is_stalled(&self, replica: &Replica) -> bool {
        let is_stuck = |live: &ReplicaReportV1| {
            live.cramped
                || live.diverged
                || self.standing_still.contains_key(&replica.id)
                || self.stall(replica).is_some()
        };
        !self.in_sync(replica) && self.report(replica).is_some_and(is_stuck)
    }

    /// Whether the voters that answer are a majority only with a stalled one. That one keeps the
    /// leader in office, but takes no entry, so nothing commits.
    pub fn needs_stalled_voter(&self, volume: &Volume) -> bool {
        let Some((_, leader)) = self.leader(volume.part.group_id) else { return false };
        if !self.counted(volume).any(|replica| self.is_stalled(replica)) {
            return false;
        }
        let answers = |replica: &&Replica| {
            leader.voters.contains(&replica.id.0) && self.report(replica).is_some()
        };
        let (stalled, working): (Vec<&Replica>, Vec<&Replica>) =
            self.counted(volume).filter(answers).partition(|replica| self.is_stalled(replica));
        // In a change of members the voters are those of both sets, and so more.
        let voters = leader.voters.len();
        voters == volume.replica_count as usize
            && !stalled.is_empty()
            && working.len() * 2 <= voters
    }

    /// Whether replicas of a volume or of its base answer, and none has the key.
    pub fn is_locked(&self, volume: &Volume) -> bool {
        if self.state.base_of_head(volume).is_some_and(|(source, _)| self.is_locked(source)) {
            return true;
        }
        let mut reports =
            self.counted(volume).filter_map(|replica| self.report(replica)).peekable();
        reports.peek().is_some()
            && reports.all(|report| report.key.as_ref().is_some_and(|key| key.is_locked))
    }

    /// Whether a volume has a leader, and enough replicas in sync.
    pub fn redundancy(&self, volume: &Volume) -> Redundancy {
        if volume.phase_for_users() != VolumePhase::Ready {
            return Redundancy::Unknown;
        }
        if self.leader(volume.part.group_id).is_none()
            || self.needs_stalled_voter(volume)
            || self.is_locked(volume)
        {
            return Redundancy::Unavailable;
        }
        let replicas = self.counted(volume);
        let good = BTreeSet::from_iter(
            replicas.filter(|replica| self.is_good(replica)).map(|replica| replica.node),
        );
        match good.len() >= volume.replica_count as usize {
            true => Redundancy::Ok,
            false => Redundancy::Degraded,
        }
    }

    /// How many nodes vote in the cluster group. Until a new cluster has recorded that, all count.
    pub fn voters(&self) -> usize {
        // During a change the leader names only those that vote both before and after it.
        let named = self.leader(GroupId::CLUSTER).map_or(0, |(_, report)| report.voters.len());
        match self.state.nodes().filter(|node| node.votes).count().max(named) {
            0 => self.nodes,
            voters => voters,
        }
    }

    /// How many voters of the cluster group answer, and how many it needs.
    pub fn answering_and_needed(&self) -> (usize, usize) {
        let leader = self.leader(GroupId::CLUSTER);
        // After a recovery, some nodes have no member in the cluster group.
        let named = leader.map_or(&[][..], |(_, report)| &report.voters);
        let votes = |node: &Node| node.votes || named.contains(&node.cluster_member().0);
        let all = self.reports.get(&ShardId(0)).into_iter().flatten();
        let all = all.filter(|(_, report)| !report.is_stand_in);
        let answering = all.filter(|(node, _)| self.state.node(**node).is_none_or(votes)).count();
        let members = if named.is_empty() { self.voters() } else { named.len() };
        (answering, members / 2 + 1)
    }

    /// The report with a volume's space: its leader's, or else that of the replica that has applied
    /// the most.
    pub fn measured_by(&self, volume: &Volume) -> Option<&ReplicaReportV1> {
        let has_counted = |report: &&ReplicaReportV1| report.used_bytes.is_some();
        let leader = self.leader(volume.part.group_id).map(|(_, leader)| leader);
        leader.filter(has_counted).or_else(|| {
            let reports = self.counted(volume).filter_map(|replica| self.report(replica));
            reports
                .filter(has_counted)
                .max_by_key(|report| (report.applied_index, report.used_bytes))
        })
    }

    /// Bytes that each replica of a volume holds, with its snapshots.
    pub fn held_bytes(&self, volume: &Volume) -> Option<u64> {
        let report = self.measured_by(volume)?;
        Some(report.used_bytes? + report.history_bytes)
    }

    /// What a replica says of its keys, if it answers and has any.
    pub fn key_report(&self, replica: &Replica) -> Option<&ReplicaKeyV1> {
        self.report(replica)?.key.as_ref()
    }

    /// What a group's replicas wait for, if any does.
    pub fn doubt(&self, group_id: GroupId) -> Option<Doubt> {
        let mut doubt = Doubt::default();
        for (place, report) in self.by_place() {
            for found in report.doubts.iter().filter(|doubt| doubt.group_id == group_id.0) {
                doubt.damaged.insert(place.node);
                doubt.absent.extend(found.absent.iter().copied().map(NodeId));
            }
        }
        Some(doubt).filter(|doubt| !doubt.damaged.is_empty())
    }

    /// The shards that have such a replica.
    pub fn shards_in_doubt(&self) -> impl Iterator<Item = NodeShard> {
        self.by_place().filter(|(_, report)| !report.doubts.is_empty()).map(|(place, _)| place)
    }

    /// A node that a recovered group waits for, because it may have later data.
    pub fn awaited_survivor(&self, group_id: GroupId) -> Option<NodeId> {
        self.by_place()
            .find_map(|(_, report)| report.awaited_survivors.get(&group_id.0).copied().map(NodeId))
    }

    /// The replicas whose maps can't be loaded, by place and group.
    pub fn unloaded(&self) -> impl Iterator<Item = (NodeShard, GroupId)> {
        self.by_place()
            .flat_map(|(place, report)| report.unloaded.iter().map(move |id| (place, GroupId(*id))))
    }

    fn by_place(&self) -> impl Iterator<Item = (NodeShard, &NodeReportV1)> {
        self.reports.iter().flat_map(|(&shard, reports)| {
            reports.iter().map(move |(node, report)| (node.at(shard), report))
        })
    }
}

/// What the replicas of one group wait for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Doubt {
    /// The nodes on which the last write is damaged.
    pub damaged: BTreeSet<NodeId>,
    /// The nodes that could tell whether it was acknowledged.
    pub absent: BTreeSet<NodeId>,
}
