//! Full pools: writes that allocate blocks are held before any data is lost, overwrites continue,
//! and freed space is reused.

use std::ops::Range;

use ballast_e2e::cluster::{Cluster, MIB, Options};
use ballast_e2e::process::{Running, run};
use ballast_e2e::verify::Verify;
use ballast_e2e::wait;

/// Small pools, so that they fill quickly.
fn small_pools(volume_mib: u64, pool_mib: u64) -> Options {
    let more = vec!["--pool-size".into(), format!("{pool_mib}MiB")];
    Options { nodes: 3, volume_mib, more, ..Options::default() }
}

/// Runs of 8 MiB that are more than a pool holds, and more than a full pool may still take.
const POOL_RUNS: u64 = 128;
const GROWING_RUNS: u64 = 12;

/// A client that writes runs of 8 MiB, one after the other.
struct Writer<'a> {
    cluster: &'a Cluster,
    volume: &'a str,
    uri: String,
    runs: Range<u64>,
    process: Running,
}

impl<'a> Writer<'a> {
    fn start(cluster: &'a Cluster, node: u32, volume: &'a str, runs: Range<u64>) -> Writer<'a> {
        // An earlier writer's wait must not pass for this one's.
        let is_over = || cluster.has_reason("writes-wait", volume) == Some(false);
        wait::until_true(&format!("no waiting write of {volume}"), 60, is_over);
        let uri = cluster.uri_of(node, volume);
        let writes: Vec<String> =
            runs.clone().map(|it| format!("write -P 0x77 {}M 8M", it * 8)).collect();
        let mut command = vec!["stdbuf", "-oL", "qemu-io", "-f", "raw", &uri];
        command.extend(writes.iter().flat_map(|write| ["-c", write]));
        let log = cluster.scratch.path().join(format!("{volume}.log"));
        std::fs::write(&log, "").expect("a file can be written");
        let process = Running::start(&log, &command, false);
        Writer { cluster, volume, uri, runs, process }
    }

    /// Asserts that the last write has no answer yet, and that none has failed.
    #[track_caller]
    fn assert_waits(&mut self) {
        let (is_running, log) = (self.process.is_running(), self.process.log());
        let failure = log.lines().find(|line| line.contains("failed"));
        assert_eq!(failure, None, "a write to {} was refused, not held", self.volume);
        assert!(is_running, "a full pool took all of runs {:?} of {}", self.runs, self.volume);
    }

    /// Waits until the leader holds a write. The metric counts the writes of all volumes, and the
    /// status says whose they are.
    #[track_caller]
    fn held(mut self) -> Writer<'a> {
        let (cluster, volume) = (self.cluster, self.volume);
        wait::until_true(&format!("a held write of {volume}"), 120, || {
            self.assert_waits();
            cluster.metric(cluster.leader(volume), "ballast_writes_held") > 0
                && cluster.has_reason("writes-wait", volume) == Some(true)
        });
        self
    }

    /// Asserts that the held write and all later ones succeed once `free` has made space.
    #[track_caller]
    fn resumes_after(mut self, free: impl FnOnce()) {
        self.assert_waits();
        free();
        assert_eq!(self.process.wait(120), 0, "{}", self.process.log());
        let (first, count) = (self.runs.start, self.runs.end - self.runs.start);
        qemu_io(&self.uri, &format!("read -P 0x77 {}M {}M", first * 8, count * 8));
    }
}

#[track_caller]
fn qemu_io(uri: &str, command: &str) {
    let printed = run("qemu-io", &["-f", "raw", "-d", "unmap", "-c", command, uri]);
    assert!(!printed.contains("failed"), "{command}: {printed}");
}

/// Writes to a volume until a write is held, and returns how many runs were taken. The client is
/// then ended, because the volume's next writer would fence it.
#[track_caller]
fn fill(cluster: &Cluster, node: u32, volume: &str) -> u64 {
    let writer = Writer::start(cluster, node, volume, 0..POOL_RUNS).held();
    writer.process.log().matches("wrote ").count() as u64
}

/// As [`fill`], in a pool that is nearly empty.
#[track_caller]
fn fill_empty(cluster: &Cluster, node: u32, volume: &str) -> u64 {
    let runs = fill(cluster, node, volume);
    assert!(runs >= 8, "only {runs} runs of 8 MiB went into a pool of 512 MiB");
    runs
}

/// Creates a volume on all nodes whose writes allocate new blocks, so a full pool must hold them.
fn create_growing(cluster: &Cluster) {
    cluster.ballastctl(1, &["volume", "create", "growing", "--size", "512MiB", "--wait"]);
    cluster.wait_in_sync("growing");
}

/// Writes to that volume from run `first` until a write is held.
#[track_caller]
fn grow(cluster: &Cluster, node: u32, first: u64) -> Writer<'_> {
    Writer::start(cluster, node, "growing", first..first + GROWING_RUNS).held()
}

#[test]
fn a_full_pool_holds_writes_loses_nothing_and_recovers() {
    let cluster = Cluster::with("full", &small_pools(32, 512));
    cluster.ballastctl(1, &["volume", "create", "filler", "--size", "1GiB", "--wait"]);
    cluster.wait_in_sync("filler");
    let uri = cluster.uri(1);
    let load = ["--expect-zeroes", "--span-mib", "32", "--allow-no-space"];
    let mut verify = Verify::start(&cluster.scratch, &[&uri], &load);
    verify.progress(300, 60);
    create_growing(&cluster);

    let filler = cluster.uri_of(1, "filler");
    let filled = fill_empty(&cluster, 1, "filler");
    let growing = grow(&cluster, 1, 0);
    // Reads and overwrites still work.
    qemu_io(&filler, "read -P 0x77 0 8M");
    (0..8).for_each(|it| qemu_io(&filler, &format!("write -P 0x77 {}M 8M", it * 8)));
    assert!(cluster.is_ready(1), "a full pool does not make a node unready");

    // Trims work and free space.
    growing.resumes_after(|| qemu_io(&filler, &format!("discard 0 {}M", filled * 4)));
    verify.progress(300, 60);
    // So does a delete.
    fill(&cluster, 1, "filler");
    grow(&cluster, 1, 20).resumes_after(|| {
        cluster.ballastctl(1, &["volume", "delete", "filler", "--yes"]);
    });
    verify.progress(1000, 120);
    let report = verify.finish();
    report.assert_ok();
    cluster.assert_replicas_are_equal();
}

/// Fills each node's pool with a single-replica volume. Returns each volume's name, node and number
/// of runs written.
fn fill_nodes(cluster: &Cluster, nodes: &[u32]) -> Vec<(String, u32, u64)> {
    let fill_node = |&node: &u32| {
        let (name, prefer) = (format!("filler-{node}"), node.to_string());
        let create = ["volume", "create", &name, "--size", "1GiB", "--replicas", "1", "--wait"];
        cluster.ballastctl(1, &[&create[..], &["--prefer", &prefer]].concat());
        cluster.wait_in_sync(&name);
        cluster.wait_known(&name);
        assert_eq!(cluster.replicas(&name)[0].node, node, "there was space");
        let runs = fill_empty(cluster, node, &name);
        (name, node, runs)
    };
    nodes.iter().map(fill_node).collect()
}

/// Fills `nodes`, including the leader if `leads`. Checks that allocating writes to a volume on all
/// nodes are held, reads work, nothing is lost, and trims and deletes free space.
fn full_nodes(test: &str, nodes: &[u32], leads: bool) {
    let cluster = Cluster::with(test, &small_pools(32, 512));
    let load = ["--expect-zeroes", "--span-mib", "32", "--allow-no-space"];
    let mut verify = Verify::start(&cluster.scratch, &[&cluster.uri(1)], &load);
    verify.progress(300, 60);
    create_growing(&cluster);
    let full = fill_nodes(&cluster, nodes);
    let is_full = |node: u32| full.iter().any(|(_, taken, _)| *taken == node);
    let leader = (1..=3).find(|node| is_full(*node) == leads).expect("some of both");
    cluster.move_leader("growing", leader);
    // Leadership follows the writer, so write through the leader.
    grow(&cluster, leader, 0).resumes_after(|| {
        for (name, node, runs) in &full {
            let uri = cluster.uri_of(*node, name);
            qemu_io(&uri, "read -P 0x77 0 8M");
            qemu_io(&uri, &format!("discard 0 {}M", runs * 4));
        }
    });
    verify.progress(300, 60);
    for (name, node, _) in &full {
        fill(&cluster, *node, name);
    }
    grow(&cluster, leader, 20).resumes_after(|| {
        for (name, _, _) in &full {
            cluster.ballastctl(1, &["volume", "delete", name, "--yes"]);
        }
    });
    verify.progress(500, 60);
    let report = verify.finish();
    report.assert_ok();
    cluster.assert_replicas_are_equal();
}

mod long {
    use super::*;

    #[test]
    fn a_full_follower_holds_writes_and_recovers() {
        full_nodes("full-follower", &[3], false);
    }

    #[test]
    fn a_full_leader_holds_writes_and_recovers() {
        full_nodes("full-leader", &[1], true);
    }

    #[test]
    fn two_full_followers_hold_writes_and_recover() {
        full_nodes("full-followers", &[2, 3], false);
    }

    #[test]
    fn a_volume_overwritten_twenty_times_stays_within_its_pool() {
        let cluster = Cluster::with("overwrite", &small_pools(64, 512));
        let load = ["--expect-zeroes", "--span-mib", "64", "--reads", "5", "--zeroes", "1"];
        let mut verify = Verify::start(&cluster.scratch, &[&cluster.uri(1)], &load);
        // 34 KiB is the mean of sizes from 4 to 64 KiB; a quarter more, for zeroes and reads among
        // them.
        verify.progress(25 * 64 * MIB / (34 << 10), 600);
        let report = verify.finish();
        report.assert_ok();
        assert!(report.number("bytes") >= 20 * 64 * MIB, "{:#}", report.json);
        cluster.assert_replicas_are_equal();
    }
}
