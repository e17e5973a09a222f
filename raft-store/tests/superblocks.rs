//! No change of the superblocks brings an older checkpoint back.

use std::time::Duration;

use crate::store;
use crate::support::pool::{path, reopen};
use crate::support::{Event, MemoryEnv, run};
use ballast_block::{BLOCK_SIZE, Level};
use ballast_env::clock::Clock;
use ballast_raft_store::format::geometry::SUPERBLOCK_OFFSETS;
use ballast_raft_store::format::superblock::Superblock;
use ballast_raft_store::pool::Pool;
use futures_util::FutureExt;

async fn new_pool() -> (MemoryEnv, Pool) {
    let mut env = MemoryEnv::default();
    env.latency_ms = 10;
    store::format(&env, &path()).await;
    let (pool, _) = store::open(&env, &path()).await.unwrap();
    (env, pool)
}

/// A disk completes a write that nobody waits for any more, and may do so after a later one.
#[test]
fn a_checkpoint_waits_for_a_change_whose_caller_has_gone() {
    for kind in ["settle", "offer", "level"] {
        run(async {
            let (env, pool) = new_pool().await;
            let change = match kind {
                "settle" => pool.settle_lineage().map(drop).boxed_local(),
                "offer" => pool.offer_mark().map(drop).boxed_local(),
                _ => pool.raise_level(Level(Level::NEWEST.0 + 1)).map(drop).boxed_local(),
            };
            tokio::select! {
                biased;
                () = change => panic!("{kind} did not wait for the disk"),
                () = env.sleep(Duration::from_millis(5)) => {}
            }
            pool.checkpoint().await.unwrap();
            let (disk, mut in_flight) = (env.disk.borrow(), None);
            for event in &disk.events {
                match *event {
                    Event::Issued(write)
                        if SUPERBLOCK_OFFSETS.contains(&disk.writes[write].offset) =>
                    {
                        assert_eq!(in_flight.replace(write), None, "{kind}: two writes at once");
                    }
                    Event::Completed(write) if in_flight == Some(write) => in_flight = None,
                    _ => {}
                }
            }
        });
    }
}

#[test]
fn of_two_copies_of_one_generation_the_later_checkpoint_wins() {
    for offset in SUPERBLOCK_OFFSETS {
        run(async {
            let (env, pool) = new_pool().await;
            let mut block = env.image(&path()).block(0);
            let mut late = Superblock::decode(&block).unwrap();
            pool.close().await.unwrap();
            let mut image = env.image(&path());
            late.generation = Superblock::decode(&image.block(0)).unwrap().generation;
            late.encode(&mut block);
            image.set_block(offset / BLOCK_SIZE as u64, &block);

            let env = MemoryEnv::with_image(&path(), image);
            let opened = reopen(&env, &path()).await.unwrap();
            assert_eq!(opened.streams.checkpoint(), late.checkpoint + 1);
            assert_eq!(env.disk.borrow().writes[0].offset, offset, "the stale copy goes first");
        });
    }
}
