//! No replica keeps its neighbours on the pool waiting: not by a backlog, by a clone's trims, or by
//! blocks that nobody can repair.

use std::assert_matches;
use std::cell::Cell;
use std::time::Duration;

use ballast_block::{BLOCK_SIZE, BlockRange, Sequence, VolumeId};
use ballast_env::clock::Clock;
use ballast_raft_store::pool::{Base, ReplicaDescriptor};
use ballast_raft_store::replica::{ReadError, ResyncBase};
use openraft::storage::RaftLogStorage;

use crate::store::node::{Node, carry, trim};
use crate::store::snapshots::{cut, snapshot, words};
use crate::store::{Machine, append, blocks, descriptor, read, write};
use crate::support::pool::path;
use crate::support::run;

#[test]
fn a_replica_with_a_backlog_takes_turns_with_a_neighbour() {
    run(async {
        let node = Node::new().await;
        let neighbour = node.pool.create_replica(descriptor(2)).await.unwrap();
        let backlog: Vec<_> = (0..50).map(|index| trim(index, 0, 1 << 20)).collect();
        append(node.replica(), backlog.clone()).await.unwrap();
        let applied = Cell::new(0);
        let applying = async {
            for entry in backlog {
                node.replica().ready_to_apply(&entry).await.unwrap();
                node.machine.apply_one(entry);
                applied.set(applied.get() + 1);
            }
        };
        let waiting = async {
            assert!(applied.get() > 0, "the backlog has filled the maps' memory");
            neighbour.wait_for_map_memory().await.unwrap();
            applied.get()
        };
        let ((), ahead) = futures_util::join!(applying, waiting);
        assert!(ahead < 6, "the neighbour waited for {ahead} entries");
    });
}

/// A TiB, in blocks.
const LARGE: u64 = 1 << 28;

/// A pool with a clone of that size as its replica 2, whose base is not there.
async fn without_base() -> Node {
    let node = Node::new().await;
    let base = Base { volume: descriptor(1).volume, snapshot: snapshot(1), blocks: LARGE };
    let volume = VolumeId(uuid::Uuid::from_u128(77));
    let clone = ReplicaDescriptor { volume, base: Some(base), ..descriptor(2) };
    let clone = node.pool.create_replica(clone).await.unwrap();
    Node { machine: Machine::new(node.pool.clone(), clone), ..node }
}

#[test]
fn a_clones_long_trims_take_no_pages_and_reach_a_peer_by_resync() {
    run(async {
        let (leader, follower) = (without_base().await, without_base().await);
        let step = LARGE / 256;
        let mut entries = vec![trim(0, 4, step - 4), cut(1, 2)];
        entries.extend((1..256).map(|nth| trim(nth + 1, nth * step, step)));
        leader.take(&entries).await;
        leader.pool.checkpoint().await.unwrap();
        let stats = leader.pool.stats();
        assert!(stats.map_delta_bytes + stats.space.live < 64 << 10, "{stats:?}");

        let pin = leader.replica().pin();
        let resync = follower.replica().resync(ResyncBase::Applied).await.unwrap();
        resync.expect(pin.snapshots(), pin.hidden(), pin.sequence());
        carry(&pin, &resync).await;
        resync.install(leader.install_state()).await.unwrap();
        // The base arrives after a crash.
        let source = Node::on(follower.env.image(&path())).await;
        source.take(&[write(0, 0, blocks(8, 1)), write(1, step, blocks(1, 2)), cut(2, 1)]).await;
        let clone = source.pool.replica(follower.replica().id()).unwrap();
        assert!(clone.applied_sequence() > Sequence(255));
        let (start, later) = (BlockRange::new(3, 2), BlockRange::new(step, 1));
        assert_eq!(words(&clone, None, start).await.unwrap(), [(1 << 16) + 3, 0]);
        assert_eq!(words(&clone, None, later).await.unwrap(), [0]);
        assert_eq!(words(&clone, Some(snapshot(2)), start).await.unwrap(), [(1 << 16) + 3, 0]);
        assert_eq!(words(&clone, Some(snapshot(2)), later).await.unwrap(), [2 << 16]);
    });
}

#[test]
fn the_cleaner_moves_a_damaged_block_as_it_is() {
    run(async {
        let node = Node::new().await;
        let entries: Vec<_> =
            (0..40).map(|nth| write(nth, nth * 35, blocks(35, nth + 1))).collect();
        node.take(&entries).await;
        node.pool.checkpoint().await.unwrap();
        node.replica().log().purge(node.replica().applied().unwrap()).await.unwrap();
        node.pool.checkpoint().await.unwrap();
        let (mut image, first) = (node.env.image(&path()), blocks(1, 1));
        let at = image.written_blocks().find(|at| image.block(*at) == first).unwrap();
        image.rot(at, 100);
        let rotten = image.block(at);

        let node = Node::on(image).await;
        let place = ballast_extent_map::Place(at);
        node.pool.clean().await.unwrap();
        node.env.sleep(Duration::from_secs(1)).await;
        assert!(!node.pool.segments().is_live(place), "it keeps its segment");
        assert_eq!(node.replica().take_damaged().len(), 1, "it is not reported for repair");
        assert_matches!(read(node.replica(), 0, 1).await, Err(ReadError::Damaged { .. }));
        assert!(read(node.replica(), 1, 34).await.unwrap() == blocks(35, 1)[BLOCK_SIZE..]);
        let image = node.env.image(&path());
        assert_eq!(image.written_blocks().filter(|at| image.block(*at) == rotten).count(), 2);
    });
}

#[test]
fn a_pool_without_free_segments_keeps_the_blocks_that_it_cannot_read() {
    run(async {
        let (mut node, mut failing) = (Node::new().await, Vec::new());
        // Each segment is dead but for some single blocks, whose reads fail.
        for nth in 0..500 {
            let single = blocks(1, 1000 + nth);
            let overwritten = write(2 * nth + 1, 1000, blocks(250, 1));
            node.take(&[write(2 * nth, nth, single.clone()), overwritten]).await;
            {
                let mut disk = node.env.disk.borrow_mut();
                let image = disk.images.get_mut(&path()).unwrap();
                failing.push(image.place_of(&single));
                image.make_unreadable(failing[nth as usize]);
            }
            node.pool.quiesce_maps().await.unwrap();
            node.pool.checkpoint().await.unwrap();
            node.replica().log().purge(node.replica().applied().unwrap()).await.unwrap();
            if node.pool.segments().counts().free_normal == 0 {
                break;
            }
            // The cleaner would move recent blocks from the log's cache.
            if nth % 4 == 0 {
                node = node.crash().await;
            }
        }
        assert_eq!(node.pool.segments().counts().free_normal, 0);
        node.env.sleep(Duration::from_mins(3)).await;
        node.pool.checkpoint().await.unwrap();
        let mut image = node.env.image(&path());
        failing.iter().for_each(|at| image.make_readable(*at));
        let node = Node::on(image).await;
        for nth in 0..failing.len() as u64 {
            assert!(read(node.replica(), nth, 1).await.unwrap() == blocks(1, 1000 + nth));
        }
    });
}
