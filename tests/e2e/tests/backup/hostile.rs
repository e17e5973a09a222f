//! An S3 server that misbehaves: proxies in its way, outages, lifecycle rules, versions, and
//! credentials that expire.

use std::fs::{self, File};
use std::io::Write;
use std::thread::sleep;
use std::time::Duration;

use ballast_e2e::cluster::{Cluster, MIB};
use ballast_e2e::guide::Shell;
use ballast_e2e::hostile_s3::{Effect, Fault, HostileS3, Kind, Request, Rule};
use ballast_e2e::process::Running;
use ballast_e2e::scratch::Scratch;
use ballast_e2e::wait::until_true;
use serde_json::Value;

use super::{ends, is_of, scribble};
use crate::snapshots::image::Image;
use crate::snapshots::{ctl, json, start};

const PACKS: &str = "/packs/";
pub const FROM_FILE: &str = "credentials_file = 'credentials'";
const EXPIRY: Rule = Rule { id: "tidy-up", prefix: "", effect: Effect::Expire };

/// The lines of a profile in a credentials file.
fn keys(access_key: &str) -> String {
    format!("aws_access_key_id = {access_key}\naws_secret_access_key = made-up-secret\n")
}

/// Defines the only repository as a prefix on the server, and makes the image `a` of 1 MiB.
fn define(shell: &mut Shell, server: &HostileS3, settings: &str) {
    let place = format!("url = 's3://acme/prod'\nendpoint = '{}'", server.endpoint());
    shell.write(
        "backup.toml",
        &format!("[repositories.offsite]\n{place}\nkey_file = 'offsite.key'\n{settings}\n"),
    );
    shell.write("credentials", &keys("made-up"));
    // The machine's own credentials or proxy would lead to other servers.
    shell.run(
        "BALLAST_BACKUP_CONFIG=$PWD/backup.toml NO_PROXY=127.0.0.1 AWS_PROFILE= \
         AWS_ACCESS_KEY_ID= AWS_WEB_IDENTITY_TOKEN_FILE= AWS_CONTAINER_CREDENTIALS_FULL_URI=",
    );
    scribble(shell, "a", 0, 256);
}

/// A server with an empty bucket, and a shell that is set up for the server.
pub fn empty(scratch: &Scratch, settings: &str) -> (HostileS3, Shell) {
    let (server, mut shell) = (HostileS3::start(), Shell::new(scratch, ""));
    define(&mut shell, &server, settings);
    (server, shell)
}

/// The same with a repository in which `db@1` is the image `a`.
pub fn one_backup(scratch: &Scratch) -> (HostileS3, Shell) {
    let (server, mut shell) = empty(scratch, FROM_FILE);
    shell.run("ballast-backup init && ballast-backup import db a");
    (server, shell)
}

/// The same with a repository that has no backups, and locks new ones.
fn locked(scratch: &Scratch) -> (HostileS3, Shell) {
    let (server, mut shell) = empty(scratch, &format!("{FROM_FILE}\nlock = '30d'"));
    server.set(|bucket| (bucket.keeps_versions, bucket.lock_days) = (true, Some(40)));
    shell.run("ballast-backup init");
    (server, shell)
}

/// Chooses the requests of one kind for the objects whose names contain `part`.
pub fn only(kind: Kind, part: &'static str) -> impl Fn(&Request) -> bool + Send + 'static {
    move |request: &Request| request.kind == kind && request.name.contains(part)
}

/// The requests since the last look that have met a fault.
fn faults_met(server: &HostileS3) -> usize {
    server.take_requests().iter().filter(|request| request.fault.is_some()).count()
}

/// Checks that no request since the last look was a put or a delete.
#[track_caller]
fn assert_only_read(server: &HostileS3) {
    let mut changes = server.take_requests();
    changes.retain(|request| matches!(request.kind, Kind::Put | Kind::BulkDelete | Kind::Delete));
    assert!(changes.is_empty(), "{changes:?}");
}

/// Deletes all backups of `db`, whose packs the server is going to keep, and checks that the
/// command reports no freed space.
#[track_caller]
fn delete_in_vain(shell: &mut Shell, server: &HostileS3, words: &str) {
    let packs = server.stored(PACKS);
    let said = shell.run("ballast-backup delete db@all --now --retry off 2>&1");
    assert!(said.contains(words) && !said.contains("Freed"), "{said}");
    assert!(!packs.is_empty() && server.stored(PACKS) == packs, "{packs:?}");
}

#[track_caller]
fn succeeds(command: &mut Running) {
    assert_eq!(command.wait(60), 0, "{}", command.log());
}

/// An import of the image `a` from a pipe as `piped@1`, which waits for the image's second half.
struct PipedImport {
    command: Running,
    pipe: File,
    rest: Vec<u8>,
}

impl PipedImport {
    /// Half of the image is more than a pipe holds, so the import has begun when this returns.
    fn start(shell: &mut Shell, scratch: &Scratch) -> PipedImport {
        shell.run("mkfifo pipe");
        let command = shell.start("ballast-backup import piped - --size 1MiB <pipe", "piped.log");
        let mut pipe = File::options().write(true).open(scratch.file("pipe")).unwrap();
        let mut first = fs::read(scratch.file("a")).unwrap();
        let rest = first.split_off(first.len() / 2);
        assert!(pipe.write_all(&first).is_ok(), "{}", command.log());
        PipedImport { command, pipe, rest }
    }

    /// Ends the input. The import's next request is the put of its pack.
    fn feed(mut self) -> Running {
        assert!(self.pipe.write_all(&self.rest).is_ok(), "{}", self.command.log());
        self.command
    }
}

/// A cluster of one node, whose worker has backed up the volume `db` to the server.
pub fn backed_up_cluster(test: &str, server: &HostileS3) -> (Cluster, Shell, Running, Image) {
    let cluster = start(test, 1, 4);
    let mut shell = Shell::beside(&cluster);
    define(&mut shell, server, &format!("{FROM_FILE}\ncheck = 'off'"));
    shell.run("ballast-backup init");
    let worker =
        shell.start("ballast-backup run --cluster $BALLAST_ENDPOINT --name worker", "worker.log");
    until_true("the worker", 60, || ctl(&cluster, "backup repositories").contains("offsite"));
    ctl(&cluster, "volume create db --size 4MiB --replicas 1 --wait");
    let mut db = Image::blank("db", 4);
    db.write(&cluster, 1, 0, 2 * MIB);
    ctl(&cluster, "backup create --volume db --wait");
    (cluster, shell, worker, db)
}

fn jobs(cluster: &Cluster) -> Vec<Value> {
    json(cluster, "job list")["jobs"].as_array().unwrap().clone()
}

fn open_jobs(cluster: &Cluster) -> usize {
    jobs(cluster).iter().filter(|job| job["ended_ms"].is_null()).count()
}

/// A job that has reported a problem is tried again only after 30 s.
#[track_caller]
fn until_all_jobs_are_done(cluster: &Cluster) {
    until_true("the end of all jobs", 120, || open_jobs(cluster) == 0);
    let all = jobs(cluster);
    assert!(all.iter().all(|job| job["state"] == "done"), "{all:#?}");
}

#[test]
fn a_proxys_page_in_place_of_an_object_is_no_damage() {
    let scratch = Scratch::new("backup-proxy-reads");
    let (server, mut shell) = one_backup(&scratch);
    let shell = &mut shell;
    server.take_requests();
    for status in [404, 502, 200] {
        for (kind, part, command, words) in [
            (Kind::Get, PACKS, "verify", "cannot read"),
            (Kind::Get, PACKS, "export db@1 out --skip-damaged", "cannot read"),
            (Kind::Get, PACKS, "repair", "cannot read"),
            (Kind::Get, "/catalogs/", "list", "cannot read"),
            (Kind::List, "", "list", "cannot list"),
        ] {
            server.fail(Fault::Proxy(status), only(kind, part));
            ends(shell, &format!("ballast-backup {command} --retry off"), 1, words);
            server.heal();
        }
    }
    assert_only_read(&server);
    shell.run("test ! -e out");
    assert!(!shell.run("ballast-backup list").contains("suspect"));
    ends(shell, "ballast-backup import db a", 0, "It added 0 B");
    is_of(shell, "db@2", "a");
}

#[test]
fn a_proxys_page_in_place_of_a_delete_frees_nothing_and_the_next_command_does() {
    let scratch = Scratch::new("backup-proxy-deletes");
    let (server, mut shell) = one_backup(&scratch);
    let shell = &mut shell;
    for status in [404, 502, 200] {
        server.fail(Fault::Proxy(status), only(Kind::BulkDelete, ""));
        delete_in_vain(shell, &server, "The space is not freed yet");
        server.heal();
        let left = server.stored(PACKS);
        shell.run("ballast-backup import db a");
        assert!(server.stored(PACKS).iter().all(|pack| !left.contains(pack)), "{left:?}");
    }
    is_of(shell, "db@latest", "a");
}

#[test]
fn commands_outlast_a_server_that_throttles_them_for_over_ten_seconds() {
    let scratch = Scratch::new("backup-throttled");
    let (server, mut shell) = one_backup(&scratch);
    let shell = &mut shell;
    let import = PipedImport::start(shell, &scratch);
    server.fail(Fault::SLOW_DOWN, |_| true);
    // The first request of each is a put, a read and a list of versions.
    let mut commands = [
        import.feed(),
        shell.start("ballast-backup export db@1 out", "export.log"),
        shell.start("ballast-backup export db@1 old --as-of 2999-01-01", "as-of.log"),
    ];
    let mut hasty = shell.start("ballast-backup list --retry 1s", "list.log");
    sleep(Duration::from_secs(11));
    assert!(hasty.wait(20) == 1 && hasty.log().contains("SlowDown"), "{}", hasty.log());
    server.heal();
    for command in &mut commands {
        succeeds(command);
        assert!(command.log().contains("Retrying for up to 180 s"), "{}", command.log());
    }
    shell.run("cmp a out && cmp a old");
    is_of(shell, "piped@1", "a");
}

#[test]
fn a_lost_or_cut_answer_is_asked_for_again_and_is_no_damage() {
    let scratch = Scratch::new("backup-cut");
    let (server, mut shell) = locked(&scratch);
    let shell = &mut shell;
    let requests = [
        (Kind::ObjectLock, ""),
        (Kind::List, ""),
        (Kind::Put, PACKS),
        (Kind::Versions, ""),
        (Kind::Retention, PACKS),
        (Kind::BulkDelete, ""),
        (Kind::Get, PACKS),
    ];
    for (kind, part) in requests {
        server.fail_once(Fault::Down, only(kind, part));
        server.fail_once(Fault::CutBody, only(kind, part));
    }
    assert!(!shell.run("ballast-backup import db a 2>&1").contains("not freed"));
    is_of(shell, "db@1", "a");
    assert_eq!(faults_met(&server), 2 * requests.len());

    server.fail(Fault::CutBody, only(Kind::Get, PACKS));
    ends(shell, "ballast-backup repair --retry off", 1, "cannot read");
    assert_only_read(&server);
}

#[test]
fn a_repeated_put_is_told_from_a_strangers_by_its_bytes_and_not_by_its_etag() {
    let scratch = Scratch::new("backup-etags");
    let (server, mut shell) = locked(&scratch);
    let shell = &mut shell;
    server.set(|bucket| bucket.has_opaque_etags = true);
    server.fail_once(Fault::DoneButFailed, only(Kind::Put, PACKS));
    shell.run("ballast-backup import db a");
    let packs = server.stored(PACKS);
    assert!(packs.len() == 2 && packs[0] == packs[1], "{packs:?}");
    is_of(shell, "db@1", "a");
    is_of(shell, "db@1 --as-of 2999-01-01", "a");

    server.fail_once(Fault::Forestalled, only(Kind::Put, PACKS));
    ends(shell, "ballast-backup import db a --full", 1, "already written an object with this name");
    ends(shell, "ballast-backup export db@2 out", 1, "there is no backup");
}

#[test]
fn a_bucket_with_versions_is_not_said_to_free_space() {
    let scratch = Scratch::new("backup-versions");
    let (server, mut shell) = empty(&scratch, FROM_FILE);
    let shell = &mut shell;
    server.set(|bucket| bucket.keeps_versions = true);
    ends(shell, "ballast-backup init", 0, "add a lifecycle rule that removes noncurrent versions");
    shell.run("ballast-backup import db a");
    delete_in_vain(shell, &server, "The bucket keeps 1.0 MiB as noncurrent versions");
}

#[test]
fn space_is_reported_as_freed_only_if_every_object_was_deleted() {
    let scratch = Scratch::new("backup-denied");
    let (server, mut shell) = empty(&scratch, FROM_FILE);
    let shell = &mut shell;
    assert!(!shell.run("ballast-backup init").contains("versions"));
    shell.run("ballast-backup import db a");
    server.set(|bucket| bucket.undeletable = Some(PACKS));
    delete_in_vain(shell, &server, "AccessDenied");

    server.set(|bucket| bucket.undeletable = None);
    shell.run("ballast-backup delete db@unfinished");
    assert_eq!(server.stored(PACKS), [""; 0]);
    shell.run("ballast-backup import db a");
    ends(shell, "ballast-backup delete db@all --now", 0, "Freed 1.0 MiB");
    assert_eq!(server.stored(PACKS), [""; 0]);
}

#[test]
fn a_server_without_bulk_deletes_gets_single_ones() {
    let scratch = Scratch::new("backup-single-deletes");
    let (server, mut shell) = one_backup(&scratch);
    let shell = &mut shell;
    server.fail(Fault::NOT_IMPLEMENTED, only(Kind::BulkDelete, ""));
    scribble(shell, "b", 0, 256);
    assert!(!shell.run("ballast-backup import db b --full 2>&1").contains("not freed"));
    let packs = server.stored(PACKS);
    ends(shell, "ballast-backup delete db@1 --now", 0, "Freed 1.0 MiB");
    assert_eq!(server.stored(PACKS), packs[1..]);
    is_of(shell, "db@2", "b");

    server.fail(Fault::Proxy(404), only(Kind::Delete, PACKS));
    delete_in_vain(shell, &server, "The space is not freed yet");
}

#[test]
fn a_pods_credentials_are_renewed_during_an_import() {
    let scratch = Scratch::new("backup-pod-identity");
    let (server, mut shell) = empty(&scratch, "");
    let shell = &mut shell;
    server.set(|bucket| bucket.pod_access_key = "first");
    shell.write("token", HostileS3::POD_TOKEN);
    shell.run(&format!(
        "AWS_CONTAINER_CREDENTIALS_FULL_URI={} AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE=$PWD/token",
        server.credentials_uri()
    ));
    shell.run("ballast-backup init");
    let import = PipedImport::start(shell, &scratch);
    assert_last_signed(&server, "first", Some("first-token"));

    server.set(|bucket| bucket.pod_access_key = "second");
    server.fail(Fault::EXPIRED_TOKEN, |request| request.access_key == "first");
    succeeds(&mut import.feed());
    assert_last_signed(&server, "second", Some("second-token"));
    is_of(shell, "piped@1", "a");
}

#[test]
fn a_credentials_file_is_read_again_when_its_session_token_has_expired() {
    let scratch = Scratch::new("backup-session-token");
    let (server, mut shell) = one_backup(&scratch);
    let shell = &mut shell;
    let session = |name: &str| format!("{}aws_session_token = {name}-token\n", keys(name));
    shell.write("credentials", &session("first"));
    let import = PipedImport::start(shell, &scratch);
    server.fail(Fault::EXPIRED_TOKEN, |request| request.access_key == "first");
    let mut import = import.feed();
    until_true("a request with the expired token", 60, || faults_met(&server) > 0);
    shell.write("credentials", &session("second"));
    succeeds(&mut import);
    assert_last_signed(&server, "second", Some("second-token"));
    is_of(shell, "piped@1", "a");
}

#[track_caller]
fn assert_last_signed(server: &HostileS3, access_key: &str, session_token: Option<&str>) {
    let last = server.take_requests().pop().expect("a request was made");
    let signed = (last.access_key.as_str(), last.session_token.as_deref());
    assert_eq!(signed, (access_key, session_token));
}

#[test]
fn requests_are_signed_with_the_keys_of_the_chosen_profile_alone() {
    let scratch = Scratch::new("backup-profiles");
    let (server, mut shell) = one_backup(&scratch);
    let shell = &mut shell;
    let (good, prod, list) = (keys("GOOD"), keys("PROD"), "ballast-backup list");
    let two = format!("[default]\n{prod}[backup]\n{good}");
    for (file, command) in [
        (format!("[default]\n{good}[prod] # do not use\n{prod}"), list),
        (format!("[default]\n{good}\u{feff}[prod]\n{prod}"), list),
        (format!("[default]\n{good}[sso] ; temporary\naws_session_token = other\n"), list),
        (two.clone(), "AWS_PROFILE=backup ballast-backup list"),
        (two, "AWS_PROFILE=default ballast-backup list --profile backup"),
        (good.replace(" =", ":"), list),
    ] {
        shell.write("credentials", &file);
        ends(shell, command, 0, "db@1");
        assert_last_signed(&server, "GOOD", None);
    }
    shell.write("credentials", &format!("[default]\n{good}[prod\n{prod}"));
    ends(shell, list, 1, "credentials: line 4 is neither");
    assert!(server.take_requests().is_empty());
}

#[test]
fn no_repository_is_created_under_a_rule_that_expires_objects() {
    let scratch = Scratch::new("backup-rule-init");
    let (server, mut shell) = empty(&scratch, FROM_FILE);
    let shell = &mut shell;
    server.set(|bucket| bucket.rule = Some(EXPIRY));
    ends(shell, "ballast-backup init", 1, EXPIRY.id);
    assert_only_read(&server);

    // Without the permission to read the rules, only a stored object's header shows the expiry.
    server.fail(Fault::ACCESS_DENIED, only(Kind::Lifecycle, ""));
    ends(shell, "ballast-backup init", 1, EXPIRY.id);
    assert_eq!(server.stored(""), [""; 0]);
    server.set(|bucket| bucket.rule = None);
    shell.run("ballast-backup init");
    server.set(|bucket| bucket.rule = Some(EXPIRY));
    ends(shell, "ballast-backup import db a", 1, EXPIRY.id);
    assert_eq!(server.stored("/series/"), [""; 0]);
}

#[test]
fn a_harmful_rule_that_appears_later_stops_imports_but_no_export() {
    let scratch = Scratch::new("backup-rule-later");
    let (server, mut shell) = one_backup(&scratch);
    let shell = &mut shell;
    server.take_requests();
    for rule in [
        EXPIRY,
        Rule { id: "only-series", prefix: "prod/series/", effect: Effect::Expire },
        Rule { id: "to-tape", prefix: "prod/", effect: Effect::Archive },
    ] {
        server.set(|bucket| bucket.rule = Some(rule));
        ends(shell, "ballast-backup import db a", 1, rule.id);
        ends(shell, "ballast-backup key add new.key", 1, rule.id);
        is_of(shell, "db@1", "a");
    }
    for status in [404, 502, 200] {
        server.fail(Fault::Proxy(status), only(Kind::Lifecycle, ""));
        ends(shell, "ballast-backup import db a --retry off", 1, "cannot read the lifecycle rules");
        server.heal();
    }
    assert_only_read(&server);

    server.set(|bucket| bucket.rule = Some(Rule { prefix: "production/", ..EXPIRY }));
    shell.run("ballast-backup import db a");
    server.fail(Fault::ACCESS_DENIED, only(Kind::Lifecycle, ""));
    shell.run("ballast-backup import db a");
    is_of(shell, "db@3", "a");
}

#[test]
fn an_archived_pack_is_reported_with_the_remedy_and_is_kept() {
    let scratch = Scratch::new("backup-archived");
    let (server, mut shell) = one_backup(&scratch);
    let shell = &mut shell;
    server.set(|bucket| bucket.archived = Some(PACKS));
    for (command, code) in [("export db@1 out", 1), ("repair", 3)] {
        ends(shell, &format!("ballast-backup {command}"), code, "is archived (restore the object");
    }
    ends(shell, "ballast-backup list", 0, "archived");
    server.set(|bucket| bucket.archived = None);
    ends(shell, "ballast-backup repair && ballast-backup list", 0, "stored");
    is_of(shell, "db@1", "a");
}

#[test]
fn a_backup_job_builds_on_no_archived_pack_and_the_status_names_the_remedy() {
    let server = HostileS3::start();
    let (cluster, mut shell, _worker, mut db) = backed_up_cluster("backup-archived-job", &server);
    let (first, pack) = (db.clone(), server.stored(PACKS).remove(0));
    server.set(|bucket| bucket.archived = Some(pack.leak()));
    db.write(&cluster, 2, 0, 4096);
    ctl(&cluster, "backup create --volume db --wait");
    ctl(&cluster, "volume create db2 --replicas 1 --from-backup offsite/db@2 --wait --timeout 10");
    db.assert_at(&cluster.uri_of(1, "db2"));
    assert_eq!(json(&cluster, "backup list")["backups"][0]["state"], "archived");
    ends(&mut shell, "ballastctl status --exit-code", 3, "their packs are archived");

    server.set(|bucket| bucket.archived = None);
    shell.run("ballastctl backup verify offsite/db && ballastctl status --exit-code");
    shell.run("ballast-backup export db@1 first.raw");
    first.assert_in(&cluster.scratch.file("first.raw"));
}

#[test]
fn each_backup_puts_the_objects_that_open_the_repository_again() {
    let scratch = Scratch::new("backup-refresh");
    let (server, mut shell) = one_backup(&scratch);
    shell.run("ballast-backup key add spare.key");
    let basics = [server.stored("/keys/"), server.stored("/repository")].concat();
    server.take_requests();
    shell.run("ballast-backup import db a");
    let puts = server.take_requests().into_iter().filter(|request| request.kind == Kind::Put);
    let puts = Vec::from_iter(puts.map(|request| request.name));
    assert!(basics.len() == 5 && basics.iter().all(|name| puts.contains(name)), "{puts:?}");
}

#[test]
fn a_backup_job_waits_while_a_harmful_rule_exists_and_the_status_names_the_rule() {
    let server = HostileS3::start();
    let (cluster, mut shell, _worker, mut db) = backed_up_cluster("backup-rule-job", &server);
    let packs = server.stored(PACKS);
    server.set(|bucket| bucket.rule = Some(EXPIRY));
    db.write(&cluster, 2, MIB, 2 * MIB);
    ctl(&cluster, "backup create --volume db");
    until_true("the rule in the status", 60, || ctl(&cluster, "status").contains(EXPIRY.id));
    ends(&mut shell, "ballastctl status --exit-code", 3, EXPIRY.id);
    assert_eq!((open_jobs(&cluster), server.stored(PACKS)), (1, packs));

    server.set(|bucket| bucket.rule = None);
    until_all_jobs_are_done(&cluster);
    assert!(!ctl(&cluster, "status").contains(EXPIRY.id));
    shell.run("ballast-backup export db@2 db.raw");
    db.assert_in(&cluster.scratch.file("db.raw"));
}

mod long {
    use super::*;

    #[test]
    fn an_outage_of_two_minutes_delays_commands_and_jobs_and_fails_none() {
        let server = HostileS3::start();
        let (cluster, mut shell, _worker, mut db) = backed_up_cluster("backup-outage", &server);
        let (shell, first) = (&mut shell, db.clone());
        db.write(&cluster, 2, MIB, 2 * MIB);
        let import = PipedImport::start(shell, &cluster.scratch);

        // The outage begins with the packs, because a restore is accepted only after the worker has
        // found the backup in a catalog.
        server.fail(Fault::Down, |request| request.name.contains(PACKS));
        ctl(&cluster, "volume create db2 --replicas 1 --from-backup offsite/db@1");
        ctl(&cluster, "backup create --volume db");
        server.fail(Fault::Down, |_| true);
        let mut commands =
            [import.feed(), shell.start("ballast-backup export db@1 first.raw", "export.log")];
        sleep(Duration::from_mins(2));
        for command in &mut commands {
            assert!(command.is_running(), "{}", command.log());
        }
        assert_eq!(open_jobs(&cluster), 2, "{:#?}", jobs(&cluster));
        assert!(ctl(&cluster, "status").contains(&server.endpoint()));

        server.heal();
        commands.iter_mut().for_each(succeeds);
        until_all_jobs_are_done(&cluster);
        first.assert_in(&cluster.scratch.file("first.raw"));
        is_of(shell, "piped@1", "a");
        cluster.wait_known("db2");
        first.assert_at(&cluster.uri_of(1, "db2"));
        shell.run("ballast-backup export db@latest second.raw");
        db.assert_in(&cluster.scratch.file("second.raw"));
        ends(shell, "ballast-backup verify", 0, "Intact backups: 3 of 3. Damaged objects: 0");
    }

    #[test]
    fn a_read_that_hangs_is_reported_and_tried_again_after_a_minute() {
        let scratch = Scratch::new("backup-hang");
        let (server, mut shell) = one_backup(&scratch);
        let start_hanging = |command: &str, log: &str| {
            server.fail_once(Fault::Hang, only(Kind::Get, PACKS));
            let command = shell.start(command, log);
            until_true("a read that hangs", 60, || faults_met(&server) > 0);
            command
        };
        let mut patient = start_hanging("ballast-backup export db@1 out", "patient.log");
        let mut hasty = start_hanging(
            "ballast-backup export db@1 none --skip-damaged --retry off",
            "hasty.log",
        );
        until_true("the warning", 45, || patient.log().contains("takes over 15 s for a read"));
        assert_eq!(patient.wait(120), 0, "{}", patient.log());
        assert!(hasty.wait(120) == 1 && hasty.log().contains("cannot read"), "{}", hasty.log());
        shell.run("cmp a out && test ! -e none");
    }
}
