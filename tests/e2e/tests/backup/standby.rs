//! The procedures of `docs/guide/standby.md`, with two clusters.

use ballast_e2e::cluster::{Cluster, MIB, Options};
use ballast_e2e::guide::{Section, Shell};
use ballast_e2e::process::Running;
use ballast_e2e::wait::until_true;

use super::{define, ends};
use crate::snapshots::image::Image;
use crate::snapshots::{assert_refused, ctl, json, names};

/// A cluster with its own worker. Both have one repository.
struct Site {
    _worker: Running,
    shell: Shell,
    cluster: Cluster,
}

impl Site {
    fn start(name: &str, first: Option<&Site>) -> Site {
        let cluster = Cluster::with(name, &Options { nodes: 1, ..Options::volume(4) });
        let mut shell = Shell::beside(&cluster);
        define(&mut shell, &first.map_or(&cluster, |it| &it.cluster).scratch, None);
        match first {
            Some(first) => {
                shell.run(&format!("cp '{}' .", first.cluster.scratch.file("offsite.key")))
            }
            None => shell.run("ballast-backup init"),
        };
        let _worker = shell.start("ballast-backup run", "worker.log");
        until_true("the worker", 60, || {
            !names(&cluster, "backup repositories", "repositories").is_empty()
        });
        shell.replace("--standby-of", "--replicas 1 --standby-of");
        Site { _worker, shell, cluster }
    }

    fn standby(&self) -> serde_json::Value {
        json(&self.cluster, "volume show db")["volume"]["backups"]["standby"].clone()
    }

    fn until_idle(&self) {
        let has_ended = |job: &serde_json::Value| {
            !["waiting", "running"].contains(&job["state"].as_str().unwrap())
        };
        until_true("all jobs", 60, || {
            json(&self.cluster, "job list")["jobs"].as_array().unwrap().iter().all(has_ended)
        });
    }
}

/// The second site has a standby of the first's `db`, and a rehearsal has passed.
fn set_up(test: &str, makes_schedule: bool) -> (Site, Site, Image) {
    let mut first = Site::start(&format!("{test}-first"), None);
    let mut second = Site::start(&format!("{test}-second"), Some(&first));
    ctl(&first.cluster, "volume create db --size 16MiB --replicas 1 --wait");
    let mut db = Image::blank("db", 16);
    db.write(&first.cluster, 1, 0, 4 * MIB);
    let [schedule, backup, standby, show] = Section::of("standby", "Create a standby").all();
    first.shell.run(&schedule);
    if !makes_schedule {
        ctl(&first.cluster, "schedule delete often");
    }
    first.shell.run(&backup);
    second.shell.run(&standby);
    assert!(second.shell.run(&show).contains("as snapshot db-standby-"));
    let [drill, delete] = Section::of("standby", "Test a failover").all();
    second.shell.run(&drill);
    db.assert_at(&second.cluster.uri_of(1, "drill"));
    second.shell.run(&delete);
    (first, second, db)
}

fn switch(from: &mut Site, to: &mut Site, db: &Image) {
    let [demote, promote, follow] = Section::of("standby", "Switch over").all();
    ends(&mut to.shell, &promote, 1, "is not a final backup");
    from.shell.run(&demote);
    assert_refused(&from.cluster, "volume attach db --host host-1", "is demoted");
    assert!(to.shell.run(&promote).contains("is promoted, with the data of"));
    db.assert_at(&to.cluster.uri_of(1, "db"));
    ends(&mut from.shell, &promote, 1, "another volume was promoted");
    assert!(from.shell.run(&follow).contains("kept as snapshot db-before-follow-"));
}

#[test]
fn a_standby_takes_over_and_gives_back_as_the_guide_says() {
    let (mut first, mut second, mut db) = set_up("standby", false);
    assert_refused(&second.cluster, "volume attach db --host host-1", "is a standby");
    db.write(&first.cluster, 2, MIB, MIB);
    switch(&mut first, &mut second, &db);
    first.until_idle();

    // The second site is lost with a write that no backup has.
    let before = db.clone();
    db.write(&second.cluster, 3, 8 * MIB, MIB);
    until_true("the first backup", 60, || !first.standby()["backup"].is_null());
    let [promote] = Section::of("standby", "Fail over after a disaster").all();
    first.shell.run(&promote);
    before.assert_at(&first.cluster.uri_of(1, "db"));
    first.until_idle();
    ends(&mut second.shell, "ballastctl backup create --volume db --wait", 1, "volume follow");
    second.cluster.wait_for_reason("series-taken-over", "db");
    assert_eq!(second.cluster.metric(1, "ballast_series_taken_over"), 1);

    second.shell.follow(&mut Section::of("standby", "Fail back"), 1);
    switch(&mut first, &mut second, &before);
    let jobs = json(&second.cluster, "job list")["jobs"].as_array().unwrap().clone();
    let copied = jobs
        .iter()
        .skip(1)
        .filter(|it| it["kind"] == "follow")
        .map(|it| it["copied_bytes"].as_u64().unwrap());
    assert_eq!(copied.sum::<u64>(), MIB, "only the second backup's blocks were ever copied");
    ctl(&second.cluster, "volume create lost --from-snapshot db-before-follow-1 --wait");
    db.assert_at(&second.cluster.uri_of(1, "lost"));

    first.until_idle();
    ctl(&first.cluster, "volume follow db offsite/db --max-age 1s");
    first.cluster.wait_for_reason("standby-behind", "db");
    assert_eq!(first.cluster.metric(1, "ballast_standbys_behind"), 1);
}

#[test]
fn a_promoted_volumes_schedule_deletes_no_backup_of_the_other_cluster() {
    let (mut first, mut second, db) = set_up("standby-retention", false);
    let back_up = |site: &Site, keep: &str, count| {
        let when = "--cron @yearly --to offsite --volume db";
        ctl(&site.cluster, &format!("schedule create yearly {when} --keep {keep}"));
        for _ in 0..count {
            ctl(&site.cluster, "schedule run yearly");
            site.until_idle();
        }
    };
    let kept = |site: &Site| {
        let mut all = json(&site.cluster, "backup list")["backups"].as_array().unwrap().clone();
        all.retain(|backup| backup["state"] == "stored");
        Vec::from_iter(all.iter().map(|backup| backup["number"].as_u64().unwrap()))
    };
    back_up(&first, "last=9", 2);
    switch(&mut first, &mut second, &db);
    back_up(&second, "last=1", 2);
    assert_eq!(kept(&second), [1, 2, 3, 4, 6]);
    ends(&mut second.shell, "ballastctl backup delete offsite/db@foreign", 0, "Freed ");
    assert_eq!(kept(&second), [1, 4, 6]);
}

mod long {
    use super::*;

    #[test]
    fn a_standby_follows_a_schedule_by_itself() {
        let (first, second, mut db) = set_up("standby-schedule", true);
        ctl(&first.cluster, "volume resize db --size 32MiB");
        db.write(&first.cluster, 2, 3 * MIB, 2 * MIB);
        db.trim(&first.cluster, 0, MIB);
        let written_ms = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
        until_true("the next backup", 300, || {
            second.standby()["time_ms"].as_u64().unwrap() > written_ms
        });
        ctl(&second.cluster, "volume promote db --force");
        assert_eq!(json(&second.cluster, "volume show db")["volume"]["size_bytes"], 32 * MIB);
        let [one, other] = [&first, &second].map(|it| it.cluster.uri_of(1, "db"));
        ballast_e2e::process::run("qemu-img", &["compare", "-f", "raw", "-F", "raw", &one, &other]);
    }
}
