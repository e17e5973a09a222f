//! Two of three disks are lost for good: the cluster is recovered from the third, and rebuilds its
//! replicas on new disks.

use std::fs;
use std::path::PathBuf;
use std::process::Output;

use ballast_e2e::cluster::{Cluster, Options};
use ballast_e2e::process::{output, run};
use ballast_e2e::{clients, scratch, wait};

fn pool(cluster: &Cluster, id: u32) -> PathBuf {
    cluster.data().join(format!("node-{id}/pool"))
}

fn ballastd(cluster: &Cluster, id: u32, command: &str, more: &[&str]) -> Output {
    let config = cluster.data().join(format!("node-{id}/config.toml")).display().to_string();
    let program = scratch::program("ballastd").display().to_string();
    output(&program, &[&[command, "--config", &config], more].concat())
}

#[track_caller]
fn said(output: &Output) -> String {
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{text}{errors}");
    text
}

/// The replacement number that `ballastd recover` printed for a node's new disk.
fn replacement(told: &str, id: u32) -> String {
    let line = told.lines().find(|line| line.starts_with(&format!("node-{id} gets a new disk")));
    let rest = line.and_then(|line| line.split("--replacement ").nth(1)).expect("a number");
    rest.chars().take_while(char::is_ascii_digit).collect()
}

#[test]
fn a_cluster_is_recovered_from_its_last_disk() {
    let options = Options { volume_mib: 64, ..Options::default() };
    let mut cluster = Cluster::with("recover", &options);
    let whole = cluster.scratch.file("whole.raw");
    clients::qemu_io_odd_patterns(&cluster.uri(1));
    run("nbdcopy", &[&cluster.uri(1), &whole]);
    cluster.wait_in_sync("demo");
    let lost = ["--lost", "node-1", "--lost", "node-2"];
    let busy = ballastd(&cluster, 3, "recover", &lost);
    assert!(!busy.status.success(), "its node runs");
    cluster.kill(1);
    cluster.kill(2);
    let replace = ["pool", "replace", "--node", "1", "--force", "--reason", "gone", "--yes"];
    let (program, grpc) =
        (scratch::program("ballastctl").display().to_string(), cluster.node(3).grpc);
    let refused = output(&program, &[&["--endpoint", &grpc], &replace[..]].concat());
    let text = String::from_utf8_lossy(&refused.stderr);
    assert!(text.contains("ballastd recover"), "{text}");
    cluster.kill(3);
    for id in [1, 2] {
        fs::remove_file(pool(&cluster, id)).expect("the pool file is there");
    }
    let free = fs::File::open(pool(&cluster, 3)).expect("the pool file is there");
    wait::until_true("the pool is free", 20, || free.try_lock().is_ok());
    drop(free);

    let changed = || pool(&cluster, 3).metadata().and_then(|it| it.modified()).expect("a time");
    let before = changed();
    let plan = said(&ballastd(&cluster, 3, "recover", &lost));
    assert!(plan.contains("demo") && plan.contains("Nothing was written"), "{plan}");
    assert!(plan.contains("level_max") && plan.contains("Leases go back"), "{plan}");
    assert_eq!(before, changed());
    let unnamed = ballastd(&cluster, 3, "recover", &["--lost", "node-9"]);
    let text = String::from_utf8_lossy(&unnamed.stderr);
    assert!(unnamed.status.code() == Some(2) && text.contains("node-1, node-2, node-3"), "{text}");

    let act = [&lost[..], &["--reason", "two disks burnt", "--yes"]].concat();
    let told = said(&ballastd(&cluster, 3, "recover", &act));
    let again = said(&ballastd(&cluster, 3, "recover", &act));
    assert_eq!(replacement(&told, 1), replacement(&again, 1), "{again}");
    cluster.restart(3);
    run("nbdcopy", &[&cluster.uri(3), &cluster.scratch.file("after.raw")]);
    run("cmp", &[&whole, &cluster.scratch.file("after.raw")]);
    wait::until_true("it is told which replicas are left", 30, || {
        cluster.ballastctl(3, &["status"]).contains("demo: it has 1 of 3 replicas")
    });

    for id in [1, 2] {
        let number = replacement(&told, id);
        let create = ["--create", "1536MiB", "--replacement", &number];
        said(&ballastd(&cluster, id, "format", &create));
        cluster.restart(id);
    }
    cluster.wait_in_sync("demo");
    // The new disks have everything, and are a majority.
    cluster.kill(3);
    run("nbdcopy", &[&cluster.uri(1), &cluster.scratch.file("last.raw")]);
    run("cmp", &[&whole, &cluster.scratch.file("last.raw")]);
}
