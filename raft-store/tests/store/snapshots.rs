//! Entries that cut and delete snapshots, and what the head and the snapshots of a volume must then
//! show.

use std::collections::{BTreeMap, BTreeSet};

use ballast_block::{BLOCK_SIZE, BlockRange, SnapshotId};
use ballast_raft_store::entry::{Body, Command};
use ballast_raft_store::replica::{ReadContent, ReadError, Replica, SnapshotChange};
use ballast_raft_store::types::{Entry, EntryPayload};

use super::entry;

pub fn snapshot(number: u64) -> SnapshotId {
    SnapshotId(uuid::Uuid::from_u128(number.into()))
}

fn control(index: u64, text: String) -> Entry {
    entry(index, EntryPayload::Normal(Command::control(text.into())))
}

pub fn cut(index: u64, number: u64) -> Entry {
    control(index, format!("cut {number}"))
}

pub fn delete(index: u64, number: u64) -> Entry {
    control(index, format!("delete {number}"))
}

/// What a control entry of [`cut`] or [`delete`] does.
pub fn change_of(control: &[u8]) -> Option<SnapshotChange> {
    let (verb, number) = std::str::from_utf8(control).ok()?.split_once(' ')?;
    let ids = vec![snapshot(number.parse().ok()?)];
    match verb {
        "cut" => Some(SnapshotChange { cut: ids, ..SnapshotChange::default() }),
        "delete" => Some(SnapshotChange { delete: ids, ..SnapshotChange::default() }),
        _ => None,
    }
}

/// The first word of each block, which tells the write that made it; 0 for a hole.
pub type Words = Vec<u64>;

/// Reads the head or a snapshot.
pub async fn words(
    replica: &Replica,
    snapshot: Option<SnapshotId>,
    range: BlockRange,
) -> Result<Words, ReadError> {
    let parts = match snapshot {
        None => replica.read(range).await?,
        Some(id) => replica.read_snapshot(id, range).await?,
    };
    let mut words = Words::new();
    for part in parts {
        match part.content {
            ReadContent::Hole => words.resize(words.len() + part.count as usize, 0),
            ReadContent::Data(bytes) => words.extend(bytes.chunks(BLOCK_SIZE).map(first_word)),
        }
    }
    Ok(words)
}

fn first_word(block: &[u8]) -> u64 {
    u64::from_le_bytes(block[..8].try_into().unwrap())
}

/// A volume as full copies. Every write must have a stamp of its own, and none may be 0.
#[derive(Clone)]
pub struct Expected {
    pub head: Words,
    /// Every snapshot that was ever cut.
    pub ever: BTreeMap<SnapshotId, Words>,
    pub kept: BTreeSet<SnapshotId>,
}

impl Expected {
    pub fn over(head: Words) -> Self {
        Self { head, ever: BTreeMap::new(), kept: BTreeSet::new() }
    }

    pub fn note(&mut self, entry: &Entry) {
        let EntryPayload::Normal(command) = &entry.payload else { return };
        match &command.body {
            Body::Write {
                targets: ballast_raft_store::entry::Targets::One(range),
                data: ballast_raft_store::entry::WriteData::Memory(bytes),
                ..
            } => {
                let blocks = self.head[range.start as usize..].iter_mut();
                blocks
                    .zip(bytes.chunks(BLOCK_SIZE))
                    .for_each(|(word, new)| *word = first_word(new));
            }
            Body::Write { .. } => panic!("not one write with its data"),
            Body::Trim { start, count } => {
                let end = (start + count).min(self.head.len() as u64);
                self.head[*start as usize..end as usize].fill(0);
            }
            Body::Control(bytes) => {
                let change = change_of(bytes).unwrap();
                self.ever.extend(change.cut.iter().map(|id| (*id, self.head.clone())));
                self.kept.extend(change.cut);
                self.kept.retain(|id| !change.delete.contains(id));
            }
        }
    }

    /// The blocks that the head needs, and those that only snapshots need.
    pub fn needed(&self) -> (u64, u64) {
        let shown = self.kept.iter().map(|id| &self.ever[id]).chain([&self.head]);
        let all: BTreeSet<u64> = shown.flatten().copied().filter(|word| *word != 0).collect();
        let head = self.head.iter().filter(|word| **word != 0).count();
        (head as u64, (all.len() - head) as u64)
    }
}
