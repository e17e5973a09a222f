//! The procedures of `docs/guide/backups.md`, as they are printed.

use ballast_e2e::cluster::{Cluster, MIB};
use ballast_e2e::guide::{Section, Shell};

use super::{define, ends, is_of};
use crate::snapshots::image::Image;
use crate::snapshots::{ctl, names, start};

#[test]
fn a_volume_is_backed_up_and_restored_as_the_guide_says() {
    let cluster = start("backup-guide", 3, 4);
    let (shell, scratch) = (&mut Shell::beside(&cluster), &cluster.scratch);
    ctl(&cluster, "volume create db --size 16MiB --wait");
    let mut db = Image::blank("db", 16);
    db.write(&cluster, 1, 0, 4 * MIB);
    define(shell, scratch, None);
    shell.follow(&mut Section::of("backups", "Make a repository"), 1);

    let first = db.clone();
    back_up(shell, || db.write(&cluster, 2, 2 * MIB, 4 * MIB));
    assert_eq!(names(&cluster, "snapshot list", "snapshots"), [""; 0]);
    shell.follow(&mut Section::of("backups", "Back up without a snapshot"), 4);
    restore(&cluster, shell);
    db.assert_at(&cluster.uri_of(1, "db2"));

    let mut guide = Section::of("backups", "Check and delete");
    shell.follow(&mut guide, 2);
    ends(shell, "ballast-backup export db@1 first.raw", 1, "is deleted");
    shell.follow(&mut guide, 1);
    shell.run("ballast-backup export db@1 first.raw");
    first.assert_in(&scratch.file("first.raw"));

    let old = shell.run("ballast-backup key list");
    shell.replace("84ef3d2a56a93efa", &old[..16]);
    shell.follow(&mut Section::of("backups", "Change the key"), 3);
    ends(shell, "ballast-backup list", 1, "does not open it");
    is_of(shell, "db@2 --key-file new.key", "db.raw");
}

/// Backs the volume `db` up. `after_cut` runs once its snapshot is taken.
fn back_up(shell: &mut Shell, after_cut: impl FnOnce()) {
    let mut guide = Section::of("backups", "Back up a volume");
    shell.follow(&mut guide, 1);
    after_cut();
    shell.follow(&mut guide, 5);
}

/// Restores its latest backup as `db2`.
fn restore(cluster: &Cluster, shell: &mut Shell) {
    shell.follow(&mut Section::of("backups", "Restore a volume"), 6);
    cluster.wait_known("db2");
}

mod long {
    use ballast_e2e::cluster::Options;
    use ballast_e2e::commits::Commits;
    use ballast_e2e::filesystem::{BlockDevice, Mounted};
    use ballast_e2e::postgres::{Postgres, forget_server};
    use ballast_e2e::process::run;
    use ballast_e2e::s3::S3;
    use ballast_e2e::scratch::Scratch;
    use ballast_e2e::wait::until_true;

    use super::*;

    /// Backs a database up twice while it works. Returns the transactions from before the last cut.
    fn lose_a_cluster(offsite: &Scratch, s3: &S3, home: &Scratch) -> Commits {
        let cluster = Cluster::with("backup-lost", &Options::volume(4).large_pools());
        let shell = &mut Shell::beside(&cluster);
        ctl(&cluster, "volume create db --size 256MiB --wait");
        define(shell, &cluster.scratch, Some(s3));
        shell.follow(&mut Section::of("backups", "Make a repository"), 1);
        shell.run(&format!("cp offsite.key offsite.credentials '{}'", offsite.path().display()));

        let device = BlockDevice::attach(&cluster.scratch, &cluster.uri_of(1, "db"));
        run("mkfs.ext4", &["-q", "-F", &device.path]);
        let mounted = Mounted::mount(&device.path, home.path());
        let server = Postgres::start(home.path(), &offsite.path().join("postgres.log"));
        Commits::prepare(&server, &[0, 100]);
        let mut before = Commits::start(&server, offsite.path(), "before", 0, 600);
        let mut during = Commits::start(&server, offsite.path(), "during", 100, 600);
        back_up(shell, || ());
        let so_far = before.returned();
        until_true("transactions", 60, || before.returned() > so_far + 200);
        before.end();
        assert_eq!(before.wait(60), 0, "pgbench: {}", before.said());
        back_up(shell, || ());
        during.end();
        assert_eq!(during.wait(60), 0, "pgbench: {}", during.said());
        server.crash();
        mounted.unmount();
        device.detach();
        before
    }

    #[test]
    fn a_database_runs_in_a_new_cluster_from_url_credentials_and_key() {
        let (offsite, home) = (Scratch::new("backup-offsite"), Scratch::public("backup-postgres"));
        let s3 = S3::start(&offsite);
        let commits = lose_a_cluster(&offsite, &s3, &home);

        let shell = &mut Shell::new(&offsite, "");
        shell.replace("ballast-backup", &format!("{} ballast-backup", s3.enter()));
        shell.replace("https://s3.example.net", S3::ENDPOINT);
        shell.follow(&mut Section::of("backups", "The day the cluster is gone"), 3);

        let cluster = Cluster::with("backup-new", &Options::volume(4).large_pools());
        let shell = &mut Shell::beside(&cluster);
        define(shell, &cluster.scratch, Some(&s3));
        shell.run(&format!("cp '{}' .", offsite.file("offsite.key")));
        restore(&cluster, shell);
        shell.run(&format!("cmp restored.raw '{}'", offsite.file("db.raw")));
        let device = BlockDevice::attach(&cluster.scratch, &cluster.uri_of(1, "db2"));
        let mounted = Mounted::mount(&device.path, home.path());
        forget_server(home.path());
        let server = Postgres::start(home.path(), &offsite.path().join("postgres.log"));
        commits.assert_there(&server);
        server.stop();
        mounted.unmount();
        device.detach();
    }
}
