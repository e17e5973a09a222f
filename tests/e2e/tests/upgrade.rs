//! The rule for updates: node by node from the previous release, and by a stop of all nodes from
//! older ones.
//!
//! `tests/e2e/tests/stored` holds the old programs, stripped and compressed: a shallow clone may
//! lack their commits, and building them would cost more than the tests.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use ballast_e2e::cluster::{Cluster, Options};
use ballast_e2e::process::{output, run};
use ballast_e2e::scratch::{self, Scratch};
use ballast_e2e::verify::Verify;
use ballast_e2e::{http, wait};

use crate::snapshots::ctl;

/// The commits of releases 0.0.1, 0.1.0 and 0.2.0.
const FIRST: &str = "45525cc";
const SECOND: &str = "1c3dd70";
pub const PREVIOUS: &str = "d09d2a7b";

const LOAD: [&str; 3] = ["--expect-zeroes", "--span-mib", "64"];
/// Writes between two steps.
const BETWEEN: u64 = 100;
/// The note of `ballastd check` on a pool below the oldest level that this release serves.
const MIGRATES: &str = "the next start migrates the pool";

/// `ballastd` of the release with that commit.
pub fn old_program(scratch: &Scratch, commit: &str) -> PathBuf {
    let stored = "earlier releases are stored for x86_64 only: run this test there";
    assert_eq!(std::env::consts::ARCH, "x86_64", "{stored}");
    let packed = format!("{}/tests/stored/ballastd-{commit}-x86_64.xz", env!("CARGO_MANIFEST_DIR"));
    let path = scratch.path().join(format!("ballastd-{commit}"));
    run("bash", &["-c", &format!("xz -dc '{packed}' >'{}'", path.display())]);
    std::fs::set_permissions(&path, PermissionsExt::from_mode(0o755)).expect("it is ours");
    path
}

/// A cluster of the release with that commit, and that release's program.
fn cluster_of(commit: &str, test: &str) -> (Cluster, PathBuf) {
    let scratch = Scratch::new(test);
    let old = old_program(&scratch, commit);
    let mut options = Options::default();
    options.more.extend((commit == PREVIOUS).then(|| "--no-backups".to_owned()));
    (Cluster::of_program(scratch, &options, &old), old)
}

fn start_load(cluster: &Cluster) -> Verify {
    let uris = [1, 2, 3].map(|node| cluster.uri(node));
    Verify::start(&cluster.scratch, &uris.each_ref().map(String::as_str), &LOAD)
}

/// Hands a volume's leadership from node 1 to node 3 and back, while node 2 is down. The heir needs
/// the old leader's vote. If that waited for the leader lease, a second election would follow.
fn hand_over_and_back(cluster: &Cluster, volume: &str) {
    let term = || cluster.replicas(volume).iter().map(|it| it.term).max().unwrap();
    let first = term();
    for (elections, node) in [(1, 3), (2, 1)] {
        cluster.move_leader(volume, node);
        assert_eq!((cluster.leader(volume), term()), (node, first + elections));
    }
}

/// Switches each node to `program` in turn, waiting for it to catch up before the next.
fn update(cluster: &mut Cluster, load: &mut Verify, program: &Path) {
    for node in 1..=3 {
        load.progress(BETWEEN, 60);
        cluster.wait_in_sync("idle");
        cluster.move_leader("idle", 1);
        cluster.kill(node);
        if node == 2 {
            // Nodes 1 and 3 run different releases now.
            hand_over_and_back(cluster, "idle");
        }
        cluster.set_program(node, program);
        cluster.restart(node);
        cluster.wait_in_sync("demo");
    }
    load.progress(BETWEEN, 60);
}

#[test]
fn the_previous_release_is_updated_node_by_node_and_put_back() {
    let (mut cluster, old) = cluster_of(PREVIOUS, "upgrade");
    let new = scratch::program("ballastd");
    ctl(&cluster, "volume create idle --size 4MiB --wait");
    let mut load = start_load(&cluster);
    load.progress(BETWEEN, 60);
    ctl(&cluster, "volume create copy --from-volume demo --wait");
    let before = cluster.scratch.file("copy.raw");
    run("nbdcopy", &[&cluster.uri_of(1, "copy"), &before]);

    // The upgrade step for a cluster without TLS, on one node of three.
    let file = std::fs::read_to_string(cluster.config(1)).unwrap();
    std::fs::write(cluster.config(1), format!("insecure = true\n{file}")).unwrap();
    for program in [&new, &old, &new] {
        update(&mut cluster, &mut load, program);
    }
    assert!(ctl(&cluster, "cluster level").starts_with("level 6"));
    assert_eq!(ctl(&cluster, "cluster level --raise"), "level 7, the newest\n");
    // The first leaders at the new level write its new entries.
    cluster.move_leader("demo", 2);
    load.progress(BETWEEN, 60);
    cluster.move_leader("demo", 3);
    load.progress(BETWEEN, 60);
    load.finish().assert_ok();
    cluster.wait_in_sync("copy");
    cluster.move_leader("copy", 3);
    run("qemu-img", &["compare", "-f", "raw", "-F", "raw", &before, &cluster.uri_of(3, "copy")]);
    cluster.assert_replicas_are_equal();
}

/// The output of a `ballastctl` command that must fail.
fn refusal(cluster: &Cluster, node: u32, line: &str) -> String {
    let (program, grpc) = (scratch::program("ballastctl"), cluster.node(node).grpc);
    let words = ["--endpoint", &grpc, "--timeout", "2"].into_iter().chain(line.split(' '));
    let asked = output(&program.display().to_string(), &Vec::from_iter(words));
    assert!(!asked.status.success(), "{line}: {asked:?}");
    String::from_utf8_lossy_owned(asked.stderr)
}

/// What this release's `ballastd check` says about a stopped node.
fn check(cluster: &Cluster, node: u32) -> String {
    let program = scratch::program("ballastd").display().to_string();
    let checked = output(&program, &["check", "--config", &cluster.config(node)]);
    let said = String::from_utf8_lossy_owned(checked.stdout);
    assert!(said.contains(&format!("node-{node}/pool: ")), "{said}");
    said
}

/// Starts this release on node 3 while the others run `old`, and then `old` again.
fn assert_is_refused_unchanged(cluster: &mut Cluster, old: &Path) {
    let folder = cluster.scratch.file("data/node-3");
    let sums = || run("bash", &["-c", "cksum \"$0\"/pool*", &folder]);
    cluster.kill(3);
    let before = sums();
    cluster.set_program(3, &scratch::program("ballastd"));
    cluster.start_node(3);
    let log = cluster.wait_end(3);
    for words in ["runs an earlier release", "update all nodes to 0.2.0", "on all nodes"] {
        assert!(log.contains(words), "{log}");
    }
    assert!(!log.contains("pool replace"), "{log}");
    assert_eq!(sums(), before);
    cluster.set_program(3, old);
    cluster.restart(3);
    cluster.wait_in_sync("demo");
}

/// Waits until a node's `/readyz` says why it is not ready, in these words.
fn wait_unready(cluster: &Cluster, node: u32, words: &str) {
    wait::until_true(words, 60, || {
        let page = http::get(&cluster.node(node).metrics.replace("/metrics", "/readyz"));
        page.is_ok_and(|(status, text)| status == 503 && text.contains(words))
    });
}

/// Refuses a node-by-node update, and then migrates the cluster without its third node.
fn skipping_a_release(commit: &str) {
    let (mut cluster, old) = cluster_of(commit, &format!("upgrade-{commit}"));
    let new = scratch::program("ballastd");
    if commit == SECOND {
        assert_eq!(ctl(&cluster, "cluster level --raise"), "level 5, the newest\n");
    }
    let mut load = start_load(&cluster);
    load.progress(BETWEEN, 60);
    assert_is_refused_unchanged(&mut cluster, &old);
    load.progress(BETWEEN, 60);
    load.finish().assert_ok();
    let written = cluster.scratch.file("demo.raw");
    run("nbdcopy", &[&cluster.uri(1), &written]);
    let is_whole =
        |uri: &str| run("qemu-img", &["compare", "-f", "raw", "-F", "raw", &written, uri]);

    cluster.kill_all();
    assert!(check(&cluster, 1).contains(MIGRATES));
    for node in [1, 2] {
        cluster.set_program(node, &new);
        cluster.start_node(node);
    }
    // A kill in the middle: the pools are migrated, and the cluster is not.
    wait_unready(&cluster, 1, "node-3 is unreachable");
    cluster.kill(1);
    assert!(!check(&cluster, 1).contains(MIGRATES));
    cluster.start_node(1);
    for node in [1, 2] {
        wait_unready(&cluster, node, "node-3 is unreachable");
        let said = refusal(&cluster, node, "volume create early --size 4MiB");
        assert!(said.contains("node-3") && said.contains("--without NODE"), "{said}");
    }
    assert!(refusal(&cluster, 1, "cluster level --raise").contains("node-3 is unreachable"));
    let unknown = refusal(&cluster, 1, "cluster level --raise --without n9");
    assert!(unknown.contains("n9") && unknown.contains("node-1, node-2, node-3"), "{unknown}");
    wait::until_true("a leader has both nodes", 60, || {
        !ctl(&cluster, "cluster level").contains("pool")
    });
    let status = ctl(&cluster, "status");
    assert!(
        status.contains("until it is migrated") && !status.contains("node-refused"),
        "{status}"
    );
    assert_eq!(ctl(&cluster, "cluster level --raise --without node-3"), "level 7, the newest\n");
    [1, 2].into_iter().for_each(|node| cluster.wait_node(node));
    is_whole(&cluster.uri(2));
    ctl(&cluster, "snapshot create migrated --volume demo");

    // The node returns after all: first with its old program, which is kept out.
    cluster.start_node(3);
    wait::until_true("the old program is refused", 60, || {
        ctl(&cluster, "status").contains("the version that the other nodes run")
    });
    cluster.replace_program(3, &new);
    cluster.wait_node(3);
    cluster.wait_in_sync("demo");
    cluster.move_leader("demo", 3);
    is_whole(&cluster.uri(3));
    cluster.assert_replicas_are_equal();
}

#[test]
fn release_0_1_0_is_migrated_by_a_stop_and_not_node_by_node() {
    skipping_a_release(SECOND);
}

mod long {
    use super::*;

    #[test]
    fn release_0_0_1_is_migrated_by_a_stop_and_not_node_by_node() {
        skipping_a_release(FIRST);
    }

    #[test]
    fn a_refused_node_keeps_all_its_pools_and_advises_to_abandon_none() {
        let scratch = Scratch::new("upgrade-pools");
        let old = old_program(&scratch, SECOND);
        let more = ["--pools", "2", "--pool-size", "256MiB"].map(str::to_owned).into();
        let mut cluster =
            Cluster::of_program(scratch, &Options { more, ..Options::volume(8) }, &old);
        // The second shard logs its refusal only if it gets there before the first ends the node.
        for _ in 0..5 {
            assert_is_refused_unchanged(&mut cluster, &old);
        }
    }

    #[test]
    fn a_node_follows_a_migration_although_one_peer_still_runs_the_old_release() {
        let scratch = Scratch::new("upgrade-late");
        let (old, new) = (old_program(&scratch, SECOND), scratch::program("ballastd"));
        let options = Options { nodes: 5, ..Options::volume(8) };
        let mut cluster = Cluster::of_program(scratch, &options, &old);
        ctl(&cluster, "volume create wide --size 8MiB --replicas 5 --wait");
        run("qemu-io", &["-f", "raw", "-c", "write -P 7 0 4M", &cluster.uri_of(1, "wide")]);
        cluster.kill_all();
        for node in 1..=3 {
            cluster.set_program(node, &new);
            cluster.start_node(node);
        }
        wait_unready(&cluster, 1, "node-4 is unreachable");
        wait::until_true("a leader has the three nodes", 60, || {
            !ctl(&cluster, "cluster level").contains("pool")
        });
        ctl(&cluster, "cluster level --raise --without node-4 --without node-5");

        cluster.set_program(4, &old);
        cluster.start_node(4);
        wait::until_true("the old program is refused", 60, || {
            ctl(&cluster, "status").contains("the version that the other nodes run")
        });
        cluster.set_program(5, &new);
        cluster.restart(5);
        cluster.replace_program(4, &new);
        cluster.wait_node(4);
        cluster.wait_in_sync("wide");
        run("qemu-io", &["-f", "raw", "-c", "read -P 7 0 4M", &cluster.uri_of(5, "wide")]);
    }

    #[test]
    fn the_previous_release_must_have_raised_its_level() {
        let (mut cluster, _) = cluster_of(SECOND, "upgrade-low");
        let previous = old_program(&cluster.scratch, PREVIOUS);
        for node in 1..=3 {
            cluster.replace_program(node, &previous);
            cluster.wait_node(node);
            cluster.wait_in_sync("demo");
        }
        assert_is_refused_unchanged(&mut cluster, &previous);
        assert_eq!(ctl(&cluster, "cluster level --raise"), "level 6, the newest\n");
        cluster.replace_program(3, &scratch::program("ballastd"));
        cluster.wait_node(3);
        cluster.wait_in_sync("demo");
    }
}
