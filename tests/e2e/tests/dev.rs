//! `ballastd dev` and `ballastctl` as the README shows them.

use ballast_e2e::cluster::{Cluster, Options};
use ballast_e2e::process::{Running, is_alive, output, run};
use ballast_e2e::scratch::{self, Scratch};
use ballast_e2e::wait::until_true;
use serde_json::Value;

#[test]
fn data_survives_ctrl_c_and_a_new_start() {
    let options = Options::default();
    let mut cluster = Cluster::with("dev-restart", &options);
    let write = ["-f", "raw", "-c", "write -P 0x42 1M 1M", "-c", "flush"];
    run("qemu-io", &[&write[..], &[&cluster.uri(1)]].concat());
    let pids: Vec<u32> = cluster.nodes().iter().map(|node| node.pid).collect();
    assert_eq!(cluster.interrupt(), 0, "{}", cluster.log());
    assert!(pids.iter().all(|pid| !is_alive(*pid)), "a node outlived Ctrl-C");
    cluster.start_again(&options);
    run("qemu-io", &["-f", "raw", "-r", "-c", "read -P 0x42 1M 1M", &cluster.uri(2)]);
}

#[test]
fn a_cluster_that_lacks_the_backup_program_starts_and_says_so() {
    let scratch = Scratch::new("dev-alone");
    let (alone, data) = (scratch.file("ballastd"), scratch.file("cluster"));
    std::fs::hard_link(scratch::binaries().join("ballastd"), &alone).unwrap();
    let words = [&alone, "dev", "--data", &data, "--nodes", "1", "--pool-size", "1GiB"];
    let starting = (scratch::lock("starting"), ballast_e2e::ports::shield_others());
    let mut dev = Running::start(&scratch.path().join("log"), &words, false);
    until_true("all that it prints", 60, || {
        assert!(dev.is_running(), "{}", dev.log());
        dev.log().contains("keeps its data.")
    });
    drop(starting);
    assert!(dev.log().contains("ballast-backup is missing"), "{}", dev.log());
    run("kill", &[&dev.pid().to_string()]);
    until_true("its end", 60, || !dev.is_running());
}

#[test]
fn a_development_cluster_is_used_and_administered() {
    let cluster = Cluster::start("dev");
    what_dev_prints_works_when_pasted(&cluster);
    metrics_are_well_formed(&cluster);
    ballastctl_prints_tables_and_json(&cluster);
    a_volume_can_grow(&cluster);
}

fn what_dev_prints_works_when_pasted(cluster: &Cluster) {
    // `ballastd dev` prints only after writing dev.json, which is all that `start` waits for.
    until_true("all that it prints", 20, || cluster.log().contains("keeps its data."));
    let log = cluster.log();
    let lines: Vec<&str> = log
        .lines()
        .map(str::trim)
        .filter(|line| ["qemu-img ", "nbdinfo ", "ballastctl "].iter().any(|p| line.starts_with(p)))
        .collect();
    assert!(!lines.is_empty(), "nothing to paste in:\n{log}");
    let path =
        format!("{}:{}", scratch::binaries().display(), std::env::var("PATH").unwrap_or_default());
    for line in lines {
        let script =
            format!("export PATH='{path}'; cd '{}'; {line}", cluster.scratch.path().display());
        run("bash", &["-c", &script]);
    }
}

fn metrics_are_well_formed(cluster: &Cluster) {
    run("qemu-io", &["-f", "raw", "-c", "write 0 1M", "-c", "read 0 1M", &cluster.uri(1)]);
    for node in cluster.nodes() {
        let text = cluster.metrics(node.id);
        let file = cluster.scratch.file("metrics.txt");
        std::fs::write(&file, &text).expect("a file can be written");
        // promtool complains on standard output and in its exit code.
        run("bash", &["-c", &format!("promtool check metrics <'{file}'")]);
    }
}

fn ballastctl_prints_tables_and_json(cluster: &Cluster) {
    let ctl = |arguments: &[&str]| cluster.ballastctl(2, arguments);
    for command in [&["volume", "list"][..], &["node", "list"], &["pool", "list"], &["status"]] {
        assert!(!ctl(command).trim().is_empty(), "{command:?} printed nothing");
        let json = ctl(&[command, &["-o", "json"]].concat());
        serde_json::from_str::<Value>(&json).unwrap_or_else(|e| panic!("{command:?}: {e}: {json}"));
    }
    assert!(ctl(&["volume", "list"]).contains("demo"));
    let create = ["volume", "create", "second", "--size", "64MiB", "--replicas", "1"];
    ctl(&create);
    ctl(&create); // the same again is the same volume
    assert!(ctl(&["volume", "list"]).contains("second"));
    ctl(&["volume", "delete", "second", "--yes"]);
    until_true("the end of the volume", 30, || !ctl(&["volume", "list"]).contains("second"));
    ctl(&["volume", "move-leader", "demo", "--node", "3"]);
    assert_eq!(cluster.leader("demo"), 3);
}

fn a_volume_can_grow(cluster: &Cluster) {
    cluster.ballastctl(1, &["volume", "resize", "demo", "--size", "1280MiB"]);
    until_true("the new size", 20, || {
        output("nbdinfo", &["--size", &cluster.uri(2)]).stdout == b"1342177280\n"
    });
    run("qemu-io", &["-f", "raw", "-c", "write -P 0x21 1270M 1M", &cluster.uri(1)]);
}

mod long {
    use super::*;

    #[test]
    fn a_node_that_died_comes_back_only_when_told_to() {
        let mut cluster = Cluster::start("dev-respawn");
        let before = cluster.node(2).pid;
        cluster.kill(2);
        // The other nodes keep serving, and nothing restarts node 2.
        run("qemu-io", &["-f", "raw", "-c", "write -P 0x01 0 1M", &cluster.uri(1)]);
        assert!(!is_alive(before));
        cluster.restart(2);
        assert_ne!(cluster.node(2).pid, before, "dev.json names the new process");

        let options = Options { more: vec!["--respawn".into()], ..Options::default() };
        let cluster = Cluster::with("dev-respawn-on", &options);
        let before = cluster.node(3).pid;
        ballast_e2e::process::kill_and_wait(before);
        until_true("the node's return", 30, || {
            let nodes = cluster.nodes();
            nodes.iter().any(|node| node.id == 3 && node.pid != before && is_alive(node.pid))
                && cluster.is_ready(3)
        });
    }
}
