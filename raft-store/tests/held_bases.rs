//! A pool keeps a deleted snapshot while one of its clones still reads through to it.

use std::assert_matches;
use std::time::Duration;

use ballast_block::{BlockRange, Level, ReplicaId, Sequence};
use ballast_env::clock::Clock;
use ballast_raft_store::pool::DropReplicaError;
use ballast_raft_store::replica::{HeldBase, ReadError, ResyncBase, ResyncError};
use ballast_raft_store::types::Entry;

use crate::clones::{beside, clone_on};
use crate::lost::last_copy::{rot_heads, without_newest_history};
use crate::store::node::{Node, carry};
use crate::store::snapshots::{Words, cut, delete, words};
use crate::store::{blocks, descriptor, write};
use crate::support::pool::path;
use crate::support::run;

const ALL: BlockRange = BlockRange { start: 0, count: 8 };

fn stamped(stamp: u64) -> Words {
    (0..8).map(|block| (stamp << 16) + block).collect()
}

/// The source overwrites its snapshot and deletes it.
fn missed() -> [Entry; 2] {
    [write(2, 0, blocks(8, 2)), delete(3, 1)]
}

/// A source that has cut snapshot 1.
async fn source() -> Node {
    let node = Node::new().await;
    node.pool.raise_level(Level::NEWEST).await.unwrap();
    node.take(&[write(0, 0, blocks(8, 1)), cut(1, 1)]).await;
    node
}

/// A pool with the source and its clone, and a peer that has gone on.
async fn behind_and_peer() -> (Node, Node) {
    let (node, peer) = (source().await, source().await);
    drop(clone_on(&node, 2, 1, 8).await);
    peer.take(&missed()).await;
    (node, peer)
}

async fn resync(node: &Node, peer: &Node, base: ResyncBase) -> Result<(), ResyncError> {
    let (pin, resync) = (peer.replica().pin(), node.replica().resync(base).await?);
    resync.expect(pin.snapshots(), pin.hidden(), pin.sequence());
    resync.put(Vec::new()).await?;
    if base == ResyncBase::Lost {
        let all = peer.replica().diff(&pin, Sequence(0), 0, 1 << 20).await?;
        resync.put(all.records).await?;
        assert!(resync.found(0..u64::MAX));
        return Ok(());
    }
    carry(&pin, &resync).await;
    resync.install(peer.install_state()).await?;
    node.load(&peer.install_state());
    Ok(())
}

async fn of_clone(node: &Node, id: u64) -> Result<Words, ReadError> {
    words(&node.pool.replica(ReplicaId(id)).unwrap(), None, ALL).await
}

/// The pool's live blocks, once the keeper has had its turns.
async fn live(node: &Node) -> u64 {
    node.env.sleep(Duration::from_secs(3)).await;
    node.pool.checkpoint().await.unwrap();
    let (held, live) = node.pool.count_live().await.unwrap().unwrap();
    assert_eq!(held, live);
    live
}

async fn flatten(node: &Node, id: u64, index: u64) {
    let clone = beside(node, id);
    clone.take(&[write(index, 0, blocks(8, 1))]).await;
    clone.replica().set_flattened(Some(clone.replica().applied_sequence()));
}

#[test]
fn a_deleted_base_stays_until_its_clone_is_flattened_however_the_source_catches_up() {
    for way in [None, Some(ResyncBase::Applied), Some(ResyncBase::InPlace(Sequence(2)))] {
        run(async {
            let (node, peer) = behind_and_peer().await;
            match way {
                None => node.take(&missed()).await,
                Some(base) => resync(&node, &peer, base).await.unwrap(),
            }
            // An install is replayed from its record.
            let node = node.crash().await;
            node.apply().await;
            assert_eq!(live(&node).await, 16, "{way:?}");
            let node = node.crash().await;
            assert_eq!(of_clone(&node, 2).await.unwrap(), stamped(1), "{way:?}");
            assert_eq!(words(node.replica(), None, ALL).await.unwrap(), stamped(2));
            let refused = node.pool.drop_replica(ReplicaId(1)).await;
            assert_matches!(refused, Err(DropReplicaError::IsBase { .. }));

            let pin = node.replica().pin();
            let offered = node.replica().diff(&pin, Sequence(0), 0, 1 << 20).await.unwrap();
            assert!(pin.snapshots().is_empty() && node.replica().snapshots().is_empty());
            assert!(offered.records.iter().all(|record| record.sequence == Sequence(2)), "{way:?}");
            drop(pin);

            flatten(&node, 2, 0).await;
            assert_eq!(live(&node).await, 16, "the source's head and the clone's");
            assert_eq!(node.replica().history_bytes(), 0);
        });
    }
}

#[test]
fn a_held_base_keeps_its_own_base_until_the_last_clone_goes() {
    run(async {
        let node = source().await;
        let middle = clone_on(&node, 2, 1, 8).await;
        middle.take(&[cut(0, 1)]).await;
        drop(clone_on(&node, 3, 2, 8).await);
        flatten(&node, 2, 1).await;
        beside(&node, 2).take(&[delete(2, 1)]).await;
        node.take(&missed()).await;
        assert_eq!(live(&node).await, 24);
        assert_eq!(of_clone(&node, 3).await.unwrap(), stamped(1));
        let held = HeldBase::all_in(node.replica()).remove(0);
        assert!(held.clones.iter().map(|clone| clone.id().0).eq([2, 3]));
        node.pool.drop_replica(ReplicaId(3)).await.unwrap();
        assert_eq!(live(&node).await, 16);
    });
}

#[test]
fn a_full_copy_of_the_source_waits_for_the_clone() {
    run(async {
        let (node, peer) = behind_and_peer().await;
        let refused = resync(&node, &peer, ResyncBase::Empty).await;
        assert_matches!(refused, Err(ResyncError::HoldsBase(ReplicaId(1))));
        assert!(HeldBase::all_in(node.replica())[0].delays_resync);
        assert_eq!(of_clone(&node, 2).await.unwrap(), stamped(1));
        flatten(&node, 2, 0).await;
        resync(&node, &peer, ResyncBase::Empty).await.unwrap();
        assert_eq!(words(node.replica(), None, ALL).await.unwrap(), stamped(2));
        assert_eq!(live(&node).await, 16);
    });
}

#[test]
fn a_full_copy_that_has_the_base_does_not_wait() {
    run(async {
        let (node, peer) = (source().await, source().await);
        drop(clone_on(&node, 2, 1, 8).await);
        peer.take(&missed()[..1]).await;
        resync(&node, &peer, ResyncBase::Empty).await.unwrap();
        assert_eq!(of_clone(&node, 2).await.unwrap(), stamped(1));
    });
}

/// The peer has none of the base's versions, so after a refill the clone would read zeroes.
#[test]
fn a_refill_never_ends_the_loss_of_a_held_base() {
    for is_head in [false, true] {
        run(async {
            let (node, peer) = behind_and_peer().await;
            node.take(&missed()).await;
            assert_eq!(live(&node).await, 16);
            node.pool.checkpoint().await.unwrap();
            let node = Node::on(match is_head {
                true => rot_heads(node.env.image(&path()), &[0]).await,
                false => without_newest_history(&node).await,
            })
            .await;
            assert_matches!(of_clone(&node, 2).await, Err(ReadError::BaseMissing(_)));
            let refused = resync(&node, &peer, ResyncBase::Lost).await;
            assert_matches!(refused, Err(ResyncError::HoldsBase(_)));
            assert_matches!(of_clone(&node, 2).await, Err(ReadError::BaseMissing(_)));

            HeldBase::all_in(node.replica())[0].give_up();
            resync(&node, &peer, ResyncBase::Lost).await.unwrap();
            assert_eq!(words(node.replica(), None, ALL).await.unwrap(), stamped(2));
            assert_matches!(of_clone(&node, 2).await, Err(ReadError::BaseMissing(_)));
        });
    }
}

#[test]
fn a_replaced_source_stays_for_a_base_that_its_successor_never_gets() {
    run(async {
        let (node, peer) = behind_and_peer().await;
        let successor = node.pool.create_replica(descriptor(5)).await.unwrap();
        assert!(!HeldBase::keeps_predecessor(node.replica(), &successor), "it may get the base");
        resync(&beside(&node, 5), &peer, ResyncBase::Applied).await.unwrap();
        assert!(HeldBase::keeps_predecessor(node.replica(), &successor));
        assert_eq!(of_clone(&node, 2).await.unwrap(), stamped(1));
        flatten(&node, 2, 0).await;
        live(&node).await;
        assert!(!HeldBase::keeps_predecessor(node.replica(), &successor));
    });
}
