//! Scrubbing: what counts as damage, and how a scrub yields to host I/O.

use std::time::Duration;

use crate::store::{self, Machine, append, blocks, write};
use crate::support::pool::path;
use crate::support::{self, MemoryEnv, run};
use ballast_block::{BLOCK_SIZE, Payload, ReplicaId};
use ballast_env::clock::Clock;
use ballast_raft_store::pool::Pool;
use ballast_raft_store::replica::{DamagedBlock, Scrubbed};
use ballast_raft_store::types::log_id;
use futures_util::{FutureExt, join};
use openraft::storage::RaftLogReader;

const PATIENCE: Duration = Duration::from_secs(1);

/// A freshly reopened pool whose replica has applied one write of six blocks, not read since.
async fn unread(latency_ms: u64) -> (MemoryEnv, Pool, Machine) {
    let env = MemoryEnv::default();
    store::format(&env, &path()).await;
    let (pool, _) = store::open(&env, &path()).await.unwrap();
    let replica = pool.create_replica(store::descriptor(1)).await.unwrap();
    let machine = Machine::new(pool.clone(), replica);
    append(&machine.replica, vec![write(0, 100, blocks(6, 5))]).await.unwrap();
    for entry in machine.replica.log().try_get_log_entries(0..).await.unwrap() {
        machine.apply_one(entry);
    }
    pool.checkpoint().await.unwrap();
    let mut env = MemoryEnv::with_image(&path(), env.image(&path()));
    env.latency_ms = latency_ms;
    let (pool, _) = store::open(&env, &path()).await.unwrap();
    let machine = Machine::new(pool.clone(), pool.replica(ReplicaId(1)).unwrap());
    (env, pool, machine)
}

/// Where the disk has the `nth` block of the write.
fn place_of(env: &MemoryEnv, nth: usize) -> u64 {
    let image = env.image(&path());
    let bytes = blocks(6, 5).slice(nth * BLOCK_SIZE..(nth + 1) * BLOCK_SIZE);
    let mut places = image.written_blocks().filter(|block| image.block(*block) == bytes);
    places.next().expect("it was written")
}

async fn scrub(machine: &Machine, patience: Duration) -> Scrubbed {
    machine.replica.scrub(0, u64::MAX, patience).await.unwrap()
}

/// Damages block 102. Returns it as a scrub finds it, and its right bytes.
async fn damage_a_block(env: &MemoryEnv, machine: &Machine) -> (DamagedBlock, Payload) {
    let place = place_of(env, 2);
    env.disk.borrow_mut().images.get_mut(&path()).unwrap().rot(place, 77);
    let whole = blocks(6, 5).slice(2 * BLOCK_SIZE..3 * BLOCK_SIZE);
    (scrub(machine, PATIENCE).await.damaged[0], whole)
}

#[test]
fn a_read_that_fails_once_is_no_damage() {
    run(async {
        let (env, pool, machine) = unread(1).await;
        let place = place_of(&env, 2);
        let with_image = |change: &dyn Fn(&mut support::Image)| {
            change(env.disk.borrow_mut().images.get_mut(&path()).unwrap());
        };
        with_image(&|image| image.make_unreadable(place));
        let passes = async {
            env.sleep(Duration::from_millis(500)).await;
            with_image(&|image| image.make_readable(place));
        };
        let (seen, ()) = join!(scrub(&machine, PATIENCE), passes);
        assert_eq!((seen.damaged.len(), pool.stats().damaged_blocks), (0, 0));
        assert!(seen.bytes >= 6 * BLOCK_SIZE as u64, "{seen:?}");

        with_image(&|image| image.rot(place, 77));
        let seen = scrub(&machine, PATIENCE).await;
        let named: Vec<u64> = seen.damaged.iter().map(|one| one.block).collect();
        assert_eq!((named, pool.stats().damaged_blocks), (vec![102], 1));
        assert_eq!(seen.stretch.written[0].crcs.len(), 6, "what it should hold is known");
        assert_eq!(machine.replica.damaged_entries(), []);
        let log = machine.replica.scrub_log(0, PATIENCE).await.unwrap();
        assert_eq!((log.damaged, log.next), (1, None));
        assert_eq!(machine.replica.damaged_entries(), [log_id(1, 0)]);
    });
}

#[test]
fn a_scrub_yields_to_host_io_for_a_limited_time() {
    run(async {
        let (env, _pool, machine) = unread(200).await;
        let took = async |patience| {
            let start = env.now();
            scrub(&machine, patience).await;
            env.now().since(start)
        };
        assert_eq!(took(PATIENCE).await, Duration::ZERO, "nobody else is there");
        for (patience, least, most) in [(PATIENCE, 150, 250), (Duration::from_millis(20), 40, 60)] {
            let index = machine.replica.log().try_get_log_entries(0..).await.unwrap().len() as u64;
            let written = append(&machine.replica, vec![write(index, 0, blocks(1, index))]);
            let read = async {
                env.sleep(Duration::from_millis(1)).await;
                took(patience).await.as_millis()
            };
            let (written, took) = join!(written, read);
            written.unwrap();
            assert!((least..=most).contains(&took), "{took} ms with {patience:?}");
        }
    });
}

/// The peers no longer have such a version, so a scrub must not call it lost.
#[test]
fn damage_in_a_version_that_was_overwritten_since_is_over() {
    run(async {
        let (env, _pool, machine) = unread(1).await;
        let (damaged, _) = damage_a_block(&env, &machine).await;
        assert!(machine.replica.is_still_damaged(damaged).await);
        let anew = write(1, 102, blocks(1, 9));
        append(&machine.replica, vec![anew.clone()]).await.unwrap();
        machine.apply_one(anew);
        assert!(!machine.replica.is_still_damaged(damaged).await);
    });
}

/// The checkpoint counts the new copy as live, and its map does not have it yet.
#[test]
fn a_crash_after_a_checkpoint_during_a_repair_leaks_nothing() {
    run(async {
        let (env, pool, machine) = unread(10).await;
        let (damaged, whole) = damage_a_block(&env, &machine).await;
        let crashed = async {
            pool.checkpoint().await.unwrap();
            env.image(&path())
        };
        let (repaired, image) = join!(machine.replica.repair(damaged, whole), crashed);
        repaired.unwrap();
        let env = MemoryEnv::with_image(&path(), image);
        let (pool, _) = store::open(&env, &path()).await.unwrap();
        env.sleep(Duration::from_secs(5)).await;
        assert_eq!(pool.count_live().await.unwrap(), Some((6, 6)));
    });
}

#[test]
fn a_cancelled_repair_leaks_nothing() {
    run(async {
        let (env, pool, machine) = unread(10).await;
        let (damaged, whole) = damage_a_block(&env, &machine).await;
        assert!(machine.replica.repair(damaged, whole).now_or_never().is_none());
        env.sleep(Duration::from_secs(5)).await;
        assert_eq!(pool.count_live().await.unwrap(), Some((6, 6)));
    });
}

#[test]
fn scattered_blocks_are_read_many_at_a_time() {
    run(async {
        let (env, _pool, machine) = unread(1).await;
        // Backwards, so that no block follows its neighbour on the disk.
        let entries = (1..=64).map(|index| write(index, 70 - index, blocks(1, index)));
        append(&machine.replica, entries.collect()).await.unwrap();
        for entry in machine.replica.log().try_get_log_entries(1..).await.unwrap() {
            machine.apply_one(entry);
        }
        let place = env.image(&path()).place_of(&blocks(1, 30));
        env.disk.borrow_mut().slow_reads = true;
        let began = env.now();
        assert!(scrub(&machine, PATIENCE).await.bytes >= 64 * BLOCK_SIZE as u64);
        let took = env.now().since(began);
        assert!(took < Duration::from_millis(20), "{took:?}, at a millisecond for each read");
        env.disk.borrow_mut().images.get_mut(&path()).unwrap().rot(place, 77);
        let damaged = scrub(&machine, PATIENCE).await.damaged;
        assert_eq!(Vec::from_iter(damaged.iter().map(|damaged| damaged.block)), [40]);
    });
}
