//! Runs a `ballastd dev` cluster, controls its nodes, and queries them.
//!
//! Uses only public interfaces: the command line, `dev.json`, the admin API and metrics.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ballast_api::v1 as api;
use nix::sys::signal::Signal;
use serde_json::Value;

use crate::network::Island;
use crate::process::{self, Running};
use crate::scratch::{self, Scratch};
use crate::{http, ports, wait};

/// Seconds within which nodes and volumes must be ready.
const READY: u64 = 60;
pub const MIB: u64 = 1 << 20;

/// Just enough for most tests, because pools are allocated in full.
const POOL_SIZE: &str = "512MiB";

#[derive(Debug, Clone)]
pub struct Options {
    pub nodes: u32,
    /// Size of the volume `demo`, in MiB.
    pub volume_mib: u64,
    /// Extra arguments for `ballastd dev`.
    pub more: Vec<String>,
    /// Whether `ballastd dev` starts its backup worker.
    pub has_worker: bool,
}

impl Default for Options {
    fn default() -> Options {
        Options { nodes: 3, volume_mib: 128, more: Vec::new(), has_worker: false }
    }
}

impl Options {
    /// Three nodes with a volume `demo` of this size.
    pub fn volume(volume_mib: u64) -> Options {
        Options { volume_mib, ..Options::default() }
    }

    /// With pools for a test that stores hundreds of MiB, or measures and must not meet a pool that
    /// is short of space.
    #[must_use]
    pub fn large_pools(mut self) -> Options {
        self.more.extend(["--pool-size", "1536MiB"].map(str::to_owned));
        self
    }
}

/// One node, as `dev.json` describes it.
#[derive(Debug, Clone)]
pub struct Node {
    pub id: u32,
    pub pid: u32,
    /// `nbd://HOST:PORT`, to be followed by the name of a volume.
    pub nbd: String,
    /// `HOST:PORT` for NVMe/TCP; empty in a cluster that an older version made.
    pub nvme: String,
    /// Address of the administration interface.
    pub grpc: String,
    pub metrics: String,
}

/// A development cluster with the volume `demo`.
pub struct Cluster {
    /// The folder that the cluster and the test share.
    pub scratch: Scratch,
    supervisor: Running,
    restarted: BTreeMap<u32, Running>,
    /// The `ballastd` binary of each node that runs another version.
    programs: BTreeMap<u32, PathBuf>,
    islands: BTreeMap<u32, Island>,
    runtime: tokio::runtime::Runtime,
    _ports: TcpListener,
}

impl Cluster {
    /// Starts three nodes with a volume `demo` of 128 MiB and waits until they serve it.
    #[track_caller]
    pub fn start(test: &str) -> Cluster {
        Cluster::with(test, &Options::default())
    }

    #[track_caller]
    pub fn with(test: &str, options: &Options) -> Cluster {
        Cluster::on(Scratch::new(test), options)
    }

    /// Starts nodes on a folder that may hold a cluster already, which was made elsewhere.
    #[track_caller]
    pub fn on(scratch: Scratch, options: &Options) -> Cluster {
        Cluster::of_program(scratch, options, &scratch::program("ballastd"))
    }

    /// Like `on`, with a different `ballastd` binary.
    #[track_caller]
    pub fn of_program(scratch: Scratch, options: &Options, program: &Path) -> Cluster {
        // Held until the nodes listen: a cluster picks free ports a moment before it binds them.
        let starting = (scratch::lock("starting"), ports::shield_others());
        let _ports = ports::renew(&scratch.path().join("data"));
        let supervisor = start_dev(&scratch, options, program);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.expect("a runtime can be made");
        let (restarted, programs, islands) = Default::default();
        let mut cluster =
            Cluster { scratch, supervisor, restarted, programs, islands, runtime, _ports };
        cluster.wait_nodes(options.nodes);
        drop(starting);
        cluster.wait_ready(options.nodes);
        cluster
    }

    #[track_caller]
    fn wait_nodes(&mut self, nodes: u32) {
        wait::until_true("the nodes", READY, || {
            let running = self.supervisor.is_running();
            assert!(running, "ballastd dev ended: {}", self.supervisor.log());
            read_nodes(&self.data()).len() == nodes as usize
        });
        for node in self.nodes() {
            self.wait_node(node.id);
        }
    }

    #[track_caller]
    fn wait_ready(&mut self, nodes: u32) {
        self.wait_nodes(nodes);
        self.wait_in_sync("demo");
        // Nodes may list the volume before the supervisor's create request returns. Killing a node
        // in that window would make the supervisor exit.
        wait::until_true("the volume in dev.json", READY, || {
            let volumes = read_dev(&self.data())["volumes"].as_array().cloned();
            volumes.is_some_and(|volumes| volumes.iter().any(|volume| volume["name"] == "demo"))
        });
    }

    /// The folder given as `--data`.
    pub fn data(&self) -> PathBuf {
        self.scratch.path().join("data")
    }

    pub fn config(&self, id: u32) -> String {
        self.scratch.file(&format!("data/node-{id}/config.toml"))
    }

    /// Puts an empty disk in the place of a stopped node's first pool.
    pub fn give_new_disk(&self, id: u32) {
        let pool = self.scratch.file(&format!("data/node-{id}/pool"));
        process::run("rm", &["-f", &pool]);
        process::run("fallocate", &["--length", POOL_SIZE, &pool]);
    }

    /// All nodes, as `dev.json` has them now.
    pub fn nodes(&self) -> Vec<Node> {
        read_nodes(&self.data())
    }

    /// One node, as `dev.json` has it now.
    #[track_caller]
    pub fn node(&self, id: u32) -> Node {
        let node = self.nodes().into_iter().find(|node| node.id == id);
        node.unwrap_or_else(|| panic!("no node {id} in dev.json"))
    }

    /// Where this node serves `demo`.
    pub fn uri(&self, id: u32) -> String {
        self.uri_of(id, "demo")
    }

    /// Where this node serves a volume.
    pub fn uri_of(&self, id: u32, volume: &str) -> String {
        format!("{}/{volume}", self.node(id).nbd.trim_end_matches('/'))
    }

    /// Kills a node's process and waits until it is gone.
    pub fn kill(&mut self, id: u32) {
        process::kill_and_wait(self.node(id).pid);
        self.restarted.remove(&id);
    }

    /// Kills all nodes at once: sends every signal before waiting for any node.
    pub fn kill_all(&mut self) {
        let pids: Vec<u32> = self.nodes().iter().map(|node| node.pid).collect();
        for pid in &pids {
            process::send(*pid, Signal::SIGKILL);
        }
        for pid in pids {
            process::kill_and_wait(pid);
        }
        self.restarted.clear();
    }

    /// Starts a node again without waiting for it.
    pub fn start_node(&mut self, id: u32) {
        let program = self.programs.get(&id).cloned();
        let program = program.unwrap_or_else(|| scratch::program("ballastd")).display().to_string();
        let (data, number) = (self.data().display().to_string(), id.to_string());
        let command = [&program, "dev-node", "--data", &data, "--id", &number];
        let command = match self.islands.get(&id) {
            Some(island) => island.command(&command),
            None => command.iter().map(|word| word.to_string()).collect(),
        };
        let words: Vec<&str> = command.iter().map(String::as_str).collect();
        let log = self.scratch.path().join(format!("node-{id}.log"));
        self.restarted.insert(id, Running::start(&log, &words, false));
    }

    /// Waits until a node's process answers that it is ready.
    #[track_caller]
    pub fn wait_node(&mut self, id: u32) {
        wait::until_true(&format!("node {id}"), READY, || {
            if let Some(process) = self.restarted.get_mut(&id)
                && !process.is_running()
            {
                panic!("ballastd dev-node {id} ended: {}", process.log());
            }
            self.nodes().iter().any(|node| node.id == id) && self.is_ready(id)
        });
    }

    /// Starts a node again and waits until it is ready.
    #[track_caller]
    pub fn restart(&mut self, id: u32) {
        self.start_node(id);
        self.wait_node(id);
    }

    /// Sets the `ballastd` with which a node starts from now on.
    pub fn set_program(&mut self, id: u32, program: &Path) {
        self.programs.insert(id, program.to_owned());
    }

    /// Kills a node and starts it with another `ballastd`, without waiting for it.
    pub fn replace_program(&mut self, id: u32, program: &Path) {
        self.kill(id);
        self.set_program(id, program);
        self.start_node(id);
    }

    /// Waits for a restarted node to exit by itself, and returns its log.
    #[track_caller]
    pub fn wait_end(&mut self, id: u32) -> String {
        let mut process = self.restarted.remove(&id).expect("the node was started again");
        process.wait(READY);
        process.log()
    }

    /// Restarts a node in a control group of its own, so that it can be cut off.
    #[track_caller]
    pub fn move_to_island(&mut self, id: u32) {
        self.kill(id);
        self.islands.insert(id, Island::new(&format!("node{id}")));
        self.restart(id);
        self.wait_in_sync("demo");
    }

    #[track_caller]
    pub fn island(&self, id: u32) -> &Island {
        self.islands.get(&id).expect("the node was moved to an island")
    }

    /// Sends a signal to a node. For SIGSTOP, waits until the node has stopped, so that it cannot
    /// answer a later request.
    #[track_caller]
    pub fn signal(&self, id: u32, signal: Signal) {
        let pid = self.node(id).pid;
        process::send(pid, signal);
        if signal == Signal::SIGSTOP {
            wait::until_true(&format!("node {id} stands still"), READY, || {
                process::is_stopped(pid)
            });
        }
    }

    /// Ends the cluster as Ctrl-C does and returns the exit code.
    #[track_caller]
    pub fn interrupt(&mut self) -> i32 {
        // A cluster that is starting could not shield these ports, and would find them free.
        let _nobody_starts = scratch::lock("starting");
        self.supervisor.signal(Signal::SIGINT);
        self.supervisor.wait(30)
    }

    /// Restarts a stopped cluster in the same folder.
    #[track_caller]
    pub fn start_again(&mut self, options: &Options) {
        self.supervisor = start_dev(&self.scratch, options, &scratch::program("ballastd"));
        self.wait_ready(options.nodes);
    }

    /// What the supervisor printed.
    pub fn log(&self) -> String {
        self.supervisor.log()
    }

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

    pub fn is_ready(&self, id: u32) -> bool {
        let answer = self.ask(id, async |client| client.health(api::HealthRequest {}).await);
        matches!(answer, Some(Ok(health)) if health.get_ref().ready)
    }

    /// The replicas of a volume, as the first node that answers sees them.
    pub fn replicas(&self, volume: &str) -> Vec<api::Replica> {
        let request = || api::ListReplicasRequest { volume: volume.into(), node: String::new() };
        let seen = self.nodes().iter().find_map(|node| {
            let answer = self.ask(node.id, async |client| client.list_replicas(request()).await);
            Some(answer?.ok()?.into_inner().replicas)
        });
        seen.unwrap_or_default()
    }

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
    #[track_caller]
    pub fn wait_known(&self, volume: &str) {
        let is_ready = |listed: &api::Volume| {
            listed.name == volume && listed.phase == api::VolumePhase::Ready as i32
        };
        for node in self.nodes().iter().filter(|node| process::is_alive(node.pid)) {
            wait::until_true(&format!("node {} knows {volume}", node.id), READY, || {
                let request = api::ListVolumesRequest::default;
                let answer = self.ask(node.id, async |client| client.list_volumes(request()).await);
                matches!(answer, Some(Ok(list)) if list.get_ref().volumes.iter().any(is_ready))
            });
        }
    }

    /// Waits until node 1's status lists a reason with this code and object.
    #[track_caller]
    pub fn wait_for_reason(&self, code: &str, object: &str) {
        let is_listed = || self.has_reason(code, object) == Some(true);
        wait::until_true(&format!("{code} of {object}"), 2 * READY, is_listed);
    }

    /// Whether node 1's status lists a reason with this code and object, if that node answers.
    pub fn has_reason(&self, code: &str, object: &str) -> Option<bool> {
        let status =
            self.ask(1, async |client| client.get_status(api::GetStatusRequest {}).await)?.ok()?;
        Some(
            status
                .get_ref()
                .reasons
                .iter()
                .any(|reason| reason.code == code && reason.object == object),
        )
    }

    /// Reads the whole of `demo` from each node's own replica and compares.
    #[track_caller]
    pub fn assert_replicas_are_equal(&self) {
        self.sum_of("demo");
    }

    /// The SHA-256 of a volume, read whole from each node's own replica, by letting each lead in
    /// turn.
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
    #[track_caller]
    pub fn metric(&self, id: u32, name: &str) -> u64 {
        http::metric(&self.metrics(id), name).unwrap_or(0.0) as u64
    }

    /// Runs `ballastctl` against a node and returns what it printed.
    #[track_caller]
    pub fn ballastctl(&self, id: u32, arguments: &[&str]) -> String {
        let program = scratch::program("ballastctl").display().to_string();
        let grpc = self.node(id).grpc;
        process::run(&program, &[&["--endpoint", &grpc], arguments].concat())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            print_end("ballastd dev", &self.supervisor.log());
            for node in 1..=5 {
                let path = self.data().join(format!("node-{node}/log"));
                if let Ok(log) = std::fs::read_to_string(path) {
                    print_end(&format!("node {node}"), &log);
                }
            }
            for (node, process) in &self.restarted {
                print_end(&format!("restarted node {node}"), &process.log());
            }
        }
        // Kill the supervisor first, as it might restart nodes; then every process with our folder
        // on its command line.
        let _ = process::output("kill", &["-KILL", &self.supervisor.pid().to_string()]);
        self.restarted.clear();
        for pid in process::with_argument_below(&self.data()) {
            process::kill_and_wait(pid);
        }
        // Keep a failed test's logs, but its gigabytes of pools only on request.
        if std::env::var_os("BALLAST_E2E_KEEP").is_none() {
            for node in 1..=5 {
                let folder = self.data().join(format!("node-{node}"));
                for file in std::fs::read_dir(folder).into_iter().flatten().flatten() {
                    if file.file_name().to_string_lossy().starts_with("pool") {
                        let _ = std::fs::remove_file(file.path());
                    }
                }
            }
        }
    }
}

fn print_end(name: &str, log: &str) {
    let tail: Vec<&str> = log.lines().rev().take(40).collect();
    eprintln!("the end of {name}'s log, last line first:\n{}", tail.join("\n"));
}

fn start_dev(scratch: &Scratch, options: &Options, program: &Path) -> Running {
    // Older versions have no worker, and do not know the flag.
    let has_no_worker = !options.has_worker && program == scratch::program("ballastd");
    let program = program.display().to_string();
    let (data, nodes) = (scratch.file("data"), options.nodes.to_string());
    let volume = format!("demo={}MiB", options.volume_mib);
    let mut command = vec![program.as_str(), "dev", "--data", &data, "--nodes", &nodes];
    command.extend(["--volume", &volume]);
    if !options.more.iter().any(|word| word == "--pool-size") {
        command.extend(["--pool-size", POOL_SIZE]);
    }
    command.extend(has_no_worker.then_some("--no-backups"));
    command.extend(options.more.iter().map(String::as_str));
    Running::start(&scratch.path().join("dev.log"), &command, false)
}

/// The contents of `dev.json`; `Null` while it is being written.
fn read_dev(data: &Path) -> Value {
    let text = std::fs::read_to_string(data.join("dev.json")).unwrap_or_default();
    serde_json::from_str(&text).unwrap_or(Value::Null)
}

fn read_nodes(data: &Path) -> Vec<Node> {
    let json = read_dev(data);
    let list = json["nodes"].as_array().or_else(|| json.as_array()).cloned().unwrap_or_default();
    let text = |node: &Value, name: &str| node[name].as_str().map(str::to_string);
    list.iter()
        .filter_map(|node| {
            Some(Node {
                id: u32::try_from(node["id"].as_u64()?).ok()?,
                pid: u32::try_from(node["pid"].as_u64()?).ok()?,
                nbd: text(node, "nbd")?,
                nvme: text(node, "nvme").unwrap_or_default(),
                grpc: text(node, "grpc")?,
                metrics: text(node, "metrics")?,
            })
        })
        .collect()
}
