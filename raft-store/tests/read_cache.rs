//! Hosts' reads fill a cache of their own, and a reader with one request in flight is read ahead.

use crate::store::{self, Machine, append, blocks, read, write};
use crate::support::pool::path;
use crate::support::{MemoryEnv, run};
use ballast_block::{BLOCK_SIZE, ReplicaId};
use ballast_env::clock::Clock;
use ballast_raft_store::pool::Pool;
use ballast_raft_store::replica::Replica;
use futures_util::future::join_all;

/// Blocks of each write and most reads here: 128 KiB.
const BLOCKS: u32 = 32;
const PIECE: u64 = BLOCKS as u64 * BLOCK_SIZE as u64;
const PIECES: u64 = 96;

struct Store {
    env: MemoryEnv,
    pool: Pool,
    replica: Replica,
}

impl Store {
    async fn with_cache(bytes: u64) -> Self {
        Self::with(PIECES, bytes).await
    }

    /// A pool with `pieces` written, none of them in memory, and a cache of `bytes`. A read of its
    /// disk takes a millisecond.
    async fn with(pieces: u64, bytes: u64) -> Self {
        let env = MemoryEnv::default();
        store::format(&env, &path()).await;
        let (pool, _) = store::open(&env, &path()).await.unwrap();
        let replica = pool.create_replica(store::descriptor(1)).await.unwrap();
        let machine = Machine::new(pool.clone(), replica.clone());
        for index in 0..pieces {
            let entry = write(index, index * u64::from(BLOCKS), blocks(BLOCKS, index));
            append(&replica, vec![entry.clone()]).await.unwrap();
            machine.apply_one(entry);
        }
        pool.close().await.unwrap();
        let env = MemoryEnv::with_image(&path(), env.image(&path()));
        let (pool, _) = store::open(&env, &path()).await.unwrap();
        pool.set_read_cache(bytes as usize);
        env.disk.borrow_mut().slow_reads = true;
        Self { replica: pool.replica(ReplicaId(1)).unwrap(), env, pool }
    }

    async fn expect(&self, piece: u64, stamp: u64) {
        let found = read(&self.replica, piece * u64::from(BLOCKS), BLOCKS).await.unwrap();
        assert!(found == blocks(BLOCKS, stamp), "piece {piece}");
    }

    /// Pieces that came from memory, from the disk, and were read ahead.
    fn counts(&self) -> [u64; 3] {
        let stats = self.pool.stats();
        [stats.read_memory_bytes, stats.read_disk_bytes, stats.read_ahead_bytes]
            .map(|bytes| bytes / PIECE)
    }
}

#[test]
fn a_second_read_comes_from_memory_within_the_limit() {
    run(async {
        let store = Store::with_cache(4 * PIECE).await;
        for piece in [9, 7, 5, 3, 9, 7, 5, 3] {
            store.expect(piece, piece).await;
        }
        assert_eq!(store.counts(), [4, 4, 0]);
        for piece in (10..50).step_by(2).chain([9, 7, 5, 3]) {
            store.expect(piece, piece).await;
        }
        assert_eq!(store.counts(), [8, 24, 0], "a scan pushes nothing out");
        for piece in [1, 1, 1, 9] {
            store.expect(piece, piece).await;
        }
        assert_eq!(store.counts(), [9, 27, 0], "what is read again takes the oldest's place");
        assert_eq!(store.pool.stats().read_cache_bytes, 4 * PIECE);
    });
}

#[test]
fn a_lone_sequential_reader_is_read_ahead_and_still_sees_every_write() {
    run(async {
        let store = Store::with_cache(16 << 20).await;
        let machine = Machine::new(store.pool.clone(), store.replica.clone());
        let begun = store.env.now();
        for piece in 0..PIECES {
            if piece == 50 {
                // Its old contents are in the cache by now, or on their way.
                let entry = write(PIECES, 51 * u64::from(BLOCKS), blocks(BLOCKS, 1_000));
                append(&store.replica, vec![entry.clone()]).await.unwrap();
                machine.apply_one(entry);
            }
            store.expect(piece, if piece == 51 { 1_000 } else { piece }).await;
        }
        assert_eq!(store.counts(), [PIECES - 3, 3, PIECES - 3], "nothing is read twice");
        let waits = store.env.now().since(begun).as_millis() as u64;
        assert!(waits < PIECES / 2, "{waits} waits for the disk");
    });
}

#[test]
fn a_scan_that_is_read_ahead_pushes_nothing_out() {
    run(async {
        let store = Store::with(2 * PIECES, 16 << 20).await;
        for piece in [4, 2, 0].into_iter().chain(8..2 * PIECES) {
            store.expect(piece, piece).await;
        }
        let [_, from_disk, ahead] = store.counts();
        assert!(ahead * PIECE > 16 << 20, "{ahead} pieces are less than the cache holds");
        for piece in [4, 2, 0] {
            store.expect(piece, piece).await;
        }
        assert_eq!(store.counts()[1..], [from_disk, ahead]);
    });
}

/// The counts after 24 pieces were written, and then read in order, `pieces` at a time.
async fn scan_of_recent_writes(pieces: u32) -> [u64; 3] {
    let store = Store::with(0, 16 << 20).await;
    let machine = Machine::new(store.pool.clone(), store.replica.clone());
    let entry = |index| write(index, index * u64::from(BLOCKS), blocks(BLOCKS, index));
    // In one batch, so that they lie side by side.
    append(&store.replica, (0..24).map(entry).collect()).await.unwrap();
    for index in 0..24 {
        machine.apply_one(entry(index));
    }
    for first in (0..24).step_by(pieces as usize) {
        let found = read(&store.replica, first * u64::from(BLOCKS), pieces * BLOCKS).await.unwrap();
        for (piece, bytes) in (first..).zip(found.chunks(PIECE as usize)) {
            assert!(*bytes == blocks(BLOCKS, piece)[..], "piece {piece}");
        }
        store.env.sleep(std::time::Duration::from_millis(5)).await;
    }
    store.counts()
}

#[test]
fn writes_that_are_still_in_memory_are_not_read_ahead() {
    run(async { assert_eq!(scan_of_recent_writes(1).await, [24, 0, 0]) });
}

#[test]
fn reads_that_span_several_recent_writes_are_read_ahead() {
    run(async {
        let [memory, disk, _] = scan_of_recent_writes(2).await;
        assert!(memory > disk, "{memory} pieces came from memory, {disk} from the disk");
    });
}

#[test]
fn deep_queues_and_small_caches_are_not_read_ahead() {
    run(async {
        let deep = Store::with_cache(16 << 20).await;
        for first in (0..PIECES).step_by(4) {
            join_all((first..first + 4).map(|piece| deep.expect(piece, piece))).await;
        }
        let small = Store::with_cache(1 << 20).await;
        for piece in 0..PIECES {
            small.expect(piece, piece).await;
        }
        assert_eq!([deep.counts(), small.counts()], [[0, PIECES, 0]; 2]);
    });
}

#[test]
fn damage_that_was_read_ahead_is_reported_and_never_returned() {
    run(async {
        let store = Store::with_cache(16 << 20).await;
        let place = store.env.image(&path()).place_of(&blocks(BLOCKS, 20)[..BLOCK_SIZE]);
        store.env.disk.borrow_mut().images.get_mut(&path()).unwrap().rot(place, 100);
        for piece in 0..20 {
            store.expect(piece, piece).await;
        }
        assert_eq!(store.pool.stats().damaged_blocks, 0, "no host has asked for it");
        assert!(read(&store.replica, 20 * u64::from(BLOCKS), BLOCKS).await.is_err());
        assert_eq!(store.pool.stats().damaged_blocks, 1);
    });
}
