//! After a refill, the collector searches the rest of that map for damage.

use std::time::Duration;

use ballast_block::Sequence;
use ballast_env::clock::Clock;
use ballast_raft_store::replica::ResyncBase;
use openraft::storage::RaftLogStorage;

use super::last_copy::{page, rot_heads, written};
use crate::store::node::Node;
use crate::store::snapshots::words;
use crate::store::{blocks, write};
use crate::support::pool::path;
use crate::support::run;

/// A node whose pages 1, 2, 4 and 5 are damaged, and its intact peer. Reads have found 1 and 2.
/// Page 2 stays lost, which keeps the collector from its pass.
async fn damaged_and_peer() -> (Node, Node) {
    let peer = Node::on(written().await.0).await;
    peer.apply().await;
    peer.pool.quiesce_maps().await.unwrap();
    peer.pool.checkpoint().await.unwrap();
    let node = Node::on(rot_heads(peer.env.image(&path()), &[1, 2, 4, 5]).await).await;
    for number in [1, 2] {
        words(node.replica(), None, page(number)).await.unwrap_err();
    }
    (node, peer)
}

async fn refill(node: &Node, peer: &Node, number: u64) {
    let resync = node.replica().resync(ResyncBase::Lost).await.unwrap();
    let (pin, range) = (peer.replica().pin(), page(number));
    resync.expect(pin.snapshots(), pin.hidden(), pin.sequence());
    let mut sent = peer.replica().diff(&pin, Sequence(0), range.start, 1 << 20).await.unwrap();
    sent.records.retain(|record| record.start < range.end());
    resync.put(sent.records).await.unwrap();
    assert!(resync.found(range.start..range.end()));
}

async fn lost_pages_after(node: &Node, seconds: u64) -> Vec<u64> {
    node.env.sleep(Duration::from_secs(seconds)).await;
    let lost = node.replica().lost().unwrap();
    lost.runs().flat_map(|(run, _)| run.start / 256..run.end / 256).collect()
}

#[test]
fn a_map_is_searched_only_once_a_peer_has_supplied_lost_blocks() {
    run(async {
        let (node, peer) = damaged_and_peer().await;
        refill(&node, &peer, 0).await;
        assert_eq!(lost_pages_after(&node, 5).await, [1, 2]);
        refill(&node, &peer, 1).await;
        assert_eq!(lost_pages_after(&node, 5).await, [2, 4, 5]);
    });
}

#[test]
fn the_rest_after_a_long_search_ends_when_the_pool_is_crowded() {
    run(async {
        let (node, peer) = damaged_and_peer().await;
        refill(&node, &peer, 1).await;
        node.env.disk.borrow_mut().read_stall = Some(Duration::from_secs(15));
        assert_eq!(lost_pages_after(&node, 400).await, [2, 4, 5]);
        node.env.disk.borrow_mut().read_stall = None;
        assert!(node.pool.may_have_leaks());
        while node.pool.space().live < node.pool.space().capacity {
            let index = node.replica().applied().unwrap().index + 1;
            node.take(&[write(index, index * 256, blocks(64, index))]).await;
            node.pool.checkpoint().await.unwrap();
            node.replica().log().purge(node.replica().applied().unwrap()).await.unwrap();
        }
        node.env.sleep(Duration::from_secs(5)).await;
        assert!(!node.pool.may_have_leaks());
    });
}
