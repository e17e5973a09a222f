//! When snapshots and clones are refused: below their feature levels, and on pools that fill up.

use ballast_e2e::cluster::{Cluster, MIB, Options};
use ballast_e2e::process::{Running, run};
use ballast_e2e::wait;

use crate::snapshots::{assert_refused, ctl, json, refusal, start};
use crate::stored::{sum_of_snapshot, unpack};

/// Restarts node 3 with this first line in its configuration, and raises the level.
fn raise_with(cluster: &mut Cluster, line: &str) -> serde_json::Value {
    let path = cluster.data().join("node-3/config.toml");
    let config = std::fs::read_to_string(&path).expect("the node has a configuration");
    let (_, rest) = config.split_once('\n').expect("it begins with a comment");
    cluster.kill(3);
    std::fs::write(&path, format!("{line}\n{rest}")).expect("it is ours");
    cluster.restart(3);
    wait::until_true("all in sync", 60, || json(cluster, "status")["health"] == "ok");
    json(cluster, "cluster level --raise")["level"].clone()
}

#[test]
fn an_older_cluster_refuses_snapshots_and_clones_until_its_level_rises() {
    let options = Options { volume_mib: 4, ..Options::default() };
    let mut cluster = Cluster::on(unpack("level2-killed", "snapshot-levels"), &options);
    let (snapshot, clone) =
        ("snapshot create s --volume three", "volume create c --from-volume three");
    assert_refused(&cluster, snapshot, "level");
    assert_refused(&cluster, clone, "level");

    assert_eq!(raise_with(&mut cluster, "level_max = 4"), 4);
    let before = cluster.sum_of("three");
    ctl(&cluster, snapshot);
    assert_refused(&cluster, clone, "level");
    assert_refused(&cluster, "volume delete three --yes", "snapshots");
    run("qemu-io", &["-f", "raw", "-c", "write -P 0x53 0 12M", &cluster.uri_of(1, "three")]);
    assert_eq!(sum_of_snapshot(&cluster, 3, "s"), before);

    assert_eq!(raise_with(&mut cluster, "level_max = 5"), 5);
    ctl(&cluster, "volume delete three --yes");
    ctl(&cluster, "volume create c --from-snapshot s --wait");
    cluster.wait_known("c");
    assert_eq!(cluster.sum_of("c"), before);
    assert_refused(&cluster, "volume flatten c", "level");

    assert_eq!(raise_with(&mut cluster, "# No limit."), 6);
    ctl(&cluster, "volume flatten c --wait");
    ctl(&cluster, "snapshot detach s --host reader");
    ctl(&cluster, "snapshot delete s --yes");
    assert_eq!(cluster.sum_of("c"), before);
}

#[test]
fn a_nearly_full_pool_refuses_snapshots_and_deleting_one_releases_waiting_writes() {
    let cluster = start("snapshot-full", 1, 1024);
    let (uri, capacity) = (cluster.uri(1), cluster.metric(1, "ballast_pool_capacity_bytes"));
    let write = |stamp: u8, from_percent: u64, to_percent: u64| {
        let [from, to] = [from_percent, to_percent].map(|it| capacity * it / 100 / MIB);
        format!("write -P {stamp} {from}M {}M", to - from)
    };
    run("qemu-io", &["-f", "raw", "-c", &write(1, 0, 60), &uri]);
    ctl(&cluster, "snapshot create first --volume demo");
    run("qemu-io", &["-f", "raw", "-c", &write(2, 0, 28), &uri]);
    // The cluster goes by the pool's last report.
    let message = wait::until("a refusal at 88%", 120, || {
        let refused = refusal(&cluster, "snapshot create second --volume demo");
        ctl(&cluster, "snapshot delete second --yes");
        refused
    });
    assert!(message.contains("85%"), "{message}");
    assert_refused(&cluster, "volume create clone --from-volume demo", "85%");
    ctl(&cluster, "volume create clone --from-snapshot first --wait");
    ctl(&cluster, "volume delete clone --yes");
    assert_eq!(json(&cluster, "snapshot create first --volume demo")["existed"], true);

    let rest = ["qemu-io", "-f", "raw", "-c", &write(2, 28, 60), &uri];
    let mut writer = Running::start(&cluster.scratch.path().join("writer.log"), &rest, false);
    cluster.wait_for_reason("writes-wait", "demo");
    let status = ctl(&cluster, "status");
    assert!(status.contains("snapshots hold"), "{status}");
    assert!(writer.is_running(), "overwrites take new space: {}", writer.log());
    ctl(&cluster, "snapshot delete first --yes");
    assert_eq!(writer.wait(120), 0, "{}", writer.log());
    let read =
        run("qemu-io", &["-f", "raw", "-c", &write(2, 0, 60).replace("write", "read"), &uri]);
    assert!(!read.contains("verification failed"), "{read}");
    let is_taken = || refusal(&cluster, "snapshot create third --volume demo").is_none();
    wait::until_true("a snapshot at 60%", 120, is_taken);
}
