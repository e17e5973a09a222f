//! A snapshot shows one moment of its volume: under load, on any shard, and after a resync.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;

use ballast_e2e::cluster::{Cluster, MIB, Options};
use ballast_e2e::nbd::{Connection, WRITE};
use ballast_e2e::process::{output, run};
use ballast_e2e::verify::Verify;
use ballast_e2e::wait;

use super::image::{BLOCK, Image, assert_done, open};
use super::{assert_refused, attach, ctl, json, names, start, wait_for_number};

/// Where the counter writes: behind the span of `ballast-verify`.
const COUNTER_AT: u64 = 16 * MIB;
const COUNTER_BLOCKS: u64 = 64;

/// Writes 1, 2, 3 ... into a ring of blocks, each after the answer to the one before.
struct Counter {
    acknowledged: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl Counter {
    fn start(uri: &str) -> Counter {
        let (acknowledged, stop) = (Arc::<AtomicU64>::default(), Arc::<AtomicBool>::default());
        let (count, stopped, mut connection) = (acknowledged.clone(), stop.clone(), open(uri));
        let thread = std::thread::spawn(move || {
            for number in (1..).take_while(|_| !stopped.load(Ordering::SeqCst)) {
                let at = COUNTER_AT + number % COUNTER_BLOCKS * BLOCK as u64;
                let block = u64::to_be_bytes(number).repeat(BLOCK / 8);
                connection.send(WRITE, number, at, &block).expect("the node takes a write");
                assert_done(&mut connection);
                count.store(number, Ordering::SeqCst);
            }
        });
        Counter { acknowledged, stop, thread }
    }

    fn now(&self) -> u64 {
        self.acknowledged.load(Ordering::SeqCst)
    }

    fn go_round(&self) {
        let goal = self.now() + COUNTER_BLOCKS;
        wait::until_true("a round of the counter", 60, || self.now() > goal);
    }

    /// The last write in a copy of the volume, which must have all earlier ones too.
    fn last_in(copy: &[u8]) -> u64 {
        let ring = copy[COUNTER_AT as usize..].chunks(BLOCK).take(COUNTER_BLOCKS as usize);
        let number = |block: &[u8]| u64::from_be_bytes(block[..8].try_into().expect("8 bytes"));
        let mut numbers: Vec<u64> = ring.map(number).collect();
        numbers.sort_unstable();
        assert!(numbers.array_windows().all(|[a, b]| a + 1 == *b), "no one moment: {numbers:?}");
        numbers[numbers.len() - 1]
    }
}

#[test]
fn a_snapshot_under_load_has_every_earlier_write_and_is_read_beside_the_writers() {
    let cluster = start("snapshot-load", 3, 32);
    let [loaded, counted] = ["load", "counter"].map(|host| {
        let granted = json(&cluster, &format!("volume attach demo --mode writers --host {host}"));
        cluster.uri_of(1, granted["export"].as_str().expect("an export"))
    });
    let options = ["--expect-zeroes", "--span-mib", "16"];
    let mut load = Verify::start(&cluster.scratch, &[&loaded], &options);
    let counter = Counter::start(&counted);
    let (first, second) = (cluster.scratch.file("first"), cluster.scratch.file("second"));
    for node in 1..=3 {
        counter.go_round();
        let (name, before) = (format!("at-{node}"), counter.now());
        cluster.ballastctl(node, &["snapshot", "create", &name, "--volume", "demo"]);
        let after = counter.now();
        let export = attach(&cluster, &name);
        run("nbdcopy", &[&cluster.uri_of(node, &export), &first]);
        counter.go_round();
        load.progress(100, 60);
        let other = cluster.uri_of(node % 3 + 1, &export);
        run("qemu-img", &["convert", "-f", "raw", "-O", "raw", &other, &second]);
        run("cmp", &[&first, &second]);
        let last = Counter::last_in(&std::fs::read(&first).expect("the copy is there"));
        assert!((before..=after + 1).contains(&last), "{last} is not in {before}..={after}");
        assert!(!output("qemu-io", &["-f", "raw", "-c", "write 0 4k", &other]).status.success());
    }

    let uri = cluster.uri_of(1, &attach(&cluster, "at-1"));
    assert_refused(&cluster, "snapshot delete at-1 --yes", "reader");
    assert_eq!(ctl(&cluster, "snapshot delete at-1 --yes --force"), "deleted\n");
    assert!(Connection::open(&uri).is_err(), "its lease has ended");
    assert_eq!(names(&cluster, "snapshot list", "snapshots"), ["at-2", "at-3"]);
    counter.stop.store(true, Ordering::SeqCst);
    counter.thread.join().expect("no write of the counter failed");
    assert_eq!(load.lost, [0; 0], "no reader fences a writer");
    load.finish().assert_ok();
}

mod long {
    use super::*;

    #[test]
    fn a_node_that_missed_cuts_overwrites_and_deletes_resyncs_and_serves_all_snapshots() {
        let mut cluster = start("snapshot-resync", 3, 32);
        let mut volume = Image::blank("demo", 32);
        volume.write(&cluster, 1, 0, 24 * MIB);
        let mut kept = vec![volume.snapshot(&cluster, "before")];
        volume.write(&cluster, 2, 4 * MIB, 8 * MIB);
        volume.snapshot(&cluster, "doomed");
        cluster.wait_in_sync("demo");
        cluster.kill(3);

        ctl(&cluster, "snapshot delete doomed --yes");
        for round in 0..4 {
            volume.write(&cluster, 10 + round as u8, round * 5 * MIB + 512, 7 * MIB);
            volume.trim(&cluster, (20 - round * 3) * MIB, MIB + BLOCK as u64);
            kept.push(volume.snapshot(&cluster, &format!("away-{round}")));
        }
        ctl(&cluster, &format!("snapshot delete {} --yes", kept.remove(2).name));
        // Write more than the log keeps for an absent replica.
        let retained_mib = cluster.metric(1, "ballast_retention_limit_bytes") / MIB;
        for round in 0..(2 * retained_mib + 64) / 16 {
            volume.write(&cluster, 100 + round as u8, 8 * MIB, 16 * MIB);
        }
        kept.push(volume.snapshot(&cluster, "last"));
        volume.write(&cluster, 3, 0, 10 * MIB);

        cluster.restart(3);
        volume.assert_volume(&cluster);
        assert!(cluster.metric(3, "ballast_resyncs_total") > 0, "it caught up from the log");
        let exports: Vec<String> = kept.iter().map(|it| attach(&cluster, &it.name)).collect();
        for (snapshot, export) in kept.iter().zip(&exports) {
            snapshot.assert_at(&cluster.uri_of(3, export));
        }
        // Now the answers can come from no other replica.
        cluster.kill(1);
        cluster.kill(2);
        for (snapshot, export) in kept.iter().zip(&exports) {
            snapshot.assert_at(&cluster.uri_of(3, export));
        }
    }

    #[test]
    fn snapshots_and_their_space_are_shown_on_every_shard_and_node() {
        let more = ["--pool-size", "256MiB", "--pools", "2"].map(str::to_owned).to_vec();
        let cluster = Cluster::with(
            "snapshot-shards",
            &Options { nodes: 3, volume_mib: 4, more, ..Options::default() },
        );
        // Node 1, which is asked, has no replica of it.
        let created =
            json(&cluster, "volume create far --size 16MiB --replicas 1 --prefer 2 --wait");
        assert_eq!(created["volume"]["shard"], 1, "demo is on shard 0");
        cluster.wait_known("far");
        let mut volume = Image::blank("far", 16);
        volume.write(&cluster, 1, 0, 8 * MIB);
        let old = volume.snapshot(&cluster, "old");
        volume.write(&cluster, 2, 0, 3 * MIB);
        let new = volume.snapshot(&cluster, "new");
        volume.trim(&cluster, 6 * MIB, 2 * MIB);
        let mut clone = new.clone_as(&cluster, "snapshot", "near", 16);
        clone.write(&cluster, 3, 12 * MIB, MIB);
        old.assert_snapshot(&cluster);
        clone.assert_volume(&cluster);

        for (line, pointer, wanted) in [
            ("snapshot show old", "/snapshot/held_bytes", 3 * MIB),
            ("snapshot list --volume far", "/snapshots/1/held_bytes", 2 * MIB),
            ("volume show far", "/volume/used_bytes", 6 * MIB),
            ("volume show far", "/volume/snapshot_bytes", 5 * MIB),
            ("volume show far", "/volume/snapshots", 2),
            ("volume show near", "/volume/used_bytes", MIB),
            ("status", "/counts/snapshots", 2),
        ] {
            wait_for_number(&cluster, line, pointer, wanted);
        }
        let shared = json(&cluster, "volume show near")["volume"]["shared_bytes"].as_u64();
        assert_eq!(shared, Some(8 * MIB), "also if the writes were not counted yet at the cut");
        assert_eq!(cluster.metric(2, "ballast_volume_snapshot_bytes"), 5 * MIB);
        assert_eq!(cluster.metric(2, "ballast_volume_snapshots"), 2);
        assert_eq!(json(&cluster, "snapshot create old --volume far --if-absent")["existed"], true);
        assert_refused(&cluster, "snapshot create old --volume demo", "\"old\"");
        assert_refused(&cluster, "snapshot create x --volume nothing", "there is no volume");
        assert_refused(&cluster, "volume create x --from-volume old", "a snapshot has that name");
        assert_refused(&cluster, "snapshot show nothing", "there is no snapshot");
    }
}
