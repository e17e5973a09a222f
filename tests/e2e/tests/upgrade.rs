//! Rolling updates under load from each earlier release, back, and forward again. Then the feature
//! level rises, and the old release is refused.
//!
//! `tests/e2e/tests/stored` holds the old programs, stripped and compressed: a shallow clone may
//! lack their commits, and building them would cost more than the tests.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use ballast_e2e::cluster::{Cluster, Options};
use ballast_e2e::process::{output, run};
use ballast_e2e::scratch::{self, Scratch};
use ballast_e2e::verify::Verify;

const LOAD: [&str; 3] = ["--expect-zeroes", "--span-mib", "64"];
/// Writes between two steps.
const BETWEEN: u64 = 100;

/// `ballastd` of the release with that commit.
fn old_program(scratch: &Scratch, commit: &str) -> PathBuf {
    let stored = "earlier releases are stored for x86_64 only: run this test there";
    assert_eq!(std::env::consts::ARCH, "x86_64", "{stored}");
    let packed = format!("{}/tests/stored/ballastd-{commit}-x86_64.xz", env!("CARGO_MANIFEST_DIR"));
    let path = scratch.path().join(format!("ballastd-{commit}"));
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
    let (old, new) = (old_program(&scratch, "45525cc"), scratch::program("ballastd"));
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
    assert_eq!(level, "level 6, the newest\n");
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

mod long {
    use super::*;

    /// Writes or discards through node 1, and does the same to the plain file `model`.
    fn change(cluster: &Cluster, volume: &str, model: &str, command: &str) {
        for target in [&cluster.uri_of(1, volume), model] {
            run("qemu-io", &["-f", "raw", "-d", "unmap", "-c", command, target]);
        }
    }

    fn assert_same(cluster: &Cluster, volume: &str, model: &str) {
        for node in 1..=3 {
            cluster.wait_in_sync(volume);
            cluster.ballastctl(1, &["volume", "move-leader", volume, "--node", &node.to_string()]);
            let uri = cluster.uri_of(node, volume);
            run("qemu-img", &["compare", "-f", "raw", "-F", "raw", model, &uri]);
        }
    }

    #[test]
    fn snapshots_and_clones_of_0_1_0_are_updated_put_back_and_then_rewritten() {
        let scratch = Scratch::new("upgrade-clones");
        let (old, new) = (old_program(&scratch, "1c3dd70"), scratch::program("ballastd"));
        let options = Options { volume_mib: 128, ..Options::default() };
        let mut cluster = Cluster::of_program(scratch, &options, &old);
        let ctl = |cluster: &Cluster, line: &str| {
            cluster.ballastctl(1, &line.split(' ').collect::<Vec<_>>())
        };
        assert_eq!(ctl(&cluster, "cluster level --raise"), "level 5, the newest\n");
        let (source, copy) = (cluster.scratch.file("source.raw"), cluster.scratch.file("copy.raw"));
        run("truncate", &["-s", "16M", &source]);
        ctl(&cluster, "volume create source --size 16MiB --wait");
        change(&cluster, "source", &source, "write -P 1 0 12M");
        ctl(&cluster, "snapshot create first --volume source");
        ctl(&cluster, "volume create copy --from-snapshot first --wait");
        run("cp", &[&source, &copy]);
        let uris = [1, 2, 3].map(|node| cluster.uri(node));
        let uris: Vec<&str> = uris.iter().map(String::as_str).collect();
        let mut load = Verify::start(&cluster.scratch, &uris, &LOAD);

        // A long trim of a clone has a new form, which must wait for the level.
        for (program, mib) in [(&new, 0), (&old, 4), (&new, 8)] {
            update(&mut cluster, &mut load, program);
            change(&cluster, "copy", &copy, &format!("write -z -u {mib}M 2M"));
            change(&cluster, "copy", &copy, &format!("write -P 2 {}M 4k", mib + 3));
            assert_same(&cluster, "copy", &copy);
        }
        let (_, early) = refusal(&cluster, 1, &["volume", "flatten", "copy"]);
        assert!(early.contains("--raise"), "{early}");
        assert_eq!(ctl(&cluster, "cluster level --raise"), "level 6, the newest\n");
        run("qemu-io", &["-f", "raw", "-c", "write -P 3 4M 12M", &cluster.uri_of(1, "source")]);
        ctl(&cluster, "volume rollback source --to first");
        ctl(&cluster, "volume flatten copy --wait");
        assert_same(&cluster, "source", &source);
        assert_same(&cluster, "copy", &copy);

        cluster.replace_program(3, &old);
        let log = cluster.wait_end(3);
        assert!(log.contains("pool needs a newer program"), "{log}");
        load.finish().assert_ok();
    }
}
