//! Collects the reports of other shards.
//!
//! Shard 0 asks all pools of the cluster, each through shard 0 of its node unless it has a link to
//! it anyway. Any other shard asks those that it shares a volume with. Below feature level 6, each
//! asks the shards of its own number.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ballast_block::{Feature, GroupId, NodeId, NodeShard, ShardId};
use ballast_cluster::PoolState;
use ballast_cluster::health::NodeReportV1;
use futures_util::future::join_all;

use super::report_messages::{Cover, ReportAskV1};
use super::{Groups, linking};
use crate::peers::calls::Callee;

/// Longest wait for a peer's report: an administrator waits for it.
const REPORT_MAX: Duration = Duration::from_secs(1);

impl Groups {
    /// The reports of the shards that answer, with `own` for this one.
    pub(crate) async fn all_reports(
        &self,
        cover: Cover,
        own: NodeReportV1,
    ) -> BTreeMap<NodeShard, NodeReportV1> {
        let others = self.surveyed(cover).into_iter().filter(|&it| it != self.place());
        let asks = others.map(async |place| Some((place, self.report_of(place, cover).await?)));
        join_all(asks).await.into_iter().flatten().chain([(self.place(), own)]).collect()
    }

    fn surveyed(&self, cover: Cover) -> BTreeSet<NodeShard> {
        let (state, mut places) = (self.cluster.state(), linking::partners(self));
        if !state.level().has(Feature::AnyPool) {
            return places;
        }
        if self.shard == ShardId(0) {
            places.extend(self.cluster.members().ids().map(NodeId::first_shard));
            let pools = state.pools().filter(|it| it.state != PoolState::Lost);
            places.extend(pools.map(|it| it.place()));
        } else if let Cover::Group(group_id) = cover {
            places.extend(self.recorded_places(group_id));
        }
        places
    }

    /// The report of another shard, if it answers.
    pub(crate) async fn report_of(&self, place: NodeShard, cover: Cover) -> Option<NodeReportV1> {
        let mut ask = ReportAskV1::from(cover);
        if place.node == self.config.node {
            return self.links.ask_sibling((place.shard, GroupId(0)), &ask, REPORT_MAX).await;
        }
        let is_direct = self.shard != ShardId(0) || self.links.peer(place).is_some();
        let way = if is_direct { place } else { place.node.first_shard() };
        ask.shard = (way != place).then_some(place.shard.0);
        self.links.ask(Callee::shard(way), &ask, REPORT_MAX).await.ok()
    }
}
