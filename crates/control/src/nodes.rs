//! Nodes: the creation of the cluster, lists, cordons, maintenance, removal, accepted losses, and
//! the feature level that all of them share.

use std::collections::BTreeSet;
use std::time::Duration;

use ballast_api::{rpc, v1 as api};
use ballast_block::{GroupId, NodeId};
use ballast_cluster::health::{AbandonError, Observation, Shortfall};
use ballast_cluster::nodes::{self, Duty, RosterCommand};
use ballast_cluster::security::{Distrust, SecurityError, identity_of_node};
use ballast_cluster::stops::{self, StopCommand};
use ballast_cluster::volumes::handle;
use ballast_cluster::{Code, Coded, Node, NodeState, Pool, PoolState};
use ballast_node::groups::{Cover, NodeReportV1, ReplicaReportV1};
use ballast_secure::Role;

use crate::control::{Control, find_node};
use crate::error::{LookupError, Result, invalid, shortened};
use crate::report::{StatusReport, count};
use crate::server::{
    ADMINS, ALL_BUT_WORKERS, Audit, CONTROLLERS, Call, Context, Handler, Needs, ProcessHandler,
    READERS, Route, Routed,
};
use crate::status::removal_waits_for;

/// How long a removal is waited for. With all nodes up it takes a few rounds of the leader.
const REMOVAL_MAX: Duration = Duration::from_secs(10);

/// Longest maintenance, in seconds. Nothing of the node is repaired meanwhile, and no alert fires.
const MAINTENANCE_SECONDS_MAX: u32 = 24 * 3600;

#[derive(Debug, thiserror::Error, Coded)]
#[code(FailedPrecondition)]
pub enum NodeCallError {
    #[error("{0}")]
    ClusterNotCreated(String),
    #[code(by = shortfall_code)]
    #[error(
        "cannot start maintenance: {0}. See `ballastctl node ok-to-stop`, or accept the outage \
         with --force"
    )]
    NodeNeeded(Shortfall),
}

/// A shortfall that ends by itself is worth asking again.
fn shortfall_code(error: &NodeCallError) -> Code {
    match error {
        NodeCallError::NodeNeeded(shortfall) if !shortfall.lasts() => Code::Aborted,
        _ => Code::FailedPrecondition,
    }
}

impl Routed for rpc::CreateCluster {
    const ROUTE: Route = Route::in_process::<Self>(Some(CONTROLLERS));
}

impl ProcessHandler for rpc::CreateCluster {
    const AUDITED_AS: Option<&'static str> = Some("create cluster");

    async fn run(call: Call) -> Result<Self::Response> {
        let is_new = call
            .server
            .process()
            .create_cluster()
            .await
            .map_err(NodeCallError::ClusterNotCreated)?;
        call.audit.set_changed(is_new);
        Ok(api::CreateClusterResponse { existed: !is_new })
    }
}

impl Handler for rpc::ListNodes {
    const ROLES: &[Role] = ALL_BUT_WORKERS;
    const NEEDS: Needs = Needs::Accepted;

    async fn run(cx: &Context, _: Self::Request) -> Result<Self::Response> {
        let report = cx.report(Cover::NODE).await;
        let list = move || report.state.nodes().map(|node| report.node(node)).collect();
        Ok(api::ListNodesResponse { nodes: cx.compute(list).await? })
    }
}

impl Handler for rpc::GetNode {
    const ROLES: &[Role] = READERS;
    const NEEDS: Needs = Needs::Accepted;

    async fn run(cx: &Context, request: Self::Request) -> Result<Self::Response> {
        let show = move |report: StatusReport| {
            let id = find_node(&report.state, &request.node)?;
            let node = report.state.node(id).map(|node| report.node(node));
            Ok(api::GetNodeResponse { node, pools: report.pools(Some(id)) })
        };
        cx.study(show).await?
    }
}

impl Handler for rpc::CordonNode {
    const ROLES: &[Role] = ADMINS;

    fn audit(request: &Self::Request) -> Option<Audit> {
        Audit::event(if request.cordoned { "cordon node" } else { "uncordon node" }, &request.node)
    }

    async fn run(cx: &Context, request: Self::Request) -> Result<Self::Response> {
        let node = cx.current_node(&request.node).await?;
        cx.decide(RosterCommand::Cordon { node, on: request.cordoned }).await?;
        Ok(api::CordonNodeResponse {})
    }
}

impl Handler for rpc::DrainNode {
    const ROLES: &[Role] = ADMINS;

    fn audit(request: &Self::Request) -> Option<Audit> {
        Audit::event("drain node", &request.node)
    }

    async fn run(cx: &Context, request: Self::Request) -> Result<Self::Response> {
        cx.decide(RosterCommand::Drain(cx.current_node(&request.node).await?)).await?;
        Ok(api::DrainNodeResponse {})
    }
}

impl Handler for rpc::RemoveNode {
    const ROLES: &[Role] = ADMINS;

    fn audit(request: &Self::Request) -> Option<Audit> {
        Audit::event(if request.dead { "remove dead node" } else { "remove node" }, &request.node)
    }

    async fn run(cx: &Context, request: Self::Request) -> Result<Self::Response> {
        let id = cx.current_node(&request.node).await?;
        // In the second after the node has died, a group has yet to find its leader.
        let is_electing = |report: &StatusReport| {
            matches!(report.check_is_dead(id), Err(AbandonError::SyncNotKnown { .. }))
        };
        let dead = if request.dead { Some(cx.report_after(is_electing).await?.seen) } else { None };
        let is_removed = cx.remove_node(id, dead.as_ref(), cx.patience(REMOVAL_MAX)).await?;
        let waits_for = if is_removed { String::new() } else { removal_waits_for(&cx.state(), id) };
        Ok(api::RemoveNodeResponse { waits_for })
    }
}

impl Handler for rpc::CheckStop {
    const ROLES: &[Role] = READERS;
    const NEEDS: Needs = Needs::Accepted;

    async fn run(cx: &Context, request: Self::Request) -> Result<Self::Response> {
        let (report, nodes) = observe_nodes(cx, &request.nodes).await?;
        let check = move || api::CheckStopResponse {
            in_the_way: report.shortfalls(&nodes).iter().map(ToString::to_string).collect(),
            leaders: count(report.leads_to_hand_over(&nodes)),
        };
        cx.compute(check).await
    }
}

impl Handler for rpc::SetMaintenance {
    const ROLES: &[Role] = ADMINS;
    const NEEDS: Needs = Needs::Accepted;

    fn audit(request: &Self::Request) -> Option<Audit> {
        let action = match request {
            api::SetMaintenanceRequest { seconds: 0, .. } => "end maintenance",
            api::SetMaintenanceRequest { force: true, .. } => "begin maintenance by force",
            _ => "begin maintenance",
        };
        Audit::event(action, request.nodes.join(", "))
    }

    async fn run(cx: &Context, request: Self::Request) -> Result<Self::Response> {
        if request.seconds > MAINTENANCE_SECONDS_MAX {
            return Err(invalid(
                "maintenance can last one day at most: renew it before it ends, or drain the node",
            ));
        }
        let (report, nodes) = observe_nodes(cx, &request.nodes).await?;
        if request.seconds > 0 {
            let lasts = Duration::from_secs(request.seconds.into());
            cx.begin_maintenance(&report, nodes, lasts, request.force).await?;
        } else {
            for node in nodes {
                cx.end_maintenance(node).await?;
            }
        }
        Ok(api::SetMaintenanceResponse {})
    }
}

/// A report with the cluster's newest state, and the nodes of these names.
async fn observe_nodes(cx: &Context, names: &[String]) -> Result<(StatusReport, BTreeSet<NodeId>)> {
    if names.is_empty() {
        return Err(invalid("no node was specified: see `ballastctl node list`"));
    }
    cx.read_barrier().await?;
    let report = cx.report(Cover::All).await;
    let nodes = names.iter().map(|name| find_node(&report.state, name)).collect::<Result<_>>()?;
    Ok((report, nodes))
}

impl Handler for rpc::AcceptLoss {
    const ROLES: &[Role] = ADMINS;

    /// The node itself records the event, as soon as the cluster group has a quorum.
    fn audit(request: &Self::Request) -> Option<Audit> {
        Some(Audit::change("accept loss", &request.node)?.because(&shortened(&request.reason)))
    }

    async fn run(cx: &Context, request: Self::Request) -> Result<Self::Response> {
        if request.reason.trim().is_empty() {
            return Err(invalid("accepting data loss requires a reason; nothing was dropped"));
        }
        let seen = cx.observe(Cover::All).await;
        let node = find_node(&seen.state, &request.node)?;
        let groups = cx.admin.accept_loss(&seen, node, &shortened(&request.reason)).await?;
        let is_of_map =
            |id: &GroupId| seen.unloaded().any(|(at, group)| (at.node, group) == (node, *id));
        let names = |of_maps: bool| {
            let ids = groups.iter().filter(|id| is_of_map(id) == of_maps);
            ids.filter_map(|&id| seen.state.volume_of_group(id)).map(handle).collect()
        };
        let cluster_group = groups.contains(&GroupId::CLUSTER);
        let response =
            api::AcceptLossResponse { volumes: names(false), cluster_group, maps: names(true) };
        cx.audit.set_changed(response != Default::default());
        Ok(response)
    }
}

impl Handler for rpc::ClusterLevel {
    const ROLES: &[Role] = ALL_BUT_WORKERS;
    const NEEDS: Needs = Needs::Serving;

    fn admin_only(request: &Self::Request) -> Option<&'static str> {
        request.raise.then_some("raise the level")
    }

    fn audit(api::ClusterLevelRequest { raise, without }: &Self::Request) -> Option<Audit> {
        let subject = if without.is_empty() {
            String::new()
        } else {
            format!("without {}", without.join(", "))
        };
        Audit::event("raise feature level", subject).filter(|_| *raise)
    }

    async fn run(cx: &Context, request: Self::Request) -> Result<Self::Response> {
        if request.raise {
            let find = |name: &String| {
                let state = cx.state();
                find_node(&state, name).map_err(|_| {
                    // Lists the nodes, because `node list` is refused during a migration.
                    let known = Vec::from_iter(state.nodes().map(|node| node.name.as_str()));
                    let hint = format!("the nodes are {}", known.join(", "));
                    LookupError::NodeNotFound { name: name.clone(), hint }
                })
            };
            let without = request.without.iter().map(find).collect::<Result<_, _>>()?;
            cx.admin.raise_level(&without).await?;
        }
        let now = cx.admin.level().await;
        Ok(api::ClusterLevelResponse {
            level: now.level.0,
            next: now.next.map_or(0, |next| next.0),
            in_the_way: now.in_the_way.iter().map(ToString::to_string).collect(),
        })
    }
}

impl Control {
    /// The node that has this name or number now; by its number, also one that was removed.
    pub(crate) async fn current_node(&self, name: &str) -> Result<NodeId> {
        // A name passes to a new node when its machine joins again.
        self.read_barrier().await?;
        let state = self.state();
        let by_number = name.parse().ok().map(NodeId);
        let by_number =
            by_number.filter(|&id| state.node(id).is_some() || nodes::is_removed(&state, id));
        by_number.map_or_else(|| find_node(&state, name), Ok)
    }

    /// Lets nodes stop, for `lasts` at most. Without `force`, every group must keep a majority in
    /// sync by `seen`, which has the reports of all shards.
    pub async fn begin_maintenance(
        &self,
        seen: &Observation,
        nodes: BTreeSet<NodeId>,
        lasts: Duration,
        force: bool,
    ) -> Result<()> {
        stops::check_domain(&seen.state, &nodes)?;
        let needing = seen.shortfalls(&nodes);
        if let Some(worst) =
            needing.iter().min_by_key(|shortfall| !shortfall.lasts()).filter(|_| !force)
        {
            return Err(NodeCallError::NodeNeeded(worst.clone()).into());
        }
        let lasts_ms = lasts.as_millis() as u64;
        let until_ms = self.env.wall_ms().saturating_add(lasts_ms);
        let seen_revision = seen.state.revision();
        self.decide(StopCommand::Grant { nodes, seen_revision, until_ms, lasts_ms }).await
    }

    /// Ends a node's maintenance, if this node knows of one.
    async fn end_maintenance(&self, node: NodeId) -> Result<()> {
        let granted = self.state().node(node).and_then(|node| node.maintenance.clone());
        let Some(until_ms) = granted.map(|maintenance| maintenance.until_ms) else { return Ok(()) };
        self.decide(StopCommand::End { node, until_ms }).await
    }

    /// Begins to remove a node, and returns whether that has ended within `patience`. It must have
    /// no replicas, unless it is `dead` by that observation: then its pools are abandoned.
    pub async fn remove_node(
        &self,
        node: NodeId,
        dead: Option<&Observation>,
        patience: Duration,
    ) -> Result<bool> {
        if let Some(seen) = dead {
            seen.check_is_dead(node)?;
        }
        let can_be_voided =
            |node: &Node| self.state().security().can_revoke(&identity_of_node(&node.name));
        if self.config.security.certificates().is_some()
            && !self.state().node(node).is_none_or(can_be_voided)
        {
            return Err(SecurityError::TooManyRevocations.into());
        }
        let is_absent = dead.is_some() || self.absent().contains(&node);
        self.decide(RosterCommand::Leave { node, dead: dead.is_some() }).await?;
        if is_absent {
            self.distrust_own_cas(Distrust::LeftBehind).await?;
        }
        let is_removed = self.until(patience, |state| nodes::is_removed(state, node));
        // This node may hear of its own removal only by being refused.
        let mut stopping = self.stopping.subscribe();
        tokio::select! {
            biased;
            is_removed = is_removed => Ok(is_removed),
            _ = stopping.wait_for(|&is_stopping| is_stopping) => Ok(node == self.config.node && self.admin.refused().is_some()),
        }
    }
}

impl StatusReport {
    pub(crate) fn node(&self, node: &Node) -> api::Node {
        let state = match node.state {
            NodeState::Registered => api::NodeState::Registered,
            NodeState::Active => api::NodeState::Active,
        };
        let own = self.node_report(node.id);
        let liveness = match own {
            Some(_) => api::NodeLiveness::Up,
            None => api::NodeLiveness::Down,
        };
        let leads = |report: &ReplicaReportV1| report.group_id != 0 && report.is_followed();
        let led = |report: &NodeReportV1| match report.leaders {
            Some(leaders) => leaders as usize,
            None => report.replicas.iter().filter(|replica| leads(replica)).count(),
        };
        let leaders = self.reports_of(node.id).map(led).sum();
        let works = |pool: &&Pool| self.pool_state(pool) == PoolState::Ok;
        let working = self.state.pools_on(node.id).filter(works);
        let (capacity, used) = working.fold((0, 0), |(capacity, used), pool| {
            (capacity + pool.space.capacity_bytes, used + self.used_bytes(pool))
        });
        let pools = self.state.pools_on(node.id).filter(|pool| !pool.is_lost());
        let pools = pools.filter(|pool| !self.is_taken_out(pool));
        let nbd = own.into_iter().flat_map(|report| &report.nbd_addresses);
        api::Node {
            id: node.id.0,
            name: node.name.clone(),
            peer_address: node.peer_address.clone(),
            labels: node.labels.clone().into_iter().collect(),
            state: state.into(),
            liveness: liveness.into(),
            pools: count(pools.count()),
            replicas: count(
                self.state.pools_on(node.id).map(|pool| self.state.replica_count_of(pool.id)).sum(),
            ),
            leaders: count(leaders),
            capacity_bytes: capacity,
            used_bytes: used,
            learner: !node.votes,
            cordoned: matches!(node.duty, Duty::Cordoned | Duty::Draining),
            draining: node.duty == Duty::Draining,
            leaving: node.duty == Duty::Leaving,
            maintenance_until_ms: node.maintenance.as_ref().map(|maintenance| maintenance.until_ms),
            version: own.map_or_default(|report| report.version.clone()),
            nbd_addresses: nbd.filter(|address| !address.starts_with("unix:")).cloned().collect(),
            nvme_address: own.map_or_default(|report| report.nvme_address.clone()),
        }
    }
}
