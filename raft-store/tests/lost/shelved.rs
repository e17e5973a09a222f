//! A map page that gave an I/O error is read again, and its blocks return with it.

use std::time::Duration;

use ballast_block::{BLOCK_SIZE, BlockRange, Level, Sequence};
use ballast_env::clock::Clock;
use ballast_raft_store::salvage::SalvagedPool;
use ballast_raft_store::types::Entry;
use openraft::storage::RaftLogStorage;

use super::last_copy::{export_view, page, pages_of};
use crate::store::node::{Node, trim};
use crate::store::snapshots::{Expected, cut, delete, snapshot, words};
use crate::store::{blocks, write};
use crate::support::crash::Random;
use crate::support::pool::path;
use crate::support::{AsEnv, MemoryEnv, run};

/// The kinds of pages: docs/internals/extent-map.md, "Page header".
const HEADS: &[u8] = &[1, 2];
const HISTORY: &[u8] = &[3];
const BOTH: &[u8] = &[1, 2, 3];

/// An only copy, and what it must show.
struct Volume {
    node: Node,
    expected: Expected,
    /// The blocks of the pool that fail to read.
    failing: Vec<u64>,
}

impl Volume {
    /// One page of the map with history, whose pages of those kinds give errors. With `is_moved`,
    /// its payload has been moved, and that is not merged yet.
    async fn new(kinds: &[u8], is_moved: bool) -> Self {
        let (node, expected) = (Node::new().await, Expected::over(vec![0; 256]));
        node.pool.raise_level(Level::NEWEST).await.unwrap();
        let mut volume = Self { node, expected, failing: Vec::new() };
        volume.take(&[write(0, 0, blocks(200, 1)), cut(1, 1), write(2, 50, blocks(100, 2))]).await;
        volume.take(&[trim(3, 0, 10), cut(4, 2)]).await;
        volume.node.pool.quiesce_maps().await.unwrap();
        volume.node.pool.checkpoint().await.unwrap();
        volume.node = volume.node.crash().await;
        if is_moved {
            let (pool, replica) = (&volume.node.pool, volume.node.replica());
            pool.checkpoint().await.unwrap();
            replica.log().purge(replica.applied().unwrap()).await.unwrap();
            pool.clean().await.unwrap();
            assert!(pool.stats().cleaner_bytes_moved > 0);
            pool.checkpoint().await.unwrap();
        }
        let mut image = volume.node.env.image(&path());
        let blocks = pages_of(&image).await.into_iter().map(|at| at / BLOCK_SIZE as u64);
        volume.failing = blocks.filter(|at| kinds.contains(&image.block(*at)[4])).collect();
        volume.failing.iter().for_each(|at| image.make_unreadable(*at));
        volume.node = Node::on(image).await;
        for _ in 0..2 {
            assert!(words(volume.node.replica(), Some(snapshot(1)), page(0)).await.is_err());
        }
        assert!(volume.node.replica().lost().is_some());
        volume
    }

    async fn take(&mut self, entries: &[Entry]) {
        entries.iter().for_each(|entry| self.expected.note(entry));
        self.node.take(entries).await;
    }

    fn heal(&self) {
        let mut disk = self.node.env.disk.borrow_mut();
        let image = disk.images.get_mut(&path()).unwrap();
        self.failing.iter().for_each(|at| image.make_readable(*at));
    }

    /// Waits for the next attempt. Then all must be right, and nothing leaked or freed twice.
    async fn is_whole_again(&self) {
        self.node.env.sleep(Duration::from_secs(70)).await;
        let (replica, expected) = (self.node.replica(), &self.expected);
        assert_eq!(replica.lost(), None);
        self.node.pool.quiesce_maps().await.unwrap();
        assert_eq!(words(replica, None, page(0)).await.unwrap(), expected.head);
        for id in &expected.kept {
            assert_eq!(words(replica, Some(*id), page(0)).await.unwrap(), expected.ever[id]);
        }
        let (head, history) = expected.needed();
        let live = self.node.pool.count_live().await.unwrap();
        assert_eq!(live, Some((head + history, head + history)));
    }
}

#[test]
fn the_blocks_return_with_the_disk_whatever_has_happened_meanwhile() {
    for seed in 1..=36 {
        run(async {
            let kinds = [HEADS, HISTORY, BOTH][seed as usize % 3];
            let (mut volume, mut random) = (Volume::new(kinds, seed % 2 == 0).await, Random(seed));
            for index in 5..5 + seed / 3 {
                let start = random.below(220);
                let entry = match random.below(8) {
                    0 => cut(index, index),
                    1 => delete(index, 1),
                    2 => trim(index, start, 1 << 30),
                    3 | 4 => trim(index, start, 30),
                    _ => write(index, start, blocks(30, index)),
                };
                volume.take(&[entry]).await;
                while random.below(2) == 0 && volume.node.pool.quiesce_maps().await.is_err() {}
                volume.node.env.sleep(Duration::from_secs(random.below(3))).await;
                if random.below(3) == 0 {
                    volume.node.pool.checkpoint().await.unwrap();
                }
                if random.below(4) == 0 {
                    volume.node = volume.node.crash().await;
                    volume.node.apply().await;
                }
            }
            volume.heal();
            volume.is_whole_again().await;
        });
    }
}

#[test]
fn an_export_reads_the_page_that_its_node_could_not() {
    run(async {
        let volume = Volume::new(BOTH, true).await;
        while volume.node.pool.quiesce_maps().await.is_err() {}
        volume.node.pool.checkpoint().await.unwrap();
        volume.heal();
        let env = MemoryEnv::with_image(&path(), volume.node.env.image(&path()));
        let pool = SalvagedPool::open(&env.as_env(), &path()).await.unwrap();
        let exported = export_view(&pool.replicas()[0], Some(snapshot(1))).await;
        let right = volume.expected.ever[&snapshot(1)].iter().map(|word| (Some(*word), true));
        assert!(right.eq(exported.into_iter().take(256)));
    });
}

#[test]
fn a_page_does_not_return_once_its_payload_is_freed() {
    run(async {
        let volume = Volume::new(HEADS, false).await;
        assert_eq!(volume.node.pool.reclaim().await.unwrap(), 190);
        volume.heal();
        volume.node.env.sleep(Duration::from_secs(70)).await;
        assert!(volume.node.replica().read(BlockRange::new(60, 1)).await.is_err());
        let lost = volume.node.replica().check_snapshot_map(Sequence(3), 0..256).await;
        assert!(lost.is_err());
    });
}

#[test]
fn a_dead_page_is_read_about_once_a_minute_and_no_more_once_it_is_replaced() {
    run(async {
        let mut volume = Volume::new(HEADS, false).await;
        let reads_in_ten_minutes = async |node: &Node| {
            node.env.sleep(Duration::from_mins(3)).await;
            let before = node.env.disk.borrow().reads;
            node.env.sleep(Duration::from_mins(10)).await;
            node.env.disk.borrow().reads - before
        };
        let reads = reads_in_ten_minutes(&volume.node).await;
        assert!((10..=24).contains(&reads), "{reads} reads");
        volume.take(&[write(5, 0, blocks(256, 5)), delete(6, 1), delete(7, 2)]).await;
        volume.node.replica().end_rewritten_losses(256).await;
        assert_eq!(reads_in_ten_minutes(&volume.node).await, 0);
        volume.is_whole_again().await;
    });
}
