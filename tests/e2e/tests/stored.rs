//! Data stored by an earlier version opens intact and stays usable.
//!
//! Each archive in `tests/e2e/tests/stored` is the folder of a three-node cluster as an earlier
//! version left it: overwritten and trimmed until the cleaner had moved blocks, started twice, one
//! volume grown, one leased. Archives are never regenerated; each new format level adds its own.
//!
//! - `v1-*`: release 0.0.1, the first of disk format 1.
//! - `level2-killed`: commit 9dd8496, at feature level 2. Its last write, 1 MiB at a 512-byte
//!   boundary of `two`, is one entry of 257 blocks that no checkpoint covers.
//! - `level5-killed`: at feature level 5, with snapshots, one of them leased, one of a deleted
//!   volume and one that no checkpoint covers; a trimmed clone of a deleted snapshot; and a larger
//!   clone of that. Its checksums are those of plain files that got the same writes.

use ballast_api::v1 as api;
use ballast_e2e::cluster::{Cluster, Options};
use ballast_e2e::process::run;
use ballast_e2e::scratch::Scratch;

use crate::snapshots::attach;

/// One line per stored volume: name, size, and lease holder or, if unleased, the checksum of all
/// its replicas. Then one per snapshot, with its checksum on `node` and its stored leases.
fn stored_in(cluster: &Cluster, node: u32) -> String {
    let list = cluster.ask(1, async |it| it.list_volumes(api::ListVolumesRequest::default()).await);
    let mut volumes = list.expect("node 1 answers").expect("with a list").into_inner().volumes;
    volumes.retain(|volume| volume.name != "demo");
    volumes.sort_by(|a, b| a.name.cmp(&b.name));
    let line = |volume: &api::Volume| {
        let holder = volume.leases.first().map(|lease| format!("{}:{}", lease.host, lease.epoch));
        let content = holder.unwrap_or_else(|| cluster.sum_of(&volume.name));
        format!("{} {} {content}\n", volume.name, volume.size_bytes)
    };
    let request = api::ListSnapshotsRequest::default();
    let list = cluster.ask(1, async |it| it.list_snapshots(request).await);
    let snapshots = list.expect("node 1 answers").expect("with a list").into_inner().snapshots;
    let snapshot_line = |it: &api::Snapshot| {
        let stored = it.leases.iter().filter(|lease| lease.host != "reader");
        let holders: String = stored.map(|it| format!(" {}:{}", it.host, it.epoch)).collect();
        let sum = sum_of_snapshot(cluster, node, &it.name);
        format!("{}@{} {} {sum}{holders}\n", it.volume, it.name, it.size_bytes)
    };
    volumes.iter().map(line).chain(snapshots.iter().map(snapshot_line)).collect()
}

/// The checksum of a snapshot, read from a node's own replica.
pub fn sum_of_snapshot(cluster: &Cluster, node: u32, name: &str) -> String {
    let uri = cluster.uri_of(node, &attach(cluster, name));
    let sum = run("bash", &["-o", "pipefail", "-c", &format!("nbdcopy '{uri}' - | sha256sum")]);
    sum.split(' ').next().unwrap_or_default().to_owned()
}

/// Unpacks a stored cluster into a folder for `test`.
fn unpack(name: &str, test: &str) -> Scratch {
    let scratch = Scratch::new(test);
    let archive = format!("{}/tests/stored/{name}.tar.xz", env!("CARGO_MANIFEST_DIR"));
    run("tar", &["-C", &scratch.file(""), "-xJf", &archive]);
    scratch
}

fn opens_whole_and_goes_on(name: &str, expected: &str) {
    let scratch = unpack(name, name);
    // Starting creates `demo`, which shows that new volumes find space too.
    let options = Options { volume_mib: 4, ..Options::default() };
    let mut cluster = Cluster::on(scratch, &options);
    assert_eq!(stored_in(&cluster, 1), expected, "what was stored");

    let write = ["-f", "raw", "-c", "write -P 0x51 3M 24M", "-c", "discard 40M 2M"];
    run(
        "qemu-io",
        &[&write[..], &["-c", "write -P 0x52 2999808 1536", &cluster.uri_of(2, "one")]].concat(),
    );
    run("qemu-io", &["-f", "raw", "-c", "write -P 0x53 11M 1M", &cluster.uri_of(3, "three")]);
    let written = stored_in(&cluster, 2);
    assert_ne!(written, expected);
    assert_eq!(cluster.interrupt(), 0, "{}", cluster.log());
    cluster.start_again(&options);
    assert_eq!(stored_in(&cluster, 3), written, "what was written on it");
    for line in
        expected.lines().filter(|line| !line.starts_with("one ") && !line.starts_with("three "))
    {
        assert!(written.contains(line), "writes to other volumes changed {line}");
    }
}

#[test]
fn a_cluster_of_level_5_that_was_killed_with_snapshots_and_clones() {
    opens_whole_and_goes_on("level5-killed", include_str!("stored/level5-killed.expected"));
}

mod long {
    use super::*;

    #[test]
    fn a_cluster_of_format_1_that_was_killed_under_use() {
        opens_whole_and_goes_on("v1-killed", include_str!("stored/v1-killed.expected"));
    }

    #[test]
    fn a_cluster_of_format_1_that_was_stopped() {
        opens_whole_and_goes_on("v1-stopped", include_str!("stored/v1-stopped.expected"));
    }

    #[test]
    fn a_cluster_of_level_2_that_was_killed_with_a_longest_entry_in_its_log() {
        opens_whole_and_goes_on("level2-killed", include_str!("stored/level2-killed.expected"));
    }
}
