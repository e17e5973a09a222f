//! Node failures and pod replacements while volumes are in use.

use ballast_e2e::kubernetes::{NODES, SYSTEM, until_true};

use crate::database::{Database, POD};
use crate::installation::assert_space_is_told;
use crate::space::{READY, Space, claim, on, pod};
use crate::uses::{assert_unbroken, writer};

/// Seconds for Kubernetes to mark a silent node not ready: 50, plus its own delays.
const GIVEN_UP: u64 = 180;

/// Seconds for Kubernetes to force-detach a volume that no kubelet released: six minutes, plus pod
/// startup.
const DETACHED_BY_FORCE: u64 = 360 + READY;

fn await_readiness(space: &Space, node: &str, status: &str) {
    let (condition, limit) =
        (format!("--for=condition=Ready={status}"), format!("--timeout={GIVEN_UP}s"));
    space.kubectl(&["wait", &condition, &format!("node/{node}"), &limit]);
}

/// A database's pod is deleted, then its node is drained.
pub fn drain(space: &Space) {
    let database = Database::start(space);
    space.delete(&format!("pod/{POD}"));
    database.await_rows(READY);
    let node = database.node();
    let how = ["--ignore-daemonsets", "--delete-emptydir-data", "--force", "--timeout=180s"];
    space.cluster.kubectl(&[&["drain", &node], &how[..]].concat());
    database.await_rows(READY);
    assert_ne!(database.node(), node, "it was drained");
    space.cluster.kubectl(&["uncordon", &node]);
}

/// The node of a database loses power, and its pod is deleted by force, without a taint. In the six
/// minutes that Kubernetes waits then, a volume is made and used without that node.
pub fn power_loss(space: &Space) {
    let database = Database::start(space);
    let (name, commits) = (database.node(), database.commit());
    let node = space.cluster.node(&name);
    node.power_off();
    space.kubectl(&["cordon", &name]);
    space.kubectl(&["delete", "pod", POD, "--force"]);
    await_readiness(space, &name, "Unknown");

    assert_eq!(space.cluster.ballast(&["status"])["counts"]["nodes_up"], 2);
    // Delete the capacity objects, so that new ones are computed with the node down.
    space.cluster.kubectl(&["-n", SYSTEM, "delete", "csistoragecapacities", "--all"]);
    assert_space_is_told(space);
    space.apply(&[claim("data", "1Gi", "ReadWriteOnce"), pod("first", "data")]);
    space.ready("first");
    space.shell("first", "echo hello >/data/hello && sync");

    database.await_rows(DETACHED_BY_FORCE);
    assert_ne!(database.node(), name);
    database.assert_has(&commits);
    node.power_on();
    space.kubectl(&["uncordon", &name]);
    await_readiness(space, &name, "True");
    space.cluster.await_health();
    assert_eq!(space.shell("first", "dd if=/data/hello iflag=direct bs=4k status=none"), "hello");
}

/// A database leaves a node without a kubelet once the node is tainted out of service. The old
/// server keeps running, and commits for as long as it can.
pub fn kubelet_gone(space: &Space) {
    let database = Database::start(space);
    let (name, commits) = (database.node(), database.commit());
    let node = space.cluster.node(&name);
    node.stop_kubelet();
    await_readiness(space, &name, "Unknown");
    commits.await_more();
    let has_client = || node.output(&["pidof", "psql"]).status.success();
    assert!(has_client());
    let taint = "node.kubernetes.io/out-of-service";
    space.kubectl(&["taint", "node", &name, &format!("{taint}=nodeshutdown:NoExecute")]);
    database.await_rows(READY);
    assert_ne!(database.node(), name);
    until_true("a commit that the old server fails", READY, || !has_client());
    database.assert_has(&commits);
    node.start_kubelet();
    space.kubectl(&["taint", "node", &name, &format!("{taint}-")]);
    await_readiness(space, &name, "True");
    until_true("an old node without the volume", READY, || node.volume_devices().is_empty());
}

/// Kills all storage nodes under a committing database, which only pauses; then kills every process
/// of the cluster.
pub fn all_killed(space: &Space) {
    let (cluster, database) = (space.cluster, Database::start(space));
    let commits = database.commit();
    NODES.iter().for_each(|name| cluster.node(name).kill("ballastd"));
    commits.await_more();
    cluster.await_health();
    cluster.black_out();
    cluster.node("node-c").power_on();
    until_true("a plugin that finds the only node", 2 * READY, || {
        cluster.try_kubectl(&["ballast", "--version"]).stdout.starts_with(b"ballastctl")
    });
    cluster.node("node-a").power_on();
    cluster.node("node-b").power_on();
    database.await_rows(2 * READY);
    database.assert_has(&commits);
    cluster.await_installed();
}

/// A writer keeps running while each storage node's pod is deleted in turn.
pub fn storage_pods_replaced(space: &Space) {
    space.apply(&[claim("data", "1Gi", "ReadWriteOnce"), on("node-a", writer("writes"))]);
    space.ready("writes");
    for node in NODES {
        let (of_node, label) =
            (format!("--field-selector=spec.nodeName={node}"), "app.kubernetes.io/name=ballastd");
        let storage = ["-n", SYSTEM, "delete", "pod", "-l", label, &of_node];
        space.cluster.kubectl(&storage);
        space.cluster.await_installed();
    }
    assert_unbroken(space, "writes");
}

/// A writer keeps running during the guide's rolling update of the storage nodes.
pub fn rolling_update(space: &Space) {
    space.apply(&[claim("data", "1Gi", "ReadWriteOnce"), on("node-b", writer("writes"))]);
    space.ready("writes");
    let rollout = ["-n", SYSTEM, "rollout"];
    space.cluster.kubectl(&[&rollout[..], &["restart", "ds/ballastd"]].concat());
    space.cluster.kubectl(&[&rollout[..], &["status", "ds/ballastd", "--timeout=800s"]].concat());
    assert_unbroken(space, "writes");
}
