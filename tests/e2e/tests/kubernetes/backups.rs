//! Backups to S3, and groups of snapshots, as `docs/guide/kubernetes-backups.md` says.

use std::collections::BTreeSet;

use ballast_e2e::guide::{Section, Shell};
use ballast_e2e::kubernetes::{Cluster, NODES, S3_ENDPOINT, until_true};
use ballast_e2e::s3::S3;
use serde_json::{Value, json};

use crate::database::POD;
use crate::life::{self, installation};
use crate::pgbench::{self, Pgbench};
use crate::snapshots::{RESTORED, assert_none_left, assert_rights_suffice, without_controller};
use crate::space::{READY, Space, claim, example, list, pod};

fn section(heading: &str) -> Section {
    Section::whole("kubernetes-backups", heading)
}

/// The shell of a reader with the worker's files. All have the key that the first has made.
fn reader(cluster: &Cluster, namespace: &str) -> Shell {
    let page = ballast_e2e::repository().join("docs/guide/kubernetes-backups.md");
    let page = std::fs::read_to_string(page).expect("it is there");
    let file = page.split("```").nth(1).and_then(|it| it.strip_prefix("toml")).expect("a file");
    let (mut shell, server) = (cluster.shell(namespace), "https://s3.example.net");
    shell.write("backup.toml", &file.replace(server, S3_ENDPOINT));
    shell.write("offsite.credentials", S3::CREDENTIALS);
    shell.run("ln -s ../offsite.key");
    shell
        .replace(server, S3_ENDPOINT)
        .replace("namespaces shop", &format!("namespaces {namespace}"));
    shell
}

#[derive(Clone, Copy, PartialEq)]
enum Start {
    Manifests,
    Chart,
    /// With the chart, and a repository that exists.
    Again,
}

fn start_worker(cluster: &Cluster, how: Start) {
    let [key, secret, helm, kustomize, wait, init, look] = section("Start the worker").all();
    let start = if how == Start::Manifests { kustomize } else { helm };
    let mut shell = reader(cluster, "default");
    for (command, is_first_only) in
        [(key, true), (secret, false), (start, false), (wait, false), (init, true)]
    {
        if how != Start::Again || !is_first_only {
            shell.run(&command);
        }
    }
    until_true("the repository", READY, || shell.run(&look).contains("offsite"));
}

fn add_snapshots(cluster: &Cluster) {
    let [_look, upgrade] = Section::for_kubernetes("install", "Snapshots").all();
    cluster.shell("default").run(&upgrade);
}

/// The operator with TLS, snapshots, a worker, its class, and Velero.
pub fn install(cluster: &Cluster) {
    cluster.start_s3();
    life::install(cluster);
    add_snapshots(cluster);
    start_worker(cluster, Start::Chart);
    cluster.kubectl(&["apply", "-f", &example("backup-class.yaml")]);
    reader(cluster, "default").follow(&mut section("Whole namespaces with Velero"), 1);
}

/// The handles of the backups of this namespace's claims that are not deleted, oldest first.
fn handles(space: &Space) -> Vec<String> {
    let said = space.cluster.ballast(&["backup", "list", "offsite"]);
    let is_ours = |it: &&Value| {
        let namespace = it["claim"].as_str().and_then(|claim| claim.split('/').next());
        namespace == Some(&space.name) && it["state"] != "deleted"
    };
    let handle = |it: &Value| it["handle"].as_str().expect("it has one").to_owned();
    list(&said["backups"]).filter(is_ours).map(handle).collect()
}

/// The manifests' worker backs a volume up.
pub fn manifests(space: &Space) {
    let cluster = space.cluster;
    cluster.start_s3();
    cluster.raise_level();
    start_worker(cluster, Start::Manifests);
    space.apply(&[claim("data", "100Mi", "ReadWriteOnce"), pod("first", "data")]);
    space.ready("first");
    cluster.kubectl(&[
        "ballast",
        "backup",
        "create",
        "--volume",
        &space.volume_of("data"),
        "--wait",
    ]);
    assert_eq!(handles(space).len(), 1);
    let mut shell = space.reader();
    shell.run("kubectl delete -k deploy/backups --cascade=foreground");
    shell.run("kubectl ballast backup forget offsite");
}

/// A database under pgbench is restored beside itself.
pub fn of_a_claim(space: &Space) {
    let mut shell = reader(space.cluster, &space.name);
    space.kubectl(&["apply", "-f", &example("postgresql.yaml")]);
    let load = Pgbench::start(space);
    let before = load.more();
    shell.follow(&mut section("Back up a claim"), 3);
    let after = load.stop();
    shell.follow(&mut section("Restore a claim"), 1);
    pgbench::assert_cut_between(space, RESTORED, &before, &after);
    assert_none_left(space.cluster);
    space.delete("volumesnapshot/postgresql");
    assert_eq!(handles(space).len(), 1, "the class retains it");
    assert_rights_suffice(space.cluster);
}

/// Runs a command of Velero's that makes a backup or a restore, which must have no error.
#[track_caller]
fn completes(shell: &mut Shell, command: &str) {
    let said = shell.run(&format!("timeout 600 {command}"));
    assert!(said.contains("completed with status: Completed"), "{said}");
}

/// Leaves nothing of the storage cluster, and installs another.
fn replace_storage(cluster: &Cluster) {
    let id = life::cluster_id(cluster);
    until_true("the end of all volumes", READY, || cluster.kubectl(&["get", "pv"]).is_empty());
    cluster.uninstall_chart();
    cluster.delete_namespace();
    for name in NODES {
        let wipe = "blkdiscard -f /dev/disk/by-id/nvme-example_* && rm -r /var/lib/ballast-tls";
        let wiped = cluster.node(name).output(&["sh", "-c", wipe]);
        assert!(wiped.status.success(), "{wiped:?}");
    }
    let [_label, install, ..] = installation();
    cluster.shell("default").run(&format!("{install} --set snapshots=with-api"));
    start_worker(cluster, Start::Again);
    assert_ne!(life::cluster_id(cluster), id);
}

/// A namespace under pgbench is backed up in both ways, and restored on new storage in three.
pub fn of_a_namespace(space: &Space) {
    let (cluster, mut shell) = (space.cluster, reader(space.cluster, &space.name));
    space.kubectl(&["apply", "-f", &example("postgresql.yaml")]);
    let load = Pgbench::start(space);
    let before = section("Back up a namespace").all::<2>().map(|backup| {
        let before = load.more();
        completes(&mut shell, &backup);
        before
    });
    let after = load.stop();
    assert_none_left(cluster);
    let [handle] = &handles(space)[..] else { panic!("only the first way makes one") };
    space.remove();
    replace_storage(cluster);

    let restores = section("Restore a namespace").all::<2>();
    let restored = [1, 0].map(|way| {
        completes(&mut shell, &restores[way]);
        let restored = pgbench::assert_cut_between(space, POD, &before[way], &after);
        if way == 1 {
            space.remove();
        }
        restored
    });
    let mut guide = section("Restore in another cluster");
    restore_by_handle(space, &mut guide, handle, &restored[1]);

    shell.follow(&mut section("Delete Velero's backups"), 1);
    await_no_velero_backup(cluster);
    until_true("the refusal to delete another cluster's backup", READY, || {
        cluster.kubectl(&["get", "events", "-A"]).contains("SnapshotDeleteError")
    });
    assert_eq!(handles(space), std::slice::from_ref(handle));
    shell.replace("HANDLE", handle).run(&guide.inline("kubectl ballast backup delete"));
    until_true("the end of the content that Velero has deleted", READY, || {
        space.field("volumesnapshotcontents", ".items[*].metadata.deletionTimestamp").is_empty()
    });
    assert_eq!(handles(space), [""; 0]);
    assert_none_left(cluster);
}

fn restore_by_handle(space: &Space, guide: &mut Section, handle: &str, expected: &BTreeSet<u64>) {
    let (mut shell, file) = (space.reader(), "deploy/examples/existing-backup.yaml");
    assert!(shell.follow(guide, 1).contains(handle));
    shell.run(&format!("sed -i 's/HANDLE/{handle}/; s/: default/: {}/' {file}", space.name));
    shell.follow(guide, 2);
    assert_eq!(&pgbench::recovered(space, RESTORED), expected);
}

fn await_no_velero_backup(cluster: &Cluster) {
    until_true("the end of Velero's backups", 2 * READY, || {
        cluster.kubectl(&["-n", "velero", "get", "backups.velero.io"]).is_empty()
    });
}

/// Two claims are cut together. Then Velero backs each up, and its deletion leaves nothing.
pub fn of_a_group(space: &Space) {
    let (cluster, mut shell) = (space.cluster, reader(space.cluster, &space.name));
    let [helm, _kustomize, apply, wait, look] = section("Several claims at one moment").all();
    shell.run(&helm);
    for name in ["data", "log"] {
        let mut claim = claim(name, "100Mi", "ReadWriteOnce");
        claim["metadata"]["labels"] = json!({"app.kubernetes.io/part-of": "shop"});
        space.apply(&[claim, pod(name, name)]);
    }
    ["data", "log"].iter().for_each(|name| space.ready(name));
    shell.run(&apply);
    shell.run(&wait);
    assert_eq!(shell.run(&look).matches("snapshot-").count(), 2);
    space.delete("volumegroupsnapshot/shop");
    assert_none_left(cluster);

    for backup in section("Back up a namespace").all::<2>() {
        completes(&mut shell, &backup);
    }
    assert_eq!(handles(space).len(), 2);
    shell.follow(&mut section("Delete Velero's backups"), 1);
    await_no_velero_backup(cluster);
    assert_none_left(cluster);
    until_true("the end of the backup", READY, || handles(space).is_empty());
    assert_rights_suffice(cluster);

    shell.run(&apply);
    shell.run(&wait);
    remove_group_deleted_early(space, &mut shell);
}

/// The group goes as it does when the controller has not given it its finalizer yet.
fn remove_group_deleted_early(space: &Space, shell: &mut Shell) {
    let (cluster, group) = (space.cluster, "volumegroupsnapshot/shop");
    let path = "-o=jsonpath={.status.boundVolumeGroupSnapshotContentName}";
    let content = space.kubectl(&["get", group, path]);
    without_controller(cluster, || {
        space.kubectl(&["patch", group, "--type=merge", r#"-p={"metadata":{"finalizers":null}}"#]);
        space.delete(group);
    });
    until_true("the end of the group's VolumeSnapshots", READY, || {
        space.kubectl(&["get", "volumesnapshots"]).is_empty()
    });
    let left = cluster.ballast(&["snapshot", "list", "--all"]);
    assert_eq!(list(&left["snapshots"]).count(), 2, "the guide says that they stay: {left}");

    let [look, annotate, delete] = section("When a deleted group stays").all();
    assert!(shell.run(&look).contains(&content));
    shell.replace("CONTENT", &content).run(&annotate);
    shell.run(&delete);
    assert_none_left(cluster);
}
