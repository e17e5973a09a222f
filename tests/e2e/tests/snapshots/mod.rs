//! Snapshots and clones, by `ballastctl` and NBD clients.

mod clones;
mod groups;
mod guide;
pub mod image;
mod reading;
mod rewrites;

use ballast_e2e::cluster::{Cluster, Options};
use ballast_e2e::process::output;
use ballast_e2e::{scratch, wait};
use serde_json::Value;

const POOL_SIZE: &str = "512MiB";

/// A cluster with small pools, and `demo` of that size.
pub fn start(test: &str, nodes: u32, volume_mib: u64) -> Cluster {
    let more = vec!["--pool-size".into(), POOL_SIZE.into()];
    Cluster::with(test, &Options { nodes, volume_mib, more, ..Options::default() })
}

/// Runs `ballastctl` at node 1.
#[track_caller]
pub fn ctl(cluster: &Cluster, line: &str) -> String {
    cluster.ballastctl(1, &line.split(' ').collect::<Vec<_>>())
}

#[track_caller]
pub fn json(cluster: &Cluster, line: &str) -> Value {
    serde_json::from_str(&ctl(cluster, &format!("{line} -o json"))).expect("JSON")
}

/// Runs `ballastctl` at node 1, and returns its message if it is refused.
pub fn refusal(cluster: &Cluster, line: &str) -> Option<String> {
    let program = scratch::program("ballastctl").display().to_string();
    let line = format!("--endpoint {} {line}", cluster.node(1).grpc);
    let asked = output(&program, &line.split(' ').collect::<Vec<_>>());
    (asked.status.code() == Some(1)).then(|| String::from_utf8_lossy_owned(asked.stderr))
}

#[track_caller]
pub fn assert_refused(cluster: &Cluster, line: &str, words: &str) {
    let message = refusal(cluster, line).unwrap_or_else(|| panic!("`{line}` was not refused"));
    assert!(message.contains(words), "{line}: {message}");
}

/// Leases a snapshot to the host `reader`, and returns its export.
#[track_caller]
pub fn attach(cluster: &Cluster, snapshot: &str) -> String {
    let granted = json(cluster, &format!("snapshot attach {snapshot} --host reader"));
    granted["export"].as_str().expect("an export").to_owned()
}

/// The names in a list that `ballastctl` prints.
#[track_caller]
pub fn names(cluster: &Cluster, line: &str, list: &str) -> Vec<String> {
    let items = json(cluster, line)[list].as_array().cloned().expect("a list");
    items.iter().map(|it| it["name"].as_str().expect("a name").to_owned()).collect()
}

/// Waits until the worker of `ballastd dev` has told the cluster of its repository.
#[track_caller]
pub fn await_repository(cluster: &Cluster) {
    wait::until_true("the worker", 60, || {
        names(cluster, "backup repositories", "repositories") == ["local"]
    });
}

/// Waits until a number in what `ballastctl` prints has this value: space is counted late.
#[track_caller]
fn wait_for_number(cluster: &Cluster, line: &str, pointer: &str, wanted: u64) {
    let is_there = || (json(cluster, line).pointer(pointer)? == wanted).then_some(());
    let found = wait::within(60, is_there);
    assert!(found.is_some(), "{pointer} is not {wanted}: {:#}", json(cluster, line));
}
