//! A full pool: guarantee **nothing-lost-when-full**, and what the keeper frees by itself.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use crate::store::{self, Machine, append, blocks, entry, read, write};
use crate::support::pool::{options, path};
use crate::support::{self, AsEnv, MemoryEnv, run};
use ballast_block::{BLOCK_SIZE, ReplicaId, Sequence};
use ballast_env::clock::Clock;
use ballast_raft_store::entry::{Body, Command, Origin};
use ballast_raft_store::format::PoolGeometry;
use ballast_raft_store::format::batch::Batch;
use ballast_raft_store::pool::Pool;
use ballast_raft_store::pool::turns::Work;
use ballast_raft_store::replica::{InstallState, ResyncBase};
use ballast_raft_store::stream::StreamId;
use ballast_raft_store::types::{EntryPayload, Vote, log_id};
use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{poll, stream};
use openraft::storage::{RaftLogReader, RaftLogStorage, RaftStateMachine};

/// Blocks of one write here.
const BLOCKS: u32 = 64;

async fn fresh() -> (MemoryEnv, Pool, Machine) {
    fresh_of(PoolGeometry::BYTES_MIN).await
}

pub async fn fresh_of(bytes: u64) -> (MemoryEnv, Pool, Machine) {
    let env = MemoryEnv::default();
    Pool::format(&env.as_env(), &path(), options(Some(bytes))).await.unwrap();
    let (pool, _) = store::open(&env, &path()).await.unwrap();
    let replica = pool.create_replica(store::descriptor(1)).await.unwrap();
    (env, pool.clone(), Machine::new(pool, replica))
}

/// Whether the pool's space report lets leaders send writes.
fn admits(pool: &Pool) -> bool {
    let available = pool.space_report();
    available.credit > 0 && !available.full
}

/// Appends, applies and purges as the layers above do.
async fn put(machine: &Machine, index: u64, slot: u64) {
    let entry = write(index, slot * u64::from(BLOCKS), blocks(BLOCKS, index));
    append(&machine.replica, vec![entry]).await.unwrap();
    step(machine).await;
}

#[test]
fn a_log_that_waits_for_space_holds_up_no_reader() {
    run(async {
        let (env, pool, machine) = fresh().await;
        let reader = pool.create_replica(store::descriptor(2)).await.unwrap();
        let large = Work::of_blocks(256);
        drop(reader.turns().to_read(large));
        // Nothing is applied or purged, so the log fills the pool.
        let entries =
            (0..PoolGeometry::BYTES_MIN >> 18).map(|index| write(index, 0, blocks(64, index)));
        let behind = [(); 8].map(|()| machine.replica.turns().to_write(large));
        let (turn, own) = (reader.turns().to_read(large), machine.replica.turns().to_read(large));
        assert!(turn.was_queued() && own.was_queued());
        let mut appending = pin!(append(&machine.replica, entries.collect()));
        assert!(poll!(&mut appending).is_pending());
        env.sleep(Duration::from_millis(100)).await;
        assert!(poll!(pin!(turn.wait())).is_ready());
        assert!(poll!(pin!(own.wait())).is_ready());
        assert!(!machine.replica.turns().to_read(large).was_queued());
        // Otherwise all would go to the disk at once when there is space.
        drop(turn);
        assert!(poll!(pin!(behind[7].wait())).is_pending());
    });
}

async fn apply_all(machine: &Machine) {
    let from = machine.replica.applied().map_or(0, |id| id.index + 1);
    for entry in machine.replica.log().try_get_log_entries(from..).await.unwrap() {
        machine.apply_one(entry);
    }
}

async fn step(machine: &Machine) {
    apply_all(machine).await;
    if let Some(target) = machine.replica.purge_target(2 << 20) {
        machine.replica.log().purge(target).await.unwrap();
    }
}

/// A pin keeps overwritten blocks and so can fill a pool. Dropping it frees the space, even though
/// no further write makes the keeper merge.
#[test]
fn a_pin_that_filled_a_pool_gives_its_space_back() {
    run(async {
        let (env, pool, machine) = fresh().await;
        let slots = pool.space().capacity * 80 / 100 / u64::from(BLOCKS) / BLOCK_SIZE as u64;
        for index in 0..slots {
            put(&machine, index, index).await;
        }
        let pin = machine.replica.pin();
        let mut index = slots;
        while !pool.space_report().full {
            put(&machine, index, index % slots).await;
            index += 1;
            assert!(index < 3 * slots, "a pin holds what it shows");
        }
        drop(pin);
        env.sleep(Duration::from_secs(5)).await;
        assert!(admits(&pool), "{:?} {:?}", pool.space_report(), pool.space());
    });
}

/// Every segment has damaged blocks. The cleaner moves them, and they can still be repaired.
#[test]
fn a_crowded_pool_with_damage_in_every_segment_goes_on_taking_writes() {
    run(async {
        let (env, pool, machine) = fresh().await;
        let slots = pool.space().capacity * 85 / 100 / u64::from(BLOCKS) / BLOCK_SIZE as u64;
        let mut newest = vec![0; slots as usize];
        for index in 0..slots * 3 {
            let slot = if index < slots { index } else { support::splitmix(index).1 % slots };
            put(&machine, index, slot).await;
            newest[slot as usize] = index;
        }
        pool.checkpoint().await.unwrap();
        let mut image = env.image(&path());
        let firsts: BTreeSet<Vec<u8>> =
            newest.iter().map(|&index| blocks(BLOCKS, index)[..BLOCK_SIZE].to_vec()).collect();
        let places: Vec<u64> =
            image.written_blocks().filter(|&at| firsts.contains(&image.block(at))).collect();
        places.into_iter().for_each(|place| image.rot(place, 77));
        drop((pool, machine));

        let env = MemoryEnv::with_image(&path(), image);
        let (pool, _) = store::open(&env, &path()).await.unwrap();
        let machine = Machine::new(pool.clone(), pool.replica(ReplicaId(1)).unwrap());
        for index in slots * 3..slots * 5 {
            if !admits(&pool) {
                env.sleep(Duration::from_secs(5)).await;
                assert!(admits(&pool), "{:?} {:?}", pool.space_report(), pool.space());
            }
            put(&machine, index, index % 8).await;
            newest[index as usize % 8] = index;
        }
        assert!(!machine.replica.take_damaged().is_empty());
        for expected in [slots - 8, 0] {
            let (mut at, end, mut found) = (0, slots * u64::from(BLOCKS), 0);
            while at < end {
                let seen = machine.replica.scrub(at, end, Duration::ZERO).await.unwrap();
                for damaged in seen.damaged {
                    let index = newest[(damaged.block / u64::from(BLOCKS)) as usize];
                    let whole = blocks(BLOCKS, index).slice(..BLOCK_SIZE);
                    machine.replica.repair(damaged, whole).await.unwrap();
                    found += 1;
                }
                at = seen.stretch.next;
            }
            assert_eq!(found, expected);
        }
    });
}

/// A pool is full when live data fills it, not while the keeper is behind with compacting. In a
/// small pool, each write of the largest size takes a segment and fills only half of it.
#[test]
fn a_pool_whose_keeper_is_late_is_not_full() {
    run(async {
        let (env, pool, machine) = fresh_of(256 << 20).await;
        let put =
            |index| append(&machine.replica, vec![write(index, index * 256, blocks(256, index))]);
        let mut index = 0;
        while pool.space_report().credit > 40 << 20 {
            put(index).await.unwrap();
            step(&machine).await;
            index += 1;
        }
        // Let the keeper look for segments that are cheap to clean; it finds none.
        env.sleep(Duration::from_secs(10)).await;
        // Then use up all credit at once, as leaders may.
        let mut appending = Vec::new();
        while pool.space_report().credit > 0 {
            let mut next = Box::pin(put(index));
            assert!(poll!(&mut next).is_pending());
            appending.push(next);
            index += 1;
        }
        assert!(!pool.space_report().full, "full with space left: {:?}", pool.stats());
        join_all(appending).await.into_iter().for_each(Result::unwrap);
        step(&machine).await;
        // Waiting writes make progress until live data fills the pool.
        while !pool.space_report().full {
            put_in_time((&env, &pool, &machine), index, index * 256, 256).await;
            index += 1;
        }
        assert!(pool.space().free < 1 << 20, "full with space left: {:?}", pool.space());
    });
}

#[test]
fn overwriting_for_ever_never_fills_a_pool() {
    run(async {
        let (env, pool, machine) = fresh().await;
        // Overwrite nearly the whole capacity many times, in an order that leaves dead blocks
        // everywhere.
        let slots = pool.space().capacity * 95 / 100 / u64::from(BLOCKS) / BLOCK_SIZE as u64;
        let mut newest = vec![None; slots as usize];
        for index in 0..slots * 16 {
            let slot = support::splitmix(index).1 % slots;
            put(&machine, index, slot).await;
            newest[slot as usize] = Some(index);
        }
        let stats = pool.stats();
        assert!(stats.log_bytes_written > 3 * stats.space.total, "{stats:?}");
        assert!(stats.cleaner_segments > 0, "{stats:?}");
        pool.quiesce_maps().await.unwrap();
        let live = newest.iter().flatten().count() as u64 * u64::from(BLOCKS) * BLOCK_SIZE as u64;
        // Map pages are the rest.
        assert!((live..live + (1 << 20)).contains(&pool.space().live), "{:?}", pool.space());
        for (slot, index) in newest.iter().enumerate() {
            let found = read(&machine.replica, slot as u64 * u64::from(BLOCKS), BLOCKS).await;
            match index {
                Some(index) => assert_eq!(found.unwrap(), blocks(BLOCKS, *index)),
                None => assert!(found.unwrap().iter().all(|&byte| byte == 0)),
            }
        }
        drop(env);
    });
}

/// Writes like a leader that follows the pool's space report: waits for credit, with a time limit.
async fn put_in_time(
    (env, pool, machine): (&MemoryEnv, &Pool, &Machine),
    index: u64,
    start: u64,
    count: u32,
) {
    let began = env.now();
    while pool.space_report().credit == 0 {
        let waited = env.now().since(began);
        assert!(waited.as_secs() < 10, "write {index} finds no space: {:?}", pool.stats());
        env.sleep(Duration::from_millis(10)).await;
        step(machine).await;
    }
    machine.replica.wait_for_map_memory().await.unwrap();
    append(&machine.replica, vec![write(index, start, blocks(count, index))]).await.unwrap();
    step(machine).await;
}

/// Guarantee **nothing-lost-when-full**: a pool accepts overwrites of any size for ever, even when
/// it is completely full and holds extra writes that leaders admitted before they knew. Every
/// segment then holds both live and dead blocks.
#[test]
fn a_full_pool_takes_overwrites_for_ever() {
    for most in [1, 16, 256] {
        run(async {
            let (env, pool, machine) = fresh().await;
            let parts = (&env, &pool, &machine);
            let (mut index, mut end) = (0, 0);
            let mut add = async |count: u32| {
                put_in_time(parts, index, end, count).await;
                (index, end) = (index + 1, end + u64::from(count));
            };
            while !pool.space_report().full {
                add(most).await;
            }
            // Writes already in flight when the leader learns that the pool is full.
            for _ in 0..256 / most {
                add(most).await;
            }
            let (mut random, mut written) = (7, 0);
            let mut newest = vec![None; end as usize];
            while written < 4 * end {
                let (state, number) = support::splitmix(random);
                random = state;
                let count = 1 + (number >> 40) as u32 % most;
                let start = number % (end - u64::from(count) + 1);
                put_in_time(parts, index, start, count).await;
                for block in 0..u64::from(count) {
                    newest[(start + block) as usize] = Some((index, block));
                }
                (index, written) = (index + 1, written + u64::from(count));
            }
            assert!(pool.space_report().full, "{:?}", pool.space());
            for (at, newest) in
                newest.iter().enumerate().filter_map(|(at, newest)| Some((at, (*newest)?)))
            {
                let found = read(&machine.replica, at as u64, 1).await.unwrap();
                let (index, block) = newest;
                assert_eq!(found, blocks(block as u32 + 1, index)[block as usize * BLOCK_SIZE..]);
            }
            println!("{most}: {end} blocks, {:?}", pool.stats());
        });
    }
}

/// Ten volumes write in random order, and each purges its log only occasionally, when the pool
/// asks. Together they nearly fill the pool and overwrite it twenty times.
#[test]
fn several_groups_overwrite_for_ever_and_the_log_stays_bounded() {
    run(async {
        let env = MemoryEnv::default();
        store::format(&env, &path()).await;
        let (pool, _) = store::open(&env, &path()).await.unwrap();
        let mut machines = Vec::new();
        for id in 1..=10 {
            let replica = pool.create_replica(store::descriptor(id)).await.unwrap();
            machines.push(Machine::new(pool.clone(), replica));
        }
        let count = 16;
        let slots = pool.space().capacity * 90 / 100 / (10 * 16 * BLOCK_SIZE as u64);
        let mut random = 7;
        let mut next = [0; 10];
        let (mut retained, mut used) = (0, 0);
        for step in 0..slots * 10 * 20 {
            let (state, number) = support::splitmix(random);
            random = state;
            // Half of the writes go to one volume, so the others retain old entries.
            let group_id = if number % 2 == 0 { 0 } else { (number >> 8) as usize % 10 };
            let (machine, slot) = (&machines[group_id], (number >> 32) % slots);
            let entry = write(next[group_id], slot * 16, blocks(count, number));
            next[group_id] += 1;
            append(&machine.replica, vec![entry]).await.unwrap();
            machine.replica.wait_for_map_memory().await.unwrap();
            apply_all(machine).await;
            if step % 20 == 0 {
                for machine in &machines {
                    if let Some(target) = machine.replica.purge_target(u64::MAX) {
                        machine.replica.log().purge(target).await.unwrap();
                    }
                }
            }
            let stats = pool.stats();
            (retained, used) = (stats.retained_bytes.max(retained), stats.space.used.max(used));
            assert!(!pool.space_report().full, "{stats:?}");
        }
        let stats = pool.stats();
        // Allow for entries written since the last purge, and those that no checkpoint covered
        // then.
        let limit = stats.retention_limit + pool.budget().checkpoint_log + (4 << 20);
        assert!(retained < limit, "{retained} of {limit}");
        assert!(used < stats.space.total, "{used}");
        assert!(stats.log_bytes_written > 4 * stats.space.total, "{stats:?}");
        assert!(stats.meta_segments < 6, "{stats:?}");
    });
}

#[test]
fn a_full_pool_never_refuses_a_proposed_entry() {
    run(async {
        let (env, pool, machine) = fresh().await;
        let mut index = 0;
        while admits(&pool) {
            put(&machine, index, index).await;
            index += 1;
        }
        assert!(pool.space_report().full, "{:?}", pool.stats());
        // The pool is full. Writes that were already granted credit still arrive, and wait.
        for _ in 0..100 {
            let entry = write(index, index * u64::from(BLOCKS), blocks(BLOCKS, index));
            let waiting = append(&machine.replica, vec![entry]);
            let outcome = tokio::select! {
                biased;
                outcome = waiting => Some(outcome),
                () = env.sleep(Duration::from_secs(5)) => None,
            };
            let Some(outcome) = outcome else { break };
            outcome.unwrap();
            step(&machine).await;
            index += 1;
            assert!(index < 10_000);
        }
        let written = index;
        assert!(pool.failure().borrow().is_none());
        // Votes, a checkpoint and a trim still succeed, and the trim frees space.
        machine.replica.log().save_vote(&Vote::new(9, 1)).await.unwrap();
        pool.checkpoint().await.unwrap();
        let kept = written * 3 / 4;
        let count = kept * u64::from(BLOCKS);
        let body = Body::Trim { start: 0, count };
        let trim = EntryPayload::Normal(Command { origin: Origin::default(), body });
        append(&machine.replica, vec![entry(index, trim)]).await.unwrap();
        index += 1;
        step(&machine).await;
        for _ in 0..100 {
            env.sleep(Duration::from_millis(100)).await;
            // Apply and purge periodically, as the node does.
            step(&machine).await;
        }
        assert!(admits(&pool), "{:?} {:?}", pool.space_report(), pool.stats());
        for _ in 0..10 {
            put(&machine, index, 0).await;
            index += 1;
        }
        for slot in kept..written {
            let found = read(&machine.replica, slot * u64::from(BLOCKS), BLOCKS).await.unwrap();
            assert_eq!(found, blocks(BLOCKS, slot));
        }
    });
}

#[test]
fn dropping_a_replica_frees_its_space() {
    run(async {
        let (env, pool, machine) = fresh().await;
        for index in 0..40 {
            put(&machine, index, index).await;
        }
        pool.quiesce_maps().await.unwrap();
        assert!(pool.space().live > 40 * u64::from(BLOCKS) * BLOCK_SIZE as u64);
        pool.drop_replica(ReplicaId(1)).await.unwrap();
        // The keeper frees the space in the background.
        env.sleep(Duration::from_secs(2)).await;
        assert!(pool.space().live < 64 << 10, "{:?}", pool.space());
        pool.checkpoint().await.unwrap();
        let (total, used) = (pool.space().total, pool.space().used);
        assert!(used < total / 4, "{used} of {total}");
    });
}

/// A pin keeps its blocks allocated until it is released, even after its replica is dropped.
/// Otherwise they would be freed twice, the second time under a new owner.
#[test]
fn a_pin_keeps_the_space_of_its_dropped_replica() {
    run(async {
        let (env, pool, machine) = fresh().await;
        for index in 0..40 {
            put(&machine, index, index).await;
        }
        assert!(machine.replica.retained_bytes() > 0);
        pool.quiesce_maps().await.unwrap();
        let shown = 40 * u64::from(BLOCKS) * BLOCK_SIZE as u64;
        let pin = machine.replica.pin();
        pool.drop_replica(ReplicaId(1)).await.unwrap();
        pool.checkpoint().await.unwrap();
        assert!(pool.space().live >= shown, "{:?}", pool.space());
        drop(pin);
        env.sleep(Duration::from_secs(2)).await;
        assert!(pool.space().live < 64 << 10, "{:?}", pool.space());
    });
}

/// A replica is dropped while entries read from its log wait for map memory. They must not be
/// applied: its log, space and map memory are released, and other waiters get the memory.
#[test]
fn entries_waiting_for_map_memory_are_not_applied_to_a_dropped_replica() {
    run(async {
        let (env, pool, other) = fresh().await;
        let trim = |index| {
            let body = Body::Trim { start: 0, count: pool.budget().unmerged_blocks };
            entry(index, EntryPayload::Normal(Command { origin: Origin::default(), body }))
        };
        for (id, end) in [
            (2, vec![write(2, 0, blocks(1, 2))]),
            // These would use up the map memory if they were counted.
            (3, vec![trim(2), trim(3)]),
        ] {
            let replica = pool.create_replica(store::descriptor(id)).await.unwrap();
            let mut machine = Machine::new(pool.clone(), replica.clone());
            append(&replica, [vec![trim(0), trim(1)], end].concat()).await.unwrap();
            let entries = replica.log().try_get_log_entries(0..).await.unwrap();
            let entries = stream::iter(entries.into_iter().map(|entry| Ok((entry, None))));
            let mut applying = pin!(machine.apply(entries));
            assert!(poll!(applying.as_mut()).is_pending());
            assert_eq!(replica.applied(), Some(log_id(1, 1)), "two trims leave no space");
            let mut waiting = pin!(other.replica.wait_for_map_memory());
            assert!(poll!(waiting.as_mut()).is_pending());
            // The replica is dropped before any other task runs, so no map is merged.
            pool.drop_replica(ReplicaId(id)).await.unwrap();
            let ended = async {
                (applying.await, waiting.await, other.replica.wait_for_map_memory().await)
            };
            let (applied, waited, available) = tokio::select! {
                biased;
                ended = ended => ended,
                () = env.sleep(Duration::from_mins(1)) => panic!("no space"),
            };
            let refused = applied.unwrap_err().to_string();
            assert!(refused.ends_with("was dropped"), "{refused}");
            waited.and(available).unwrap();
            assert_eq!(pool.stats().map_delta_bytes, 0);
        }
    });
}

/// A map that can't be merged holds all map memory. An install that changes no map, such as the
/// cluster group's, must not wait for that memory.
#[test]
fn an_install_without_changes_waits_for_no_space() {
    run(async {
        let (env, pool, machine) = fresh().await;
        put(&machine, 0, 0).await;
        pool.quiesce_maps().await.unwrap();
        pool.checkpoint().await.unwrap();
        let mut image = env.image(&path());
        let written: Vec<u64> = image.written_blocks().collect();
        for block in written {
            let Ok(batch) = Batch::decode(&image.block(block).into()) else { continue };
            let payload = (1..=u64::from(batch.fields.payload_blocks)).map(|nth| block + nth);
            for at in payload.filter(|_| batch.fields.stream == StreamId::Meta) {
                // A head page: see docs/internals/disk-format.md.
                if matches!(image.block(at)[4], 1 | 2) {
                    image.make_unreadable(at);
                }
            }
        }
        let env = MemoryEnv::with_image(&path(), image);
        let (pool, _) = store::open(&env, &path()).await.unwrap();
        let machine = Machine::new(pool.clone(), pool.replica(ReplicaId(1)).unwrap());
        let other = pool.create_replica(store::descriptor(2)).await.unwrap();
        let _other = Machine::new(pool.clone(), other.clone());
        let body = Body::Trim { start: 0, count: pool.budget().unmerged_blocks };
        let trim = |index| {
            let body = body.clone();
            entry(index, EntryPayload::Normal(Command { origin: Origin::default(), body }))
        };
        append(&machine.replica, vec![trim(1), trim(2), trim(3)]).await.unwrap();
        apply_all(&machine).await;
        let resync = other.resync(ResyncBase::Applied).await.unwrap();
        let installed = async {
            resync.put(Vec::new()).await.unwrap();
            let membership = other.membership();
            let state = Bytes::from_static(b"state");
            let (applied, sequence) = (log_id(1, 5), Sequence(0));
            resync.install(InstallState { applied, membership, state, sequence }).await
        };
        tokio::select! {
            biased;
            installed = installed => installed.unwrap(),
            () = env.sleep(Duration::from_mins(1)) => panic!("it waits for space"),
        }
        machine.replica.wait_for_map_memory().await.unwrap();
        assert!(machine.replica.lost().is_some(), "what can't be merged is abandoned");
    });
}

/// Each start opens a new segment, and a retained entry keeps its whole segment allocated.
#[test]
fn a_short_log_from_many_starts_does_not_use_up_the_pool() {
    run(async {
        let (mut env, mut pool, mut machine) = fresh().await;
        for index in 0..40 {
            append(&machine.replica, vec![write(index, 0, blocks(1, index))]).await.unwrap();
            apply_all(&machine).await;
            pool.checkpoint().await.unwrap();
            if let Some(target) = machine.replica.purge_target(1 << 20) {
                machine.replica.log().purge(target).await.unwrap();
            }
            env.sleep(Duration::from_secs(3)).await;
            assert!(admits(&pool), "after {index} starts");
            env = MemoryEnv::with_image(&path(), env.image(&path()));
            (pool, _) = store::open(&env, &path()).await.unwrap();
            machine = Machine::new(pool.clone(), pool.replica(ReplicaId(1)).unwrap());
        }
    });
}
