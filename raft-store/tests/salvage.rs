//! Salvage reads what is left of a damaged pool without changing it.

use std::rc::Rc;

use crate::store::{self, Machine, append, blocks, write};
use crate::support::pool::path;
use crate::support::{AsEnv, Image, MemoryEnv, run};
use ballast_block::{BLOCK_SIZE, BlockRange, Sequence};
use ballast_env::entropy::Entropy;
use ballast_raft_store::replica::{ReadContent, Replica, Salvaged};
use ballast_raft_store::salvage::{LogEnd, SalvagedPool};
use ballast_raft_store::survey::{Kind, survey};
use bytes::Bytes;
use openraft::storage::RaftLogReader;

/// A pool whose checkpoint has two writes, and whose log has one more that changes one block of the
/// first.
async fn written(merged: bool) -> Image {
    let env = MemoryEnv::default();
    store::format(&env, &path()).await;
    let (pool, _) = store::open(&env, &path()).await.unwrap();
    let replica = pool.create_replica(store::descriptor(1)).await.unwrap();
    let machine = Machine::new(pool.clone(), replica);
    let first = vec![write(0, 0, blocks(4, 1)), write(1, 300, blocks(2, 2))];
    append(&machine.replica, first).await.unwrap();
    for entry in machine.replica.log().try_get_log_entries(0..).await.unwrap() {
        machine.apply_one(entry);
    }
    if merged {
        pool.quiesce_maps().await.unwrap();
    }
    pool.checkpoint().await.unwrap();
    append(&machine.replica, vec![write(2, 1, blocks(1, 3))]).await.unwrap();
    env.image(&path())
}

/// Damages the middle of the pages that the map's root names.
async fn without_root_pages(mut image: Image) -> Image {
    let found =
        survey(&MemoryEnv::with_image(&path(), image.clone()).as_env(), &path(), false).await;
    let places = found.unwrap().places.into_iter();
    let pages: Vec<_> = places.filter(|place| place.kind == Kind::MapPage).collect();
    assert!(!pages.is_empty());
    for page in pages {
        image.rot(page.offset / BLOCK_SIZE as u64, 40);
    }
    image
}

/// Opens the pool, applies what is in the log, and reads two ranges of the map.
async fn salvaged(image: Image) -> Vec<Vec<Salvaged>> {
    let env = MemoryEnv::with_image(&path(), image.clone());
    let pool = SalvagedPool::open(&env.as_env(), &path()).await.unwrap();
    let replica: Replica = pool.replicas().pop().unwrap();
    replica.set_state_source(Rc::new(Bytes::new));
    let (next, mut sequence) = (replica.applied().unwrap().index + 1, replica.applied_sequence());
    for entry in replica.log().try_get_log_entries(next..).await.unwrap() {
        sequence = Sequence(sequence.0 + 1);
        replica.apply_writes(entry.log_id, &[Some(sequence)]);
    }
    let mut ranges = Vec::new();
    for start in [0, 256] {
        ranges.push(replica.salvage(BlockRange::new(start, 256)).await);
    }
    drop(pool);
    let after = env.image(&path());
    let blocks =
        |image: &Image| image.written_blocks().map(|at| (at, image.block(at))).collect::<Vec<_>>();
    assert!(blocks(&after) == blocks(&image), "the pool was written to");
    ranges
}

/// For each part: block count, bytes (empty for a hole, `None` if lost), and whether it reports a
/// problem.
fn seen(parts: &[Salvaged]) -> Vec<(u32, Option<Bytes>, bool)> {
    let one = |part: &Salvaged| {
        let content = part.content.as_ref().map(|content| match content {
            ReadContent::Hole => Bytes::new(),
            ReadContent::Data(bytes) => bytes.clone(),
        });
        (part.count, content, part.problem.is_some())
    };
    parts.iter().map(one).collect()
}

#[test]
fn an_intact_pool_is_salvaged_in_full() {
    run(async {
        for merged in [false, true] {
            let ranges = salvaged(written(merged).await).await;
            let (old, hole) = (blocks(4, 1), Some(Bytes::new()));
            let block =
                |nth: usize, count| Some(old.slice(nth * BLOCK_SIZE..(nth + count) * BLOCK_SIZE));
            let first = [
                (1, block(0, 1), false),
                (1, Some(blocks(1, 3)), false),
                (2, block(2, 2), false),
                (252, hole.clone(), false),
            ];
            assert!(seen(&ranges[0]) == first, "{merged}: {:?}", ranges[0]);
            let second =
                [(44, hole.clone(), false), (2, Some(blocks(2, 2)), false), (210, hole, false)];
            assert!(seen(&ranges[1]) == second, "{merged}: {:?}", ranges[1]);
        }
    });
}

#[test]
fn without_the_directory_only_writes_after_the_checkpoint_are_salvaged() {
    run(async {
        let ranges = salvaged(without_root_pages(written(true).await).await).await;
        let first = [(1, None, true), (1, Some(blocks(1, 3)), false), (254, None, true)];
        assert!(seen(&ranges[0]) == first, "{:?}", ranges[0]);
        assert!(seen(&ranges[1]) == [(256, None, true)], "{:?}", ranges[1]);
    });
}

/// The unmerged changes are lost, and it is unknown which blocks they affected.
#[test]
fn without_its_changes_a_map_says_that_blocks_may_be_older() {
    run(async {
        let ranges = salvaged(without_root_pages(written(false).await).await).await;
        let hole = Some(Bytes::new());
        let first =
            [(1, hole.clone(), true), (1, Some(blocks(1, 3)), false), (254, hole.clone(), true)];
        assert!(seen(&ranges[0]) == first, "{:?}", ranges[0]);
        assert!(seen(&ranges[1]) == [(256, hole, true)], "{:?}", ranges[1]);
    });
}

#[test]
fn a_rotten_block_is_left_out_and_the_others_are_given() {
    run(async {
        let mut image = written(true).await;
        let bytes = blocks(4, 1).slice(2 * BLOCK_SIZE..3 * BLOCK_SIZE);
        let places: Vec<u64> =
            image.written_blocks().filter(|at| image.block(*at) == bytes).collect();
        assert_eq!(places.len(), 1);
        image.rot(places[0], 7);
        let parts = seen(&salvaged(image).await[0]);
        assert_eq!((parts[2].0, &parts[2].1, parts[2].2), (1, &None, true));
        assert_eq!(parts[3].1, Some(blocks(4, 1).slice(3 * BLOCK_SIZE..)));
    });
}

/// A new pool with so many writes, each in a batch of its own.
async fn logged(env: MemoryEnv, writes: u64) -> Image {
    store::format(&env, &path()).await;
    let (pool, _) = store::open(&env, &path()).await.unwrap();
    let replica = pool.create_replica(store::descriptor(1)).await.unwrap();
    for index in 0..writes {
        append(&replica, vec![write(index, 0, blocks(1, index))]).await.unwrap();
    }
    env.image(&path())
}

/// A wipe erases only the superblocks, and the new pool's log takes the same places.
#[test]
fn a_batch_of_an_earlier_pool_is_no_torn_end_of_the_log() {
    run(async {
        let other_id = MemoryEnv::default();
        other_id.random_u64();
        let (earlier, mut image) =
            (logged(other_id, 3).await, logged(MemoryEnv::default(), 2).await);
        let left: Vec<u64> = earlier.written_blocks().filter(|at| !image.is_written(*at)).collect();
        assert_eq!(left.len(), 2, "a header and its payload");
        left.into_iter().for_each(|at| image.set_block(at, &earlier.block(at)));
        let env = MemoryEnv::with_image(&path(), image);
        let pool = SalvagedPool::open(&env.as_env(), &path()).await.unwrap();
        assert_eq!(pool.log_end(), LogEnd::Open);
    });
}
