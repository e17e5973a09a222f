//! Collects the reports of other shards.
//!
//! Shard 0 asks all pools of the cluster, each through shard 0 of its node unless it has a link to
//! it anyway. Any other shard asks those that it shares a volume with.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ballast_block::{GroupId, NodeId, NodeShard, ShardId};
use ballast_cluster::PoolState;
use ballast_cluster::health::NodeReportV1;
use futures_util::future::join_all;

use super::report_messages::{Cover, ReportAskV1};
use super::{Groups, linking};
use crate::peers::calls::Callee;

/// Longest wait for a peer's report: an administrator waits for it.
const REPORT_MAX: Duration = Duration::from_secs(1);

/// The reports of the shards that answer, with `own` for this one.
pub(crate) async fn all_reports(
    groups: &Groups,
    cover: Cover,
    own: NodeReportV1,
) -> BTreeMap<NodeShard, NodeReportV1> {
    let others = surveyed(groups, cover).into_iter().filter(|&it| it != groups.place());
    let asks = others.map(async |place| Some((place, report_of(groups, place, cover).await?)));
    join_all(asks).await.into_iter().flatten().chain([(groups.place(), own)]).collect()
}

fn surveyed(groups: &Groups, cover: Cover) -> BTreeSet<NodeShard> {
    let (state, mut places) = (groups.cluster.state(), linking::partners(groups));
    if groups.shard == ShardId(0) {
        places.extend(groups.cluster.members().ids().map(NodeId::first_shard));
        let pools = state.pools().filter(|it| it.state != PoolState::Lost);
        places.extend(pools.map(|it| it.place()));
    } else if let Cover::Group(group_id) = cover {
        places.extend(groups.recorded_places(group_id));
    }
    places
}

/// The report of another shard, if it answers.
pub(crate) async fn report_of(
    groups: &Groups,
    place: NodeShard,
    cover: Cover,
) -> Option<NodeReportV1> {
    let mut ask = ReportAskV1::from(cover);
    if place.node == groups.config.node {
        return groups.links.ask_sibling((place.shard, GroupId(0)), &ask, REPORT_MAX).await;
    }
    let is_direct = groups.shard != ShardId(0) || groups.links.peer(place).is_some();
    let way = if is_direct { place } else { place.node.first_shard() };
    ask.shard = (way != place).then_some(place.shard.0);
    groups.links.ask(Callee::shard(way), &ask, REPORT_MAX).await.ok()
}
