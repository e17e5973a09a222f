//! A volume as a cluster would have it, its snapshots as sources, and the check of a restore.

use std::collections::BTreeSet;
use std::ops::Range;
use std::rc::Rc;

use ballast_block::BLOCK_SIZE;
use ballast_repository::{
    Backup, Catalog, Changes, Claim, Error, Generation, Loss, Piece, Reader, Repository, Request,
    SeriesId, Shape, Source, System, Terms, Writer, back_up,
};
use rand::RngExt;
use rand::rngs::SmallRng;
use uuid::Uuid;

use crate::world::{World, now};

pub const SERIES: SeriesId = SeriesId(Uuid::from_u128(7));
pub const SMALL: Shape = Shape { pack_blocks: 8, frame_blocks: 3, depth: 6 };

#[derive(Clone, Default)]
pub struct Volume {
    /// What each block holds, 0 for zeroes, and the sequence of its last change.
    pub blocks: Vec<(u32, u32)>,
    pub unreadable: BTreeSet<u64>,
    sequence: u32,
    /// The last backup that was reported, and its sequence.
    pub last: Option<(Generation, u32)>,
}

#[derive(Clone)]
pub struct Snapshot {
    pub volume: Rc<Volume>,
    pub request: Request,
    /// Blocks of data that were read from it.
    pub read: u64,
}

fn contents(tag: u32) -> [u8; BLOCK_SIZE] {
    let mut bytes = [0; BLOCK_SIZE];
    bytes[BLOCK_SIZE - 4..].copy_from_slice(&tag.to_le_bytes());
    bytes
}

impl Volume {
    /// Every block has data.
    pub fn full(blocks: usize) -> Self {
        let mut volume = Self::default();
        volume.resize(blocks);
        volume.write(0..blocks);
        volume
    }

    pub fn resize(&mut self, blocks: usize) {
        self.sequence += 1;
        self.blocks.resize(blocks, (0, self.sequence));
    }

    pub fn write(&mut self, blocks: Range<usize>) {
        for block in blocks {
            self.sequence += 1;
            self.blocks[block] = (self.sequence, self.sequence);
            self.unreadable.remove(&(block as u64));
        }
    }

    pub fn trim(&mut self, blocks: Range<usize>) {
        self.sequence += 1;
        self.blocks[blocks].fill((0, self.sequence));
    }

    pub fn change_at_random(&mut self, random: &mut SmallRng) {
        for _ in 0..random.random_range(0..6) {
            let start = random.random_range(0..self.blocks.len());
            let end = self.blocks.len().min(start + random.random_range(1..10));
            match random.random_range(0..20) {
                0..10 => self.write(start..start + 1),
                10..13 => self.write(start..end),
                13..16 => self.trim(start..end),
                16 => self.resize(random.random_range(20..70)),
                17 => drop(self.unreadable.insert(start as u64)),
                _ => self.unreadable.clear(),
            }
        }
    }

    pub fn snapshot(&self, world: &World, shape: Shape) -> Snapshot {
        world.pass(1);
        let request = Request {
            origin: None,
            job: Uuid::from_u128(world.now_ms().into()),
            name: "db".to_owned(),
            time_ms: world.now_ms(),
            size: (self.blocks.len() * BLOCK_SIZE) as u64,
            since: self.last.map(|(generation, _)| generation),
            shape,
        };
        Snapshot { volume: Rc::new(self.clone()), request, read: 0 }
    }

    pub fn report(&mut self, snapshot: &Snapshot, backup: &Backup) {
        self.last = Some((backup.finished_by, snapshot.volume.sequence));
    }

    /// Takes a snapshot, backs it up, and reports that.
    pub fn back_up(&mut self, world: &World, repository: &Repository) -> (Snapshot, Backup) {
        let mut snapshot = self.snapshot(world, SMALL);
        let backup = now(snapshot.back_up(repository, Terms::default())).unwrap();
        self.report(&snapshot, &backup);
        (snapshot, backup)
    }
}

impl Snapshot {
    pub async fn back_up(
        &mut self,
        repository: &Repository,
        terms: Terms,
    ) -> Result<Backup, Error> {
        let mut writer = Claim::put(repository, SERIES, terms).await?.open().await?;
        let backup = back_up(&mut writer, &self.request.clone(), self).await?;
        writer.finish().await?;
        Ok(backup)
    }

    /// Panics at a wrong block. Returns those that are lost.
    pub fn compare(&self, repository: &Repository, catalog: &Catalog, backup: &Backup) -> Vec<u64> {
        assert_eq!(backup.size, self.request.size);
        let mut reader = Reader::new(repository, SERIES, catalog, backup.number);
        let (mut block, mut lost) = (0, Vec::new());
        while block < backup.blocks() {
            let piece = now(reader.read(block..backup.blocks())).unwrap();
            for (at, block) in (block..block + piece.blocks()).enumerate() {
                let tag = self.volume.blocks[block as usize].0;
                let is_right = match &piece {
                    Piece::Data(bytes) => bytes[at * BLOCK_SIZE..][..BLOCK_SIZE] == contents(tag),
                    Piece::Hole(_) => tag == 0,
                    Piece::Lost(_, loss) => {
                        lost.push(block);
                        let could_not = self.volume.unreadable.contains(&block);
                        matches!(loss, Loss::Damaged(_)) || (*loss == Loss::Unreadable && could_not)
                    }
                };
                assert!(is_right, "block {block} of backup {} is wrong", backup.number);
            }
            block += piece.blocks();
        }
        lost
    }

    /// The blocks that its backup lacks, by the newest catalog.
    pub fn lost(&self, repository: &Repository) -> Vec<u64> {
        let catalog = catalog(repository);
        let backup = catalog.backups.iter().rfind(|backup| backup.time_ms == self.request.time_ms);
        self.compare(repository, &catalog, backup.expect("it is listed"))
    }
}

impl Source for Snapshot {
    async fn changes(&mut self, from: u64) -> Result<Changes, Error> {
        let (_, since) = self.volume.last.expect("changes are asked for only since a backup");
        let end = (self.volume.blocks.len() as u64).min(from + 17);
        let changed = (from..end).filter(|block| self.volume.blocks[*block as usize].1 > since);
        Ok(Changes { runs: changed.map(|block| block..block + 1).collect(), end })
    }

    async fn read(&mut self, blocks: Range<u64>) -> Result<Piece, Error> {
        if self.volume.unreadable.contains(&blocks.start) {
            return Ok(Piece::Lost(1, Loss::Unreadable));
        }
        let readable = blocks.take(5).take_while(|block| !self.volume.unreadable.contains(block));
        let tags: Vec<u32> = readable.map(|block| self.volume.blocks[block as usize].0).collect();
        self.read += tags.iter().filter(|tag| **tag != 0).count() as u64;
        Ok(match tags.iter().all(|tag| *tag == 0) {
            true => Piece::Hole(tags.len() as u64),
            false => {
                Piece::Data(tags.into_iter().map(contents).collect::<Vec<_>>().concat().into())
            }
        })
    }
}

pub fn catalog(repository: &Repository) -> Catalog {
    now(repository.newest_catalog(SERIES)).unwrap().catalog
}

pub fn writer(repository: &Repository, terms: Terms) -> Result<Writer, Error> {
    now(async { Claim::put(repository, SERIES, terms).await?.open().await })
}

/// Commits a change.
pub fn change(repository: &Repository, change: impl FnOnce(&mut Writer)) {
    let mut writer = writer(repository, Terms::default()).unwrap();
    change(&mut writer);
    assert_eq!(now(writer.finish()).unwrap().not_freed, None);
}
