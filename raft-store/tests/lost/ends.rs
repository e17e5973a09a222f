//! A lost page of history costs a snapshot only the versions in it, whatever hosts overwrite.

use ballast_block::{BLOCK_SIZE, BlockRange, Level};
use ballast_raft_store::types::Entry;

use super::last_copy::{after_a_run, export_view, pages_of, rot_heads, without_newest_history};
use crate::store::node::{Node, trim};
use crate::store::snapshots::{cut, snapshot, words};
use crate::store::{blocks, write};
use crate::support::pool::path;
use crate::support::{Image, run};

async fn merged(node: &Node, entries: &[Entry]) {
    node.take(entries).await;
    node.pool.quiesce_maps().await.unwrap();
    node.pool.checkpoint().await.unwrap();
}

/// Snapshot 1 has a MiB. The newest page of history has the first and last block of snapshot 2.
async fn with_history(level: Level) -> Node {
    let node = Node::new().await;
    node.pool.raise_level(level).await.unwrap();
    let both = |at: u64| [write(at, 0, blocks(1, at)), write(at + 1, 255, blocks(1, at))];
    for entries in [&[write(0, 0, blocks(256, 1)), cut(1, 1)][..], &both(2), &[cut(4, 2)], &both(5)]
    {
        merged(&node, entries).await;
    }
    node
}

/// What reads and an export give of each block of snapshot 2. They must agree.
async fn second_snapshot(node: &Node) -> Vec<Option<u64>> {
    let exported = export_view(node.replica(), Some(snapshot(2))).await;
    let mut read = Vec::new();
    for (block, (word, is_certain)) in (0..256).zip(exported) {
        let words = words(node.replica(), Some(snapshot(2)), BlockRange::new(block, 1)).await;
        read.push(words.ok().map(|words| words[0]));
        assert_eq!(read[block as usize], word.filter(|_| is_certain), "block {block}");
    }
    read
}

#[test]
fn a_snapshot_keeps_the_blocks_that_were_not_in_the_page_when_the_volume_is_overwritten() {
    for (level, is_found_first) in
        [Level::OLDEST, Level::NEWEST].map(|level| [(level, true), (level, false)]).concat()
    {
        run(async {
            let node = with_history(level).await;
            node.pool.raise_level(Level::NEWEST).await.unwrap();
            let image = without_newest_history(&node).await;
            let node =
                if is_found_first { after_a_run(image).await } else { Node::on(image).await };
            // Not the older versions of blocks 0 and 255, which the first snapshot shows.
            let right = (0..256).map(|block| (block % 255 != 0).then_some((1 << 16) + block));
            let right: Vec<_> = right.collect();
            node.take(&[write(7, 0, blocks(200, 7)), trim(8, 200, 56)]).await;
            if is_found_first {
                assert_eq!(second_snapshot(&node).await, right, "unmerged");
            }
            merged(&node, &[]).await;
            let node = after_a_run(node.env.image(&path())).await.crash().await;
            assert_eq!(second_snapshot(&node).await, right, "{level}, {is_found_first}");
        });
    }
}

/// Without the head page, a merge takes the first snapshot's version for the newest.
#[test]
fn an_end_that_was_noted_after_the_loss_of_a_head_page_proves_nothing() {
    run(async {
        let node = Node::new().await;
        node.pool.raise_level(Level::NEWEST).await.unwrap();
        merged(&node, &[write(0, 0, blocks(256, 1)), cut(1, 1)]).await;
        merged(&node, &[write(2, 0, blocks(256, 2)), cut(3, 2)]).await;
        let node = after_a_run(rot_heads(node.env.image(&path()), &[0]).await).await;
        merged(&node, &[write(4, 0, blocks(1, 4))]).await;
        merged(&node, &[write(5, 0, blocks(256, 5))]).await;
        node.replica().end_rewritten_losses(256).await;
        assert!(node.replica().can_read_all());
        assert_eq!(second_snapshot(&node).await, [None; 256]);
    });
}

/// The version of each page of history: docs/internals/extent-map.md, "Page header".
async fn history_versions(image: &Image) -> Vec<u8> {
    let header = |offset: u64| {
        let page = &image.block(offset / BLOCK_SIZE as u64)[offset as usize % BLOCK_SIZE..];
        (page[4] == 3).then_some(page[5])
    };
    pages_of(image).await.into_iter().filter_map(header).collect()
}

#[test]
fn only_a_pool_at_level_7_writes_history_that_the_previous_release_cannot_read() {
    for (level, version) in [(Level(6), 1), (Level(7), 2)] {
        run(async {
            let image = with_history(level).await.env.image(&path());
            assert_eq!(history_versions(&image).await, [version; 2]);
        });
    }
}
