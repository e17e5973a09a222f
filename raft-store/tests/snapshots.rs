//! Random histories with snapshots. A replica leaves at any point and comes back by the log, aside,
//! in place, from nothing, or for a part of its map that has rotted, with crashes in each phase.
//! Whatever it answers of a snapshot is that snapshot; at the end it has them all, and nothing
//! else.

use std::assert_matches;
use std::pin::pin;
use std::time::Duration;

use ballast_block::{BLOCK_SIZE, BlockRange, Sequence};
use ballast_env::clock::Clock;
use ballast_raft_store::format::batch::Batch;
use ballast_raft_store::replica::{
    Changed, DiffChange, DiffCursor, Pin, ReadError, Resync, ResyncBase, ResyncError,
};
use ballast_raft_store::stream::StreamId;
use ballast_raft_store::types::Entry;
use futures_util::FutureExt;
use tokio::task::coop::unconstrained;

use crate::store::node::{Node, trim};
use crate::store::snapshots::{Expected, cut, delete, snapshot, words};
use crate::store::{blocks, write};
use crate::support::crash::Random;
use crate::support::pool::path;
use crate::support::run;

/// Three ranges of the map. Changes cluster around their borders, so that they overwrite each
/// other.
const BLOCKS: u64 = 640;
const SPOTS: [u64; 3] = [0, 240, 500];
const SNAPSHOTS_MAX: usize = 7;

struct Pair {
    random: Random,
    leader: Node,
    follower: Node,
    log: Vec<Entry>,
    expected: Expected,
    rots: bool,
}

/// The follower has crashed, or its transfer has broken.
struct Ended;

async fn node() -> Node {
    Node::new().await
}

impl Pair {
    async fn new(seed: u64, rots: bool) -> Self {
        let (leader, follower) = (node().await, node().await);
        let expected = Expected::over(vec![0; BLOCKS as usize]);
        Self { random: Random(seed), leader, follower, log: Vec::new(), expected, rots }
    }

    fn some_entry(&mut self) -> Entry {
        let index = self.log.len() as u64;
        let start = self.random.pick(&SPOTS) + self.random.below(30);
        let kept: Vec<u64> = self.expected.kept.iter().map(|id| id.0.as_u128() as u64).collect();
        match self.random.below(20) {
            0..3 if kept.len() < SNAPSHOTS_MAX => cut(index, index),
            3..5 if !kept.is_empty() => delete(index, self.random.pick(&kept)),
            5..8 => trim(index, start, 1 + self.random.below(20)),
            8 if self.random.below(3) == 0 => trim(index, start, 1 << 20),
            _ => write(index, start, blocks(1 + self.random.below(12) as u32, index + 1)),
        }
    }

    async fn leader_goes_on(&mut self, most: u64) {
        for _ in 0..self.random.below(most + 1) {
            let entry = self.some_entry();
            self.expected.note(&entry);
            self.leader.take(std::slice::from_ref(&entry)).await;
            self.log.push(entry);
            if self.random.below(6) == 0 {
                self.leader.pool.quiesce_maps().await.unwrap();
            }
        }
    }

    async fn follower_hears(&mut self, most: u64) {
        let next = self.follower.replica().last().map_or(0, |id| id.index as usize + 1);
        let end = self.log.len().min(next.saturating_add(most as usize));
        self.follower.take(&self.log[next..end]).await;
    }

    async fn merge(&self) {
        // Each damaged page that a merge meets loses the blocks that it mapped.
        while self.follower.pool.quiesce_maps().await.is_err() {}
    }

    /// Something that may happen to the follower at any time.
    async fn meanwhile(&mut self) {
        self.leader_goes_on(2).await;
        match self.random.below(12) {
            0..4 => self.merge().await,
            4 => self.follower.pool.checkpoint().await.unwrap(),
            5 => _ = self.follower.pool.clean().await,
            6 | 7 => {
                let most = self.random.below(6);
                self.follower_hears(most).await;
            }
            8 => self.check_snapshots().await,
            _ => {}
        }
    }

    async fn crash(&mut self) {
        let mut image = self.follower.env.image(&path());
        let mut pages = Vec::new();
        for at in image.written_blocks().collect::<Vec<_>>() {
            let batch = Batch::decode(&image.block(at).into()).ok();
            if let Some(batch) = batch.filter(|batch| batch.fields.stream == StreamId::Meta) {
                pages.extend((1..=u64::from(batch.fields.payload_blocks)).map(|nth| at + nth));
            }
        }
        if self.rots && !pages.is_empty() {
            let newest = &pages[pages.len().saturating_sub(8)..];
            image.rot(self.random.pick(newest), self.random.below(40) as usize);
        }
        self.follower = Node::on(image).await;
        self.check_snapshots().await;
        self.follower.apply().await;
    }

    /// Whatever the follower answers of a snapshot, even of a deleted one, must be right.
    async fn check_snapshots(&self) {
        for (&id, right) in &self.expected.ever {
            for start in SPOTS {
                let read =
                    words(self.follower.replica(), Some(id), BlockRange::new(start, 48)).await;
                match read {
                    Ok(read) => assert_eq!(read, right[start as usize..][..48], "{id} at {start}"),
                    Err(ReadError::NoSnapshot { .. } | ReadError::MapLost(_)) => {}
                    Err(error) => panic!("{error}"),
                }
            }
        }
        self.check_changes().await;
    }

    /// An older snapshot and the changes since it must give the newer, and so must all its data.
    async fn check_changes(&self) {
        let replica = self.follower.replica();
        let mut all = Vec::from_iter(replica.snapshots().into_iter().map(|(id, at)| (at, id)));
        all.sort_unstable();
        let olders = all.iter().copied().map(Some);
        for (older, &(_, snapshot)) in [None].into_iter().chain(olders).zip(&all) {
            let (right, since) = (&self.expected.ever[&snapshot], older.map(|older| older.0));
            let mut built =
                older.map_or(vec![0; right.len()], |older| self.expected.ever[&older.1].clone());
            let mut block = 0;
            while block < BLOCKS {
                let page = match (Changed { snapshot, since }).page(replica, block..BLOCKS).await {
                    Err(ReadError::NoSnapshot { .. } | ReadError::MapLost(_)) => return,
                    page => page.unwrap(),
                };
                for run in page.runs {
                    for at in run.blocks.map(|block| block as usize) {
                        built[at] = if run.is_data { right[at] } else { 0 };
                    }
                }
                block = page.end;
            }
            assert_eq!(&built, right, "{snapshot} since {since:?}");
        }
    }

    /// Pulls the changes since `since` of `blocks`. With `holes`, only the trims among them.
    async fn pull(
        &mut self,
        (pin, resync): (&Pin, &Resync),
        since: Sequence,
        blocks: std::ops::Range<u64>,
        holes: bool,
    ) -> Result<(), Ended> {
        let mut next = Some(DiffCursor::from(blocks.start));
        while let Some(from) = next.filter(|from| from.block < blocks.end) {
            let bytes = self.random.pick(&[1, 3, 20, 200]) * BLOCK_SIZE;
            let mut page = pin.replica().diff(pin, since, from, bytes).await.unwrap();
            next = page.cursor();
            page.records.retain(|record| !holes || record.change == DiffChange::Hole);
            match resync.put(page.records).await {
                Ok(()) => {}
                Err(ResyncError::Damaged(_) | ResyncError::Read(_)) if self.rots => {
                    return Err(Ended);
                }
                Err(error) => panic!("{error}"),
            }
            if since == Sequence(0) && !holes {
                resync.found(from.block..page.next.unwrap_or(u64::MAX));
            }
            self.meanwhile().await;
            if self.random.below(60) == 0 {
                return Err(Ended);
            }
        }
        Ok(())
    }

    async fn refill(&mut self) -> Result<(), Ended> {
        let Some(lost) = self.follower.replica().lost() else { return Ok(()) };
        let resync = self.follower.replica().resync(ResyncBase::Lost).await.unwrap();
        let pin = self.leader.replica().pin();
        resync.expect(pin.snapshots(), pin.hidden(), pin.sequence());
        for (blocks, _) in lost.runs() {
            self.pull((&pin, &resync), Sequence(0), blocks, false).await?;
        }
        Ok(())
    }

    async fn resync(&mut self) -> Result<(), Ended> {
        let (mut pin, mut state) = (self.leader.replica().pin(), self.leader.install_state());
        let replica = self.follower.replica().clone();
        let base = match self.random.below(5) {
            0 => ResyncBase::Empty,
            1 | 2 if !replica.is_partly_resynced() => ResyncBase::Applied,
            _ => ResyncBase::InPlace(pin.sequence()),
        };
        let resync = replica.resync(base).await.unwrap();
        resync.expect(pin.snapshots(), pin.hidden(), pin.sequence());
        if resync.is_in_place() {
            self.pull((&pin, &resync), resync.since(), 0..u64::MAX, true).await?;
        }
        // The first blocks come from one offer, and all the rest from a newer one.
        let border = self.random.pick(&[0, 0, 256, 512]);
        self.pull((&pin, &resync), resync.since(), 0..border, false).await?;
        if border > 0 {
            self.leader_goes_on(8).await;
            let first = pin.sequence();
            (pin, state) = (self.leader.replica().pin(), self.leader.install_state());
            resync.expect(pin.snapshots(), pin.hidden(), pin.sequence());
            self.pull((&pin, &resync), first, 0..border, false).await?;
        }
        self.pull((&pin, &resync), resync.since(), border..u64::MAX, false).await?;
        if replica.applied() >= Some(state.applied) {
            return Ok(());
        }
        let mut install = pin!(unconstrained(resync.install(state.clone())));
        let polls = if self.random.below(2) == 0 { self.random.below(12) } else { u64::MAX };
        for _ in 0..polls {
            if let Some(installed) = (&mut install).now_or_never() {
                installed.unwrap();
                self.follower.load(&state);
                return Ok(());
            }
            self.check_snapshots().await;
            if self.random.below(4) == 0 {
                self.follower.pool.checkpoint().await.unwrap();
            }
            self.follower.env.sleep(Duration::from_millis(1)).await;
        }
        self.crash().await;
        Ok(())
    }

    async fn round(&mut self) {
        self.leader_goes_on(25).await;
        let lost = self.follower.replica().lost().is_some();
        let outcome = match self.random.below(4) {
            _ if lost => self.refill().await,
            0 | 1 if !self.log.is_empty() => self.resync().await,
            _ => {
                let most = self.random.below(60);
                self.follower_hears(most).await;
                self.meanwhile().await;
                Ok(())
            }
        };
        if self.random.below(if outcome.is_err() { 2 } else { 5 }) == 0 {
            self.crash().await;
        }
        self.check_snapshots().await;
    }

    /// Both replicas show the head and every snapshot, and keep exactly the blocks that these need.
    async fn check_end(&mut self) {
        loop {
            self.follower_hears(u64::MAX).await;
            self.merge().await;
            // Reads every page, and so meets the damage that nothing else has.
            let _counted = self.follower.pool.count_live().await;
            if self.follower.replica().lost().is_none() {
                // Time for the collector.
                self.follower.env.sleep(Duration::from_secs(3)).await;
                break;
            }
            let _again = self.refill().await;
        }
        let (all, (head, history)) = (BlockRange::new(0, BLOCKS as u32), self.expected.needed());
        for node in [&self.leader, &self.follower] {
            let replica = node.replica();
            assert!(replica.snapshots().keys().eq(&self.expected.kept));
            assert_eq!(words(replica, None, all).await.unwrap(), self.expected.head);
            for id in &self.expected.kept {
                assert_eq!(words(replica, Some(*id), all).await.unwrap(), self.expected.ever[id]);
            }
            if !self.rots {
                node.pool.checkpoint().await.unwrap();
                let needed = head + history;
                assert_eq!(node.pool.count_live().await.unwrap(), Some((needed, needed)));
                assert_eq!(replica.history_bytes(), history * BLOCK_SIZE as u64);
            }
        }
        if !self.rots {
            assert_eq!(
                self.leader.replica().snapshot_bytes(),
                self.follower.replica().snapshot_bytes()
            );
        }
    }
}

fn histories(seeds: std::ops::Range<u64>, rots: bool) {
    // The long tier runs more seeds than these.
    let more = std::env::var("BALLAST_STORE_SEEDS").map_or(0, |more| more.parse().unwrap());
    for seed in seeds.start..seeds.end + more {
        println!("seed {seed}");
        run(async {
            let mut pair = Pair::new(seed, rots).await;
            for _ in 0..8 {
                pair.round().await;
            }
            pair.check_end().await;
        });
    }
}

#[test]
fn a_replica_that_was_away_gets_every_snapshot_and_keeps_nothing_else() {
    histories(1..21, false);
}

#[test]
fn a_map_that_rots_gets_its_snapshots_back() {
    histories(100_001..100_021, true);
}

#[test]
fn a_block_that_no_replica_can_read_travels_as_damaged() {
    run(async {
        let leader = node().await;
        let old = blocks(3, 1);
        leader.take(&[write(0, 10, old.clone()), cut(1, 1), write(2, 10, blocks(3, 2))]).await;
        leader.pool.checkpoint().await.unwrap();
        let mut image = leader.env.image(&path());
        image.rot(image.place_of(&old[BLOCK_SIZE..2 * BLOCK_SIZE]), 100);
        let (leader, follower) = (Node::on(image).await, node().await);

        let scrubbed = leader.replica().scrub(0, u64::MAX, Duration::ZERO).await.unwrap();
        let found: Vec<_> =
            scrubbed.damaged.iter().map(|damaged| (damaged.block, damaged.sequence.0)).collect();
        assert_eq!(found, [(11, 1)], "a scrub reads what only a snapshot shows");

        let (pin, since, bytes) = (leader.replica().pin(), Sequence(0), 1 << 20);
        let refused = leader.replica().diff(&pin, since, 0, bytes).await;
        assert_matches!(refused, Err(ReadError::Damaged { .. }));
        let page =
            leader.replica().diff_despite(&pin, since, 0.into(), bytes, &scrubbed.damaged).await;
        let resync = follower.replica().resync(ResyncBase::Applied).await.unwrap();
        resync.expect(pin.snapshots(), pin.hidden(), pin.sequence());
        resync.put(page.unwrap().records).await.unwrap();
        resync.install(leader.install_state()).await.unwrap();

        let follower = follower.crash().await;
        let read = async |block| {
            words(follower.replica(), Some(snapshot(1)), BlockRange::new(block, 1)).await
        };
        assert_eq!(
            (read(10).await.unwrap(), read(12).await.unwrap()),
            (vec![1 << 16], vec![(1 << 16) + 2])
        );
        assert_matches!(read(11).await, Err(ReadError::Damaged { blocks, .. }) if blocks == scrubbed.damaged);
        follower
            .replica()
            .repair(scrubbed.damaged[0], old.slice(BLOCK_SIZE..2 * BLOCK_SIZE))
            .await
            .unwrap();
        assert_eq!(read(11).await.unwrap(), [(1 << 16) + 1], "a copy that turns up repairs it");
    });
}
