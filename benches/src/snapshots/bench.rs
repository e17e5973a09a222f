//! A cluster under measurement, and the admin calls of the benchmark. A refusal ends the run.

use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use ballast_api::v1::volume_source::Source;
use ballast_api::{Client, v1 as api};
use ballast_e2e::cluster::{Cluster, MIB, Options};
use ballast_e2e::scratch::Scratch;
use ballast_e2e::wait;

use crate::Wanted;
use crate::disk::Disk;

/// Callers at once, where the calls are not timed.
const CALLERS: usize = 16;
/// Space has settled when it has not changed for this long.
const SETTLED: Duration = Duration::from_secs(3);
/// Interval between two looks at the metrics, which cost the nodes some time.
const LOOK: Duration = Duration::from_millis(250);

/// Three nodes.
pub struct Nodes {
    /// The processes.
    pub cluster: Cluster,
    /// Calls to node 1.
    pub admin: Admin,
    /// Their `ballastd`.
    pub program: PathBuf,
}

/// A blocking client, for any number of threads.
pub struct Admin {
    client: Client,
    runtime: tokio::runtime::Runtime,
}

impl Nodes {
    /// Starts a new cluster.
    pub fn start(wanted: &Wanted) -> Nodes {
        Nodes::with_pools_of(wanted, wanted.pool_mib)
    }

    /// Starts a new cluster whose pools have that size.
    pub fn with_pools_of(wanted: &Wanted, mib: u64) -> Nodes {
        let more = vec!["--pool-size".to_owned(), format!("{mib}MiB")];
        let options = Options { volume_mib: 16, more, ..Options::default() };
        let program = wanted.programs.join("ballastd");
        let cluster = Cluster::of_program(Scratch::new("snapshots-bench"), &options, &program);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.expect("a runtime can be made");
        let client = runtime.block_on(async { Client::new([cluster.node(1).grpc]) });
        let admin = Admin { client: client.expect("dev.json has an endpoint"), runtime };
        Nodes { cluster, admin, program }
    }

    /// Opens a volume at node 1, and lets that node lead it.
    pub fn open(&self, volume: &str, mib: u64) -> Disk {
        self.cluster.move_leader(volume, 1);
        Disk::open(&self.cluster.uri_of(1, volume), mib)
    }

    /// Creates a volume and opens it.
    pub fn create(&self, volume: &str, mib: u64) -> Disk {
        self.admin.create_volume(volume, mib, None);
        self.open(volume, mib)
    }

    /// The most that any pool uses.
    pub fn used(&self) -> u64 {
        (1..=3).map(|id| self.cluster.metric(id, "ballast_pool_used_bytes")).max().unwrap_or(0)
    }

    /// Waits until `is_done`, or `end` has passed. Returns whether it is done.
    pub fn wait(&self, end: Instant, mut is_done: impl FnMut() -> bool) -> bool {
        while !is_done() {
            if Instant::now() > end {
                return false;
            }
            std::thread::sleep(LOOK);
        }
        true
    }

    /// Prints how far the pools are above `before`, once they have settled within 1% of what they
    /// held at `most`, or at `end`.
    pub fn print_space(&self, what: &str, (before, most): (u64, u64), end: Instant) {
        let mut last = (u64::MAX, Instant::now());
        let has_settled = self.wait(overtime(end), || {
            let now = self.used();
            if now != last.0 {
                last = (now, Instant::now());
            }
            now <= before + most / 100 && last.1.elapsed() > SETTLED
        });
        let [left, most] = [last.0.saturating_sub(before), most].map(|it| it as f64 / MIB as f64);
        let late = if has_settled { "" } else { ", when time was up" };
        let ratio = left / most;
        println!(
            "| space left after deleting {what}{late} | {left:.2} MiB | {most:.0} MiB in use before | {ratio:.3} | 0.01 |"
        );
    }
}

impl Admin {
    /// Creates a volume of `mib`, or a clone of a snapshot, and waits until it is ready.
    pub fn create_volume(&self, name: &str, mib: u64, snapshot: Option<&str>) {
        let source = snapshot.map(|it| Source::Snapshot(it.to_owned()));
        let request = api::CreateVolumeRequest {
            name: name.to_owned(),
            size_bytes: mib * MIB,
            source: source.map(|source| api::VolumeSource { source: Some(source) }),
            ..Default::default()
        };
        wait::sample_until(name, 60, || {
            let created = self.runtime.block_on(self.client.create_volume(request.clone()));
            created.expect(name).volume.is_some_and(|it| it.phase() == api::VolumePhase::Ready)
        });
    }

    pub fn delete_volume(&self, name: &str) {
        let request = api::DeleteVolumeRequest { volume: name.to_owned() };
        self.runtime.block_on(self.client.delete_volume(request)).expect(name);
    }

    /// Takes a snapshot.
    pub fn create_snapshot(&self, volume: &str, name: &str) {
        let request = api::CreateSnapshotRequest {
            volume: volume.into(),
            name: name.into(),
            ..Default::default()
        };
        self.runtime.block_on(self.client.create_snapshot(request)).expect(name);
    }

    /// Rolls a volume back, keeps nothing of its present contents, and waits for the end.
    pub fn roll_back(&self, volume: &str, snapshot: &str) {
        let request = api::RollbackVolumeRequest {
            volume: volume.into(),
            snapshot: snapshot.into(),
            discard: true,
            ..Default::default()
        };
        let begun = self.runtime.block_on(self.client.rollback_volume(request)).expect(volume);
        let number = begun.rollback.expect("the answer has the rollback").number;
        let has_ended = || {
            let request = api::GetVolumeRequest { volume: volume.into(), fresh: false };
            let found = self.runtime.block_on(self.client.get_volume(request)).expect(volume);
            let last = found.volume.and_then(|it| it.rollback);
            last.is_some_and(|it| it.number == number && it.phase() == api::RollbackPhase::Done)
        };
        while !has_ended() {
            std::thread::sleep(LOOK / 10);
        }
    }

    pub fn delete_snapshot(&self, name: &str) {
        let request = api::DeleteSnapshotRequest { snapshot: name.to_owned(), force: false };
        self.runtime.block_on(self.client.delete_snapshot(request)).expect(name);
    }
}

/// Works on the items from several threads, until `end`. Returns how many of the first are done.
pub fn in_parallel<T: Sync>(items: &[T], end: Instant, work: impl Fn(&T) + Sync) -> usize {
    let next = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        for _ in 0..CALLERS {
            scope.spawn(|| {
                while Instant::now() < end
                    && let Some(item) = items.get(next.fetch_add(1, Ordering::Relaxed))
                {
                    work(item);
                }
            });
        }
    });
    next.into_inner().min(items.len())
}

/// `end`, or a little later than now: for a part's last steps. Later parts give up the time.
pub fn overtime(end: Instant) -> Instant {
    end.max(Instant::now() + Duration::from_secs(15))
}

/// The moment at which `percent` of the time until `end` has passed.
pub fn share(end: Instant, percent: u32) -> Instant {
    let now = Instant::now();
    now + end.saturating_duration_since(now) * percent / 100
}
