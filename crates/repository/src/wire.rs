//! A catalog as frames of protobuf: a head, then the backups and the packs. Decoding checks all
//! that readers and writers rely on.

use ballast_block::limits::VOLUME_BYTES_MAX;
use ballast_block::{ClusterId, VolumeId};
use prost::Message;
use uuid::Uuid;

use crate::catalog::{Backup, Catalog, Checks, Origin, Owner, Pack, Unfinished, Upkeep};
use crate::error::Problem;
use crate::limits::{
    BACKUPS_MAX, BLOCKS_MAX, NAME_BYTES_MAX, PACK_BLOCKS_MAX, PACKS_MAX, PACKS_PER_FRAME,
};
use crate::names::Generation;
use crate::sealed::{HEADER_BYTES, SEALED_BYTES_MAX};

/// Which fields this version knows. A version that adds one raises this, and in each catalog that
/// has the field, the level that writers need, and if readers can't do without it, theirs.
const LEVEL: u32 = 2;

/// Backups in one frame of a catalog, which leaves 2 KiB for each record.
const BACKUPS_PER_FRAME: usize = 500;

#[derive(Clone, PartialEq, Message)]
struct HeadV1 {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(bytes = "vec", tag = "2")]
    cluster: Vec<u8>,
    #[prost(bytes = "vec", tag = "3")]
    volume: Vec<u8>,
    #[prost(uint32, tag = "4")]
    last_number: u32,
    #[prost(uint32, tag = "5")]
    backups: u32,
    #[prost(message, optional, tag = "6")]
    unfinished: Option<UnfinishedV1>,
    #[prost(uint32, tag = "7")]
    packs: u32,
    #[prost(bool, tag = "8")]
    is_repeated: bool,
    #[prost(uint64, tag = "9")]
    surveyed_ms: u64,
    #[prost(uint64, tag = "10")]
    uncounted: u64,
    #[prost(uint64, tag = "11")]
    credit: u64,
    #[prost(uint64, tag = "12")]
    changed: u64,
    #[prost(bool, tag = "13")]
    is_distrusted: bool,
    #[prost(uint32, tag = "14")]
    reader_level: u32,
    #[prost(uint32, tag = "15")]
    writer_level: u32,
    #[prost(message, optional, tag = "16")]
    checks: Option<Checks>,
    #[prost(bool, tag = "17")]
    is_final: bool,
    /// It needs no level: a writer that loses it only makes the next one renew all locks.
    #[prost(uint64, tag = "20")]
    locked_ms: u64,
}

#[derive(Clone, PartialEq, Message)]
struct BackupV1 {
    #[prost(uint32, tag = "1")]
    number: u32,
    #[prost(uint32, tag = "2")]
    generation: u32,
    #[prost(fixed64, tag = "3")]
    generation_id: u64,
    #[prost(uint64, tag = "4")]
    time_ms: u64,
    #[prost(uint64, tag = "5")]
    size: u64,
    #[prost(uint64, tag = "6")]
    uploaded: u64,
    #[prost(uint64, tag = "7")]
    unreadable: u64,
    #[prost(uint64, optional, tag = "8")]
    deleted_ms: Option<u64>,
    #[prost(message, optional, tag = "9")]
    origin: Option<OriginV1>,
    #[prost(bool, tag = "10")]
    is_doubted: bool,
    /// It needs no level: without it, a restore's space is checked only while the restore runs.
    #[prost(uint64, optional, tag = "11")]
    data: Option<u64>,
}

#[derive(Clone, PartialEq, Message)]
struct OriginV1 {
    #[prost(bytes = "vec", tag = "1")]
    job: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    snapshot: Vec<u8>,
    #[prost(string, optional, tag = "3")]
    content: Option<String>,
    #[prost(bool, tag = "4")]
    is_encrypted: bool,
    #[prost(string, tag = "5")]
    schedule: String,
    #[prost(string, tag = "6")]
    claim: String,
}

#[derive(Clone, PartialEq, Message)]
struct UnfinishedV1 {
    #[prost(bytes = "vec", tag = "1")]
    job: Vec<u8>,
    #[prost(uint32, optional, tag = "2")]
    since: Option<u32>,
    #[prost(uint64, tag = "3")]
    position: u64,
    #[prost(uint64, tag = "4")]
    unreadable: u64,
}

#[derive(Clone, PartialEq, Message)]
struct RecordsV1 {
    #[prost(message, repeated, tag = "1")]
    backups: Vec<BackupV1>,
    #[prost(message, repeated, tag = "2")]
    packs: Vec<PackV1>,
}

#[derive(Clone, PartialEq, Message)]
struct PackV1 {
    #[prost(uint32, tag = "1")]
    generation: u32,
    #[prost(fixed64, tag = "2")]
    generation_id: u64,
    #[prost(uint32, tag = "3")]
    number: u32,
    #[prost(uint64, tag = "4")]
    first: u64,
    #[prost(uint64, tag = "5")]
    span: u64,
    #[prost(uint32, tag = "6")]
    bytes: u32,
    #[prost(uint32, tag = "7")]
    head_bytes: u32,
    #[prost(uint32, tag = "8")]
    held: u32,
    #[prost(uint32, tag = "9")]
    shown: u32,
    #[prost(uint32, tag = "10")]
    added: u32,
    #[prost(uint32, optional, tag = "11")]
    dropped: Option<u32>,
    #[prost(bool, tag = "12")]
    is_damaged: bool,
    /// It needs no level: without it, the pack still counts as damaged.
    #[prost(bool, tag = "13")]
    is_archived: bool,
}

impl Catalog {
    /// Its frames before they are sealed. `is_repeated` says that the writer's next catalog will
    /// have the same contents.
    pub fn encode(&self, is_repeated: bool) -> impl Iterator<Item = Vec<u8>> {
        let (cluster, volume) = match self.owner {
            Owner::Images => Default::default(),
            Owner::Volume(cluster, volume) => (cluster.as_bytes().into(), volume.as_bytes().into()),
        };
        let Upkeep { surveyed_ms, uncounted, credit, changed, is_distrusted, checks, locked_ms } =
            self.upkeep;
        let has_doubt = self.backups.iter().any(|backup| backup.is_doubted);
        let has_origin = self.backups.iter().any(|backup| backup.origin.is_some());
        let reader_level = if self.lacks_last() { 2 } else { has_doubt.into() };
        let head = HeadV1 {
            name: self.name.clone(),
            cluster,
            volume,
            last_number: self.last_number,
            backups: self.backups.len() as u32,
            unfinished: self.unfinished.as_ref().map(UnfinishedV1::of),
            packs: self.packs.len() as u32,
            is_repeated,
            surveyed_ms,
            uncounted,
            credit,
            changed,
            is_distrusted,
            reader_level,
            writer_level: reader_level.max((has_origin || checks.is_some()).into()),
            checks,
            is_final: self.is_final,
            locked_ms,
        };
        let backups = self.backups.chunks(BACKUPS_PER_FRAME).map(|chunk| RecordsV1 {
            backups: chunk.iter().map(BackupV1::of).collect(),
            packs: Vec::new(),
        });
        let packs = self.packs.chunks(PACKS_PER_FRAME).map(|chunk| encode_packs(chunk.iter()));
        [head.encode_to_vec()]
            .into_iter()
            .chain(backups.map(|frame| frame.encode_to_vec()))
            .chain(packs)
    }

    pub fn decode(
        mut frames: impl Iterator<Item = Result<Vec<u8>, Problem>>,
    ) -> Result<(Self, bool), Problem> {
        let head: HeadV1 = message(&frames.next().ok_or(Problem::Truncated)??)?;
        if head.reader_level > LEVEL {
            return Err(Problem::Newer);
        }
        let (backups, packs) = (head.backups as usize, head.packs as usize);
        require(backups <= BACKUPS_MAX && packs <= PACKS_MAX, "it has too many records")?;
        let (is_repeated, mut catalog) = (head.is_repeated, head.into_catalog()?);
        while (catalog.backups.len(), catalog.packs.len()) != (backups, packs) {
            let frame: RecordsV1 = message(&frames.next().ok_or(Problem::Truncated)??)?;
            for backup in frame.backups {
                catalog.backups.push(backup.into_backup()?);
            }
            for pack in frame.packs {
                catalog.packs.push(pack.into_pack()?);
            }
            let fits = catalog.backups.len() <= backups && catalog.packs.len() <= packs;
            require(fits, "it has more records than its head says")?;
        }
        if frames.next().is_some() {
            return Err(Problem::TooLong);
        }
        catalog.check_order()?;
        Ok((catalog, is_repeated))
    }

    fn check_order(&self) -> Result<(), Problem> {
        let backups = &self.backups;
        require(backups.is_sorted_by(|a, b| a.number < b.number), "its backups are out of order")?;
        let may_lack_last = self.upkeep.is_distrusted;
        let is_newest = backups.last().is_none_or(|Backup { number, .. }| {
            *number == self.last_number || (*number < self.last_number && may_lack_last)
        });
        require(is_newest && self.last_number < u32::MAX, "its newest backup is not the last")?;
        let in_order = self.packs.is_sorted_by(|a, b| (a.added, a.end) <= (b.added, b.first));
        require(in_order, "its packs are out of order")?;
        let highest = self.last_number + u32::from(self.unfinished.is_some());
        let is_known = |pack: &Pack| pack.dropped.unwrap_or(pack.added) <= highest;
        require(self.packs.iter().all(is_known), "a pack names a backup that was not begun")
    }
}

pub(crate) fn encode_packs<'a>(packs: impl Iterator<Item = &'a Pack>) -> Vec<u8> {
    RecordsV1 { backups: Vec::new(), packs: packs.map(PackV1::of).collect() }.encode_to_vec()
}

pub(crate) fn decode_packs(frame: &[u8]) -> Result<Vec<Pack>, Problem> {
    message::<RecordsV1>(frame)?.packs.into_iter().map(PackV1::into_pack).collect()
}

fn require(holds: bool, otherwise: &'static str) -> Result<(), Problem> {
    holds.ok_or(Problem::Invalid(otherwise))
}

fn message<M: Message + Default>(frame: &[u8]) -> Result<M, Problem> {
    M::decode(frame).map_err(|_| Problem::Invalid("a frame is not protobuf"))
}

fn uuid(bytes: &[u8]) -> Result<Uuid, Problem> {
    Uuid::from_slice(bytes).map_err(|_| Problem::Invalid("an id does not have 16 bytes"))
}

impl HeadV1 {
    fn into_catalog(self) -> Result<Catalog, Problem> {
        let Self { surveyed_ms, uncounted, credit, changed, is_distrusted, locked_ms, .. } = self;
        require(self.name.len() <= NAME_BYTES_MAX, "its name is too long")?;
        let checks = self.checks;
        let owner = match self.cluster.is_empty() {
            true => Owner::Images,
            false => Owner::Volume(ClusterId(uuid(&self.cluster)?), VolumeId(uuid(&self.volume)?)),
        };
        Ok(Catalog {
            owner,
            name: self.name,
            last_number: self.last_number,
            backups: Vec::new(),
            unfinished: self.unfinished.as_ref().map(UnfinishedV1::to_unfinished).transpose()?,
            packs: Vec::new(),
            is_final: self.is_final,
            upkeep: Upkeep {
                surveyed_ms,
                uncounted,
                credit,
                changed,
                is_distrusted,
                checks,
                locked_ms,
            },
            needs_newer_writer: self.writer_level > LEVEL,
        })
    }
}

impl BackupV1 {
    fn of(backup: &Backup) -> Self {
        let Backup { number, finished_by, time_ms, size, uploaded, unreadable, .. } = *backup;
        Self {
            number,
            generation: finished_by.number,
            generation_id: finished_by.id,
            time_ms,
            size,
            uploaded,
            unreadable,
            deleted_ms: backup.deleted_ms,
            origin: backup.origin.clone().map(OriginV1::of),
            is_doubted: backup.is_doubted,
            data: backup.data,
        }
    }

    fn into_backup(self) -> Result<Backup, Problem> {
        let Self { number, time_ms, size, uploaded, unreadable, deleted_ms, is_doubted, .. } = self;
        require(size <= VOLUME_BYTES_MAX && unreadable <= BLOCKS_MAX, "a backup is too large")?;
        Ok(Backup {
            number,
            finished_by: Generation { number: self.generation, id: self.generation_id },
            time_ms,
            size,
            uploaded,
            unreadable,
            deleted_ms,
            origin: self.origin.map(OriginV1::into_origin).transpose()?,
            is_doubted,
            data: self.data,
        })
    }
}

impl OriginV1 {
    fn of(Origin { job, snapshot, content, is_encrypted, schedule, claim }: Origin) -> Self {
        Self { job: job.into(), snapshot: snapshot.into(), content, is_encrypted, schedule, claim }
    }

    fn into_origin(self) -> Result<Origin, Problem> {
        let Self { job, snapshot, content, is_encrypted, schedule, claim } = self;
        let longest = schedule.len().max(claim.len()).max(content.as_ref().map_or(0, String::len));
        require(longest <= NAME_BYTES_MAX, "a backup has a name that is too long")?;
        Ok(Origin {
            job: uuid(&job)?,
            snapshot: uuid(&snapshot)?,
            content,
            is_encrypted,
            schedule,
            claim,
        })
    }
}

impl UnfinishedV1 {
    fn of(unfinished: &Unfinished) -> Self {
        let Unfinished { job, since, position, unreadable } = *unfinished;
        Self { job: job.into(), since, position, unreadable }
    }

    fn to_unfinished(&self) -> Result<Unfinished, Problem> {
        let Self { since, position, unreadable, .. } = *self;
        require(position.max(unreadable) <= BLOCKS_MAX, "a backup is too large")?;
        Ok(Unfinished { job: uuid(&self.job)?, since, position, unreadable })
    }
}

impl PackV1 {
    fn of(pack: &Pack) -> Self {
        let Pack { id, first, end, bytes, head_bytes, held, shown, added, dropped, .. } = *pack;
        Self {
            generation: id.generation().number,
            generation_id: id.generation().id,
            number: id.number(),
            first,
            span: end - first,
            bytes,
            head_bytes,
            held,
            shown,
            added,
            dropped,
            is_damaged: pack.is_damaged,
            is_archived: pack.is_archived,
        }
    }

    fn into_pack(self) -> Result<Pack, Problem> {
        let Self { first, bytes, head_bytes, held, shown, added, dropped, is_damaged, .. } = self;
        let end = first.saturating_add(self.span);
        require(first < end && end <= BLOCKS_MAX, "a pack lies outside every volume")?;
        let head_fits = head_bytes <= bytes.min((HEADER_BYTES + SEALED_BYTES_MAX) as u32);
        require(head_fits && head_bytes as usize > HEADER_BYTES, "a pack's index does not fit")?;
        require(shown <= held && held <= PACK_BLOCKS_MAX, "a pack has too many blocks")?;
        require(
            dropped.is_none_or(|dropped| dropped > added),
            "a pack is dropped before it is added",
        )?;
        let id = Generation { number: self.generation, id: self.generation_id }.object(self.number);
        Ok(Pack {
            id,
            first,
            end,
            bytes,
            head_bytes,
            held,
            shown,
            added,
            dropped,
            is_damaged,
            is_archived: self.is_archived,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_catalog_says_whether_an_older_version_may_read_or_write_it() {
        let decode = |reader_level, writer_level| {
            let head = HeadV1 { reader_level, writer_level, ..HeadV1::default() }.encode_to_vec();
            Catalog::decode([Ok(head)].into_iter()).map(|(catalog, _)| catalog.needs_newer_writer)
        };
        assert_eq!(
            [decode(LEVEL, LEVEL), decode(0, LEVEL + 1), decode(LEVEL + 1, LEVEL + 1)],
            [Ok(false), Ok(true), Err(Problem::Newer)]
        );
    }
}
