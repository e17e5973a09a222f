//! Object lock, and the view as of an earlier time. The intruder has the worker's credentials.

use ballast_e2e::guide::Shell;
use ballast_e2e::scratch::Scratch;

use super::{define, ends};

const LOCK: &str = "lock = '30d'";

fn add_line(shell: &mut Shell, line: &str) {
    shell.run(&format!("printf '\\n%s' \"{line}\" >>backup.toml"));
}

#[test]
fn a_directory_is_neither_locked_nor_read_as_of_a_time() {
    let scratch = Scratch::new("backup-no-lock");
    let shell = &mut Shell::new(&scratch, "");
    for (line, words) in [
        (LOCK, "use a bucket with object lock"),
        ("lock = '36h'", "write whole days"),
        ("lock = '3651d'", "at most 3650"),
        ("as_of = 'yesterday'", "write a time in UTC"),
        ("as_of = '2026-12-01'", "keeps no old versions"),
    ] {
        define(shell, &scratch, None);
        add_line(shell, line);
        let first = if line.starts_with("lock") { "init" } else { "list" };
        ends(shell, &format!("ballast-backup {first}"), 1, words);
        ends(shell, "ballast-backup run --cluster unix:$PWD/none", 1, words);
    }
    shell.run("test ! -e repository && test ! -e offsite.key");
}

mod long {
    use ballast_e2e::cluster::MIB;
    use ballast_e2e::guide::Section;
    use ballast_e2e::s3::S3;
    use ballast_e2e::wait::until_true;

    use super::super::guide::long::start_worker_beside;
    use super::super::{is_of, scribble};
    use super::*;
    use crate::snapshots::image::Image;
    use crate::snapshots::{ctl, start};

    /// Defines the repository, the command `$s3`, and the address `$bucket`.
    fn define_with_curl(shell: &mut Shell, scratch: &Scratch, s3: &S3) {
        define(shell, scratch, Some(s3));
        let curl = "curl -fsS --aws-sigv4 aws:amz:us-east-1:s3 -u made-up:made-up-secret";
        let curl = format!("{} {curl} -H x-amz-content-sha256:UNSIGNED-PAYLOAD", s3.enter());
        shell.run(&format!("s3='{curl}' bucket={}/{}", S3::ENDPOINT, S3::BUCKET));
    }

    /// Turns object lock on, with this mode and these days as the default.
    fn lock_bucket(shell: &mut Shell, default: Option<(&str, u32)>) {
        let on = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
        let rule = default.map_or(String::new(), |(mode, days)| {
            let retention = format!("<Mode>{mode}</Mode><Days>{days}</Days>");
            format!("<Rule><DefaultRetention>{retention}</DefaultRetention></Rule>")
        });
        let lock = format!("<ObjectLockEnabled>Enabled</ObjectLockEnabled>{rule}");
        let lock = format!("<ObjectLockConfiguration>{lock}</ObjectLockConfiguration>");
        shell.run(&format!("$s3 -X PUT -d '{on}' $bucket?versioning="));
        shell.run(&format!("$s3 -X PUT -d '{lock}' $bucket?object-lock="));
    }

    /// The name, id and length of each version of each object.
    fn versions(shell: &mut Shell) -> Vec<[String; 3]> {
        let listed = shell.run("$s3 $bucket?versions=");
        assert!(listed.contains("<IsTruncated>false"), "{listed}");
        let fields = |version: &str| {
            ["<Key>", "<VersionId>", "<Size>"]
                .map(|tag| version.split(tag).nth(1).unwrap().split('<').next().unwrap().to_owned())
        };
        listed.split("<Version>").skip(1).map(fields).collect()
    }

    /// Puts other bytes of the same length under the names that have one of these parts.
    fn overwrite(shell: &mut Shell, parts: &[&str]) {
        for [name, _, bytes] in versions(shell) {
            if parts.iter().any(|part| name.contains(part)) {
                shell.run(&format!(
                    "head -c {bytes} /dev/urandom >junk; $s3 -T junk $bucket/{name}"
                ));
            }
        }
    }

    /// Overwrites and deletes every object, and removes every version that the server lets go.
    /// Returns how many those were.
    fn destroy(shell: &mut Shell) -> usize {
        overwrite(shell, &[""]);
        let before = versions(shell);
        for [name, id, _] in &before {
            let delete = format!("$s3 -X DELETE $bucket/{name}");
            shell.run(&format!("{delete}?versionId={id} 2>/dev/null; {delete}"));
        }
        assert!(!shell.run("$s3 $bucket?list-type=2").contains("<Key>"));
        before.len() - versions(shell).len()
    }

    /// A time after all that has been put, and not after anything that follows.
    fn next_second(shell: &mut Shell) -> String {
        let mut now = || shell.run("date -u +%FT%TZ").trim().to_owned();
        let before = now();
        until_true("the next second", 20, || now() != before);
        now()
    }

    #[test]
    fn a_locked_backup_is_restored_after_all_objects_are_overwritten_and_deleted() {
        let cluster = start("backup-lock", 1, 4);
        let (shell, s3) = (&mut Shell::beside(&cluster), S3::start(&cluster.scratch));
        ctl(&cluster, "volume create db --size 16MiB --replicas 1 --wait");
        let mut db = Image::blank("db", 16);
        db.write(&cluster, 1, 0, 4 * MIB);

        // Without a default, these objects are as those whose lock has run out: only a renewal of
        // their first versions keeps them.
        define_with_curl(shell, &cluster.scratch, &s3);
        lock_bucket(shell, None);
        ends(shell, "ballast-backup init", 0, "The bucket keeps versions");
        let worker = start_worker_beside(&cluster, shell);
        ctl(&cluster, "backup create --volume db --wait");
        drop(worker);
        overwrite(shell, &["/packs/", "/repository"]);

        add_line(shell, &format!("{LOCK}\ncheck = 'off'"));
        let worker = start_worker_beside(&cluster, shell);
        // After a larger change, the backup would read the old index and notice the intruder.
        db.write(&cluster, 2, 3 * MIB, MIB / 16);
        ctl(&cluster, "backup create --volume db");
        let remedy = "set its default retention to 40 days in compliance mode";
        until_true("the job's problem", 60, || ctl(&cluster, "job show 2").contains(remedy));
        ctl(&cluster, "job cancel 2");
        lock_bucket(shell, Some(("COMPLIANCE", 40)));
        ctl(&cluster, "backup create --volume db --wait");
        drop(worker);

        // With the key too, an intruder can write a true catalog that has no backups.
        let time = next_second(shell);
        ends(shell, "ballast-backup delete db@all --now", 0, "as noncurrent versions");
        assert!(destroy(shell) > 0, "what was never locked can be removed");
        ends(shell, "ballast-backup list", 1, "there is no repository");
        ends(shell, "ballast-backup export db@2 none --as-of 2999-01-01", 1, "there is no backup");

        shell.replace("2026-12-01T02:00Z", &time);
        let mut guide = Section::of("backups", "Restore after an attack");
        assert!(shell.follow(&mut guide, 3).contains("Intact backups: 2 of 2. Damaged objects: 0"));
        db.assert_in(&cluster.scratch.file("db.raw"));
        add_line(shell, &guide.inline("as_of").replace('"', "'"));
        let _worker = start_worker_beside(&cluster, shell);
        shell.run(&format!("{} --replicas 1", guide.take()));
        db.assert_at(&cluster.uri_of(1, "db2"));
        let before = versions(shell);
        ends(
            shell,
            "ballast-backup delete db@1",
            1,
            "is read-only when opened as of an earlier time",
        );
        ends(shell, "ballastctl backup create --volume db --wait --timeout 2", 1, "read_only");
        assert_eq!(versions(shell), before);
    }

    #[test]
    fn an_import_tells_of_a_pack_whose_first_version_was_lost_before_the_lock() {
        let scratch = Scratch::new("backup-lock-late");
        let (shell, s3) = (&mut Shell::new(&scratch, ""), S3::start(&scratch));
        define_with_curl(shell, &scratch, &s3);
        lock_bucket(shell, None);
        scribble(shell, "a", 0, 256);
        shell.run("ballast-backup init && ballast-backup import db a");
        let [name, id, _] =
            versions(shell).into_iter().find(|it| it[0].contains("/packs/")).unwrap();
        shell.run(&format!("pack=$bucket/{name}; $s3 -o pack $pack && $s3 -T a $pack"));
        shell.run(&format!("$s3 -T pack $pack && $s3 -X DELETE $pack?versionId={id}"));
        lock_bucket(shell, Some(("COMPLIANCE", 40)));
        add_line(shell, LOCK);
        ends(shell, "ballast-backup import db a", 0, "import again");
        assert!(!shell.run("ballast-backup import db a 2>&1").contains("import again"));
        let time = next_second(shell);
        destroy(shell);
        is_of(shell, &format!("db@3 --as-of {time}"), "a");
    }

    #[test]
    fn a_renewed_lock_hides_nothing_from_an_earlier_time() {
        let scratch = Scratch::new("backup-lock-renewed");
        let (shell, s3) = (&mut Shell::new(&scratch, ""), S3::start(&scratch));
        define_with_curl(shell, &scratch, &s3);
        lock_bucket(shell, Some(("COMPLIANCE", 40)));
        add_line(shell, LOCK);
        scribble(shell, "a", 0, 256);
        shell.run("ballast-backup init && ballast-backup import db a");
        let time = next_second(shell);
        shell.run("ballast-backup import other a && ballast-backup delete db@all --now");
        let until = "<RetainUntilDate>2999-01-01T00:00:00Z</RetainUntilDate>";
        let longer = format!("<Retention><Mode>COMPLIANCE</Mode>{until}</Retention>");
        for [name, id, _] in versions(shell) {
            shell.run(&format!(
                "$s3 -X PUT -d '{longer}' \"$bucket/{name}?retention=&versionId={id}\""
            ));
        }
        is_of(shell, &format!("db@1 --as-of {time}"), "a");
        assert!(!shell.run(&format!("ballast-backup list --as-of {time}")).contains("other"));
    }

    #[test]
    fn a_bucket_that_would_not_lock_a_backup_is_refused_with_what_to_set() {
        let scratch = Scratch::new("backup-lock-refused");
        let (shell, s3) = (&mut Shell::new(&scratch, ""), S3::start(&scratch));
        define_with_curl(shell, &scratch, &s3);
        scribble(shell, "a", 0, 256);
        shell.run("sed s/prod/old/ backup.toml >old.toml && ballast-backup init --config old.toml");
        add_line(shell, LOCK);
        ends(shell, "ballast-backup init", 1, "turn on its versioning and object lock, and set");
        for (default, words) in [
            (None, "no default retention"),
            (Some(("GOVERNANCE", 40)), "governance mode"),
            (Some(("COMPLIANCE", 39)), "only 39 days"),
        ] {
            lock_bucket(shell, default);
            ends(shell, "ballast-backup init", 1, words);
        }
        // A renewal to 40 days is then refused, which is no error.
        lock_bucket(shell, Some(("COMPLIANCE", 50)));
        shell.follow(&mut Section::of("backups", "Lock the backups"), 1);
        shell.run("ballast-backup import db a && sed s/prod/old/ backup.toml >old.toml");
        ends(shell, "ballast-backup import db a --config old.toml", 1, "Create a new repository");

        // The import has its claim while it waits for its input, so its pack's name is known.
        shell.run("mkfifo pipe");
        let mut import =
            shell.start("ballast-backup import db - --size 1MiB --full 0<>pipe", "log");
        let claim = |shell: &mut Shell| {
            versions(shell).into_iter().find(|it| it[0].contains("/catalogs/00000002-"))
        };
        until_true("the claim", 60, || claim(shell).is_some());
        let pack = claim(shell).unwrap()[0].replace("catalogs", "packs").replace(".00000000", "");
        shell.run(&format!("$s3 -T a $bucket/{pack}.00000001 && cat a >pipe"));
        assert!(
            import.wait(60) == 1
                && import.log().contains("already written an object with this name"),
            "{}",
            import.log()
        );

        lock_bucket(shell, None);
        ends(shell, "ballast-backup import db a", 1, "no default retention");
        ends(shell, "ballast-backup key add new.key", 1, "no default retention");

        // More versions than a page of a list has.
        let time = next_second(shell);
        let key = versions(shell).into_iter().find(|it| it[0].starts_with("prod/keys/")).unwrap();
        destroy(shell);
        shell.run(&format!("$s3 -X PUT -d junk \"$bucket/{}#[1-1001]\"", key[0]));
        is_of(shell, &format!("db@1 --as-of {time}"), "a");
        ends(shell, &format!("ballast-backup verify --as-of {time}"), 0, "Damaged objects: 0");
        ends(shell, "ballast-backup list --as-of 2020-01-01", 1, "there is no repository");
    }
}
