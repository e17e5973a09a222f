//! Payload that no map refers to any more is freed, and nothing else with it.

use std::time::Duration;

use ballast_block::ReplicaId;
use ballast_env::clock::Clock;
use ballast_raft_store::format::batch::Batch;
use ballast_raft_store::pool::Pool;
use ballast_raft_store::replica::ResyncBase;
use ballast_raft_store::stream::StreamId;
use openraft::storage::RaftLogStorage;

use super::{Node, first_header_with_payload, without_map};
use crate::store::node::{self as plain, carry, history};
use crate::store::{self, Machine, append, blocks, read, write};
use crate::support::pool::path;
use crate::support::{Image, MemoryEnv, run};

/// Live payload blocks, once the collector has had its time.
async fn live_later(env: &MemoryEnv, pool: &Pool) -> u64 {
    pool.checkpoint().await.unwrap();
    env.sleep(Duration::from_secs(3)).await;
    pool.segments().live_payload()
}

#[test]
fn a_replica_that_is_dropped_with_a_lost_map_leaves_nothing_allocated() {
    run(async {
        for restarts in [false, true] {
            let Node { mut env, mut pool, .. } = Node::open(without_map().await).await;
            pool.drop_replica(ReplicaId(1)).await.unwrap();
            if restarts {
                env = MemoryEnv::with_image(&path(), env.image(&path()));
                pool = store::open(&env, &path()).await.unwrap().0;
            }
            assert_eq!(live_later(&env, &pool).await, 0);
            assert!(!pool.may_have_leaks());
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
        assert_eq!(live_later(&node.env, &node.pool).await, 707);

        let env = MemoryEnv::with_image(&path(), node.env.image(&path()));
        let (pool, _) = store::open(&env, &path()).await.unwrap();
        let kept = pool.replica(ReplicaId(3)).unwrap();
        kept.log().purge(kept.applied().unwrap()).await.unwrap();
        assert_eq!(live_later(&env, &pool).await, 7);
        assert!(read(&kept, 0, 7).await.unwrap() == blocks(7, 0).to_vec());
    });
}

#[test]
fn the_payload_of_a_lost_map_stays_while_its_space_is_not_needed() {
    run(async {
        let Node { env, pool, .. } = Node::open(without_map().await).await;
        assert_eq!(live_later(&env, &pool).await, 700);
        assert!(pool.may_have_leaks());
        assert_eq!(pool.reclaim().await.unwrap(), 700);
    });
}

#[test]
fn blocks_behind_an_unreadable_header_are_collected() {
    run(async {
        let mut image = without_map().await;
        image.make_unreadable(first_header_with_payload(&image));
        let Node { env, pool, .. } = Node::open(image).await;
        pool.drop_replica(ReplicaId(1)).await.unwrap();
        assert_eq!(live_later(&env, &pool).await, 0);
    });
}

/// The batches of a stream, each with the block of its header.
fn batches(image: &Image, stream: StreamId) -> Vec<(u64, Batch)> {
    let decoded = |at| Some((at, Batch::decode(&image.block(at).into()).ok()?));
    image
        .written_blocks()
        .filter_map(decoded)
        .filter(|(_, batch)| batch.fields.stream == stream)
        .collect()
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
        let creates =
            |batch: &Batch| batch.records.iter().any(|record| record.replica == ReplicaId(2));
        image.rot(log.iter().find(|(_, batch)| creates(batch)).unwrap().0, 40);
        let node = Node::open(image).await;
        assert!(node.pool.replica(ReplicaId(2)).is_none());
        assert_eq!(node.pool.segments().live_payload(), 0);
    });
}

#[test]
fn the_blocks_of_a_resync_whose_map_cannot_be_wiped_are_collected() {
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
                assert_eq!(live_later(&env, &pool).await, 0, "{header}+{page}");
                leaks += pool.stats().damaged_pages;
            }
        }
        assert!(leaks > 0);
    });
}

#[test]
fn a_pass_spares_what_a_resync_has_staged_and_what_it_installs() {
    run(async {
        let (leader, follower) = (plain::Node::new().await, plain::Node::new().await);
        leader.take(&history(0, 70)).await;
        let resync = follower.replica().resync(ResyncBase::Applied).await.unwrap();
        carry(&leader.replica().pin(), &resync).await;
        assert_eq!(follower.pool.reclaim().await.unwrap(), 0);
        let both =
            futures_util::join!(follower.pool.reclaim(), resync.install(leader.install_state()));
        assert_eq!((both.0.unwrap(), both.1.unwrap()), (0, ()));
        assert_eq!(follower.pool.reclaim().await.unwrap(), 0);
        let right = leader.pool.count_live().await.unwrap();
        assert_eq!(follower.pool.count_live().await.unwrap(), right);
    });
}
