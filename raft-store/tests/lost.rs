//! Damaged pages of an extent map: only reads of the blocks they mapped are refused, and a peer
//! restores those blocks while the log keeps advancing.

mod ends;
pub mod last_copy;
mod leaks;
mod search;
mod shelved;

use std::assert_matches;
use std::time::Duration;

use crate::store::node::trim;
use crate::store::{self, Machine, append, blocks, read, write};
use crate::support::crash::Random;
use crate::support::pool::path;
use crate::support::{Image, MemoryEnv, run};
use ballast_block::{BLOCK_SIZE, ReplicaId, Sequence};
use ballast_env::clock::Clock;
use ballast_raft_store::format::batch::Batch;
use ballast_raft_store::pool::Pool;
use ballast_raft_store::replica::{Health, ReadError, ResyncBase, ResyncError};
use ballast_raft_store::stream::StreamId;
use ballast_raft_store::types::Entry;
use openraft::storage::{RaftLogReader, RaftLogStorage};

/// Spans three map pages, all in one leaf.
const BLOCKS: u64 = 700;

const SEEDS: u64 = 60;

struct Node {
    env: MemoryEnv,
    pool: Pool,
    machine: Machine,
}

impl Node {
    async fn fresh() -> Self {
        let env = MemoryEnv::default();
        store::format(&env, &path()).await;
        let (pool, _) = store::open(&env, &path()).await.unwrap();
        let replica = pool.create_replica(store::descriptor(1)).await.unwrap();
        Self { env, pool: pool.clone(), machine: Machine::new(pool, replica) }
    }

    async fn open(image: Image) -> Self {
        let env = MemoryEnv::with_image(&path(), image);
        let (pool, _) = store::open(&env, &path()).await.unwrap();
        let replica = pool.replica(ReplicaId(1)).unwrap();
        let node = Self { env, pool: pool.clone(), machine: Machine::new(pool, replica) };
        node.apply().await;
        node
    }

    /// Merges all changes. Each damaged page that the merge hits loses the blocks it mapped.
    async fn merge(&self) {
        while self.pool.quiesce_maps().await.is_err() {}
    }

    async fn take(&self, entries: Vec<Entry>) {
        append(&self.machine.replica, entries).await.unwrap();
        self.apply().await;
    }

    async fn apply(&self) {
        let from = self.machine.replica.applied().map_or(0, |id| id.index + 1);
        for entry in self.machine.replica.log().try_get_log_entries(from..).await.unwrap() {
            self.machine.replica.ready_to_apply(&entry).await.unwrap();
            self.machine.apply_one(entry);
        }
    }
}

/// An intact replica, and one with a damaged disk that follows it some entries behind.
struct Pair {
    random: Random,
    whole: Node,
    damaged: Node,
    behind: Vec<Entry>,
    index: u64,
}

impl Pair {
    /// The intact replica applies new entries; the damaged one receives some of its backlog.
    async fn go_on(&mut self, most: u64) {
        for _ in 0..self.random.below(most + 1) {
            let start = self.random.below(BLOCKS - 40);
            let entry = match self.random.below(3) {
                0 => trim(self.index, start, 1 + self.random.below(BLOCKS - start)),
                _ => write(self.index, start, blocks(1 + self.random.below(40) as u32, self.index)),
            };
            self.index += 1;
            self.whole.take(vec![entry.clone()]).await;
            self.behind.push(entry);
        }
        let heard = self.random.below(self.behind.len() as u64 + 1) as usize;
        let heard = self.behind.drain(..heard).collect();
        self.damaged.take(heard).await;
        if self.random.below(4) == 0 {
            self.damaged.merge().await;
        }
        if self.random.below(4) == 0 {
            self.damaged.pool.checkpoint().await.unwrap();
        }
    }

    /// Kills the damaged replica and restarts it with up to `rotten` corrupt map pages.
    async fn crash(&mut self, rotten: u64) {
        let mut image = self.damaged.env.image(&path());
        let mut pages = Vec::new();
        for at in image.written_blocks().collect::<Vec<_>>() {
            let Ok(batch) = Batch::decode(&image.block(at).into()) else { continue };
            if batch.fields.stream == StreamId::Meta {
                pages.extend((1..=u64::from(batch.fields.payload_blocks)).map(|nth| at + nth));
            }
        }
        for _ in 0..rotten.min(pages.len() as u64) {
            let at = self.random.pick(&pages);
            image.rot(at, self.random.below(60) as usize);
        }
        self.damaged = Node::open(image).await;
    }

    /// Checks that the damaged replica returns no wrong data. Returns how many blocks it refuses.
    async fn compare(&self) -> u64 {
        let mut refused = 0;
        let (whole, damaged) = (&self.whole.machine, &self.damaged.machine);
        for block in 0..BLOCKS {
            match read(&damaged.replica, block, 1).await {
                Ok(bytes) if self.behind.is_empty() => {
                    let right = read(&whole.replica, block, 1).await.unwrap();
                    assert!(bytes == right, "block {block}");
                }
                Ok(_) => {}
                Err(ReadError::MapLost(_) | ReadError::PartlyResynced(_)) => refused += 1,
                Err(error) => panic!("{error}"),
            }
        }
        refused
    }

    /// Pulls the lost blocks, or some of them, from one pin of the intact replica.
    async fn refill(&mut self) {
        let replica = self.damaged.machine.replica.clone();
        let resync = replica.resync(ResyncBase::Lost).await.unwrap();
        self.go_on(3).await;
        let pin = self.whole.machine.replica.pin();
        resync.expect(pin.snapshots(), pin.hidden(), pin.sequence());
        while let Some((lost, _)) = replica.lost().and_then(|lost| lost.runs().next()) {
            let (since, bytes) = (Sequence(0), BLOCK_SIZE * 100);
            let page = self.whole.machine.replica.diff(&pin, since, lost.start, bytes).await;
            let page = page.unwrap();
            self.go_on(3).await;
            if let Err(error) = resync.put(page.records).await {
                assert_matches!(error, ResyncError::Read(ReadError::MapLost(_)));
                // The resync hit another damaged page.
                return;
            }
            if !resync.found(lost.start..page.next.unwrap_or(u64::MAX)) {
                return;
            }
            match self.random.below(12) {
                0 => return,
                1 => return self.crash(0).await,
                2 => return self.crash(2).await,
                _ => {}
            }
        }
    }
}

impl Pair {
    /// Checks that the pool frees all leaked blocks by itself, although nothing is written.
    async fn collect(&mut self, seed: u64) {
        self.damaged.merge().await;
        self.damaged.env.sleep(Duration::from_secs(5)).await;
        self.damaged.pool.checkpoint().await.unwrap();
        let right = self.whole.pool.count_live().await.unwrap();
        assert_eq!(self.damaged.pool.count_live().await.unwrap(), right, "seed {seed}");
        assert!(right.is_some() && !self.damaged.pool.may_have_leaks(), "seed {seed}");
    }
}

async fn story(seed: u64, seen: &mut [u64; 3]) {
    let (whole, damaged) = (Node::fresh().await, Node::fresh().await);

    let mut pair = Pair { random: Random(seed), whole, damaged, behind: Vec::new(), index: 0 };
    for _ in 0..10 {
        pair.go_on(6).await;
    }
    if seed.is_multiple_of(2) {
        pair.damaged.merge().await;
    }
    pair.damaged.pool.checkpoint().await.unwrap();
    pair.crash(3).await;
    let heard = std::mem::take(&mut pair.behind);
    pair.damaged.take(heard).await;
    pair.damaged.merge().await;
    let refused = pair.compare().await;
    let lost = pair.damaged.machine.replica.lost();
    assert!(lost.is_some() || refused == 0, "seed {seed}");
    seen[match lost {
        None => 0,
        Some(lost) if lost.count() > 1 << 20 => 1,
        Some(_) => 2,
    }] += 1;
    while pair.damaged.machine.replica.lost().is_some() {
        pair.refill().await;
        pair.damaged.merge().await;
        pair.compare().await;
    }
    let heard = std::mem::take(&mut pair.behind);
    pair.damaged.take(heard).await;
    pair.collect(seed).await;
    assert_eq!(pair.compare().await, 0, "seed {seed}");
    assert_eq!(pair.damaged.machine.replica.health(), Health::Good, "seed {seed}");
    pair.damaged.pool.checkpoint().await.unwrap();
    pair.crash(0).await;
    assert_eq!(pair.compare().await, 0, "seed {seed}");
}

#[test]
fn lost_blocks_are_restored_while_the_log_advances() {
    let mut seen = [0; 3];
    for seed in 0..SEEDS {
        run(story(seed, &mut seen));
    }
    assert!(seen.iter().all(|count| *count > 3), "{seen:?}");
}

/// A pool with more than a segment of payload that only a lost map referred to.
async fn without_map() -> Image {
    let node = Node::fresh().await;
    for index in 0..20 {
        node.take(vec![write(index, index * 35, blocks(35, index))]).await;
    }
    node.merge().await;
    node.pool.checkpoint().await.unwrap();
    let applied = node.machine.replica.applied().unwrap();
    node.machine.replica.log().purge(applied).await.unwrap();
    node.pool.checkpoint().await.unwrap();
    let mut image = node.env.image(&path());
    for at in image.written_blocks().collect::<Vec<_>>() {
        let Ok(batch) = Batch::decode(&image.block(at).into()) else { continue };
        if batch.fields.stream == StreamId::Meta {
            (1..=u64::from(batch.fields.payload_blocks)).for_each(|nth| image.rot(at + nth, 0));
        }
    }
    image
}

fn first_header_with_payload(image: &Image) -> u64 {
    let has_payload = |at: &u64| {
        let batch = Batch::decode(&image.block(*at).into());
        batch.is_ok_and(|batch| {
            batch.fields.stream == StreamId::Hot && batch.fields.payload_blocks > 0
        })
    };
    image.written_blocks().find(has_payload).unwrap()
}
