//! Ends maintenance without being asked: when its node is back in sync, or its time is over.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ballast_block::NodeId;
use ballast_cluster::ClusterState;
use ballast_cluster::nodes::Maintenance;
use ballast_cluster::stops::StopCommand;
use ballast_env::clock::Instant;

use super::Upkeep;

const ROUND: Duration = Duration::from_secs(1);

impl Upkeep {
    pub(crate) async fn run_maintenance(self: Rc<Self>) {
        let mut grants = Grants::default();
        loop {
            self.env.sleep(ROUND).await;
            let expiry = grants.expiry(&self.cluster.state(), self.env.now());
            let due = match self.own_return() {
                Some(returned) if self.check_caught_up().await.is_ok() => Some(returned),
                _ => expiry.filter(|_| self.leads_cluster()),
            };
            if let Some(command) = due {
                self.cluster.try_propose(command).await;
            }
        }
    }

    /// What to report once this shard has caught up, if it has restarted in maintenance.
    fn own_return(&self) -> Option<StopCommand> {
        let (state, own) = (self.cluster.state(), self.links.identity());
        let granted = state.node(own.node)?.maintenance.as_ref()?.awaited.get(&self.shard)?;
        let returned = StopCommand::Returned { pool: own.pool, incarnation: own.incarnation };
        (*granted != own.incarnation).then_some(returned)
    }
}

/// When this shard first saw each grant, by node and `until_ms`. Wall clocks may differ, so every
/// node counts for itself, and a new leader of the cluster group need not begin again.
#[derive(Default)]
struct Grants(BTreeMap<(NodeId, u64), Instant>);

impl Grants {
    /// Notes the grants in `state`, and returns the end of one whose time is over.
    fn expiry(&mut self, state: &ClusterState, now: Instant) -> Option<StopCommand> {
        let (known, mut end) = (std::mem::take(&mut self.0), None);
        for node in state.nodes() {
            let Some(Maintenance { until_ms, lasts_ms, .. }) = node.maintenance else { continue };
            let seen_at = known.get(&(node.id, until_ms)).copied().unwrap_or(now);
            self.0.insert((node.id, until_ms), seen_at);
            if now.since(seen_at) >= Duration::from_millis(lasts_ms) {
                end = Some(StopCommand::End { node: node.id, until_ms });
            }
        }
        end
    }
}
