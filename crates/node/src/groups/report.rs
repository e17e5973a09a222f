//! Builds this shard's status report for peers and administrators, and collects those of others.
//! The format is in `crates/cluster/src/health/reports.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_block::{Epoch, Feature, GroupId, NodeId, NodeShard, ShardId};
use ballast_cluster::health::{
    ErasureV1, NodeReportV1, ReplicaReportV1, RewriteReportV1, Role, WriterV1,
};
use ballast_cluster::{PoolSpace, PoolState};
use ballast_raft_store::pool::Space;
use ballast_raft_store::replica::{Replica, UnloadedMap};
use ballast_raft_store::types::StoredMembership;
use ballast_volume::raft::Group;
use ballast_volume::state::command::Writer;
use ballast_volume::write::rewrite::Progress;
use futures_util::future::join_all;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use prost::Message;

use super::Groups;
use super::snapshots::{bases, keys};
use crate::peers::calls::Callee;

/// Above this many groups, counting their leaders takes longer than the rest of a short report.
const MANY_GROUPS: usize = 256;
/// How long such a count is used again: this for each group, and a second at least.
const COUNT_AGE_PER_GROUP: Duration = Duration::from_millis(1);

/// Longest wait for a peer's report: an administrator waits for it.
const REPORT_MAX: Duration = Duration::from_secs(1);

/// A pool's space as reported to users, placement and schedulers: the capacity available to
/// volumes, and how much of it they use.
pub(crate) fn pool_space(space: Space) -> PoolSpace {
    PoolSpace { capacity_bytes: space.capacity, used_bytes: space.taken() }
}

impl Groups {
    /// This shard's report, without what only the modules above know: rebuilds, scrubs and
    /// addresses.
    pub(crate) fn report(&self, cover: Cover) -> NodeReportV1 {
        let space = self.pool.space();
        let replicas = self.replica_reports(cover);
        let links = self.cluster.members().ids();
        let links =
            links.filter(|&node| self.links.linked_shard_of(node).is_some()).map(|node| node.0);
        let failure = self.pool.failure().borrow().as_ref().map(ToString::to_string);
        let has_holds = self.cluster.state().level().has(Feature::BaseHolds);
        let stored =
            if has_holds && cover == Cover::All { self.pool.replicas() } else { Vec::new() };
        NodeReportV1 {
            replicas,
            pool_total: space.total,
            pool_used: pool_space(space).used_bytes,
            pool_free: space.free,
            pool_failure: failure.unwrap_or_default(),
            links: links.collect(),
            pool_path: self.config.pool.display().to_string(),
            version: self.config.version.to_owned(),
            wall_ms: self.env.wall_ms(),
            refusals: self.links.refusals().into_iter().map(|(node, why)| (node.0, why)).collect(),
            doubts: self.open_doubts(cover),
            disk_stalls: self.pool.is_stalled(),
            not_created: self
                .not_created
                .borrow()
                .iter()
                .map(|(id, failure)| (id.0, failure.1.clone()))
                .collect(),
            erasure: self.pool.erasure().map(|erasure| ErasureV1 {
                left_bytes: erasure.left_bytes,
                obstacle: erasure.obstacle.map_or_default(|obstacle| obstacle.to_string()),
            }),
            is_stand_in: self.links.identity().is_stand_in,
            meets_other_cluster: self.links.meets_other_creation(),
            leaders: (cover == Cover::NODE).then(|| self.led_volumes()),
            not_accepted: self.not_accepted().unwrap_or_default(),
            kept_keys: keys::kept(&stored),
            stray_clones: bases::stray_clones(self, &stored),
            unloaded: self.unloaded(cover),
            awaited_survivors: self
                .awaited_survivors(cover)
                .into_iter()
                .map(|(id, node)| (id.0, node.0))
                .collect(),
            ..NodeReportV1::default()
        }
    }

    /// The groups whose replicas here wait for a page of their maps.
    pub(crate) fn unloaded(&self, cover: Cover) -> Vec<u64> {
        let listed = match cover {
            Cover::All => self.pool.replicas(),
            Cover::Group(id) => {
                let state = self.cluster.state();
                state.replicas_of(id).filter_map(|replica| self.pool.replica(replica.id)).collect()
            }
        };
        let waits = |replica: &&Replica| UnloadedMap::of(replica).is_some();
        listed.iter().filter(waits).map(|replica| replica.group_id().0).collect()
    }

    fn replica_reports(&self, cover: Cover) -> Vec<ReplicaReportV1> {
        let volume_groups = match cover {
            Cover::All => self.volume_groups(),
            Cover::Group(id) => Vec::from_iter(self.volume_group(id)),
        };
        let of = |group: &Group| {
            let mut report = replica(group);
            report.alone = report.role() == Role::Leader && !self.is_followed(group);
            report
        };
        let mut replicas: Vec<_> = self.cluster.group().map(of).into_iter().collect();
        for member in &volume_groups {
            let mut report = of(member.group());
            let state = member.state();
            report.writer_node = state.writer().map_or(0, |writer| writer.node.0);
            report.size = state.size();
            report.rewrite = member.progress().map(rewrite_report);
            report.key = keys::report(self, member);
            let waits = self.space.table.waits(member.group_id(), self.env.now());
            report.waits_ms = waits.as_millis() as u64;
            let writer = |writer: Writer| WriterV1 {
                node: writer.node.0,
                epoch: Epoch::encode(writer.epoch),
            };
            report.writers = state.writers().map(writer).collect();
            replicas.push(report);
        }
        replicas
    }

    /// Every list of the nodes has this count, and the CSI driver lists them for every volume that
    /// it creates. So with many groups, a count is reused for a while.
    fn led_volumes(&self) -> u64 {
        let (now, groups) = (self.env.now(), self.volume_groups.borrow().len());
        let age_max = COUNT_AGE_PER_GROUP * groups.max(1000) as u32;
        let known = self.led.get().filter(|led| groups > MANY_GROUPS && now.since(led.0) < age_max);
        let (at, count) = known.unwrap_or_else(|| (now, self.count_led_volumes()));
        self.led.set(Some((at, count)));
        count
    }

    /// Sleeping groups are not asked one by one, unless a link is down.
    fn count_led_volumes(&self) -> u64 {
        let are_linked = self.partners().into_iter().all(|place| self.links.is_up(place));
        let is_led = |group: &Group| match group.is_asleep() {
            true if are_linked => group.sleeps_as_leader(),
            _ => self.is_followed(group),
        };
        self.volume_groups.borrow().values().filter(|member| is_led(member.group())).count() as u64
    }

    /// Whether this node's replica leads as far as hosts are concerned.
    pub(crate) fn is_followed(&self, group: &Group) -> bool {
        group.is_followed(|place| self.links.is_up(place))
    }

    /// The reports of the shards that answer, with `own` for this one.
    pub(crate) async fn all_reports(
        &self,
        cover: Cover,
        own: NodeReportV1,
    ) -> BTreeMap<NodeShard, NodeReportV1> {
        let others = surveyed(self, cover).into_iter().filter(|&place| place != self.place());
        let asks = others.map(async |place| Some((place, self.report_of(place, cover).await?)));
        join_all(asks).await.into_iter().flatten().chain([(self.place(), own)]).collect()
    }

    /// The reports of a group's members that answer, each with its shard.
    pub(crate) async fn member_reports(&self, group_id: GroupId) -> MemberReports {
        let cover = Cover::Group(group_id);
        let reports = self.all_reports(cover, self.report(cover)).await.into_iter();
        let all = reports
            .flat_map(|(place, node)| node.replicas.into_iter().map(move |report| (place, report)));
        MemberReports(all.filter(|(_, report)| report.group_id == group_id.0).collect())
    }

    /// The report of another shard, if it answers. Shard 0 asks through shard 0 of the other node,
    /// unless it has a link to `place` anyway.
    pub(crate) async fn report_of(&self, place: NodeShard, cover: Cover) -> Option<NodeReportV1> {
        let only_group = if let Cover::Group(id) = cover { Some(id.0) } else { None };
        let mut ask = ReportAskV1 { only_group, shard: None };
        if place.node == self.config.node {
            return self.links.ask_sibling((place.shard, GroupId(0)), &ask, REPORT_MAX).await;
        }
        let is_direct = self.shard != ShardId(0) || self.links.peer(place).is_some();
        let way = if is_direct { place } else { place.node.first_shard() };
        ask.shard = (way != place).then_some(place.shard.0);
        self.links.ask(Callee::shard(way), &ask, REPORT_MAX).await.ok()
    }
}

fn replica(group: &Group) -> ReplicaReportV1 {
    let caught_up = group.caught_up().into_iter().map(|member| member.0).collect();
    let metrics = group.raft().metrics();
    let metrics = metrics.borrow_watched();
    let role = match metrics.state {
        ServerState::Leader => Role::Leader,
        ServerState::Follower => Role::Follower,
        ServerState::Candidate => Role::Candidate,
        ServerState::Learner => Role::Learner,
        ServerState::Shutdown => Role::Stopped,
    };
    let matched: BTreeMap<u64, u64> = metrics
        .replication
        .iter()
        .flatten()
        .map(|(&id, matched)| (id, matched.map_or(0, |id| id.index)))
        .collect();
    let store = group.replica();
    let applied_index = metrics.last_applied.map_or(0, |id| id.index);
    ReplicaReportV1 {
        group_id: store.group_id().0,
        replica: store.id().0,
        role_name: role.name().to_owned(),
        term: metrics.current_term,
        last_index: metrics.last_log_index.unwrap_or(0),
        purged_index: metrics.purged.map_or(0, |id| id.index),
        applied_index,
        retained_bytes: store.retained_bytes(),
        suspect: !group.is_whole(),
        outvoted: store.is_outvoted(),
        matched,
        voters: voters_in_force(&metrics.membership_config, applied_index),
        caught_up,
        reports_caught_up: true,
        asleep: group.is_asleep(),
        used_bytes: Some(store.used_bytes()),
        cramped: store.lacks_space_for_resync(),
        map_lost: store.lost().is_some(),
        history_bytes: store.history_bytes(),
        base_missing: !store.has_base(),
        diverged: store.has_diverged(),
        ..ReplicaReportV1::default()
    }
}

/// The voters that count under every possible leader. A membership change takes effect on a member
/// as soon as it is in its log, and a member without it may be elected until a majority has it.
fn voters_in_force(members: &StoredMembership, applied_index: u64) -> Vec<u64> {
    let configs = members.membership().get_joint_config();
    let applied = members.log_id().is_none_or(|id| id.index <= applied_index);
    let Some((last, before)) = configs.split_last() else { return Vec::new() };
    if before.is_empty() && !applied {
        return Vec::new();
    }
    last.iter().filter(|id| before.iter().all(|config| config.contains(id))).copied().collect()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cover {
    /// The time of such a report grows with the number of replicas.
    All,
    Group(GroupId),
}

impl Cover {
    /// No volume, but the number of those that the shard leads.
    pub const NODE: Self = Self::Group(GroupId::CLUSTER);

    pub(super) fn has(self, group_id: GroupId) -> bool {
        self == Self::All || self == Self::Group(group_id)
    }
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct ReportAskV1 {
    /// The one group whose replica is wanted; none = all.
    #[prost(uint64, optional, tag = "1")]
    only_group: Option<u64>,
    /// Another shard of the receiver's node, which is to be asked in its place.
    #[prost(uint32, optional, tag = "2")]
    pub(crate) shard: Option<u32>,
}

impl ReportAskV1 {
    pub(crate) fn cover(self) -> Cover {
        self.only_group.map_or(Cover::All, |id| Cover::Group(GroupId(id)))
    }
}

fn rewrite_report(progress: Progress) -> RewriteReportV1 {
    RewriteReportV1 {
        number: progress.number,
        percent: (progress.windows_done * 100).checked_div(progress.windows).unwrap_or(0).min(100)
            as u32,
        written_bytes: progress.written_bytes,
        damaged_offset: progress.damaged.map(|block| block * BLOCK_SIZE_U64),
        waits_for_space: progress.waits_for_space,
    }
}

pub(crate) struct MemberReports(Vec<(NodeShard, ReplicaReportV1)>);

impl MemberReports {
    pub(crate) fn all(&self) -> impl Iterator<Item = &ReplicaReportV1> {
        self.0.iter().map(|(_, report)| report)
    }

    /// The leader of the highest term.
    pub(crate) fn leader(&self) -> Option<&(NodeShard, ReplicaReportV1)> {
        let leaders = self.0.iter().filter(|(_, report)| report.role() == Role::Leader);
        leaders.max_by_key(|(_, report)| report.term)
    }
}

/// Shard 0 asks all pools of the cluster, and any other shard those that it shares a volume with.
fn surveyed(groups: &Groups, cover: Cover) -> BTreeSet<NodeShard> {
    let (state, mut places) = (groups.cluster.state(), groups.partners());
    if groups.shard == ShardId(0) {
        places.extend(groups.cluster.members().ids().map(NodeId::first_shard));
        let pools = state.pools().filter(|pool| pool.state != PoolState::Lost);
        places.extend(pools.map(|pool| pool.place()));
    } else if let Cover::Group(group_id) = cover {
        places.extend(groups.recorded_places(group_id));
    }
    places
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use ballast_block::NodeId;
    use ballast_raft_store::types::{Member, Membership, log_id};

    use super::*;

    fn in_force(configs: &[&[u64]], index: u64, applied: u64) -> Vec<u64> {
        let nodes = configs.iter().copied().flatten();
        let nodes: BTreeMap<_, _> = nodes.map(|&id| (id, Member::on(NodeId(1)))).collect();
        let configs: Vec<BTreeSet<u64>> =
            configs.iter().map(|config| config.iter().copied().collect()).collect();
        let members = Membership::new(configs, nodes).unwrap();
        voters_in_force(&StoredMembership::new(Some(log_id(1, index)), members), applied)
    }

    #[test]
    fn reported_space_excludes_reserves_and_dead_blocks() {
        let space = Space { total: 100, capacity: 70, used: 90, live: 30, free: 40 };
        assert_eq!(pool_space(space), PoolSpace { capacity_bytes: 70, used_bytes: 30 });
        // Writes admitted while the pool filled up may exceed its capacity.
        let full = Space { live: 72, free: 0, ..space };
        assert_eq!(pool_space(full).free_bytes(), 0);
    }

    #[test]
    fn a_learner_being_promoted_does_not_count_as_a_voter_yet() {
        assert_eq!(in_force(&[&[1, 2, 3]], 5, 9), [1, 2, 3]);
        assert_eq!(in_force(&[&[1, 2, 3], &[1, 3, 4]], 10, 9), [1, 3], "begun");
        assert_eq!(in_force(&[&[1, 2, 3], &[1, 3, 4]], 10, 10), [1, 3], "half-way");
        assert_eq!(in_force(&[&[1, 3, 4]], 11, 10), [0; 0], "its end is not everywhere yet");
        assert_eq!(in_force(&[&[1, 3, 4]], 11, 11), [1, 3, 4]);
    }
}
