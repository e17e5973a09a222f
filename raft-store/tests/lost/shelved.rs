//! A map page that gave an I/O error is read again, and its blocks return with it.

use std::time::Duration;

use ballast_block::{BLOCK_SIZE, BlockRange, Level};
use ballast_env::clock::Clock;
use ballast_extent_map::Place;
use ballast_extent_map::limits::SHELVES_MAX;
use ballast_raft_store::replica::UnloadedMap;
use ballast_raft_store::salvage::SalvagedPool;
use ballast_raft_store::types::Entry;
use openraft::storage::RaftLogStorage;

use super::last_copy::{export_view, page, pages_of, rot_heads};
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
const DIRECTORY: &[u8] = &[4];
const CHANGES: &[u8] = &[5];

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
                if random.below(3) == 0 {
                    while volume.node.pool.reclaim().await.is_err() {}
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
fn the_collector_spares_the_blocks_of_a_shelved_page_and_no_others() {
    run(async {
        let node = Node::new().await;
        // Pages of one checkpoint would share a block.
        for nth in 0..2 {
            node.take(&[write(nth, nth * 256, blocks(256, nth + 1))]).await;
            node.pool.quiesce_maps().await.unwrap();
            node.pool.checkpoint().await.unwrap();
        }
        let right = words(node.replica(), None, page(0)).await.unwrap();
        let mut image = rot_heads(node.env.image(&path()), &[1]).await;
        let pages = pages_of(&node.env.image(&path())).await;
        let is_first = |at: &u64| image.block(*at)[4] <= 2 && image.block(*at)[8..12] == [0; 4];
        let head = pages.iter().map(|at| at / BLOCK_SIZE as u64).find(is_first).unwrap();
        image.make_unreadable(head);
        let node = Node::on(image).await;
        assert_eq!(node.pool.reclaim().await.unwrap(), 256, "those of the rotten page");
        assert_eq!(node.replica().lost().unwrap().count(), 512);
        node.env.disk.borrow_mut().images.get_mut(&path()).unwrap().make_readable(head);
        node.env.sleep(Duration::from_secs(70)).await;
        assert_eq!(words(node.replica(), None, page(0)).await.unwrap(), right);
        assert_eq!(node.pool.segments().live_payload(), 256);
    });
}

#[test]
fn more_failing_pages_than_a_map_can_shelve_stop_the_pool_and_cost_nothing() {
    run(async {
        let (node, ranges) = (Node::new().await, 0..SHELVES_MAX as u64 + 50);
        node.pool.raise_level(Level::NEWEST).await.unwrap();
        let one_block = |nth| write(nth, nth * 256, blocks(1, nth));
        node.take(&Vec::from_iter(ranges.clone().map(one_block))).await;
        node.pool.quiesce_maps().await.unwrap();
        node.pool.checkpoint().await.unwrap();
        let mut image = node.env.image(&path());
        let pages = pages_of(&image).await.into_iter().map(|at| at / BLOCK_SIZE as u64);
        let heads = Vec::from_iter(pages.filter(|at| HEADS.contains(&image.block(*at)[4])));
        heads.iter().for_each(|at| image.make_unreadable(*at));
        let node = Node::on(image).await;
        let first_word = async |node: &Node, nth: u64| {
            words(node.replica(), None, BlockRange::new(nth * 256, 1)).await
        };
        for nth in ranges.clone() {
            assert!(first_word(&node, nth).await.is_err());
            if nth % 100 == 50 {
                let _unless_it_has_stopped = node.pool.checkpoint().await;
            }
        }
        assert!(node.pool.failure().borrow().is_some());
        let mut image = node.env.image(&path());
        heads.iter().for_each(|at| image.make_readable(*at));
        let node = Node::on(image).await;
        node.env.sleep(Duration::from_secs(70)).await;
        for nth in ranges {
            assert_eq!(first_word(&node, nth).await.unwrap(), [nth << 16]);
        }
    });
}

#[test]
fn spared_blocks_are_freed_once_they_are_overwritten() {
    run(async {
        let mut volume = Volume::new(HEADS, false).await;
        assert_eq!(volume.node.pool.reclaim().await.unwrap(), 0);
        volume.take(&[write(5, 0, blocks(256, 5)), delete(6, 1), delete(7, 2)]).await;
        volume.node.replica().end_rewritten_losses(256).await;
        volume.is_whole_again().await;
    });
}

#[test]
fn a_map_that_gives_an_error_at_the_start_is_kept_as_it_is_and_loaded_later() {
    for kinds in [DIRECTORY, CHANGES] {
        run(async {
            let mut volume = Volume::new(kinds, true).await;
            for _ in 0..2 {
                let pool = &volume.node.pool;
                assert!(UnloadedMap::of(volume.node.replica()).is_some());
                assert_eq!(pool.reclaim().await.unwrap(), 0);
                pool.clean().await.unwrap();
                pool.checkpoint().await.unwrap();
                assert!(volume.failing.iter().any(|at| pool.segments().is_live(Place(*at))));
                volume.node = volume.node.crash().await;
            }
            volume.heal();
            volume.is_whole_again().await;
            volume.take(&[write(5, 0, blocks(30, 5)), delete(6, 1)]).await;
            volume.node.pool.quiesce_maps().await.unwrap();
            volume.node.pool.checkpoint().await.unwrap();
            volume.node = volume.node.crash().await;
            volume.is_whole_again().await;
        });
    }
}

#[test]
fn a_map_that_is_given_up_stays_loaded_without_the_page() {
    for kinds in [DIRECTORY, CHANGES] {
        run(async {
            let node = Volume::new(kinds, true).await.node;
            UnloadedMap::of(node.replica()).unwrap().give_up().await;
            node.pool.checkpoint().await.unwrap();
            let node = node.crash().await;
            assert!(UnloadedMap::of(node.replica()).is_none() && node.replica().lost().is_some());
        });
    }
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
