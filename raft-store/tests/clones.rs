//! Clones: replicas that read through to a snapshot in another replica of their pool.

use std::assert_matches;

use ballast_block::{BLOCK_SIZE, BlockRange, ReplicaId, Sequence, VolumeId};
use ballast_raft_store::pool::{Base, DropReplicaError, ReplicaDescriptor};
use ballast_raft_store::replica::{Condition, ReadContent, ReadError, ResyncBase};

use crate::store::node::{Node, carry, trim};
use crate::store::snapshots::{Expected, cut, delete, snapshot, words};
use crate::store::{Machine, blocks, descriptor, write};
use crate::support::crash::Random;
use crate::support::pool::path;
use crate::support::run;

const BLOCKS: u64 = 900;

fn volume(number: u64) -> VolumeId {
    VolumeId(uuid::Uuid::from_u128(u128::from(number) - 1))
}

/// Makes replica `id` on the pool of `node`, over snapshot 1 of replica `source`.
pub async fn clone_on(node: &Node, id: u64, source: u64, blocks: u64) -> Node {
    let base = Some(Base { volume: volume(source), snapshot: snapshot(1), blocks });
    let descriptor = ReplicaDescriptor { volume: volume(id), base, ..descriptor(id) };
    node.pool.create_replica(descriptor).await.unwrap();
    beside(node, id)
}

pub fn beside(node: &Node, id: u64) -> Node {
    let machine = Machine::new(node.pool.clone(), node.pool.replica(ReplicaId(id)).unwrap());
    Node { env: node.env.clone(), pool: node.pool.clone(), machine }
}

/// A pool whose replica 1 has written blocks 0 to 7, and cut snapshot 1.
async fn source() -> Node {
    let node = Node::new().await;
    node.take(&[write(0, 0, blocks(8, 1)), cut(1, 1)]).await;
    node
}

#[test]
fn a_chain_of_growing_clones_shows_each_layer_as_it_was_cut() {
    for seed in 1..=10 {
        run(async {
            let (mut random, mut stamp) = (Random(seed), 0);
            let mut layers = vec![(Node::new().await, Expected::over(vec![0; BLOCKS as usize]))];
            for id in 1..=4 {
                let size = 300 + 150 * id;
                let (node, expected) = layers.last_mut().unwrap();
                for index in 0..40 {
                    let start = random.below(size - 40);
                    stamp += 1;
                    let entry = match random.below(8) {
                        _ if index == 25 => cut(index, 1),
                        0 => trim(index, start, 1 + random.below(size - start)),
                        1 | 2 => trim(index, start, 1 + random.below(30)),
                        _ => write(index, start, blocks(1 + random.below(40) as u32, stamp)),
                    };
                    expected.note(&entry);
                    node.take(&[entry]).await;
                    if random.below(10) == 0 {
                        node.pool.quiesce_maps().await.unwrap();
                    }
                }
                let expected = Expected::over(expected.ever[&snapshot(1)].clone());
                let clone = clone_on(node, id + 1, id, size).await;
                layers.push((clone, expected));
            }
            layers[0].0.pool.checkpoint().await.unwrap();
            let again = Node::on(layers[0].0.env.image(&path())).await;
            again.pool.clean().await.unwrap();
            let all = BlockRange::new(0, BLOCKS as u32);
            for (id, (_, expected)) in (1..).zip(&layers) {
                let replica = again.pool.replica(ReplicaId(id)).unwrap();
                assert_eq!(words(&replica, None, all).await.unwrap(), expected.head, "layer {id}");
                let runs = replica.allocation(all).await.unwrap();
                let told = runs.into_iter().flat_map(|(is, count)| vec![is; count as usize]);
                assert!(told.eq(expected.head.iter().map(|word| *word != 0)), "layer {id}");
            }
        });
    }
}

#[test]
fn a_base_that_is_not_here_is_never_read_as_empty_and_serves_once_it_has_come() {
    run(async {
        let (there, here) = (source().await, Node::new().await);
        let leader = clone_on(&there, 2, 1, 8).await;
        leader.take(&[write(0, 1, blocks(1, 2)), trim(1, 2, 2)]).await;
        let follower = clone_on(&here, 2, 1, 8).await;
        let resync = follower.replica().resync(ResyncBase::Applied).await.unwrap();
        assert_eq!(carry(&leader.replica().pin(), &resync).await, BLOCK_SIZE, "only its own");
        resync.install(leader.install_state()).await.unwrap();
        follower.load(&leader.install_state());
        follower.take(&[trim(2, 5, 1)]).await;

        let all = BlockRange::new(0, 6);
        let refused = words(follower.replica(), None, all).await;
        assert_matches!(refused, Err(ReadError::BaseMissing(_)));
        assert_eq!(follower.replica().condition(), Condition::BaseMissing);
        here.take(&[write(0, 0, blocks(8, 1)), cut(1, 1), write(2, 0, blocks(8, 3))]).await;
        let shown = [1 << 16, 2 << 16, 0, 0, (1 << 16) + 4, 0];
        assert_eq!(words(follower.replica(), None, all).await.unwrap(), shown);
        assert_eq!(follower.replica().condition(), Condition::Whole);

        here.take(&[delete(3, 1), cut(4, 2)]).await;
        let refused = words(follower.replica(), None, all).await;
        assert_matches!(refused, Err(ReadError::BaseMissing(_)));
    });
}

#[test]
fn a_short_trim_leaves_tombstones_only_where_the_base_has_data() {
    run(async {
        let node = source().await;
        let clone = clone_on(&node, 2, 1, 1 << 16).await;
        assert!(!clone.replica().trim_hides_base(BlockRange::new(256, 1 << 15)));
        clone.take(&[trim(0, 4, 252), trim(1, 260, 252), trim(2, 512, (1 << 16) - 512)]).await;
        let page = clone.replica().diff(&clone.replica().pin(), Sequence(0), 0, 1 << 30).await;
        let holes: Vec<_> =
            page.unwrap().records.iter().map(|record| (record.start, record.count)).collect();
        assert_eq!(holes, [(4, 252)]);
    });
}

#[test]
fn a_saved_base_is_there_after_a_crash_and_stays_as_long_as_its_clone() {
    run(async {
        let node = source().await;
        node.replica().save_snapshot(snapshot(1)).await.unwrap();
        let checkpoints = node.pool.stats().checkpoints;
        node.replica().save_snapshot(snapshot(1)).await.unwrap();
        assert_eq!(node.pool.stats().checkpoints, checkpoints, "once for all its clones");
        drop(clone_on(&node, 2, 1, 8).await);
        let node = node.crash().await;
        let clone = beside(&node, 2);
        assert_eq!(clone.replica().condition(), Condition::Whole, "before any entry is applied");
        let salvaged = clone.replica().salvage(BlockRange::new(0, 8)).await;
        assert_matches!(&salvaged[0].content, Some(ReadContent::Data(data)) if *data == blocks(8, 1));

        let refused = node.pool.drop_replica(ReplicaId(1)).await;
        assert_matches!(refused, Err(DropReplicaError::IsBase { .. }));
        node.pool.drop_replica(ReplicaId(2)).await.unwrap();
        node.pool.drop_replica(ReplicaId(1)).await.unwrap();
    });
}

#[test]
fn damage_in_a_base_is_reported_for_the_replica_that_has_it() {
    run(async {
        let node = source().await;
        drop(clone_on(&node, 2, 1, 8).await);
        node.pool.checkpoint().await.unwrap();
        let (mut image, data) = (node.env.image(&path()), blocks(8, 1).slice(..BLOCK_SIZE));
        image.rot(image.place_of(&data), 100);
        let node = Node::on(image).await;
        let (clone, first) = (beside(&node, 2), BlockRange::new(0, 1));
        let Err(ReadError::Damaged { replica, blocks }) = words(clone.replica(), None, first).await
        else {
            panic!("the block is damaged");
        };
        assert_eq!(replica, ReplicaId(1));
        clone.replica().layer(replica).unwrap().repair(blocks[0], data).await.unwrap();
        assert_eq!(words(clone.replica(), None, first).await.unwrap(), [1 << 16]);
    });
}
