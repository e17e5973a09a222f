//! An only copy with a damaged map: running its node loses nothing more, an export is never certain
//! of wrong bytes, and its owner can write over the loss.

use std::assert_matches;
use std::collections::BTreeSet;
use std::time::Duration;

use ballast_block::{BLOCK_SIZE, BlockRange, Level, ReplicaId, Sequence, SnapshotId};
use ballast_env::clock::Clock;
use ballast_raft_store::replica::{InstallState, ReadContent, ReadError, Replica, ResyncBase};
use ballast_raft_store::salvage::SalvagedPool;
use ballast_raft_store::survey::{Kind, survey};
use ballast_raft_store::types::Entry;
use openraft::storage::{RaftLogReader, RaftLogStorage};

use crate::store::node::{Node, carry, trim};
use crate::store::snapshots::{Expected, cut, delete, snapshot, words};
use crate::store::{self, Machine, append, blocks, descriptor, write};
use crate::support::pool::path;
use crate::support::{AsEnv, Image, MemoryEnv, run};

/// Six pages of the map.
const BLOCKS: u64 = 6 * 256;

/// The head and the snapshots.
fn views() -> [Option<SnapshotId>; 4] {
    [None, Some(snapshot(1)), Some(snapshot(2)), Some(snapshot(3))]
}

pub fn page(number: u64) -> BlockRange {
    BlockRange::new(number * 256, 256)
}

/// A pool with head pages, history, unmerged changes with moves, and a log beyond its checkpoint.
pub async fn written() -> (Image, Expected) {
    written_at(Level::OLDEST).await
}

async fn written_at(level: Level) -> (Image, Expected) {
    let (node, mut expected) = (Node::new().await, Expected::over(vec![0; BLOCKS as usize]));
    node.pool.raise_level(level).await.unwrap();
    let mut index = 0..;
    for round in 1..=5 {
        let mut next = || index.next().unwrap();
        let mut entries: Vec<Entry> = (0..6)
            .filter(|number| round < 4 || number % 2 == 0)
            .map(|number| write(next(), number * 256 + round * 10, blocks(30, 10 * round + number)))
            .collect();
        entries.push(trim(next(), 512 + round * 12, 9));
        entries.extend((round <= 3).then(|| cut(next(), round)));
        entries.iter().for_each(|entry| expected.note(entry));
        node.take(&entries).await;
        if round <= 3 {
            node.pool.quiesce_maps().await.unwrap();
        }
        if round <= 4 {
            node.pool.checkpoint().await.unwrap();
            node.replica().log().purge(node.replica().applied().unwrap()).await.unwrap();
            node.pool.clean().await.unwrap();
            node.pool.checkpoint().await.unwrap();
        }
    }
    (node.env.image(&path()), expected)
}

/// The offsets of the map's pages.
pub async fn pages_of(image: &Image) -> BTreeSet<u64> {
    let env = MemoryEnv::with_image(&path(), image.clone());
    let places = survey(&env.as_env(), &path(), true).await.unwrap().places;
    places.iter().filter(|place| place.kind == Kind::MapPage).map(|place| place.offset).collect()
}

fn rot(image: &mut Image, offset: u64) {
    image.rot(offset / BLOCK_SIZE as u64, offset as usize % BLOCK_SIZE + 40);
}

/// For each block of each view: its first word if it is in the export, and whether that is certain.
async fn export(image: &Image) -> Vec<Vec<(Option<u64>, bool)>> {
    let env = MemoryEnv::with_image(&path(), image.clone());
    let pool = SalvagedPool::open(&env.as_env(), &path()).await.unwrap();
    let replica = pool.replicas().pop().unwrap();
    // The machine needs a pool only to wait for it.
    let machine = Machine::new(Node::new().await.pool, replica.clone());
    let next = replica.applied().unwrap().index + 1;
    for entry in replica.log().try_get_log_entries(next..).await.unwrap() {
        machine.apply_one(entry);
    }
    let mut all = Vec::new();
    for view in views() {
        all.push(export_view(&replica, view).await);
    }
    all
}

pub async fn export_view(replica: &Replica, view: Option<SnapshotId>) -> Vec<(Option<u64>, bool)> {
    let mut found = Vec::new();
    for range in (0..BLOCKS / 256).map(page) {
        let parts = match view {
            Some(id) => replica.salvage_snapshot(id, range).await,
            None => replica.salvage(range).await,
        };
        for (part, nth) in
            parts.iter().flat_map(|part| (0..part.count as usize).map(move |n| (part, n)))
        {
            let word = part.content.as_ref().map(|content| match content {
                ReadContent::Hole => 0,
                ReadContent::Data(bytes) => {
                    u64::from_le_bytes(bytes[nth * BLOCK_SIZE..][..8].try_into().unwrap())
                }
            });
            found.push((word, part.problem.is_none()));
        }
    }
    found
}

/// Starts a node, which reads everything, collects, cleans and makes checkpoints.
pub async fn after_a_run(image: Image) -> Node {
    let node = Node::on(image).await;
    node.apply().await;
    for (view, number) in
        views().into_iter().flat_map(|view| (0..6).map(move |number| (view, number)))
    {
        let _met = words(node.replica(), view, page(number)).await;
    }
    while node.pool.quiesce_maps().await.is_err() {}
    node.pool.checkpoint().await.unwrap();
    node.replica().log().purge(node.replica().applied().unwrap()).await.unwrap();
    node.pool.reclaim().await.unwrap();
    node.pool.clean().await.unwrap();
    node.env.sleep(Duration::from_secs(3)).await;
    node.pool.checkpoint().await.unwrap();
    node
}

#[test]
fn whichever_page_is_damaged_an_export_gives_no_less_once_the_node_has_run() {
    an_export_gives_no_less(Level::NEWEST);
}

#[test]
fn nor_does_it_at_the_level_of_the_previous_release() {
    an_export_gives_no_less(Level::OLDEST);
}

fn an_export_gives_no_less(level: Level) {
    run(async {
        let (whole, expected) = written_at(level).await;
        let (pages, mut doubtful, mut missing) = (pages_of(&whole).await, 0, 0);
        assert!(pages.len() > 12, "{pages:?}");
        for offset in pages {
            let mut image = whole.clone();
            rot(&mut image, offset);
            let before = export(&image).await;
            let node = after_a_run(image).await;
            assert!(node.replica().lost().is_some(), "the page at {offset} was not met");
            let after = export(&node.env.image(&path())).await;
            for (view, (before, after)) in views().into_iter().zip(before.iter().zip(&after)) {
                let right = view.map_or(&expected.head, |id| &expected.ever[&id]);
                for (block, (right, (before, after))) in
                    right.iter().zip(before.iter().zip(after)).enumerate()
                {
                    let place = format!("page at {offset}, {view:?}, block {block}");
                    for (word, is_certain) in [before, after] {
                        assert!(!is_certain || *word == Some(*right), "{place}: {word:?}");
                    }
                    assert!(before.0 != Some(*right) || after.0 == before.0, "{place}: {after:?}");
                    assert!(!before.1 || after.1, "{place} is no longer certain");
                    doubtful += usize::from(after.0 == Some(*right) && *right != 0 && !after.1);
                    missing += usize::from(after.0.is_none());
                }
            }
        }
        assert!(doubtful > 100 && missing > 100, "{doubtful} doubtful, {missing} missing");
    });
}

/// A clone reads only some blocks of its base, and so may never have needed the damaged page.
#[test]
fn a_lost_page_of_history_takes_no_block_that_could_be_read_without_it() {
    run(async {
        let (node, mut expected) = (Node::new().await, Expected::over(vec![0; BLOCKS as usize]));
        let later = [write(2, 10, blocks(1, 2)), write(3, 200, blocks(1, 3))];
        for entries in [[write(0, 0, blocks(220, 1)), cut(1, 1)], later] {
            entries.iter().for_each(|entry| expected.note(entry));
            node.take(&entries).await;
            node.pool.quiesce_maps().await.unwrap();
        }
        node.pool.checkpoint().await.unwrap();
        let mut image = node.env.image(&path());
        for offset in pages_of(&image).await {
            if image.block(offset / BLOCK_SIZE as u64)[4] == 3 {
                rot(&mut image, offset);
            }
        }
        let node = after_a_run(image).await.crash().await;
        let exported = export_view(node.replica(), Some(snapshot(1))).await;
        for (block, &right) in expected.ever[&snapshot(1)].iter().enumerate().take(256) {
            let right = (![10, 200].contains(&block)).then_some(right);
            let range = BlockRange::new(block as u64, 1);
            let read = words(node.replica(), Some(snapshot(1)), range).await;
            assert_eq!(read.ok().map(|words| words[0]), right, "block {block}");
            assert_eq!(exported[block], (right, right.is_some()), "block {block}");
        }
    });
}

/// The lost page has the versions of blocks 10 and 200 that the second snapshot shows.
#[test]
fn an_export_keeps_a_snapshots_blocks_that_were_overwritten_after_its_history_was_damaged() {
    run(async {
        let (node, mut expected) = (Node::new().await, Expected::over(vec![0; BLOCKS as usize]));
        let both = |at: u64| [write(at, 10, blocks(1, at)), write(at + 1, 200, blocks(1, at))];
        let rounds =
            [[write(0, 0, blocks(220, 1)), cut(1, 1)], both(2), [cut(4, 2), cut(5, 3)], both(6)];
        for entries in rounds {
            entries.iter().for_each(|entry| expected.note(entry));
            node.take(&entries).await;
            node.pool.quiesce_maps().await.unwrap();
            node.pool.checkpoint().await.unwrap();
        }
        let node = Node::on(without_newest_history(&node).await).await;
        node.take(&[write(8, 0, blocks(10, 8)), write(9, 11, blocks(189, 9))]).await;
        let node = after_a_run(node.env.image(&path())).await;
        let exported = export_view(node.replica(), Some(snapshot(2))).await;
        for (block, &right) in expected.ever[&snapshot(2)].iter().enumerate().take(220) {
            let wanted = match block {
                // Not the older version that the first snapshot shows.
                10 | 200 => (None, false),
                _ => (Some(right), !(10..200).contains(&block)),
            };
            assert_eq!(exported[block], wanted, "block {block}");
        }
    });
}

/// The merge drops the second trim, so the block no longer looks replaced after the loss.
#[test]
fn a_merge_takes_no_trimmed_block_from_the_export_of_a_damaged_history() {
    run(async {
        let node = Node::new().await;
        let around = [write(3, 0, blocks(1, 3)), write(4, 2, blocks(1, 4))];
        for entries in [&[write(0, 0, blocks(3, 1)), cut(1, 1)][..], &[trim(2, 1, 1)], &around] {
            node.take(entries).await;
            node.pool.quiesce_maps().await.unwrap();
            node.pool.checkpoint().await.unwrap();
        }
        node.take(&[trim(5, 1, 1)]).await;
        let image = without_newest_history(&node).await;
        let before = export(&image).await[1][1];
        let after = export(&after_a_run(image).await.env.image(&path())).await[1][1];
        assert_eq!([before, after], [(Some((1 << 16) + 1), false); 2]);
    });
}

/// The node's pool, with its newest page of history damaged.
pub async fn without_newest_history(node: &Node) -> Image {
    let mut image = node.env.image(&path());
    let is_history = |offset: &u64| image.block(offset / BLOCK_SIZE as u64)[4] == 3;
    let newest = pages_of(&image).await.into_iter().rfind(is_history).unwrap();
    rot(&mut image, newest);
    image
}

/// Its blocks have the headers of moves, for which a map searches that has lost a page of changes.
#[test]
fn a_full_copy_that_breaks_off_takes_no_block_of_a_damaged_map_with_it() {
    run(async {
        let whole = written().await.0;
        let sender = Node::on(whole.clone()).await;
        let pin = sender.replica().pin();
        let copy = sender.replica().diff(&pin, Sequence(0), 0, 1 << 20).await.unwrap();
        for offset in pages_of(&whole).await {
            let mut live = Vec::new();
            for is_copied in [false, true] {
                let mut image = whole.clone();
                rot(&mut image, offset);
                let node = Node::on(image).await;
                node.env.disk.borrow_mut().read_stall = Some(Duration::from_secs(1));
                let resync = node.replica().resync(ResyncBase::Empty).await.unwrap();
                if is_copied {
                    resync.put(copy.records.clone()).await.unwrap();
                }
                node.env.disk.borrow_mut().read_stall = None;
                node.env.sleep(Duration::from_secs(3)).await;
                drop(resync);
                while node.pool.reclaim().await.is_err() {}
                live.push(node.pool.segments().live_payload());
            }
            assert_eq!(live[0], live[1], "page at {offset}");
        }
    });
}

#[test]
fn a_damaged_install_record_leaves_the_old_map_to_an_export() {
    run(async {
        let (sender, node) = (Node::new().await, Node::new().await);
        let entries = [write(0, 0, blocks(1, 1)), write(1, 1, blocks(1, 2))];
        sender.take(&entries).await;
        node.take(&entries[..1]).await;
        node.pool.checkpoint().await.unwrap();
        let resync = node.replica().resync(ResyncBase::Empty).await.unwrap();
        carry(&sender.replica().pin(), &resync).await;
        let state = vec![7; 3 * BLOCK_SIZE].into();
        resync.install(InstallState { state, ..sender.install_state() }).await.unwrap();
        // A later batch proves that the record was once whole.
        append(node.replica(), vec![write(2, 2, blocks(1, 3))]).await.unwrap();
        let mut image = node.env.image(&path());
        let of_state = |at: &u64| image.block(*at) == [7; BLOCK_SIZE];
        let place = image.written_blocks().find(of_state).unwrap();
        image.rot(place, 40);

        let env = MemoryEnv::with_image(&path(), image);
        let (pool, report) = store::open(&env, &path()).await.unwrap();
        assert_eq!(report.suspects, [ReplicaId(1)]);
        pool.checkpoint().await.unwrap();
        pool.reclaim().await.unwrap();
        let env = MemoryEnv::with_image(&path(), env.image(&path()));
        let salvaged = SalvagedPool::open(&env.as_env(), &path()).await.unwrap();
        let exported = export_view(&salvaged.replicas()[0], None).await;
        assert_eq!(exported[0], (Some(1 << 16), false), "it is there, and in doubt");
    });
}

/// Two replicas whose blocks were moved, and whose maps have lost those moves.
async fn two_without_their_moves() -> Image {
    let node = Node::new().await;
    let second = node.pool.create_replica(descriptor(2)).await.unwrap();
    let machines = [Machine::new(node.pool.clone(), second), node.machine.clone()];
    for machine in &machines {
        for entry in (0..6).map(|index| write(index, index * 256, blocks(200, index + 1))) {
            append(&machine.replica, vec![entry.clone()]).await.unwrap();
            machine.apply_one(entry);
        }
    }
    node.pool.quiesce_maps().await.unwrap();
    node.pool.checkpoint().await.unwrap();
    for Machine { replica, .. } in &machines {
        replica.log().purge(replica.applied().unwrap()).await.unwrap();
    }
    node.pool.clean().await.unwrap();
    node.pool.checkpoint().await.unwrap();
    let mut image = node.env.image(&path());
    for offset in pages_of(&image).await {
        // docs/internals/extent-map.md, "Page header".
        if image.block(offset / BLOCK_SIZE as u64)[4] == 5 {
            rot(&mut image, offset);
        }
    }
    image
}

#[test]
fn a_replica_that_is_dropped_does_not_end_the_search_for_the_lost_moves_of_another() {
    run(async {
        let node = Node::on(two_without_their_moves().await).await;
        assert!(node.pool.replicas().iter().all(|replica| replica.lost().is_some()));
        node.env.disk.borrow_mut().read_stall = Some(Duration::from_secs(1));
        node.env.sleep(Duration::from_millis(100)).await;
        node.pool.drop_replica(ReplicaId(2)).await.unwrap();
        node.env.disk.borrow_mut().read_stall = None;
        node.env.sleep(Duration::from_secs(5)).await;
        node.pool.reclaim().await.unwrap();
        assert_eq!(node.pool.segments().live_payload(), 6 * 200, "moved blocks were freed");
    });
}

/// The pool with those head pages damaged.
async fn without_heads(numbers: &[u32]) -> (Node, Expected) {
    let (image, expected) = written().await;
    (after_a_run(rot_heads(image, numbers).await).await, expected)
}

pub async fn rot_heads(mut image: Image, numbers: &[u32]) -> Image {
    for offset in pages_of(&image).await {
        // docs/internals/extent-map.md, "Page header".
        let block = image.block(offset / BLOCK_SIZE as u64);
        let header = &block[offset as usize % BLOCK_SIZE..];
        let number = u32::from_le_bytes(header[8..12].try_into().unwrap());
        if matches!(header[4], 1 | 2) && numbers.contains(&number) {
            rot(&mut image, offset);
        }
    }
    image
}

#[test]
fn history_outlives_its_head_page() {
    run(async {
        let image = rot_heads(written().await.0, &[1]).await;
        let image = after_a_run(image).await.env.image(&path());
        let mut headers = pages_of(&image).await.into_iter().map(|offset| {
            let block = image.block(offset / BLOCK_SIZE as u64);
            let header = &block[offset as usize % BLOCK_SIZE..];
            (header[4], header[8])
        });
        assert!(headers.any(|(kind, range)| kind <= 3 && range == 1));
    });
}

#[test]
fn the_pages_between_two_lost_ones_are_read_also_after_a_restart() {
    run(async {
        let (node, expected) = without_heads(&[1, 5]).await;
        let node = node.crash().await;
        for number in 0..6 {
            match words(node.replica(), None, page(number)).await {
                Err(ReadError::MapLost(ReplicaId(1))) => assert!([1, 5].contains(&number)),
                read => assert_eq!(read.unwrap(), expected.head[number as usize * 256..][..256]),
            }
        }
        assert_eq!(node.replica().lost().unwrap().count(), 512);
    });
}

#[test]
fn a_loss_ends_when_its_blocks_are_rewritten_and_the_snapshots_are_deleted() {
    run(async {
        let (node, mut expected) = without_heads(&[1, 5]).await;
        let (replica, index) = (node.replica(), node.replica().applied().unwrap().index);
        let mut take = async |entries: &[Entry]| {
            entries.iter().for_each(|entry| expected.note(entry));
            node.take(entries).await;
            node.pool.quiesce_maps().await.unwrap();
            replica.end_rewritten_losses(BLOCKS).await;
        };
        take(&[write(index + 1, 256, blocks(200, 98))]).await;
        assert_eq!(words(replica, None, BlockRange::new(300, 1)).await.unwrap(), [(98 << 16) + 44]);
        assert!(words(replica, None, page(1)).await.is_err(), "the rest is still lost");
        take(&[trim(index + 2, 456, 56), write(index + 3, 5 * 256, blocks(256, 99))]).await;
        assert!(replica.can_read_all());
        assert!(words(replica, Some(snapshot(3)), page(1)).await.is_err(), "it is older");
        take(&[delete(index + 4, 1), delete(index + 5, 2), delete(index + 6, 3)]).await;
        assert_eq!(replica.lost(), None);
        let all = BlockRange::new(0, BLOCKS as u32);
        assert_eq!(words(replica, None, all).await.unwrap(), expected.head);
        node.env.sleep(Duration::from_secs(3)).await;
        let needed = expected.needed().0;
        assert_eq!(node.pool.count_live().await.unwrap(), Some((needed, needed)));
    });
}

/// The loss ends for the head only after the cut, and so still names the snapshot.
#[test]
fn a_snapshot_of_rewritten_blocks_has_a_whole_map() {
    run(async {
        let (node, _) = without_heads(&[1]).await;
        let (replica, index) = (node.replica(), node.replica().applied().unwrap().index);
        node.take(&[write(index + 1, 256, blocks(256, 98)), cut(index + 2, 4)]).await;
        let at = replica.applied_sequence();
        node.take(&[write(index + 3, 0, blocks(1, 99))]).await;
        replica.end_rewritten_losses(BLOCKS).await;
        assert!(replica.lost().unwrap().runs().all(|(_, loss)| loss.concerns(Some(at))));
        replica.check_snapshot_map(at, 0..BLOCKS).await.unwrap();
        let older = replica.snapshots()[&snapshot(3)];
        let lost = replica.check_snapshot_map(older, 0..BLOCKS).await;
        assert_matches!(lost, Err(ReadError::MapLost(_)));
    });
}
