//! A rolling upgrade under load from the first version of disk format 1, a rollback, and another
//! upgrade. Then the feature level rises, the old version is refused, and a clone stays as
//! it is through one more update.
//!
//! `tests/e2e/tests/stored` holds the old binary, stripped and compressed, as built for the stored
//! clusters: a shallow clone may lack its commit, and building it would cost more than the test.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use ballast_e2e::cluster::{Cluster, Options};
use ballast_e2e::process::{output, run};
use ballast_e2e::scratch::{self, Scratch};
use ballast_e2e::verify::Verify;

const LOAD: [&str; 3] = ["--expect-zeroes", "--span-mib", "64"];
/// Writes between two steps.
const BETWEEN: u64 = 100;

/// `ballastd` of release 0.0.1.
fn old_program(scratch: &Scratch) -> PathBuf {
    let stored = "ballastd of release 0.0.1 is stored for x86_64 only: run this test there";
    assert_eq!(std::env::consts::ARCH, "x86_64", "{stored}");
    let packed = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/stored/ballastd-45525cc-x86_64.xz");
    let path = scratch.path().join("ballastd-45525cc");
    run("bash", &["-c", &format!("xz -dc '{packed}' >'{}'", path.display())]);
    std::fs::set_permissions(&path, PermissionsExt::from_mode(0o755)).expect("it is ours");
    path
}

/// Switches each node to `program` in turn, waiting for it to catch up before the next.
fn update(cluster: &mut Cluster, load: &mut Verify, program: &Path) {
    for node in 1..=3 {
        load.progress(BETWEEN, 60);
        cluster.replace_program(node, program);
        cluster.wait_node(node);
        cluster.wait_in_sync("demo");
    }
    load.progress(BETWEEN, 60);
}

/// Runs a `ballastctl` command that must fail, and returns its stdout and stderr.
fn refusal(cluster: &Cluster, node: u32, arguments: &[&str]) -> (String, String) {
    let program = scratch::program("ballastctl").display().to_string();
    let grpc = cluster.node(node).grpc;
    let asked = output(&program, &[&["--endpoint", &grpc], arguments].concat());
    assert_eq!(asked.status.code(), Some(1));
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (text(&asked.stdout), text(&asked.stderr))
}

#[test]
fn an_upgrade_can_be_rolled_back_until_the_level_rises() {
    let scratch = Scratch::new("upgrade");
    let (old, new) = (old_program(&scratch), scratch::program("ballastd"));
    let options = Options { volume_mib: 128, ..Options::default() };
    let mut cluster = Cluster::of_program(scratch, &options, &old);
    let uris = [1, 2, 3].map(|node| cluster.uri(node));
    let uris: Vec<&str> = uris.iter().map(String::as_str).collect();
    let mut load = Verify::start(&cluster.scratch, &uris, &LOAD);

    update(&mut cluster, &mut load, &new);
    update(&mut cluster, &mut load, &old);
    cluster.replace_program(1, &new);
    cluster.wait_node(1);
    cluster.wait_in_sync("demo");
    let (_, held) = refusal(&cluster, 1, &["cluster", "level", "--raise"]);
    let (verified, _) = refusal(&cluster, 1, &["volume", "verify", "demo"]);
    let (_, early) = refusal(&cluster, 1, &["snapshot", "create", "early", "--volume", "demo"]);
    assert!(early.contains("node-2"), "{early}");
    for node in [2, 3] {
        let named = format!("node-{node} runs a program that knows level 1");
        assert!(held.contains(&named), "{held}");
        let left_out = format!("node-{node}  left out: it runs an older program");
        assert!(verified.contains(&left_out), "{verified}");
    }
    update(&mut cluster, &mut load, &new);
    let level = cluster.ballastctl(2, &["cluster", "level", "--raise"]);
    assert_eq!(level, "level 5, the newest\n");
    load.progress(BETWEEN, 60);
    // Of blocks that both versions have written. The restarts below must not change it.
    cluster.ballastctl(1, &["volume", "create", "copy", "--from-volume", "demo", "--wait"]);
    let before = cluster.scratch.file("copy.raw");
    run("nbdcopy", &[&cluster.uri_of(1, "copy"), &before]);

    cluster.replace_program(3, &old);
    let log = cluster.wait_end(3);
    assert!(log.contains("pool needs a newer program"), "{log}");
    cluster.replace_program(3, &new);
    cluster.wait_node(3);
    cluster.wait_in_sync("demo");
    update(&mut cluster, &mut load, &new);
    load.finish().assert_ok();
    cluster.wait_in_sync("copy");
    cluster.ballastctl(3, &["volume", "move-leader", "copy", "--node", "3"]);
    run("qemu-img", &["compare", "-f", "raw", "-F", "raw", &before, &cluster.uri_of(3, "copy")]);
    cluster.assert_replicas_are_equal();
}
