//! Payload that no map refers to any more is freed, and nothing else with it.

use std::time::Duration;

use ballast_block::{BLOCK_SIZE, ReplicaId};
use ballast_env::clock::Clock;
use ballast_raft_store::format::batch::{Batch, BatchFields, BatchWriter};
use ballast_raft_store::limits::ORPHAN_RETRY_SECONDS;
use ballast_raft_store::pool::Pool;
use ballast_raft_store::replica::ResyncBase;
use ballast_raft_store::stream::{RecordHead, RecordKind, StreamId};
use openraft::storage::RaftLogStorage;

use super::{Node, first_header_with_payload, without_map};
use crate::store::node::{self as plain, carry, history};
use crate::store::{self, Machine, append, blocks, read, write};
use crate::support::pool::path;
use crate::support::{Image, MemoryEnv, run};

/// Live payload blocks, once the pool has had time to search for those of dropped replicas.
async fn live_after_sweep(env: &MemoryEnv, pool: &Pool) -> u64 {
    pool.checkpoint().await.unwrap();
    env.sleep(Duration::from_secs(3)).await;
    pool.segments().live_payload()
}

/// Has another replica write enough to close the open segment, and drops it.
async fn close_segment(pool: &Pool) {
    let other = pool.create_replica(store::descriptor(2)).await.unwrap();
    append(&other, (0..20).map(|index| write(index, 0, blocks(35, index))).collect())
        .await
        .unwrap();
    pool.drop_replica(ReplicaId(2)).await.unwrap();
}

#[test]
fn a_replica_that_is_dropped_before_its_sweep_leaves_nothing_allocated() {
    run(async {
        for restarts in [false, true] {
            let Node { mut env, mut pool, .. } = Node::open(without_map().await).await;
            pool.drop_replica(ReplicaId(1)).await.unwrap();
            if restarts {
                env = MemoryEnv::with_image(&path(), env.image(&path()));
                pool = store::open(&env, &path()).await.unwrap().0;
            }
            close_segment(&pool).await;
            assert_eq!(live_after_sweep(&env, &pool).await, 0);
            assert!(!pool.awaits_sweep());
        }
    });
}

#[test]
fn a_dropped_replica_keeps_its_blocks_for_a_pin_but_not_beyond_a_restart() {
    run(async {
        let node = Node::fresh().await;
        node.take((0..20).map(|index| write(index, index * 35 % 700, blocks(35, index))).collect())
            .await;
        let kept = node.pool.create_replica(store::descriptor(3)).await.unwrap();
        let kept = Machine::new(node.pool.clone(), kept);
        append(&kept.replica, vec![write(0, 0, blocks(7, 0))]).await.unwrap();
        kept.apply_one(write(0, 0, blocks(7, 0)));
        let _pin = node.machine.replica.pin();
        node.pool.drop_replica(ReplicaId(1)).await.unwrap();
        close_segment(&node.pool).await;
        assert_eq!(live_after_sweep(&node.env, &node.pool).await, 707);

        let env = MemoryEnv::with_image(&path(), node.env.image(&path()));
        let (pool, _) = store::open(&env, &path()).await.unwrap();
        let kept = pool.replica(ReplicaId(3)).unwrap();
        kept.log().purge(kept.applied().unwrap()).await.unwrap();
        assert_eq!(live_after_sweep(&env, &pool).await, 7);
        assert!(read(&kept, 0, 7).await.unwrap() == blocks(7, 0).to_vec());
    });
}

/// A segment that another replica's log keeps from being swept must not cost a search of all.
#[test]
fn a_search_for_blocks_of_a_dropped_replica_goes_on_after_a_restart_where_it_was() {
    run(async {
        let node = Node::fresh().await;
        node.take((0..20).map(|index| write(index, index * 35, blocks(35, index))).collect()).await;
        let replica = &node.machine.replica;
        node.pool.checkpoint().await.unwrap();
        replica.log().purge(replica.applied().unwrap()).await.unwrap();
        let pinned = node.pool.create_replica(store::descriptor(3)).await.unwrap();
        let _pin = pinned.pin();
        node.pool.drop_replica(ReplicaId(3)).await.unwrap();
        node.take(vec![write(20, 0, blocks(1, 20))]).await;
        node.pool.checkpoint().await.unwrap();
        let node = Node::open(node.env.image(&path())).await;
        live_after_sweep(&node.env, &node.pool).await;
        node.pool.checkpoint().await.unwrap();
        assert!(node.pool.awaits_sweep());

        // A search that began anew could not get past this header.
        let mut image = node.env.image(&path());
        image.make_unreadable(first_header_with_payload(&image));
        let node = Node::open(image).await;
        node.machine.replica.log().purge(node.machine.replica.applied().unwrap()).await.unwrap();
        close_segment(&node.pool).await;
        live_after_sweep(&node.env, &node.pool).await;
        assert!(!node.pool.awaits_sweep());
    });
}

/// A pool whose search has left orphans behind a header that it can't read, and that header.
async fn behind_an_unreadable_header() -> (MemoryEnv, Pool, u64) {
    let mut image = without_map().await;
    let header = first_header_with_payload(&image);
    image.make_unreadable(header);
    let Node { env, pool, .. } = Node::open(image).await;
    pool.drop_replica(ReplicaId(1)).await.unwrap();
    close_segment(&pool).await;
    assert!(live_after_sweep(&env, &pool).await > 0 && pool.awaits_sweep());
    (env, pool, header)
}

/// This also frees what versions without the search have left behind.
#[test]
fn the_cleaner_finds_blocks_of_a_dropped_replica_that_a_sweep_has_missed() {
    run(async {
        let (env, pool, header) = behind_an_unreadable_header().await;
        env.disk.borrow_mut().images.get_mut(&path()).unwrap().make_readable(header);
        pool.clean().await.unwrap();
        assert_eq!(live_after_sweep(&env, &pool).await, 0);
    });
}

#[test]
fn a_header_that_was_unreadable_for_a_while_is_read_again() {
    run(async {
        let (env, pool, header) = behind_an_unreadable_header().await;
        env.disk.borrow_mut().images.get_mut(&path()).unwrap().make_readable(header);
        env.sleep(Duration::from_secs(ORPHAN_RETRY_SECONDS + 3)).await;
        assert_eq!(pool.segments().live_payload(), 0);
    });
}

/// The batches of a stream, each with the block of its header.
fn batches(image: &Image, stream: StreamId) -> Vec<(u64, Batch)> {
    let decoded = |at| Some((at, Batch::decode(&image.block(at).into()).ok()?));
    image.written_blocks().filter_map(decoded).filter(|it| it.1.fields.stream == stream).collect()
}

/// Behind a segment's last batch lies what hosts wrote in its earlier use.
#[test]
fn old_data_that_looks_like_a_header_frees_nothing_in_the_next_segment() {
    run(async {
        let node = Node::fresh().await;
        for index in 0..40 {
            node.take(vec![write(index, index * 35, blocks(35, index))]).await;
        }
        let replica = &node.machine.replica;
        node.pool.checkpoint().await.unwrap();
        replica.log().purge(replica.applied().unwrap()).await.unwrap();
        let _pin = node.pool.create_replica(store::descriptor(3)).await.unwrap().pin();
        node.pool.drop_replica(ReplicaId(3)).await.unwrap();
        node.pool.checkpoint().await.unwrap();

        let mut image = node.env.image(&path());
        let log = batches(&image, StreamId::Hot);
        let follows =
            |pair: &&[(u64, Batch)]| pair[1].1.fields.segment.0 == pair[0].1.fields.segment.0 + 1;
        let (at, last) = &log.windows(2).find(follows).expect("two segments lie side by side")[0];
        let length = 1 + last.fields.payload_blocks;
        let block = last.fields.block + length;
        let rest = node.pool.segments().geometry().segment_blocks - block - 1;
        let mut forged = vec![0; BLOCK_SIZE];
        let mut writer = BatchWriter::start(&mut forged, &[]);
        for (replica, count) in [(ReplicaId(1), rest), (ReplicaId(3), 100)] {
            let head = RecordHead { kind: RecordKind::Entry, replica, op: 1, body: b"" };
            writer.push(&mut forged, &head, count, 0);
        }
        writer
            .finish(&mut forged, &BatchFields { block, payload_blocks: rest + 100, ..last.fields });
        image.set_block(at + u64::from(length), &forged);

        let node = Node::open(image).await;
        assert_eq!(live_after_sweep(&node.env, &node.pool).await, 40 * 35);
    });
}

#[test]
fn the_writes_of_a_replica_whose_creation_is_lost_take_no_space() {
    run(async {
        let node = Node::fresh().await;
        node.pool.checkpoint().await.unwrap();
        let lost = node.pool.create_replica(store::descriptor(2)).await.unwrap();
        for index in 0..5 {
            append(&lost, vec![write(index, 0, blocks(35, index))]).await.unwrap();
        }
        let mut image = node.env.image(&path());
        let log = batches(&image, StreamId::Hot);
        let creates = |batch: &Batch| batch.records.iter().any(|it| it.replica == ReplicaId(2));
        image.rot(log.iter().find(|(_, batch)| creates(batch)).unwrap().0, 40);
        let node = Node::open(image).await;
        assert!(node.pool.replica(ReplicaId(2)).is_none());
        assert_eq!(node.pool.segments().live_payload(), 0);
    });
}

#[test]
fn the_blocks_of_a_resync_whose_map_cannot_be_wiped_are_left_to_its_replicas_sweep() {
    run(async {
        let (leader, follower) = (plain::Node::new().await, plain::Node::new().await);
        leader.take(&history(0, 70)).await;
        let resync = follower.replica().resync(ResyncBase::Applied).await.unwrap();
        carry(&leader.replica().pin(), &resync).await;
        follower.pool.quiesce_maps().await.unwrap();
        follower.pool.checkpoint().await.unwrap();
        let whole = follower.env.image(&path());
        let mut leaks = 0;
        for (header, batch) in batches(&whole, StreamId::Meta) {
            for page in 1..=u64::from(batch.fields.payload_blocks) {
                let mut image = whole.clone();
                image.rot(header + page, 0);
                let env = MemoryEnv::with_image(&path(), image);
                // The page may be one of the checkpoint itself.
                let Ok((pool, _)) = store::open(&env, &path()).await else { continue };
                if live_after_sweep(&env, &pool).await > 0 {
                    assert!(pool.replica(ReplicaId(1)).unwrap().has_leaked(), "{header}+{page}");
                    leaks += 1;
                }
            }
        }
        assert!(leaks > 0);
    });
}

/// The search waits for the checkpoint that disposes of the resync's map, and an idle pool would
/// make none.
#[test]
fn an_install_does_not_hold_up_the_search() {
    run(async {
        let leader = plain::Node::new().await;
        leader.take(&history(0, 10)).await;
        let (env, pool, header) = behind_an_unreadable_header().await;
        let follower = pool.create_replica(store::descriptor(3)).await.unwrap();
        let resync = follower.resync(ResyncBase::Applied).await.unwrap();
        carry(&leader.replica().pin(), &resync).await;
        live_after_sweep(&env, &pool).await;
        resync.install(leader.install_state()).await.unwrap();
        env.disk.borrow_mut().images.get_mut(&path()).unwrap().make_readable(header);
        env.sleep(Duration::from_secs(ORPHAN_RETRY_SECONDS + 3)).await;
        assert!(pool.segments().live_payload() <= leader.pool.segments().live_payload());
    });
}
