//! Node failures and pod replacements while volumes are in use.

use ballast_e2e::guide::Section;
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
    let [taint, untaint] = Section::for_kubernetes("node-failure", "The pod's node dies").all();
    let mut reader = space.reader();
    reader.replace("node-a", &name).run(&taint);
    database.await_rows(READY);
    assert_ne!(database.node(), name);
    until_true("a commit that the old server fails", READY, || !has_client());
    database.assert_has(&commits);
    node.start_kubelet();
    reader.run(&untaint);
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
    space.cluster.update_manifests();
    assert_unbroken(space, "writes");
}

/// The rescue pod exports a volume, and shows the plan of a recovery. No disk is lost here, so the
/// plan is not carried out: `tests/e2e/tests/recover.rs` does that.
pub fn rescue(space: &Space) {
    let (cluster, mut reader) = (space.cluster, space.reader());
    cluster.await_health();
    cluster.ballast(&["volume", "create", "db", "--size", "64MiB", "--wait"]);
    cluster.await_health();
    let mut type_in_pod = |mut guide: Section, typed: &str| {
        reader.follow(&mut guide, 4);
        reader.run(&format!("{} <<'END'\n{typed}\nEND", guide.take()))
    };
    let [export, _merge] = Section::of("last-copy", "3. Export the volume").all();
    let stop = Section::for_kubernetes("last-copy", "1. Stop the node that has the disk");
    type_in_pod(stop, &export);
    let file = cluster.node("node-c").var_lib().join("rescue/db.raw");
    assert_eq!(file.metadata().expect("the export is on the node").len(), 64 << 20);
    cluster.kubectl(&["-n", SYSTEM, "delete", "pod", "ballast-last-copy-node-c"]);

    let [review] = Section::of("recover", "2. Review the plan").all();
    let plan =
        type_in_pod(Section::for_kubernetes("recover", "1. Stop all storage nodes"), &review);
    assert!(plan.contains("recovered from 1 of 3 replicas"), "{plan}");
    reader.follow(&mut Section::for_kubernetes("recover", "4. Start the surviving nodes"), 2);
    let (storage, nodes) =
        ("app.kubernetes.io/name=ballastd", "jsonpath={.items[*].spec.nodeName}");
    until_true("a storage pod on the survivor alone", READY, || {
        cluster.kubectl(&["-n", SYSTEM, "get", "pods", "-l", storage, "-o", nodes]) == "node-c"
    });
    cluster.label_nodes();
    cluster.await_installed();
    cluster.kubectl(&["ballast", "volume", "delete", "db", "--yes"]);
}
