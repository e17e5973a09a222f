//! Three file systems share one pool; xfs, then ext4, fills it to the brim. The database on the
//! third keeps running and loses nothing. Once files are deleted and trimmed, the others resume
//! without a remount.
//!
//! The file system that is not blocked frees the space: one whose writes are held can't commit a
//! deletion, and so has nothing to trim.

use ballast_e2e::cluster::{Cluster, Options};
use ballast_e2e::commits::Commits;
use ballast_e2e::filesystem::{BlockDevice, Mounted};
use ballast_e2e::postgres::Postgres;
use ballast_e2e::process::{Running, run};
use ballast_e2e::scratch::Scratch;
use ballast_e2e::wait::until_true;

/// A volume with a file system on it, in a folder of its own.
struct Used {
    home: Scratch,
    device: BlockDevice,
    mounted: Mounted,
}

impl Used {
    fn make(cluster: &Cluster, volume: &str, make: &[&str]) -> Used {
        let home = Scratch::public(&format!("brim-{volume}"));
        let device = BlockDevice::attach(&home, &cluster.uri_of(1, volume));
        run(make[0], &[&make[1..], &[&device.path]].concat());
        let mounted = Mounted::mount(&device.path, &home.path().join("files"));
        Used { home, device, mounted }
    }

    fn file(&self, name: &str) -> String {
        self.home.file(&format!("files/{name}"))
    }

    /// Writes `mib` MiB in the background.
    fn write(&self, name: &str, mib: u64) -> Running {
        let (to, count) = (format!("of={}", self.file(name)), format!("count={mib}"));
        let dd = ["dd", "if=/dev/urandom", &to, "bs=1M", &count, "conv=fsync"];
        Running::start(&self.home.path().join("dd.log"), &dd, false)
    }

    /// Deletes a file, and gives its blocks back.
    fn free(&self, name: &str) {
        run("rm", &[&self.file(name)]);
        // xfs frees blocks in the background, and they stay in use until the journal commits.
        // Freezing waits for both.
        run("fsfreeze", &["--freeze", &self.file("")]);
        run("fsfreeze", &["--unfreeze", &self.file("")]);
        run("fstrim", &[&self.file("")]);
    }

    /// Unmounts it, and checks it.
    fn end(self, check: &[&str]) {
        self.mounted.unmount();
        run(check[0], &[&check[1..], &[&self.device.path]].concat());
        self.device.detach();
    }
}

#[test]
fn a_database_keeps_running_while_another_volume_fills_the_pool() {
    let more = vec!["--pool-size".into(), "2GiB".into()];
    let cluster =
        Cluster::with("brim", &Options { nodes: 3, volume_mib: 512, more, ..Options::default() });
    for (name, size) in [("xfs", "4GiB"), ("ext4", "512MiB")] {
        cluster.ballastctl(1, &["volume", "create", name, "--size", size, "--wait"]);
        cluster.wait_in_sync(name);
    }
    let mkfs_ext4 = ["mkfs.ext4", "-q", "-F"];
    let data = Used::make(&cluster, "demo", &mkfs_ext4);
    // Fill the volume once without trimming, so that its blocks stay allocated.
    let all = data.file("all");
    run("bash", &["-c", &format!("dd if=/dev/urandom of={all} bs=1M 2>&1; sync; rm {all}; sync")]);
    let (ext4, xfs) = (
        Used::make(&cluster, "ext4", &mkfs_ext4),
        Used::make(&cluster, "xfs", &["mkfs.xfs", "-q", "-f", "-K"]),
    );
    assert_eq!(ext4.write("file", 300).wait(60), 0);
    let server = Postgres::start(&data.home.path().join("files"), &data.home.path().join("log"));
    Commits::prepare(&server, &[0]);
    let mut commits = Commits::start(&server, cluster.scratch.path(), "pgbench", 0, 900);

    for (name, fills, mib, frees) in [("xfs", &xfs, 750, &ext4), ("ext4", &ext4, 300, &xfs)] {
        let mut writer = fills.write("file", mib);
        let held = || (1..=3).any(|id| cluster.metric(id, "ballast_writes_held") > 0);
        until_true(&format!("{name} has filled the pool"), 120, held);
        cluster.wait_for_reason("writes-wait", name);
        let before = commits.returned();
        until_true("commits beside a full pool", 30, || commits.returned() > before + 200);
        assert!(writer.is_running(), "{name} is held: {}", writer.log());
        frees.free("file");
        assert_eq!(writer.wait(120), 0, "{name}: {}", writer.log());
    }
    ext4.free("file");
    for used in [&xfs, &ext4] {
        assert_eq!(used.write("last", 1).wait(60), 0, "without a remount");
    }
    commits.end();
    assert_eq!(commits.wait(120), 0, "pgbench: {}", commits.said());
    commits.assert_there(&server);
    server.stop();
    data.end(&["e2fsck", "-f", "-n"]);
    ext4.end(&["e2fsck", "-f", "-n"]);
    xfs.end(&["xfs_repair", "-n"]);
}
