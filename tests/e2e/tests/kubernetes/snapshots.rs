//! Snapshots, restores and clones, from the files in `deploy/examples`.

use std::collections::BTreeSet;

use ballast_e2e::guide::Section;
use ballast_e2e::kubernetes::{Cluster, SYSTEM, until_true};
use serde_json::json;

use crate::database::{Database, POD};
use crate::space::{READY, Space, claim, example, pod};

const RESTORED: &str = "restored-0";
const SNAPSHOT: &str = "volumesnapshot/postgresql";

/// Clones a claim that is in use, on a cluster without the snapshot API.
pub fn clone(space: &Space) {
    space.cluster.raise_level();
    space.kubectl(&["apply", "-f", &example("first-volume.yaml")]);
    space.ready("first");
    space.shell("first", "echo first >/data/file && sync /data/file");
    space.kubectl(&["apply", "-f", &example("clone.yaml")]);
    space.ready("copy");
    space.shell("copy", "echo copy >>/data/file");
    assert_eq!(space.shell("first", "cat /data/file"), "first");
    let source = space.volume_of("first");
    space.kubectl(&["delete", "-f", &example("first-volume.yaml"), "--timeout=120s"]);
    space.gone(&format!("pv/{source}"));
    space.delete("pod/copy");
    space.detached(&space.volume_of("copy"));
    space.apply(&[pod("later", "copy")]);
    space.ready("later");
    assert_eq!(space.shell("later", "cat /data/file"), "first\ncopy");
}

/// Restores a database that was snapshotted under pgbench, then deletes the source before the
/// snapshot, and the snapshot before its restores.
pub fn restore(space: &Space) {
    space.cluster.raise_level();
    let _installed = Installed::new(space.cluster);
    let (mut guide, mut reader) =
        (Section::for_kubernetes("snapshots", "Kubernetes"), space.reader());
    reader.follow(&mut guide, 2);
    Database::fill(space);
    space.shell(POD, "pgbench -U postgres -q --initialize --scale=1 2>&1");
    ask(space, POD, "alter table pgbench_history add number bigserial");
    space.shell(POD, "pgbench -U postgres -n --client=4 --time=3600 >/dev/null 2>&1 &");
    let before = await_transactions(space, 500);
    reader.follow(&mut guide, 2);
    assert_eq!(space.field(SNAPSHOT, ".status.restoreSize"), "20Gi");
    // Some of these began after the snapshot was ready, so pgbench ran through it.
    let after = await_transactions(space, transactions(space, POD).len() + 100);
    ask(
        space,
        POD,
        "select pg_terminate_backend(pid) from pg_stat_activity where application_name = $$pgbench$$",
    );

    reader.follow(&mut guide, 1);
    let restored = await_restored(space);
    let missing: Vec<_> = before.difference(&restored).collect();
    assert!(missing.is_empty(), "committed before the request, and not restored: {missing:?}");
    assert!(restored.is_subset(&after) && restored.len() < after.len());
    println!("  {} transactions before the request, {} restored", before.len(), restored.len());
    let size = "df -BG --output=size /var/lib/postgresql/data | tail -n 1 | tr -dc 0-9";
    assert_eq!([POD, RESTORED].map(|pod| space.shell(pod, size)), ["20", "22"]);
    assert_rights_suffice(space.cluster);

    let source = space.volume_of("data-postgresql-0");
    space.delete("statefulset/postgresql");
    space.delete("pvc/data-postgresql-0");
    space.gone(&format!("pv/{source}"));
    let mut late = claim("late", "20Gi", "ReadWriteOnce");
    late["spec"]["dataSource"] = json!({"apiGroup": "snapshot.storage.k8s.io", "kind": "VolumeSnapshot", "name": "postgresql"});
    space.apply(&[late, pod("late", "late")]);
    space.ready("late");
    space.shell("late", "test -s /data/pgdata/global/pg_control");

    let content = space.field(SNAPSHOT, ".status.boundVolumeSnapshotContentName");
    space.delete(SNAPSHOT);
    space.gone(&format!("volumesnapshotcontent/{content}"));
    space.delete(&format!("pod/{RESTORED}"));
    assert_eq!(await_restored(space), restored);
    space.cluster.delete_snapshotter();
}

/// The snapshot API and the driver's part of it, installed as `docs/guide/listed-nodes.md` says.
/// They go at the end, because the other tests are about a cluster without them.
struct Installed<'a>(&'a Cluster);

impl Installed<'_> {
    fn new(cluster: &Cluster) -> Installed<'_> {
        let installed = Installed(cluster);
        cluster.install_snapshots();
        installed
    }
}

impl Drop for Installed<'_> {
    fn drop(&mut self) {
        // First whatever a failed test left, while there is a controller to remove its finalizers.
        self.0.try_kubectl(&["delete", "volumesnapshots", "--all", "-A", "--timeout=60s"]);
        if std::thread::panicking() {
            self.0.try_kubectl(&["delete", "-k", &deploy("snapshots"), "--timeout=120s"]);
        }
        for path in ["snapshot-controller/controller.yaml", "snapshot-controller/crds.yaml"] {
            let path = deploy(path);
            let delete = ["delete", "-f", &path, "--cascade=foreground", "--timeout=120s"];
            let ended = self.0.try_kubectl(&delete);
            assert!(ended.status.success() || std::thread::panicking(), "{ended:?}");
        }
    }
}

/// Asserts that the cluster has no snapshot, not even a deleted one that still holds space.
pub fn assert_none_left(cluster: &Cluster) {
    until_true("the end of the last snapshot", 60, || {
        let said = cluster.ballast(&["snapshot", "list", "--all"]);
        said["snapshots"].as_array().expect("a list").is_empty()
    });
}

fn deploy(path: &str) -> String {
    example(&format!("../{path}"))
}

fn ask(space: &Space, pod: &str, query: &str) -> String {
    space.shell(pod, &format!("psql -U postgres -Atc '{query}'"))
}

/// The numbers of pgbench's transactions. A commit is visible before it returns to its client, so
/// these include all that have returned.
fn transactions(space: &Space, pod: &str) -> BTreeSet<u64> {
    let numbers = ask(space, pod, "select number from pgbench_history");
    numbers.lines().map(|line| line.parse().expect("a number")).collect()
}

fn await_transactions(space: &Space, count: usize) -> BTreeSet<u64> {
    let mut seen = BTreeSet::new();
    until_true("transactions of pgbench", READY, || {
        seen = transactions(space, POD);
        seen.len() >= count
    });
    seen
}

/// Waits for the restored database, checks that no transaction is torn, and returns them all.
fn await_restored(space: &Space) -> BTreeSet<u64> {
    space.kubectl(&["wait", "--for=create", &format!("pod/{RESTORED}"), "--timeout=120s"]);
    space.ready(RESTORED);
    let sums = "select sum(delta) from pgbench_history \
                union select sum(abalance) from pgbench_accounts \
                union select sum(tbalance) from pgbench_tellers \
                union select sum(bbalance) from pgbench_branches";
    let sums = ask(space, RESTORED, sums);
    assert_eq!(sums.lines().count(), 1, "the books do not balance: {sums}");
    transactions(space, RESTORED)
}

fn assert_rights_suffice(cluster: &Cluster) {
    for (namespace, name) in [
        ("kube-system", "ballast-snapshot-controller"),
        (SYSTEM, "ballast-csi-snapshotter"),
        (SYSTEM, "ballast-csi-controller"),
    ] {
        let pods = format!("--selector=app.kubernetes.io/name={name}");
        let logs =
            cluster.kubectl(&["-n", namespace, "logs", &pods, "--all-containers", "--tail=-1"]);
        assert!(!logs.is_empty(), "no log of {name}");
        for line in logs.lines().map(str::to_lowercase) {
            assert!(!line.contains("forbidden"), "{name} lacks a right: {line}");
            assert!(!line.contains("unknown field"), "a definition lacks a field: {line}");
        }
    }
}
