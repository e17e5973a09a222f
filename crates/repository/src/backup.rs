//! Makes a backup: one pass over the volume that copies what the newest backup does not have right.
//!
//! That is what the source says has changed since some backup, what later backups have added, what
//! lies beyond the newest one's size, what it could not read, and what the dropped packs show.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use ballast_block::BLOCK_SIZE;
use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_block::limits::VOLUME_BYTES_MAX;
use uuid::Uuid;

use crate::catalog::{Backup, Catalog, Origin, Pack, Unfinished};
use crate::error::{Damage, Error};
use crate::limits::{BACKUPS_MAX, COMMIT_EVERY_MS, NAME_BYTES_MAX, PACKS_MAX, Shape};
use crate::merge::{Found, Merge};
use crate::names::{Generation, ObjectId};
use crate::pack::{Built, Kind, PackBuilder};
use crate::reader::Piece;
use crate::store::Pending;
use crate::writer::Writer;
use crate::{drops, lock};

#[derive(Clone, Debug)]
pub struct Request {
    /// The same for every attempt at the same contents, and for nothing else.
    pub job: Uuid,
    /// Of the volume or image.
    pub name: String,
    /// The time of the contents, in milliseconds since 1970.
    pub time_ms: u64,
    /// In bytes.
    pub size: u64,
    /// Who finished the backup since which the source knows the changes. Without one that the
    /// catalog has, everything is copied.
    pub since: Option<Generation>,
    pub shape: Shape,
    /// What the catalog is to say of its volume.
    pub origin: Option<Origin>,
}

/// The changes from some block on, up to `end`.
#[derive(Clone, Debug, Default)]
pub struct Changes {
    /// Ascending. They may have blocks that are the same, and lack none that differs.
    pub runs: VecDeque<Range<u64>>,
    /// Above the block that was asked for.
    pub end: u64,
}

impl Changes {
    /// Whether a run has that block, and up to where that is the same. No later call may name a
    /// lower block.
    pub fn at(&mut self, block: u64) -> (bool, u64) {
        while self.runs.pop_front_if(|run| run.end <= block).is_some() {}
        match self.runs.front() {
            Some(run) if run.start <= block => (true, run.end),
            next => (false, next.map_or(self.end, |run| run.start)),
        }
    }
}

/// Contents that do not change. No call names a block below one that an earlier call began at, and
/// changes are asked for only from the end of the last ones on.
#[allow(async_fn_in_trait, reason = "a backup runs on one thread")]
pub trait Source {
    /// How many blocks it wants to hear of before they are read. With any, changes are asked for
    /// ahead of the reads.
    const AHEAD: u64 = 0;

    /// Tells it that these blocks will be read, after those that it was told of before.
    fn expect(&mut self, _blocks: Range<u64>) {}

    /// The next changes since [`Request::since`].
    async fn changes(&mut self, from: u64) -> Result<Changes, Error>;

    /// The first piece of these blocks.
    async fn read(&mut self, blocks: Range<u64>) -> Result<Piece, Error>;
}

/// Adds a backup to the writer's catalog, or goes on with this job's. It counts once
/// [`Writer::finish`] has succeeded.
pub async fn back_up(
    writer: &mut Writer,
    request: &Request,
    source: &mut impl Source,
) -> Result<Backup, Error> {
    let Unfinished { since, position, .. } = begin(writer, request).await?;
    // What a failed attempt has left may fill the store, and a new series has no name yet.
    if writer.has_garbage() || writer.catalog.backups.is_empty() {
        writer.commit().await?;
    }
    let mut wanted = Wanted::new(writer, since);
    let mut upload = Upload::new(writer, request.shape);
    let rest = position..request.size.div_ceil(BLOCK_SIZE_U64);
    let mut plan = Plan { steps: VecDeque::new(), to_read: 0, rest };
    while let Some((Range { start: mut block, end }, reason)) =
        plan.next(&mut wanted, source).await?
    {
        while block < end && reason != Reason::None {
            let piece = source.read(block..end).await?;
            assert!((1..=end - block).contains(&piece.blocks()), "the source gave another range");
            upload.add(block, &piece, reason).await?;
            block += piece.blocks();
            upload.commit_if_due(block).await?;
        }
        upload.commit_if_due(end).await?;
    }
    upload.flush().await?;
    writer.mark_damaged(&wanted.damaged);
    let mut backup = end(writer, request);
    drops::recount(writer, &backup).await?;
    let added = writer.catalog.packs.iter().rev().take_while(|pack| pack.added == backup.number);
    backup.uploaded = added.map(|pack| u64::from(pack.bytes)).sum();
    backup.data = Some(drops::data(&writer.catalog));
    writer.catalog.backups.push(backup.clone());
    lock::renew(writer).await?;
    Ok(backup)
}

async fn begin(writer: &mut Writer, request: &Request) -> Result<Unfinished, Error> {
    if !(1..=NAME_BYTES_MAX).contains(&request.name.len()) {
        return Err(Error::NameInvalid);
    }
    if request.size > VOLUME_BYTES_MAX {
        return Err(Error::TooLarge(request.size));
    }
    writer.catalog.name.clone_from(&request.name);
    lock::allow_for_new_packs(writer);
    if writer.is_survey_due() {
        writer.survey().await?;
    }
    let catalog = &writer.catalog;
    let base = catalog.backups.iter().find(|backup| Some(backup.finished_by) == request.since);
    let since = base.filter(|_| !catalog.upkeep.is_distrusted).map(|backup| backup.number);
    let next = catalog.next_number();
    let is_sound = !catalog.packs.iter().any(|pack| pack.is_damaged && pack.is_in(next));
    match &catalog.unfinished {
        Some(begun) if (begun.job, begun.since) == (request.job, since) && is_sound => {
            return Ok(begun.clone());
        }
        _ => writer.discard_unfinished(),
    }
    let unfinished = Unfinished { job: request.job, since, position: 0, unreadable: 0 };
    writer.catalog.unfinished = Some(unfinished.clone());
    if writer.catalog.backups.len() >= BACKUPS_MAX {
        writer.purge();
    }
    match (since, writer.catalog.backups.last().cloned()) {
        _ if writer.catalog.backups.len() >= BACKUPS_MAX => return Err(Error::TooManyBackups),
        (Some(_), Some(newest)) => {
            let elapsed_ms = request.time_ms.saturating_sub(newest.time_ms);
            drops::choose(&mut writer.catalog, elapsed_ms, request.shape);
            // What a smaller size cuts off leaves packs empty, as a trim does.
            let cut_off = newest.size.saturating_sub(request.size) / BLOCK_SIZE_U64;
            let uncounted = &mut writer.catalog.upkeep.uncounted;
            *uncounted = uncounted.saturating_add(cut_off);
        }
        _ => {
            for pack in &mut writer.catalog.packs {
                pack.dropped.get_or_insert(next);
            }
            writer.catalog.upkeep.uncounted = 0;
        }
    }
    writer.catalog.upkeep.changed = 0;
    Ok(unfinished)
}

/// The backup's record, without what is known only after the recount.
fn end(writer: &mut Writer, request: &Request) -> Backup {
    let catalog = &mut writer.catalog;
    let number = catalog.next_number();
    let backup = Backup {
        number,
        finished_by: writer.generation,
        time_ms: request.time_ms,
        size: request.size,
        uploaded: 0,
        unreadable: catalog.unfinished.take().expect("it was begun").unreadable,
        deleted_ms: None,
        origin: request.origin.clone(),
        is_doubted: false,
        data: None,
    };
    (catalog.last_number, catalog.upkeep.is_distrusted, catalog.is_final) = (number, false, false);
    backup
}

/// Why blocks are copied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reason {
    None,
    /// The source says so.
    Changed,
    /// The newest backup may lack them, or have others.
    Unknown,
    /// They lie beyond the newest backup, or there is none to build on.
    New,
    /// This pack has them right, and is dropped.
    Dropped(Pack),
}

/// The next blocks with their reasons, as far ahead as the source wants to know them.
struct Plan {
    steps: VecDeque<(Range<u64>, Reason)>,
    /// How many of their blocks are to be read.
    to_read: u64,
    rest: Range<u64>,
}

impl Plan {
    async fn next<S: Source>(
        &mut self,
        wanted: &mut Wanted,
        source: &mut S,
    ) -> Result<Option<(Range<u64>, Reason)>, Error> {
        while !self.rest.is_empty()
            && (self.steps.is_empty() || self.to_read.max(self.steps.len() as u64 / 2) < S::AHEAD)
        {
            let (end, reason) = wanted.at(self.rest.start, source).await?;
            let blocks = self.rest.start..end.min(self.rest.end);
            if reason != Reason::None {
                self.to_read += blocks.end - blocks.start;
                source.expect(blocks.clone());
            }
            self.rest.start = blocks.end;
            self.steps.push_back((blocks, reason));
        }
        let step = self.steps.pop_front();
        if let Some((blocks, _)) = step.as_ref().filter(|(_, reason)| *reason != Reason::None) {
            self.to_read -= blocks.end - blocks.start;
        }
        Ok(step)
    }
}

/// Which blocks a backup copies.
struct Wanted {
    /// Everything from this block on.
    known: u64,
    since: u32,
    changes: Changes,
    merge: Merge,
    /// Packs that turned out to have no index.
    damaged: BTreeMap<ObjectId, Damage>,
}

impl Wanted {
    fn new(writer: &Writer, since: Option<u32>) -> Self {
        let newest = writer.catalog.backups.last().zip(since);
        let packs = newest.map(|(backup, since)| packs_to_consult(&writer.catalog, backup, since));
        Self {
            known: newest.map_or(0, |(backup, _)| backup.blocks()),
            since: since.unwrap_or(0),
            changes: Changes::default(),
            merge: Merge::new(&writer.repository, writer.series, packs.unwrap_or_default()),
            damaged: BTreeMap::new(),
        }
    }

    /// The reason for this block, and up to where it is the same.
    async fn at(&mut self, block: u64, source: &mut impl Source) -> Result<(u64, Reason), Error> {
        if block >= self.known {
            return Ok((u64::MAX, Reason::New));
        }
        if block >= self.changes.end {
            self.changes = source.changes(block).await?;
            assert!(self.changes.end > block, "the source's changes do not advance");
        }
        let (is_changed, same) = self.changes.at(block);
        let end = same.min(self.changes.end).min(self.known);
        if is_changed {
            return Ok((end, Reason::Changed));
        }
        let shown = self.merge.at(block).await?;
        let reason = match shown.by {
            Some((pack, Found::NoIndex(damage))) => {
                self.damaged.insert(pack.id, damage);
                Reason::Unknown
            }
            Some((_, Found::Unreadable)) => Reason::Unknown,
            Some((pack, _)) if pack.added > self.since || pack.is_damaged => Reason::Unknown,
            Some((pack, _)) if pack.dropped.is_some() => Reason::Dropped(pack),
            _ => Reason::None,
        };
        Ok((end.min(shown.end), reason))
    }
}

/// The newest backup's packs that may show a block to copy, and the newer ones that may hide it.
/// Usually there are none, and no index is read.
fn packs_to_consult<'a>(catalog: &'a Catalog, newest: &Backup, since: u32) -> Vec<&'a Pack> {
    // Each backup tries all unreadable blocks again, so only the newest one's packs show any.
    catalog.packs_over(newest.number, |pack| {
        pack.added > since
            || pack.dropped.is_some()
            || (pack.added == newest.number && newest.unreadable > 0)
    })
}

/// Fills packs, and puts one while it fills the next.
struct Upload<'a> {
    writer: &'a mut Writer,
    shape: Shape,
    filling: Option<PackBuilder>,
    /// With its unreadable blocks.
    on_its_way: Option<(Pack, u64, Pending<()>)>,
    committed_ms: u64,
}

impl<'a> Upload<'a> {
    fn new(writer: &'a mut Writer, shape: Shape) -> Self {
        let committed_ms = writer.repository.system.now_ms();
        Self { writer, shape, filling: None, on_its_way: None, committed_ms }
    }

    async fn add(&mut self, first: u64, piece: &Piece, reason: Reason) -> Result<(), Error> {
        if matches!(reason, Reason::Changed | Reason::Unknown) {
            let upkeep = &mut self.writer.catalog.upkeep;
            upkeep.uncounted = upkeep.uncounted.saturating_add(piece.blocks());
            upkeep.changed += if matches!(piece, Piece::Data(_)) { piece.blocks() } else { 0 };
        }
        let blocks = first..first + piece.blocks();
        match (piece, reason) {
            (Piece::Data(bytes), _) => {
                for (block, bytes) in blocks.zip(bytes.as_chunks::<BLOCK_SIZE>().0) {
                    self.with_room().await?.add_block(block, bytes);
                }
            }
            (Piece::Hole(_), _) => self.with_room().await?.add_run(blocks, Kind::Hole),
            // That pack may be the last copy of these blocks, so it stays.
            (Piece::Lost(..), Reason::Dropped(pack)) => {
                let packs = &mut self.writer.catalog.packs;
                let at = packs.binary_search_by_key(&(pack.added, pack.first), |listed| {
                    (listed.added, listed.first)
                });
                packs[at.expect("it is the catalog's")].dropped = None;
            }
            (Piece::Lost(..), _) => self.with_room().await?.add_run(blocks, Kind::Unreadable),
        }
        Ok(())
    }

    async fn with_room(&mut self) -> Result<&mut PackBuilder, Error> {
        if self.filling.as_ref().is_some_and(PackBuilder::is_full) {
            self.put().await?;
        }
        Ok(self.filling.get_or_insert_with(|| {
            let id = self.writer.name_pack();
            PackBuilder::new(&self.writer.repository, self.writer.series, id, self.shape)
        }))
    }

    /// Begins to put the pack that is being filled, once the one before it is stored.
    async fn put(&mut self) -> Result<(), Error> {
        let Some(builder) = self.filling.take() else { return Ok(()) };
        let Built { pack, parts, unreadable } = builder.finish(self.writer.catalog.next_number());
        self.await_put().await?;
        if self.writer.catalog.packs.len() >= PACKS_MAX {
            return Err(Error::TooManyPacks);
        }
        let pending = self.writer.repository.store.put(&self.writer.series.pack(pack.id), parts);
        self.on_its_way = Some((pack, unreadable, pending));
        Ok(())
    }

    /// The catalog lists a pack only once the store has it.
    async fn await_put(&mut self) -> Result<(), Error> {
        let Some((pack, unreadable, pending)) = self.on_its_way.take() else { return Ok(()) };
        pending.await?;
        self.unfinished().position = pack.end;
        self.unfinished().unreadable += unreadable;
        self.writer.catalog.packs.push(pack);
        Ok(())
    }

    fn unfinished(&mut self) -> &mut Unfinished {
        self.writer.catalog.unfinished.as_mut().expect("it was begun")
    }

    /// All blocks below `position` have been added, or need no copy.
    async fn commit_if_due(&mut self, position: u64) -> Result<(), Error> {
        if self.writer.repository.system.now_ms().abs_diff(self.committed_ms) < COMMIT_EVERY_MS {
            return Ok(());
        }
        // A pack is cut short only if none has filled up since the last commit.
        if self.on_its_way.is_some() {
            self.await_put().await?;
        } else {
            self.flush().await?;
            self.unfinished().position = position;
        }
        self.writer.commit().await?;
        self.committed_ms = self.writer.repository.system.now_ms();
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), Error> {
        self.put().await?;
        self.await_put().await
    }
}
