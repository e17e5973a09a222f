//! A database on a volume while the leader's node is killed, and through rollbacks.

use ballast_e2e::cluster::{Cluster, Options};
use ballast_e2e::commits::Commits;
use ballast_e2e::filesystem::{BlockDevice, Mounted};
use ballast_e2e::postgres::Postgres;
use ballast_e2e::process::run;
use ballast_e2e::scratch::Scratch;
use ballast_e2e::wait::until_true;

#[test]
fn every_commit_that_returned_is_there_after_the_leader_was_killed() {
    let mut cluster = Cluster::with("postgres", &Options::volume(1024).large_pools());
    let home = Scratch::public("postgres");
    let device = BlockDevice::attach(&cluster.scratch, &cluster.uri(1));
    run("mkfs.ext4", &["-q", "-F", &device.path]);
    let mounted = Mounted::mount(&device.path, home.path());
    let log = cluster.scratch.path().join("postgres.log");
    let server = Postgres::start(home.path(), &log);
    Commits::prepare(&server, &[0]);
    let mut commits = Commits::start(&server, cluster.scratch.path(), "pgbench", 0, 600);
    until_true("transactions", 30, || commits.returned() > 200);
    cluster.move_leader("demo", 2);
    cluster.kill(2);
    let before = commits.returned();
    until_true("transactions after the kill", 15, || commits.returned() > before + 200);
    cluster.restart(2);
    cluster.wait_in_sync("demo");
    let before = commits.returned();
    until_true("transactions after the return", 15, || commits.returned() > before + 200);
    commits.end();
    assert_eq!(commits.wait(60), 0, "pgbench: {}", commits.said());
    assert!(!commits.said().contains("error"), "pgbench: {}", commits.said());

    // Crash the database and reattach, so that it recovers from the volume alone.
    server.crash();
    mounted.unmount();
    device.detach();
    let device = BlockDevice::attach(&cluster.scratch, &cluster.uri(3));
    run("e2fsck", &["-f", "-n", &device.path]);
    let mounted = Mounted::mount(&device.path, home.path());
    let server = Postgres::start(home.path(), &log);
    commits.assert_there(&server);
    server.stop();
    mounted.unmount();
    device.detach();
}

mod long {
    use super::*;
    use crate::snapshots::ctl;

    /// Runs `work` with a database on the volume, and then crashes that.
    fn with_database<T>(cluster: &Cluster, home: &Scratch, work: impl FnOnce(&Postgres) -> T) -> T {
        let device = BlockDevice::attach(&cluster.scratch, &cluster.uri(1));
        let mounted = Mounted::mount(&device.path, home.path());
        let server = Postgres::start(home.path(), &cluster.scratch.path().join("postgres.log"));
        let result = work(&server);
        server.crash();
        mounted.unmount();
        device.detach();
        result
    }

    fn commit_some(cluster: &Cluster, server: &Postgres, name: &str, first: u64) -> Commits {
        let mut commits = Commits::start(server, cluster.scratch.path(), name, first, 600);
        until_true("transactions", 60, || commits.returned() > 200);
        commits.end();
        assert_eq!(commits.wait(60), 0, "pgbench: {}", commits.said());
        commits
    }

    #[test]
    fn a_database_is_rolled_back_to_a_snapshot_and_forward_again() {
        const LATER: u64 = 100;
        let cluster = Cluster::with("postgres-rollback", &Options::volume(512).large_pools());
        let home = Scratch::public("postgres-rollback");
        let device = BlockDevice::attach(&cluster.scratch, &cluster.uri(1));
        run("mkfs.ext4", &["-q", "-F", &device.path]);
        device.detach();
        let (earlier, later) = with_database(&cluster, &home, |server| {
            Commits::prepare(server, &[0, LATER]);
            let earlier = commit_some(&cluster, server, "earlier", 0);
            ctl(&cluster, "snapshot create good --volume demo");
            (earlier, commit_some(&cluster, server, "later", LATER))
        });

        ctl(&cluster, "volume rollback demo --to good --force");
        with_database(&cluster, &home, |server| {
            earlier.assert_there(server);
            let count = format!("select count(*) from committed where client >= {LATER}");
            assert_eq!(server.query(&count).trim(), "0", "commits from after the snapshot");
        });

        ctl(&cluster, "volume rollback demo --to demo-before-rollback-1 --force");
        with_database(&cluster, &home, |server| {
            earlier.assert_there(server);
            later.assert_there(server);
        });
    }
}
