//! A local Kubernetes cluster with Ballast installed from its manifests.
//!
//! There is a control plane and at first three nodes, each with its own network, mounts, processes,
//! kubelet, containerd, and a loop device for its pool. `scripts/kubernetes.sh` builds the binaries
//! and images. All nodes share this machine's kernel: `/dev`, loop devices and memory. Tests drive
//! the cluster only through `kubectl` and `helm`, and inject faults by killing processes.

pub mod conformance;
mod control;
mod install;
mod leftovers;
mod node;

use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::OnceLock;
use std::time::Duration;

use serde_json::{Value, json};

use crate::guide::Shell;
use crate::s3::S3;
use crate::scratch::{self, Scratch};
use crate::{repository, wait};
use control::Control;
pub use install::{NEW_TAG, SYSTEM, build_check};
pub use node::{Node, loop_devices_below};

/// The node names in `deploy/kubernetes/config.yaml`.
pub const NODES: [&str; 3] = ["node-a", "node-b", "node-c"];

/// Further nodes, which a test can [add](Cluster::add_nodes).
pub const MORE_NODES: [&str; 4] = ["node-d", "node-e", "node-f", "worker"];

/// Where pods reach the server of [`Cluster::start_s3`].
pub const S3_ENDPOINT: &str = "http://10.0.0.100:8333";

/// All nodes that a cluster may have, each with the last part of its address.
fn all_nodes() -> impl Iterator<Item = (usize, &'static str)> {
    (1..).zip(NODES.into_iter().chain(MORE_NODES))
}

/// Polling interval. Each poll runs kubectl, which costs 0.1 s of CPU.
const POLL: Duration = Duration::from_secs(1);

/// As [`wait::until_true`], at a pace that leaves the processors to the cluster.
#[track_caller]
pub fn until_true(what: &str, seconds: u64, mut poll: impl FnMut() -> bool) {
    let ended = wait::repeat(seconds, |_| POLL, || poll().then_some(()));
    assert!(ended.is_some(), "{what} did not come in {seconds} s");
}

/// The cluster. Dropping it kills its processes and removes its networks and devices.
#[derive(Debug)]
pub struct Cluster {
    nodes: BTreeMap<&'static str, OnceLock<Node>>,
    s3: OnceLock<S3>,
    place: Place,
    control: Control,
    _leftovers: Leftovers,
}

/// Removes the network namespaces and control groups; must be dropped last.
#[derive(Debug)]
struct Leftovers(String);

impl Drop for Leftovers {
    fn drop(&mut self) {
        leftovers::clear(&self.0);
    }
}

/// Paths and names that all components of a cluster share.
#[derive(Debug, Clone)]
struct Place {
    /// Programs and images.
    made: PathBuf,
    /// State and logs of this cluster.
    folder: PathBuf,
    /// Name prefix of its networks and control groups.
    prefix: String,
}

impl Cluster {
    /// Starts it and waits until all nodes are ready. `parts` are further arguments of
    /// `scripts/kubernetes.sh`.
    ///
    /// # Panics
    /// When a part of it does not come up; its log is in the scratch folder.
    pub fn start(scratch: &Scratch, parts: &[&str]) -> Cluster {
        let target = scratch::binaries().parent().expect("it lies in target").to_path_buf();
        let place = Place {
            made: target.join("kubernetes"),
            folder: scratch.path().to_path_buf(),
            prefix: leftovers::own_prefix(),
        };
        leftovers::clear_dead();
        // Check for cgroup v1 now, so that the build is not wasted.
        leftovers::group_trees();
        make(&place.made, parts);
        let leftovers = Leftovers(place.prefix.clone());
        let control = Control::start(&place);
        let nodes = all_nodes().map(|(_, name)| (name, OnceLock::new())).collect();
        let cluster = Cluster { nodes, s3: OnceLock::new(), place, control, _leftovers: leftovers };
        cluster.add_nodes(&NODES);
        cluster
    }

    /// Starts nodes that have never run, and waits until they are ready. They die with this thread.
    pub fn add_nodes(&self, names: &[&str]) {
        for (number, name) in all_nodes().filter(|(_, name)| names.contains(name)) {
            self.nodes[name].get_or_init(|| Node::start(&self.place, &self.control, name, number));
        }
        until_true("nodes that are ready", 180, || {
            let listed = self.try_kubectl(&[&["get", "nodes", "--no-headers"], names].concat());
            String::from_utf8_lossy(&listed.stdout).matches(" Ready").count() == names.len()
        });
    }

    /// Starts an S3 server beside the control plane, unless there is one. It dies with this thread.
    pub fn start_s3(&self) {
        let (network, address) = (self.control.network(), self.control.address());
        self.s3.get_or_init(|| S3::start_in(&self.place.folder, &network, address));
    }

    /// Stops the cluster and keeps its logs, but deletes the nodes' gigabytes of data.
    pub fn keep_logs(self, scratch: Scratch) {
        drop(self);
        for (_, node) in all_nodes() {
            let _ = std::fs::remove_dir_all(scratch.path().join(node).join("lib"));
            let _ = std::fs::remove_file(scratch.path().join(node).join("disk"));
        }
        scratch.keep();
        std::mem::forget(scratch);
    }

    pub fn node(&self, name: &str) -> &Node {
        self.nodes[name].get().expect("it was started")
    }

    /// Runs kubectl and returns what it printed.
    ///
    /// # Panics
    /// When it fails; the message holds its output.
    #[track_caller]
    pub fn kubectl(&self, arguments: &[&str]) -> String {
        let output = self.try_kubectl(arguments);
        let said = String::from_utf8_lossy_owned(output.stdout);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "kubectl {}: {said}{errors}", arguments.join(" "));
        said
    }

    /// The shell command that runs kubectl on this cluster, for manual inspection.
    pub fn kubectl_line(&self) -> String {
        words(&self.control.kubectl(&[])).join(" ")
    }

    /// A shell for the guide's commands, in which this namespace is kubectl's default. Its `deploy`
    /// is the cluster's own copy.
    pub fn shell(&self, namespace: &str) -> Shell {
        self.control.shell(namespace)
    }

    /// Runs kubectl and returns its output, even if it fails.
    pub fn try_kubectl(&self, arguments: &[&str]) -> Output {
        self.control.kubectl(arguments).stdin(Stdio::null()).output().expect("kubectl is there")
    }

    /// Applies objects of a namespace.
    #[track_caller]
    pub fn apply(&self, namespace: &str, objects: &[Value]) {
        let list = json!({"apiVersion": "v1", "kind": "List", "items": objects});
        let mut kubectl = self.control.kubectl(&["-n", namespace, "apply", "-f", "-"]);
        let child = kubectl.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut child = child.spawn().expect("kubectl is there");
        let mut input = child.stdin.take().expect("it is piped");
        input.write_all(list.to_string().as_bytes()).expect("kubectl reads");
        drop(input);
        let output = child.wait_with_output().expect("kubectl ends");
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{errors}\nof {list:#}");
    }

    /// Kills every process of all nodes and of the control plane, and starts only the control plane
    /// again.
    pub fn black_out(&self) {
        node::power_off(&self.nodes.values().filter_map(OnceLock::get).collect::<Vec<_>>());
        self.control.power_off();
        self.control.power_on();
    }

    /// Runs `kubectl ballast` and returns its JSON output.
    #[track_caller]
    pub fn ballast(&self, command: &[&str]) -> Value {
        let said = self.kubectl(&[&["ballast", "--output", "json"], command].concat());
        serde_json::from_str(&said).expect("it is JSON")
    }

    /// Waits until Ballast reports a healthy cluster.
    #[track_caller]
    pub fn await_health(&self) {
        until_true("a status without complaints", 240, || {
            self.try_kubectl(&["ballast", "status", "--exit-code"]).status.success()
        });
    }
}

fn words(command: &Command) -> Vec<String> {
    let words = [command.get_program()].into_iter().chain(command.get_args());
    words.map(|word| word.to_string_lossy().into_owned()).collect()
}

fn make(folder: &Path, parts: &[&str]) {
    let script = repository().join("scripts/kubernetes.sh");
    let status = Command::new(script).arg(folder).arg(scratch::binaries()).args(parts).status();
    assert!(status.is_ok_and(|status| status.success()), "scripts/kubernetes.sh failed");
}
