//! What operators and probes watch: the status, a node's readiness, the load, and diagnostics.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use ballast_api::{rpc, v1 as api};
use ballast_block::{GroupId, NodeId, ReplicaId, ShardId};
use ballast_cluster::health::Observation;
use ballast_cluster::limits::NOTICE_NAME_BYTES_MAX;
use ballast_cluster::nodes::in_maintenance;
use ballast_cluster::notices::Notice;
use ballast_cluster::volumes::handle;
use ballast_cluster::{ClusterState, Volume, VolumePhase};
use ballast_node::admin::load::{self, BUCKET_BOUNDS_US, CommandsV1, VolumeLoadV1};
use ballast_node::groups::Cover;
use ballast_node::upkeep::NotInSync;
use ballast_secure::Role;

use crate::control::Node;
use crate::error::{Result, invalid};
use crate::report::StatusReport;
use crate::server::{
    ADMINS, ALL_BUT_WORKERS, Audit, Call, Context, Handler, Needs, Origin, ProcessHandler, READERS,
    Route, Routed, Server,
};

impl Handler for rpc::GetStatus {
    const ROLES: &[Role] = ALL_BUT_WORKERS;
    const NEEDS: Needs = Needs::Serving;

    async fn run(cx: &Context, _: Self::Request) -> Result<Self::Response> {
        let (server, host) = (cx.server.clone(), cx.origin.caller.host().map(str::to_owned));
        let status = move |mut report: StatusReport| {
            let status = server.watcher().status(&mut report);
            match host {
                Some(host) => for_host(status, &report.state, &host),
                None => status,
            }
        };
        if cx.origin.caller.host().is_some() {
            cx.check(Needs::Migrated)?;
        }
        cx.study(status).await
    }
}

/// Leaves a host the reasons that concern its volumes and their pools.
fn for_host(
    mut status: api::GetStatusResponse,
    state: &ClusterState,
    host: &str,
) -> api::GetStatusResponse {
    let mut own = BTreeSet::new();
    for volume in state.volumes().filter(|volume| volume.lease(host).is_some()) {
        own.insert(volume.name.clone());
        own.extend(state.replicas_of(volume.part.group_id).map(|replica| replica.pool.to_string()));
    }
    status.reasons.retain(|reason| own.contains(&reason.object));
    api::GetStatusResponse { notes: Vec::new(), ..status }
}

impl Handler for rpc::MuteStatus {
    const ROLES: &[Role] = ADMINS;

    fn audit(request: &Self::Request) -> Option<Audit> {
        Audit::event(if request.seconds > 0 { "mute" } else { "end mute" }, &request.code)
    }

    async fn run(
        cx: &Context,
        api::MuteStatusRequest { code, seconds }: Self::Request,
    ) -> Result<Self::Response> {
        let is_word = code.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'-');
        if !is_word || !(1..=NOTICE_NAME_BYTES_MAX).contains(&code.len()) {
            return Err(invalid(format!(
                "{code:?} is not a status code: use a REASON from `ballastctl status`, such as \
                 pool-nearly-full"
            )));
        }
        let until_ms = if seconds == 0 { 0 } else { cx.env.wall_ms() + u64::from(seconds) * 1000 };
        cx.decide(Notice::Mute { code, until_ms }).await?;
        Ok(api::MuteStatusResponse {})
    }
}

impl Handler for rpc::GetLoad {
    const ROLES: &[Role] = READERS;

    async fn run(cx: &Context, _: Self::Request) -> Result<Self::Response> {
        let (loads, state) = (load::of_cluster(&cx.admin).await, cx.state());
        let mut answer = api::GetLoadResponse {
            bucket_bounds_us: BUCKET_BOUNDS_US.to_vec(),
            ..Default::default()
        };
        for (id, load) in loads {
            match load {
                None => answer.silent_nodes.push(id.0),
                Some(load) => answer.nodes.push(api::NodeLoad {
                    node: id.0,
                    uptime_us: load.uptime_us,
                    shards: load.shards,
                    volumes: load
                        .volumes
                        .into_iter()
                        .filter_map(|load| volume_load(&state, load))
                        .collect(),
                }),
            }
        }
        Ok(answer)
    }
}

fn volume_load(state: &ClusterState, load: VolumeLoadV1) -> Option<api::VolumeLoad> {
    let volume = state.volume_of_group(GroupId(load.group_id))?;
    let commands = |CommandsV1 { bytes, buckets, .. }| api::CommandCounts { bytes, buckets };
    Some(api::VolumeLoad {
        volume: handle(volume),
        volume_id: volume.id.to_string(),
        shard: load.shard,
        reads: load.reads.map(commands),
        writes: load.writes.map(commands),
        turn_wait_us: load.turn_wait_us,
        iops_wait_us: load.iops_wait_us,
        throughput_wait_us: load.throughput_wait_us,
    })
}

impl Routed for rpc::GetDiagnostics {
    const ROUTE: Route = Route::in_process::<Self>(Some(READERS));
}

impl ProcessHandler for rpc::GetDiagnostics {
    async fn run(call: Call) -> Result<Self::Response> {
        Ok(api::GetDiagnosticsResponse { parts: call.server.process().diagnostics().await })
    }
}

/// For probes: the call needs no certificate, and tells nothing of volumes.
impl Routed for rpc::Health {
    const ROUTE: Route = Route::in_process::<Self>(None);
}

impl ProcessHandler for rpc::Health {
    async fn run(Call { server, .. }: Call) -> Result<Self::Response> {
        let (ready, (node, waits_to_join)) =
            (server.check_ready(true).await, server.process().membership());
        Ok(api::HealthResponse {
            ready: ready.is_ok(),
            reason: ready.err().unwrap_or_default(),
            node: node.0,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            waits_to_join,
        })
    }
}

/// The checks of the probes. Each error says what the node lacks.
impl Server {
    /// Checks that the node takes part in the cluster. Only shard 0 matters: the other shards start
    /// and stop independently.
    pub async fn check_ready(&self, needs_majority: bool) -> Result<(), String> {
        self.process().check_serves()?;
        let check = async move |node: Node| {
            let problem = match node.admin().refused() {
                Some(reason) => return Err(format!("the cluster rejects this node: {reason}")),
                None if let Some(waiting) = node.admin().migration() => return Err(waiting),
                None if !node.admin().is_ready() => {
                    "the cluster has not accepted this node's start yet"
                }
                None if needs_majority && !node.admin().reaches_majority() => {
                    "this node cannot reach a majority of the cluster"
                }
                None => return Ok(()),
            };
            Err(format!(
                "{problem}; check that a majority of the nodes are running and can reach each \
                 other"
            ))
        };
        self.ask(ShardId(0), check).await.map_err(|ended| ended.to_string())?
    }

    /// Checks that every replica here has been in sync and had its key since the start. Once that
    /// holds, only a stop ends it: a rollout replaces all unready pods at once.
    pub async fn check_caught_up(&self) -> Result<(), String> {
        if self.has_caught_up().load(Ordering::Relaxed) {
            return self.process().check_serves();
        }
        self.check_ready(false).await?;
        let checks = self.process().shards().into_iter().map(async |(shard, _)| {
            match self.ask(shard, async |node: Node| node.upkeep().check_caught_up().await).await {
                Ok(Ok(())) => Ok(()),
                _ if !self.is_needed(shard).await => Ok(()),
                Ok(Err(behind)) => Err(behind.to_string()),
                Err(down) => Err(down.to_string()),
            }
        });
        futures_util::future::try_join_all(checks).await?;
        self.has_caught_up().store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Whether a group counts on that shard. A dead disk whose replicas have moved blocks nothing.
    async fn is_needed(&self, shard: ShardId) -> bool {
        let has_replicas = async move |node: Node| {
            let seen = node.admin().observation();
            seen.state.pools_of(seen.own, shard).any(|pool| seen.needed_on(pool).next().is_some())
        };
        shard == ShardId(0) || self.ask(ShardId(0), has_replicas).await.unwrap_or(true)
    }

    /// Checks that the volumes can rely on their replicas here, and that the node's vote is in
    /// sync. One of the other nodes may then stop.
    pub async fn check_in_sync(&self) -> Result<(), String> {
        // That also gives hosts the time to connect their paths again.
        self.check_caught_up().await?;
        let seen =
            self.ask(ShardId(0), async |node: Node| node.admin().observe(Cover::All).await).await;
        let seen = seen.map_err(|down| down.to_string())?;
        self.compute(move || check_in_sync(&seen, seen.own)).await
    }

    /// Takes the status, so that it records when each problem began. Returns `None` while the node
    /// is starting or stopping.
    pub async fn poll_status(&self) -> Option<api::GetStatusResponse> {
        let origin = Origin::new(ballast_node::security::Caller::Local, String::new());
        self.call::<rpc::GetStatus>(origin, Default::default()).await.ok()
    }

    /// The replicas whose nodes lacked the volume's key when this node last took the status.
    pub fn replicas_without_key(&self) -> BTreeSet<ReplicaId> {
        self.watcher().replicas_without_key()
    }
}

fn check_in_sync(seen: &Observation, node: NodeId) -> Result<(), String> {
    let mut reasons = Vec::new();
    if in_maintenance(&seen.state, node) {
        reasons.push("this node is in maintenance, and may stop at any moment".to_owned());
    }
    if seen.state.node(node).is_none_or(|node| node.votes) && !seen.is_member_in_sync(node) {
        reasons
            .push("this node is not in sync with the voters: see `ballastctl status`".to_owned());
    }
    let mut ready = seen.state.volumes().filter(|volume| volume.phase == VolumePhase::Ready);
    reasons.extend(ready.find_map(|volume| why_unreliable(seen, volume, node)));
    if reasons.is_empty() { Ok(()) } else { Err(reasons.join("; ")) }
}

/// Why a volume cannot rely on its replica on `node`. A key that no node has is no reason.
fn why_unreliable(seen: &Observation, volume: &Volume, node: NodeId) -> Option<String> {
    let mut here = seen.with_joining(volume).filter(|replica| replica.node == node);
    let replica = here.find(|replica| !seen.is_reliable(volume, replica))?;
    let name = handle(volume);
    if seen.lacks_key(volume, replica) && !seen.is_key_lost(volume) {
        return Some(NotInSync::Key(name).to_string());
    }
    (!seen.is_good(replica)).then(|| {
        format!("a replica on this node is not in sync: see `ballastctl volume show {name}`")
    })
}
