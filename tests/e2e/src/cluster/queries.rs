//! What a test asks of a running cluster: the admin API, metrics and `ballastctl`.

use std::time::Duration;

use ballast_api::v1 as api;

use super::{Cluster, READY};
use crate::{http, process, scratch, wait};

impl Cluster {
    /// Calls a node's admin API. Returns `None` if the node is unreachable.
    pub fn ask<T>(
        &self,
        id: u32,
        call: impl AsyncFnOnce(&mut api::admin_client::AdminClient<tonic::transport::Channel>) -> T,
    ) -> Option<T> {
        let node = self.nodes().into_iter().find(|node| node.id == id)?;
        if !process::is_alive(node.pid) {
            return None;
        }
        let address = tonic::transport::Endpoint::from_shared(node.grpc).ok()?;
        let address = address.timeout(Duration::from_secs(5));
        self.runtime.block_on(async {
            let channel = address.connect().await.ok()?;
            Some(call(&mut api::admin_client::AdminClient::new(channel)).await)
        })
    }

    /// Whether a node says that it is ready.
    pub fn is_ready(&self, id: u32) -> bool {
        let answer = self.ask(id, async |client| client.health(api::HealthRequest {}).await);
        matches!(answer, Some(Ok(health)) if health.get_ref().ready)
    }

    /// The replicas of a volume, as the first node that answers sees them.
    pub fn replicas(&self, volume: &str) -> Vec<api::Replica> {
        self.replicas_seen(volume).unwrap_or_default()
    }

    fn replicas_seen(&self, volume: &str) -> Option<Vec<api::Replica>> {
        let request = || api::ListReplicasRequest { volume: volume.into(), node: String::new() };
        self.nodes().iter().find_map(|node| {
            let answer = self.ask(node.id, async |client| client.list_replicas(request()).await);
            Some(answer?.ok()?.into_inner().replicas)
        })
    }

    /// The node that leads a volume.
    ///
    /// # Panics
    /// When no leader appears in time.
    #[track_caller]
    pub fn leader(&self, volume: &str) -> u32 {
        let leads = |replica: &api::Replica| {
            replica.live && replica.role == api::ReplicaRole::Leader as i32
        };
        wait::until("a leader", READY, || {
            let leaders = self.replicas(volume).into_iter().filter(leads);
            // A deposed leader still claims the role until it sees the new term.
            leaders.max_by_key(|replica| replica.term).map(|replica| replica.node)
        })
    }

    /// Moves the leader of a volume to a node.
    ///
    /// # Panics
    /// When it does not go there.
    #[track_caller]
    pub fn move_leader(&self, volume: &str, node: u32) {
        wait::until_true(&format!("the leader on node {node}"), READY, || {
            let request = || api::MoveLeaderRequest {
                volume: volume.into(),
                node: node.to_string(),
                stay: false,
            };
            let moved = self.ask(node, async |client| client.move_leader(request()).await);
            matches!(moved, Some(Ok(answer)) if answer.get_ref().leader_node == node)
        });
    }

    /// Waits until a volume has a leader and every replica is live and in sync.
    ///
    /// # Panics
    /// On timeout.
    #[track_caller]
    pub fn wait_in_sync(&self, volume: &str) {
        wait::until_true(&format!("replicas of {volume} in sync"), 2 * READY, || {
            let replicas = self.replicas(volume);
            let leads = |r: &api::Replica| r.role == api::ReplicaRole::Leader as i32;
            !replicas.is_empty()
                && replicas.iter().any(leads)
                && replicas.iter().all(|replica| replica.live && replica.in_sync)
        });
    }

    /// Waits until every running node sees the volume as ready. Creation returns as soon as one
    /// node does, and the others might still refuse a client because they do not know the volume.
    ///
    /// # Panics
    /// On timeout.
    #[track_caller]
    pub fn wait_known(&self, volume: &str) {
        let is_ready =
            |it: &api::Volume| it.name == volume && it.phase == api::VolumePhase::Ready as i32;
        for node in self.nodes().iter().filter(|node| process::is_alive(node.pid)) {
            wait::until_true(&format!("node {} knows {volume}", node.id), READY, || {
                let request = api::ListVolumesRequest::default;
                let answer = self.ask(node.id, async |it| it.list_volumes(request()).await);
                matches!(answer, Some(Ok(list)) if list.get_ref().volumes.iter().any(is_ready))
            });
        }
    }

    /// Waits until node 1's status lists a reason with this code and object.
    ///
    /// # Panics
    /// On timeout.
    #[track_caller]
    pub fn wait_for_reason(&self, code: &str, object: &str) {
        let is_listed = || self.has_reason(code, object) == Some(true);
        wait::until_true(&format!("{code} of {object}"), 2 * READY, is_listed);
    }

    /// Whether node 1's status lists a reason with this code and object, if that node answers.
    pub fn has_reason(&self, code: &str, object: &str) -> Option<bool> {
        let status = self.ask(1, async |it| it.get_status(api::GetStatusRequest {}).await)?.ok()?;
        Some(status.get_ref().reasons.iter().any(|it| it.code == code && it.object == object))
    }

    /// Reads the whole of `demo` from each node's own replica and compares.
    ///
    /// # Panics
    /// When two replicas differ.
    #[track_caller]
    pub fn assert_replicas_are_equal(&self) {
        self.sum_of("demo");
    }

    /// The SHA-256 of a volume, read whole from each node's own replica, by letting each lead in
    /// turn.
    ///
    /// # Panics
    /// When two replicas differ.
    #[track_caller]
    pub fn sum_of(&self, volume: &str) -> String {
        let nodes: Vec<u32> = self.replicas(volume).iter().map(|replica| replica.node).collect();
        let mut sums = Vec::new();
        for node in nodes {
            self.wait_in_sync(volume);
            self.move_leader(volume, node);
            let read = format!("nbdcopy '{}' - | sha256sum", self.uri_of(node, volume));
            let sum = process::run("bash", &["-o", "pipefail", "-c", &read]);
            sums.push((node, sum.split(' ').next().unwrap_or_default().to_owned()));
            assert_eq!(self.leader(volume), node, "the leader moved during the comparison");
        }
        assert!(sums.array_windows().all(|[a, b]| a.1 == b.1), "replicas differ: {sums:?}");
        sums.pop().expect("a volume has a replica").1
    }

    /// The metrics page of a node.
    ///
    /// # Panics
    /// When it is not served.
    #[track_caller]
    pub fn metrics(&self, id: u32) -> String {
        let url = self.node(id).metrics;
        let (status, body) = http::get(&url).unwrap_or_else(|error| panic!("{url}: {error}"));
        assert_eq!(status, 200, "{url}: {body}");
        body
    }

    /// The metrics page of a node, if it answers.
    pub fn try_metrics(&self, id: u32) -> Option<String> {
        http::get(&self.node(id).metrics).ok().map(|(_, body)| body)
    }

    /// The sum of a metric of a node over all its labels; 0 where it has none.
    ///
    /// # Panics
    /// When the page is not served.
    #[track_caller]
    pub fn metric(&self, id: u32, name: &str) -> u64 {
        let page = self.metrics(id);
        let of = |line: &str| {
            let rest = line.strip_prefix(name)?;
            let labelled = rest.starts_with(' ') || rest.starts_with('{');
            if labelled { rest.rsplit(' ').next()?.parse::<f64>().ok() } else { None }
        };
        page.lines().filter_map(of).sum::<f64>() as u64
    }

    /// Runs `ballastctl` against a node and returns what it printed.
    ///
    /// # Panics
    /// When it fails.
    #[track_caller]
    pub fn ballastctl(&self, id: u32, arguments: &[&str]) -> String {
        let program = scratch::program("ballastctl").display().to_string();
        let grpc = self.node(id).grpc;
        process::run(&program, &[&["--endpoint", &grpc], arguments].concat())
    }
}
