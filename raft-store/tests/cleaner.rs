//! The cleaner moves a resync's blocks while the install transfers them to the replica.

use std::cell::Cell;
use std::time::Duration;

use crate::store::{self, Machine, append, blocks, read, write};
use crate::support::pool::{options, path};
use crate::support::{AsEnv, MemoryEnv, run};
use ballast_block::Sequence;
use ballast_block::checksum::block_crcs;
use ballast_env::clock::Clock;
use ballast_raft_store::format::PoolGeometry;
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
    let env = MemoryEnv::default();
    Pool::format(&env.as_env(), &path(), options(Some(PoolGeometry::BYTES_MIN))).await.unwrap();
    let (pool, _) = store::open(&env, &path()).await.unwrap();
    let replica = pool.create_replica(store::descriptor(1)).await.unwrap();
    let machine = Machine::new(pool.clone(), replica);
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
