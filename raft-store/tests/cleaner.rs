//! What the cleaner costs, and how it moves a resync's blocks during their install.

use std::cell::Cell;
use std::time::Duration;

use crate::full::fresh_of;
use crate::store::{self, Machine, append, blocks, read, write};
use crate::support::{MemoryEnv, run, splitmix};
use ballast_block::checksum::block_crcs;
use ballast_block::{BLOCK_SIZE, Sequence};
use ballast_env::clock::Clock;
use ballast_raft_store::format::PoolGeometry;
use ballast_raft_store::limits::{CLEANER_PENDING_BYTES_MAX, CLEANER_TRANSFER_BYTES};
use ballast_raft_store::pool::Pool;
use ballast_raft_store::replica::{DiffChange, DiffRecord, InstallState, Resync, ResyncBase};
use ballast_raft_store::types::log_id;
use bytes::Bytes;
use openraft::storage::{RaftLogReader, RaftLogStorage};

/// Blocks of one write here.
const BLOCKS: u32 = 16;

/// Number of writes that the replica has, and of those that a resync adds after them.
const OWN: u64 = 110;
const BROUGHT: u64 = 90;

/// How often the resync sends its writes. Each repeat leaves dead blocks among the live ones.
const ROUNDS: u64 = 6;

async fn put(machine: &Machine, index: u64, slot: u64) {
    let entry = write(index, slot * u64::from(BLOCKS), blocks(BLOCKS, index));
    append(&machine.replica, vec![entry]).await.unwrap();
    let from = machine.replica.applied().map_or(0, |id| id.index + 1);
    for entry in machine.replica.log().try_get_log_entries(from..).await.unwrap() {
        machine.apply_one(entry);
    }
    if let Some(target) = machine.replica.purge_target(1 << 20) {
        machine.replica.log().purge(target).await.unwrap();
    }
}

async fn bring(resync: &Resync, slot: u64, sequence: u64) {
    let payload = blocks(BLOCKS, sequence);
    let crcs = block_crcs(&payload).collect();
    let record = DiffRecord {
        start: (OWN + slot) * u64::from(BLOCKS),
        count: BLOCKS.into(),
        sequence: Sequence(sequence),
        change: DiffChange::Data { crcs, payload },
    };
    resync.put(vec![record]).await.unwrap();
}

async fn check(machine: &Machine, newest: &[u64]) {
    for (slot, &seed) in newest.iter().enumerate() {
        let start = slot as u64 * u64::from(BLOCKS);
        let found = read(&machine.replica, start, BLOCKS).await;
        assert!(found.is_ok_and(|found| found == blocks(BLOCKS, seed)), "write {slot}");
    }
}

/// The cleaner has read a resync's blocks to move them. Meanwhile the resync is installed, and the
/// blocks become the replica's own.
async fn install_while_it_cleans(delay: u64) {
    let (env, pool, machine) = fresh_of(PoolGeometry::BYTES_MIN).await;
    let neighbour = pool.create_replica(store::descriptor(2)).await.unwrap();
    let neighbour = Machine::new(pool.clone(), neighbour);
    let mut newest: Vec<u64> = (0..OWN).collect();
    for index in 0..OWN {
        put(&machine, index, index).await;
    }
    let resync = machine.replica.resync(ResyncBase::Applied).await.unwrap();
    let mut sequence = resync.since().0;
    newest.resize((OWN + BROUGHT) as usize, 0);
    for round in 0..ROUNDS {
        for slot in (0..BROUGHT).filter(|slot| round == 0 || slot % 8 != round) {
            sequence += 1;
            bring(&resync, slot, sequence).await;
            newest[(OWN + slot) as usize] = sequence;
            if sequence % 30 == 0 {
                // Replaced blocks count as live until they are merged.
                pool.quiesce_maps().await.unwrap();
            }
        }
    }
    let state = Bytes::from([sequence.to_le_bytes(), [0; 8]].concat());
    let membership = machine.replica.membership();
    let applied = log_id(2, OWN + 1);
    let state = InstallState { applied, membership, state, sequence: Sequence(sequence) };
    // Another replica keeps writing, so that the keeper cleans. Slow reads prolong the cleaning.
    env.disk.borrow_mut().slow_reads = true;
    let (next, ended) = (Cell::new(0), Cell::new(false));
    let put_next = async || {
        let index = next.replace(next.get() + 1);
        put(&neighbour, index, index % 20).await;
    };
    let install = async {
        env.sleep(Duration::from_millis(delay)).await;
        resync.install(state).await.unwrap();
        ended.set(true);
    };
    let write_on = async {
        while !ended.get() {
            put_next().await;
        }
    };
    tokio::join!(install, write_on);
    env.disk.borrow_mut().slow_reads = false;
    machine.state.borrow_mut().sequence = sequence;
    check(&machine, &newest).await;
    // Overwrite the space that the cleaner has freed.
    for _ in 0..1500 {
        put_next().await;
    }
    pool.quiesce_maps().await.unwrap();
    check(&machine, &newest).await;
}

#[test]
fn blocks_installed_while_the_cleaner_moves_them_stay_intact() {
    run(async {
        for delay in 0..10 {
            install_while_it_cleans(delay * 10).await;
        }
    });
}

/// A pool with 200 writes, all live, that the cleaner may move.
async fn written_once() -> (MemoryEnv, Pool, Machine) {
    let (env, pool, machine) = fresh_of(PoolGeometry::BYTES_MIN).await;
    for index in 0..200 {
        put(&machine, index, index).await;
    }
    pool.checkpoint().await.unwrap();
    let target = machine.replica.purge_target(0).unwrap();
    machine.replica.log().purge(target).await.unwrap();
    (env, pool, machine)
}

#[test]
fn the_cleaner_reads_a_segment_once_and_in_large_pieces() {
    run(async {
        let (env, pool, machine) = written_once().await;
        let before = env.disk.borrow().reads;
        pool.clean().await.unwrap();
        let (reads, moved) = (env.disk.borrow().reads - before, pool.stats().cleaner_bytes_moved);
        assert!(moved > 8 << 20, "{moved}");
        // Headers and the ends of segments are read, too.
        assert!(
            reads <= moved * 5 / 4 / CLEANER_TRANSFER_BYTES as u64,
            "{reads} reads for {moved}"
        );
        check(&machine, &Vec::from_iter(0..200)).await;
    });
}

#[test]
fn the_cleaner_does_not_outrun_the_disk() {
    run(async {
        let (_env, pool, _machine) = written_once().await;
        // Reads take no time here, and writes do.
        pool.clean().await.unwrap();
        let stats = pool.stats();
        assert!(stats.cleaner_bytes_moved > 2 * CLEANER_PENDING_BYTES_MAX, "{stats:?}");
        assert!(stats.pending_bytes < CLEANER_PENDING_BYTES_MAX + (2 << 20), "{stats:?}");
    });
}

#[test]
fn with_seven_tenths_live_the_cleaner_moves_under_two_blocks_for_three_written() {
    run(async {
        let (env, pool, machine) = fresh_of(256 << 20).await;
        let write_bytes = u64::from(BLOCKS) * BLOCK_SIZE as u64;
        let slots = pool.space().capacity * 70 / 100 / write_bytes;
        let mut aged = 0;
        for index in 0..5 * slots {
            put(&machine, index, if index < slots { index } else { splitmix(index).1 % slots })
                .await;
            env.disk.borrow_mut().writes.clear();
            if index == 3 * slots {
                aged = pool.stats().cleaner_bytes_moved;
            }
        }
        let percent = (pool.stats().cleaner_bytes_moved - aged) * 100 / (2 * slots * write_bytes);
        println!("{percent} blocks moved for 100 written");
        assert!((1..=65).contains(&percent));
        assert!(pool.space_report().pass.is_some());
        let stats = pool.stats();
        assert!((1..stats.log_bytes_written / 4).contains(&stats.map_bytes_written), "{stats:?}");
    });
}
