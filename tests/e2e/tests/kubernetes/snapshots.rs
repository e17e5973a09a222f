//! Snapshots, restores and clones, from the files in `deploy/examples`.

use ballast_e2e::guide::Section;
use ballast_e2e::kubernetes::{Cluster, SYSTEM, until_true};
use serde_json::json;

use crate::database::POD;
use crate::pgbench::{self, Pgbench};
use crate::space::{READY, Space, claim, example, pod};

pub const RESTORED: &str = "restored-0";
const SNAPSHOT: &str = "volumesnapshot/postgresql";
const CONTROLLER: &str = "--selector=app.kubernetes.io/name=ballast-snapshot-controller";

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
    let load = Pgbench::start(space);
    let before = load.more();
    reader.follow(&mut guide, 2);
    assert_eq!(space.field(SNAPSHOT, ".status.restoreSize"), "20Gi");
    let after = load.stop();

    reader.follow(&mut guide, 1);
    let restored = pgbench::assert_cut_between(space, RESTORED, &before, &after);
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
    assert_eq!(pgbench::recovered(space, RESTORED), restored);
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

/// Runs `work` while the cluster has no snapshot controller.
pub fn without_controller(cluster: &Cluster, work: impl FnOnce()) {
    let home = controller_namespace(cluster);
    let scale = |count| cluster.kubectl(&["-n", &home, "scale", "deployment", CONTROLLER, count]);
    scale("--replicas=0");
    until_true("the end of the snapshot controller", READY, || {
        cluster.kubectl(&["-n", &home, "get", "pods", CONTROLLER]).is_empty()
    });
    work();
    scale("--replicas=1");
}

/// The chart has it in Ballast's namespace, and the manifests in Kubernetes' own.
fn controller_namespace(cluster: &Cluster) -> String {
    let path = "-o=jsonpath={.items[0].metadata.namespace}";
    cluster.kubectl(&["get", "pods", "-A", CONTROLLER, path])
}

pub fn assert_rights_suffice(cluster: &Cluster) {
    let home = controller_namespace(cluster);
    for (namespace, name) in [
        (home.as_str(), "ballast-snapshot-controller"),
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
