//! Jobs of the worker that `ballastd dev` starts: encrypted volumes, damage, and refusals.

use ballast_e2e::cluster::{Cluster, MIB, Options};
use ballast_e2e::guide::Shell;
use ballast_e2e::scratch::{Scratch, lock, program};
use ballast_e2e::wait::until_true;

use super::{define, ends};
use crate::snapshots::image::Image;
use crate::snapshots::{assert_refused, await_repository, ctl, json};

#[test]
fn a_development_cluster_backs_up_without_set_up_and_tells_of_damage() {
    let cluster =
        Cluster::with("backup-dev", &Options { nodes: 1, has_worker: true, ..Options::volume(4) });
    let shell = &mut Shell::beside(&cluster);
    await_repository(&cluster);
    ctl(&cluster, "volume create db --size 8MiB --replicas 1 --encrypted --schedule later --wait");
    assert!(ctl(&cluster, "status").contains("schedule-missing"));
    assert!(ctl(&cluster, "volume list").contains("never"));
    let mut db = Image::blank("db", 8);
    db.write(&cluster, 1, MIB, 3 * MIB);
    ctl(&cluster, "backup create --volume db --wait");

    let restore = "volume create --replicas 1 --wait --from-backup local/db@latest";
    for (flags, is_encrypted) in [("one", true), ("one --if-absent", true), ("two --plain", false)]
    {
        let made = json(&cluster, &format!("{restore} {flags}"))["volume"].clone();
        assert_eq!(!made["encryption"].is_null(), is_encrypted);
        db.assert_at(&cluster.uri_of(1, made["name"].as_str().unwrap()));
    }
    for (line, words) in [
        (&*format!("{restore} db"), "it was not restored from a backup"),
        (&format!("{restore} one"), "already exists from an earlier request"),
        (&format!("{restore} small --size 4MiB"), "at least 8 MiB"),
        (&format!("{restore} two --encrypted"), "with a different encryption"),
        ("volume create x --from-backup db@latest", "as in offsite/db@latest"),
        ("volume create x --from-backup local/db", "as in local/db@latest"),
        ("volume create x --from-backup local/nobody@1", "ballastctl backup list local"),
        ("backup create --volume db --to elsewhere", "only local"),
        ("schedule create s --cron @never --keep last=1", "'0 2 * * *'"),
        ("schedule create s --cron @daily --keep last=1 --test-restore 1d", "makes backups"),
        ("job show 99", "no job 99"),
    ] {
        assert_refused(&cluster, line, words);
    }

    shell.run("mv data/backups away");
    for words in ["there is no repository", "queued behind job 4"] {
        ends(shell, "ballastctl backup create --volume one --wait --timeout 2", 1, words);
    }
    shell.run("mv away data/backups && ballastctl job cancel 5 && ballastctl job cancel 4");
    shell.run("truncate -s -1 data/backups/series/*/packs/*");
    ends(shell, "ballastctl backup verify local/db", 3, "is truncated");
    cluster.wait_for_reason("backup-damaged", "db");
    assert_eq!(cluster.metric(1, "ballast_backups_damaged"), 1);
    ends(shell, &format!("ballastctl {restore} three"), 1, "--skip-damaged");
    ends(shell, &format!("ballastctl {restore} three --skip-damaged"), 3, "lost: 524288 bytes at");
    ctl(&cluster, "backup create --volume db --wait");
    ctl(&cluster, "backup delete local/db@1 --now");
    assert_eq!(cluster.has_reason("backup-damaged", "db"), Some(false));
    ctl(&cluster, &format!("{restore} four"));
    db.assert_at(&cluster.uri_of(1, "four"));
}

#[test]
fn a_restore_that_would_fill_a_pool_is_refused_and_a_delete_frees_what_it_says() {
    let more = vec!["--pool-size".into(), "256MiB".into()];
    let options = Options { nodes: 1, has_worker: true, more, ..Options::volume(128) };
    let cluster = Cluster::with("backup-space", &options);
    let shell = &mut Shell::beside(&cluster);
    await_repository(&cluster);
    let capacity = json(&cluster, "pool list")["pools"][0]["capacity_bytes"].as_u64().unwrap();
    let (mut db, mib) = (Image::blank("demo", 128), capacity / MIB * 55 / 100);
    db.write(&cluster, 1, 0, MIB);
    ctl(&cluster, "backup create --volume demo --wait");
    let first = shell.run("ls data/backups/series/*/packs");
    db.write(&cluster, 2, 0, mib * MIB);
    ctl(&cluster, "backup create --volume demo --wait");
    until_true("the pool's report", 60, || {
        json(&cluster, "pool list")["pools"][0]["used_bytes"].as_u64() > Some(capacity / 2)
    });
    let restore = "volume create again --replicas 1 --wait --timeout 10";
    for source in ["--from-backup local/demo@2", "--standby-of local/demo"] {
        assert_refused(&cluster, &format!("{restore} {source}"), &format!("{mib} MiB of data"));
    }
    ctl(&cluster, &format!("{restore} --from-backup local/demo@1"));

    ends(
        shell,
        "ballastctl backup delete local/demo@2",
        0,
        "`delete local/demo@2 --now` frees them",
    );
    ends(shell, "ballastctl backup delete local/demo@2 --now", 0, "Freed ");
    assert_eq!(shell.run("ls data/backups/series/*/packs"), first);
}

#[test]
fn a_development_cluster_says_that_its_worker_has_failed() {
    let options = Options { nodes: 1, has_worker: true, ..Options::volume(4) };
    let mut cluster = Cluster::with("backup-dev-fails", &options);
    await_repository(&cluster);
    assert_eq!(cluster.interrupt(), 0);
    assert!(!cluster.log().contains("worker has exited"));
    Shell::new(&cluster.scratch, "").run("echo \"give_way = 'on'\" >>data/backup.toml");
    cluster.start_again(&options);
    until_true("its words", 60, || cluster.log().contains("the backup worker has exited"));
}

#[test]
fn a_signal_during_the_first_start_leaves_no_key_without_its_repository() {
    let scratch = Scratch::new("backup-dev-interrupted");
    let mut shell = Shell::new(&scratch, "");
    // `ballastd` runs the program that lies beside it. Once there is a key, this one signals both.
    let (daemon, real) = (program("ballastd"), program("ballast-backup"));
    shell.write(
        "ballast-backup",
        &format!(
            "#!/bin/bash\nhead -c 32 /dev/urandom >data/backup.key\nkill -TERM -- -$PPID\n\
             exec '{}' \"$@\"\n",
            real.display()
        ),
    );
    shell.run(&format!("chmod +x ballast-backup && cp '{}' .", daemon.display()));
    let starting = (lock("starting"), ballast_e2e::ports::shield_others());
    shell.run("setsid --wait ./ballastd dev --data data --nodes 1 --pool-size 256MiB || true");
    drop(starting);
    assert!(shell.run("ballast-backup key list --config data/backup.toml").contains("in use"));
}

mod long {
    use super::*;

    #[test]
    fn a_worker_or_node_that_lacks_the_time_zone_of_a_schedule_names_the_remedy() {
        let mut cluster = Cluster::with("backup-zone", &Options { nodes: 1, ..Options::volume(4) });
        let shell = &mut Shell::beside(&cluster);
        define(shell, &cluster.scratch, None);
        shell.run("ballast-backup init && mkdir zones && cp /usr/share/zoneinfo/UTC zones");
        let only_utc = format!("env TZDIR='{}'", cluster.scratch.file("zones"));
        let run_worker = "ballast-backup run --cluster $BALLAST_ENDPOINT --name worker";
        let worker = shell.start(&format!("{only_utc} {run_worker}"), "only-utc.log");
        until_true("the worker", 60, || ctl(&cluster, "backup repositories").contains("offsite"));
        let when = "--cron @daily --zone Europe/Rome --keep daily=1";
        ctl(&cluster, &format!("schedule create nightly {when} --to offsite --volume demo"));
        ctl(&cluster, "schedule run nightly");
        let remedy = "lacks the time zone Europe/Rome. Install or update";
        until_true("the job's problem", 60, || ctl(&cluster, "job show 1").contains(remedy));

        drop(worker);
        let _worker = shell.start(run_worker, "all-zones.log");
        until_true("the backup", 120, || shell.run("ballast-backup list").contains("demo"));
        until_true("a status without the job's problem", 60, || {
            cluster.has_reason("schedule-failing", "nightly") == Some(false)
        });

        let daemon = program("ballastd");
        shell.write("node", &format!("#!/bin/sh\nexec {only_utc} '{}' \"$@\"\n", daemon.display()));
        shell.run("chmod +x node");
        cluster.replace_program(1, &cluster.scratch.path().join("node"));
        cluster.wait_node(1);
        cluster.wait_for_reason("schedule-failing", "nightly");
        assert!(ctl(&cluster, "status").contains(remedy));
    }
}
