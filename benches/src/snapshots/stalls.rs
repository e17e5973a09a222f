//! How long a host's write waits while snapshots are taken, or pools with history are tidied.

use std::time::{Duration, Instant};

use ballast_e2e::cluster::MIB;
use ballast_e2e::nbd::WRITE;

use crate::bench::{Nodes, in_parallel, overtime, share};
use crate::disk::{BLOCK, Disk, Random};
use crate::{Wanted, compare, median, timed};

/// Snapshots of each of the two volumes, without writes and with them.
const ROUNDS: usize = 21;
const SMALL_MIB: u64 = 64;
/// How long the writer runs before and after a snapshot.
const AROUND: Duration = Duration::from_millis(25);

const NIGHTLY_MIB: u64 = 16;
/// Blocks that each volume rewrites in a night: 1%.
const NIGHTLY_BLOCKS: u64 = NIGHTLY_MIB * MIB / BLOCK / 100;
/// The size of the writes that fill the log.
const CHURN: u64 = 128 << 10;

/// A snapshot of a large volume, with a block in each MiB, against one of a small, full volume.
pub fn large(wanted: &Wanted, _: Instant) {
    let nodes = Nodes::start(wanted);
    let mut large = nodes.create("large", wanted.large_mib);
    let mut small = nodes.create("small", SMALL_MIB);
    large.fill(BLOCK);
    small.fill(MIB);
    let mut times = [Vec::new(), Vec::new()];
    for round in 0..ROUNDS {
        for (which, (name, disk)) in
            [("large", &mut large), ("small", &mut small)].into_iter().enumerate()
        {
            disk.scatter(WRITE, 32);
            times[which]
                .push(timed(|| nodes.admin.create_snapshot(name, &format!("{name}-{round}"))));
        }
    }
    let what = format!("a snapshot of {} MiB", wanted.large_mib);
    compare(&what, median(&times[0]), (median(&times[1]), "of 64 MiB"), "1, and under 20 ms");

    let (mut with, mut without) = (Vec::new(), Vec::new());
    for round in 0..ROUNDS {
        let mut took = Duration::ZERO;
        with.push(large.longest_write_during(|| {
            std::thread::sleep(AROUND);
            took = timed(|| nodes.admin.create_snapshot("large", &format!("busy-{round}")));
            std::thread::sleep(AROUND);
        }));
        without.push(large.longest_write_during(|| std::thread::sleep(took + 2 * AROUND)));
    }
    let worst = |times: &[Duration]| times.iter().copied().max().unwrap_or_default();
    let what = "longest write during a snapshot";
    compare(
        &format!("{what}, median"),
        median(&with),
        (median(&without), "without"),
        "under 10 ms",
    );
    let what = format!("{what}, worst of {ROUNDS}");
    compare(&what, worst(&with), (worst(&without), "without"), "under 10 ms");
}

/// The same work on a cluster with nightly snapshots, and on one without any.
pub fn nightly(wanted: &Wanted, end: Instant) {
    let without = Nightly::make(wanted, false).stalls(share(end, 40));
    let with = Nightly::make(wanted, true).stalls(end);
    let of = format!("{} snapshots of {} volumes", wanted.nights, wanted.volumes);
    for ((what, with, seen), (_, without, seen_too)) in with.into_iter().zip(without) {
        let late = if seen && seen_too { "" } else { " (not seen before time was up)" };
        let what = format!("longest write during {what}{late}, {of}");
        compare(&what, with, (without, "without"), "as without");
    }
}

/// Volumes that have lived through the nights.
struct Nightly {
    nodes: Nodes,
    disks: Vec<Disk>,
    snapshots: Vec<String>,
    /// Gets a lasting block with each round of churn, so that no segment dies by itself.
    sediment: Disk,
    rounds: u64,
}

impl Nightly {
    fn make(wanted: &Wanted, has_snapshots: bool) -> Nightly {
        let nodes = Nodes::start(wanted);
        let names: Vec<String> = (0..=wanted.volumes).map(|number| format!("v-{number}")).collect();
        let mut disks: Vec<Disk> = names.iter().map(|it| nodes.create(it, NIGHTLY_MIB)).collect();
        disks.iter_mut().for_each(|disk| disk.fill(MIB));
        let mut snapshots = Vec::new();
        for night in 0..wanted.nights {
            if has_snapshots {
                let create =
                    |it: &String| nodes.admin.create_snapshot(it, &format!("{it}-{night}"));
                in_parallel(&names, Instant::now() + Duration::from_mins(1), create);
                snapshots.extend(names.iter().map(|it| format!("{it}-{night}")));
            }
            disks.iter_mut().for_each(|disk| disk.scatter(WRITE, NIGHTLY_BLOCKS));
        }
        let sediment = nodes.create("sediment", 1 << 16);
        Nightly { nodes, disks, snapshots, sediment, rounds: 0 }
    }

    /// Overwrites the first MiB of each volume, again and again, until `is_done` or `end`.
    fn churn(&mut self, end: Instant, mut is_done: impl FnMut(&Nodes) -> bool) -> bool {
        while Instant::now() < end {
            for disk in &mut self.disks {
                (0..MIB / CHURN).for_each(|piece| disk.run(WRITE, &[piece * CHURN], CHURN));
                self.sediment.run(WRITE, &[self.rounds * BLOCK], BLOCK);
                self.rounds += 1;
            }
            if is_done(&self.nodes) {
                return true;
            }
        }
        false
    }

    /// For each kind of work: its name, the longest write to one more such volume, and whether the
    /// work was seen to happen.
    fn stalls(mut self, end: Instant) -> Vec<(&'static str, Duration, bool)> {
        let mut foreground = self.disks.pop().expect("one more was made");
        let mut stalls = Vec::new();
        let mut measure = |what, work: &mut dyn FnMut() -> bool| {
            let mut seen = false;
            stalls.push((what, foreground.longest_write_during(|| seen = work()), seen));
        };
        let metric = |nodes: &Nodes, name| nodes.cluster.metric(1, name);
        measure("purges of the logs", &mut || {
            // Twice what the pool retains can't be written without purges.
            let written = |nodes: &Nodes| metric(nodes, "ballast_log_written_bytes_total");
            let limit = metric(&self.nodes, "ballast_retention_limit_bytes");
            let goal = written(&self.nodes) + 2 * limit;
            self.churn(share(end, 30), |nodes| written(nodes) >= goal)
        });
        measure("the cleaner's passes", &mut || {
            let goal = metric(&self.nodes, "ballast_cleaner_segments_total") + 8;
            self.churn(share(end, 60), |it| metric(it, "ballast_cleaner_segments_total") >= goal)
        });
        measure("a follower's restart", &mut || {
            let Nodes { cluster, program, .. } = &mut self.nodes;
            cluster.replace_program(3, program);
            cluster.wait_node(3);
            let is_in_sync = || self.nodes.cluster.replicas("").iter().all(|it| it.in_sync);
            self.nodes.wait(share(end, 50), is_in_sync)
        });
        Random::new().shuffle(&mut self.snapshots);
        measure("the deletion of all snapshots", &mut || {
            let Nightly { nodes, snapshots, .. } = &self;
            in_parallel(snapshots, overtime(end), |name| nodes.admin.delete_snapshot(name));
            std::thread::sleep(Duration::from_secs(2));
            nodes.wait(overtime(end), || metric(nodes, "ballast_pool_snapshot_bytes") == 0)
        });
        stalls
    }
}
