//! Trouble with one repository, series or object stays there.

use ballast_e2e::cluster::MIB;
use ballast_e2e::guide::Shell;
use ballast_e2e::hostile_s3::{Fault, HostileS3, Kind};
use ballast_e2e::scratch::Scratch;
use ballast_e2e::wait::until_true;

use super::hostile::{backed_up_cluster, one_backup, only};
use super::{ends, is_of, scribble};
use crate::snapshots::image::Image;
use crate::snapshots::{ctl, json, names, start};

#[test]
fn a_directory_that_hangs_delays_no_other_repository_and_is_reported() {
    let cluster = start("backup-hung-mount", 1, 4);
    let mut shell = Shell::beside(&cluster);
    let section = |name| format!("[repositories.{name}]\nurl = './{name}'\nkey_file = 'key'\n");
    shell.write("backup.toml", &["good", "hung"].map(section).concat());
    shell.run("BALLAST_BACKUP_CONFIG=$PWD/backup.toml");
    shell.run("ballast-backup init --repository good && ballast-backup init --repository hung");
    let _worker = shell.start("ballast-backup run", "worker.log");
    until_true("the worker", 60, || {
        names(&cluster, "backup repositories", "repositories").len() == 2
    });
    // Opening a pipe that nobody writes to blocks, as a file of a dead NFS server does.
    shell.run("rm hung/repository && mkfifo hung/repository");
    for number in 0..5 {
        ctl(&cluster, &format!("volume create v{number} --size 4MiB --replicas 1 --wait"));
        ctl(&cluster, &format!("backup create --volume v{number} --to hung"));
    }
    let _list = shell.start("ballastctl backup list hung", "list.log");

    let mut db = Image::blank("demo", 4);
    db.write(&cluster, 1, 0, MIB);
    shell.run("timeout 20 ballastctl backup create --volume demo --to good --wait");
    shell.run(
        "timeout 20 ballastctl volume create db --replicas 1 --from-backup good/demo@1 --wait",
    );
    db.assert_at(&cluster.uri_of(1, "db"));
    cluster.wait_for_reason("job-failing", "hung");
    ends(&mut shell, "ballastctl status --exit-code", 3, "the store hangs");
    assert_eq!(cluster.has_reason("job-failing", "good"), Some(false));
}

/// The folder of the series that has the newest pack.
fn series_besides(server: &HostileS3, known: &[String]) -> &'static str {
    let pack = server.stored("/packs/").into_iter().find(|pack| !known.contains(pack)).unwrap();
    pack.leak().split_once("/packs/").unwrap().0
}

#[test]
fn a_series_that_cannot_be_read_hides_no_other() {
    let scratch = Scratch::new("backup-bad-series");
    let (server, mut shell) = one_backup(&scratch);
    let (shell, known) = (&mut shell, server.stored("/packs/"));
    shell.run("ballast-backup import bad a");
    let bad = series_besides(&server, &known);
    for (fault, code) in [(Fault::ACCESS_DENIED, 3), (Fault::Proxy(502), 1), (Fault::Down, 1)] {
        server.fail(fault, only(Kind::Get, bad));
        for command in ["list", "verify", "repair"] {
            ends(shell, &format!("ballast-backup {command} --retry off"), code, "db@1");
        }
        ends(shell, "ballast-backup repair bad --discard --retry off", 1, "/catalogs/");
        is_of(shell, "db@1 --retry off", "a");
        ends(
            shell,
            "ballast-backup export bad@1 out --retry off",
            1,
            bad.rsplit('/').next().unwrap(),
        );
        server.heal();
        is_of(shell, "bad@1", "a");
    }
}

#[test]
fn a_pack_that_the_server_does_not_return_costs_only_the_backups_that_need_it() {
    let scratch = Scratch::new("backup-bad-pack");
    let (server, mut shell) = one_backup(&scratch);
    let (shell, first) = (&mut shell, &*server.stored("/packs/").remove(0).leak());
    scribble(shell, "b", 0, 256);
    shell.run("ballast-backup import db b");
    for (fault, words) in [
        (Fault::ACCESS_DENIED, "AccessDenied"),
        (Fault::Error(500, "InternalError"), "InternalError"),
    ] {
        server.fail(fault, only(Kind::Get, first));
        ends(shell, "ballast-backup repair --retry 1s", 3, words);
        ends(shell, "ballast-backup verify --retry 1s", 3, "Intact backups: 1 of 2");
        is_of(shell, "db@2", "b");
        server.heal();
    }
    // A server that returns nothing is in trouble, and has lost no object.
    server.fail(Fault::ACCESS_DENIED, |request| request.kind == Kind::Get);
    ends(shell, "ballast-backup export db@1 out --skip-damaged", 1, "AccessDenied");
    server.heal();
    ends(shell, "ballast-backup repair", 0, "Intact backups: 2 of 2");
    is_of(shell, "db@1", "a");
}

#[test]
fn a_cluster_lists_and_restores_beside_a_series_whose_catalogs_hang() {
    let server = HostileS3::start();
    let (cluster, mut shell, _worker, db) = backed_up_cluster("backup-hung-series", &server);
    let known = server.stored("/packs/");
    Image::blank("demo", 4).write(&cluster, 1, 0, MIB);
    ctl(&cluster, "backup create --volume demo --wait");
    let bad = series_besides(&server, &known);
    let newest = server.stored(&format!("{bad}/catalogs/")).pop().unwrap();
    server.fail(Fault::Hang, move |request| request.kind == Kind::Get && request.name == newest);
    server.fail(Fault::ACCESS_DENIED, only(Kind::Get, bad));
    ends(&mut shell, "ballastctl backup list", 3, "offsite/db@1");
    let made = json(&cluster, "volume create db2 --replicas 1 --wait --from-backup offsite/db@1");
    assert_eq!(made["volume"]["name"], "db2");
    db.assert_at(&cluster.uri_of(1, "db2"));
}
