//! What snapshots cost a pool: its pages, its space, its time, and what is lost with their pages.

use std::assert_matches;
use std::time::Duration;

use ballast_block::{BLOCK_SIZE, BlockRange};
use ballast_env::clock::Clock;
use ballast_raft_store::replica::ReadError;
use futures_util::FutureExt;

use crate::store::node::{Node, trim};
use crate::store::snapshots::{cut, delete, snapshot, words};
use crate::store::{append, blocks, write};
use crate::support::pool::path;
use crate::support::run;

const RANGES: u64 = 200;

/// Writes one block in each range, cuts, and overwrites them all.
async fn with_history() -> Node {
    let node = Node::new().await;
    for index in 0..=2 * RANGES {
        let entry = match index {
            RANGES => cut(index, 1),
            _ => write(index, index % (RANGES + 1) * 256, blocks(1, index + 1)),
        };
        node.replica().wait_for_map_memory().await.unwrap();
        node.take(&[entry]).await;
    }
    node
}

/// The live blocks that are no payload, once all pages are written.
async fn map_blocks(node: &Node) -> u64 {
    node.pool.quiesce_maps().await.unwrap();
    node.pool.checkpoint().await.unwrap();
    node.pool.segments().counts().live_blocks - node.pool.segments().live_payload()
}

#[test]
fn small_pages_share_blocks_and_the_last_one_frees_its_block() {
    run(async {
        let node = with_history().await;
        let packed = map_blocks(&node).await;
        assert!(packed * 10 < 2 * RANGES, "{packed} blocks for {} pages", 2 * RANGES);

        let node = node.crash().await;
        assert_eq!(map_blocks(&node).await, packed, "an open pool counts as many");
        // Frees every other page, then overwrites whatever the pool took for free.
        let mut index = 2 * RANGES + 1;
        node.take(&[delete(index, 1)]).await;
        for range in (0..RANGES).step_by(2) {
            index += 1;
            node.replica().wait_for_map_memory().await.unwrap();
            node.take(&[write(index, range * 256, blocks(1, index + 1))]).await;
        }
        let counted = map_blocks(&node).await;
        let node = node.crash().await;
        assert_eq!(map_blocks(&node).await, counted, "no block was freed with a page left in it");
        let read = words(node.replica(), None, BlockRange::new(256, 1)).await.unwrap();
        assert_eq!(read, [(RANGES + 3) << 16]);
    });
}

#[test]
fn the_keeper_counts_what_a_snapshot_holds_and_frees_it_without_further_writes() {
    run(async {
        let node = with_history().await;
        let rest = async || node.env.sleep(Duration::from_secs(4)).await;
        let reclaimable = async || node.replica().reclaimable(BlockRange::new(0, 2)).await.unwrap();
        rest().await;
        assert_eq!(node.replica().history_bytes(), RANGES * BLOCK_SIZE as u64);
        assert_eq!(reclaimable().await, 1);

        let index = 2 * RANGES;
        node.take(&[cut(index + 1, 2)]).await;
        assert_eq!(reclaimable().await, 0, "an overwrite frees nothing that a snapshot holds");
        node.take(&[trim(index + 2, 0, 1 << 30)]).await;
        rest().await;
        let each = [1, 2].map(|number| (snapshot(number), RANGES * BLOCK_SIZE as u64));
        assert_eq!(node.replica().snapshot_bytes(), each.into());
        assert_eq!(node.pool.segments().live_payload(), 2 * RANGES);

        node.take(&[delete(index + 3, 2)]).await;
        rest().await;
        assert_eq!(node.replica().snapshot_bytes(), [each[0]].into());
        assert_eq!(node.pool.segments().live_payload(), RANGES);
        node.take(&[delete(index + 4, 1)]).await;
        rest().await;
        assert_eq!(node.pool.segments().live_payload(), 0);
    });
}

#[test]
fn a_damaged_page_of_history_spares_the_head_and_newer_snapshots_and_goes_with_its_own() {
    run(async {
        let node = with_history().await;
        let index = 2 * RANGES;
        node.take(&[cut(index + 1, 2)]).await;
        map_blocks(&node).await;
        let mut image = node.env.image(&path());
        // A chunk is a page of kind 3 and version 1.
        let is_chunk = |at: &u64| image.block(*at)[4..6] == [3, 1];
        let chunks: Vec<u64> = image.written_blocks().filter(is_chunk).collect();
        chunks.into_iter().for_each(|at| image.make_unreadable(at));
        let node = Node::on(image).await;
        let first = BlockRange::new(0, 1);
        let refused = words(node.replica(), Some(snapshot(1)), first).await;
        assert_matches!(refused, Err(ReadError::MapLost(_)));
        node.pool.checkpoint().await.unwrap();

        let node = node.crash().await;
        assert!(words(node.replica(), Some(snapshot(1)), first).await.is_err());
        assert!(node.replica().lost().is_some() && node.replica().can_read_all());
        for target in [None, Some(snapshot(2))] {
            assert_eq!(words(node.replica(), target, first).await.unwrap(), [(RANGES + 2) << 16]);
        }
        node.take(&[delete(index + 2, 1)]).await;
        while node.pool.quiesce_maps().await.is_err() {}
        assert_eq!(node.replica().lost(), None);
        let last = BlockRange::new((RANGES - 1) * 256, 1);
        assert_eq!(words(node.replica(), None, last).await.unwrap(), [(index + 1) << 16]);
    });
}

#[test]
fn wide_trims_under_a_snapshot_keep_no_writer_waiting() {
    run(async {
        let node = with_history().await;
        node.pool.quiesce_maps().await.unwrap();
        let trims = [1, 2, 3].map(|nth| trim(2 * RANGES + nth, 0, 1 << 30));
        append(node.replica(), trims.to_vec()).await.unwrap();
        trims.into_iter().for_each(|entry| _ = node.machine.apply_one(entry));
        assert!(node.replica().wait_for_map_memory().now_or_never().is_some());
    });
}
