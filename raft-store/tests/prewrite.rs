//! A pool file's free segments are written ahead of the streams.

use std::time::Duration;

use crate::store::{self, CLUSTER, Machine, NODE, append, blocks, read, write};
use crate::support::pool::path;
use crate::support::{AsEnv, Event, MemoryEnv, run, splitmix};
use ballast_block::{BLOCK_SIZE, ReplicaId};
use ballast_env::clock::Clock;
use ballast_raft_store::limits::{
    PREWRITE_NEAR_SEGMENTS, PREWRITE_ROUND_STEPS, PREWRITE_STEP_BYTES,
};

use ballast_raft_store::pool::{FormatOptions, Pool};
use openraft::storage::{RaftLogReader, RaftLogStorage};

const MIB: u64 = 1 << 20;

/// Blocks of one write here.
const BLOCKS: u32 = 16;

async fn pool_in_a_file(env: &MemoryEnv) -> Pool {
    env.disk.borrow_mut().tells_unwritten = true;
    let create = Some(256 * MIB);
    let options = FormatOptions { cluster: CLUSTER, node: NODE, create, overwrite_foreign: false };
    Pool::format(&env.as_env(), &path(), options).await.unwrap();
    store::open(env, &path()).await.unwrap().0
}

/// Overwrites 40 places at random, with a pause after each write. Returns each one's last stamp.
async fn churn(env: &MemoryEnv, pool: &Pool, writes: u64, pause_ms: u64) -> [u64; 40] {
    let replica = pool.create_replica(store::descriptor(1)).await.unwrap();
    let (machine, mut newest) = (Machine::new(pool.clone(), replica.clone()), [0; 40]);
    for index in 0..writes {
        let slot = if index < 40 { index } else { splitmix(index).1 % 40 };
        let entry = write(index, slot * u64::from(BLOCKS), blocks(BLOCKS, index));
        append(&replica, vec![entry.clone()]).await.unwrap();
        machine.apply_one(entry);
        if let Some(target) = replica.purge_target(2 * MIB) {
            replica.log().purge(target).await.unwrap();
        }
        newest[slot as usize] = index;
        env.sleep(Duration::from_millis(pause_ms)).await;
    }
    newest
}

fn is_zero(bytes: &[u8]) -> bool {
    bytes.iter().all(|&byte| byte == 0)
}

/// Replays the disk's history. Asserts that zeroes never meet a block that anything else has been
/// written to, and returns how many blocks of the writes from `first` on were new to the file.
fn new_blocks_of_data(env: &MemoryEnv, first: usize) -> usize {
    let disk = env.disk.borrow();
    let (mut written, mut new) = (std::collections::BTreeSet::new(), 0);
    let issued = disk.events.iter().filter_map(|event| match event {
        Event::Issued(number) => Some(*number),
        _ => None,
    });
    for number in issued {
        let write = &disk.writes[number];
        let start = write.offset / BLOCK_SIZE as u64;
        let count = write.bytes.len() / BLOCK_SIZE;
        let fresh = (start..).take(count).filter(|&block| written.insert(block)).count();
        if number >= first && is_zero(&write.bytes) {
            assert_eq!(fresh, count, "zeroes over written blocks at {}", write.offset);
        } else if number >= first {
            new += fresh;
        }
    }
    new
}

#[test]
fn a_steady_writer_finds_its_blocks_written_and_loses_none_to_zeroes() {
    run(async {
        let env = MemoryEnv::default();
        let pool = pool_in_a_file(&env).await;
        env.sleep(Duration::from_secs(2)).await;
        let segment = pool.segments().geometry().segment_bytes();
        let at_rest = pool.stats().prewritten_bytes;
        assert_eq!(at_rest, PREWRITE_NEAR_SEGMENTS * segment, "an unused pool stays unwritten");
        let first = env.disk.borrow().writes.len();
        let newest = churn(&env, &pool, 600, 10).await;
        let (new, all) = (new_blocks_of_data(&env, first), 600 * BLOCKS as usize);
        // The streams took their first segments before anything was written ahead.
        assert!(new <= 3 * segment as usize / BLOCK_SIZE, "{new} of {all} blocks were new");

        let env = MemoryEnv::with_image(&path(), env.image(&path()));
        let (pool, _) = store::open(&env, &path()).await.unwrap();
        let replica = pool.replica(ReplicaId(1)).unwrap();
        let machine = Machine::new(pool.clone(), replica.clone());
        let from = replica.applied().map_or(0, |id| id.index + 1);
        for entry in replica.log().try_get_log_entries(from..).await.unwrap() {
            machine.apply_one(entry);
        }
        for (slot, index) in newest.into_iter().enumerate() {
            let found = read(&replica, slot as u64 * u64::from(BLOCKS), BLOCKS).await.unwrap();
            assert_eq!(found, blocks(BLOCKS, index), "{slot}");
        }
    });
}

#[test]
fn a_fast_writer_has_the_disk_to_itself_and_the_pool_catches_up_at_its_own_rate() {
    run(async {
        let mut env = MemoryEnv::default();
        env.latency_ms = 0;
        let pool = pool_in_a_file(&env).await;
        env.sleep(Duration::from_secs(2)).await;
        let (at_rest, first) = (pool.stats().prewritten_bytes, env.disk.borrow().writes.len());
        churn(&env, &pool, 1_500, 1).await;
        let stats = pool.stats();
        assert!(stats.prewritten_bytes - at_rest < stats.log_bytes_written / 4, "{stats:?}");
        let touched = new_blocks_of_data(&env, first) as u64 * BLOCK_SIZE as u64;
        assert!(touched < stats.log_bytes_written / 2, "used segments come first: {touched}");

        let mut before = stats.prewritten_bytes;
        for _ in 0..40 {
            env.sleep(Duration::from_millis(99)).await;
            let now = pool.stats().prewritten_bytes;
            assert!(now - before <= u64::from(PREWRITE_ROUND_STEPS) * PREWRITE_STEP_BYTES);
            before = now;
        }
        let segment = pool.segments().geometry().segment_bytes();
        let ready = u64::from(pool.segments().written_free());
        assert_eq!(ready, pool.stats().log_bytes_written / segment, "as much as hosts wrote");
        new_blocks_of_data(&env, first);
    });
}
