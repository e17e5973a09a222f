//! A catalog: all backups of a series, and which packs each has. Pure.
//!
//! A backup is the packs that were added up to it and not yet dropped. For each block the newest of
//! them counts: that pack *shows* the block.

use std::ops::Range;

use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_block::{ClusterId, VolumeId};
use derive_more::Display;
use uuid::Uuid;

use crate::limits::HIDDEN_MS;
use crate::names::{Generation, ObjectId};

/// Who may add backups to a series.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Display)]
pub enum Owner {
    /// Whoever imports an image under its name.
    #[default]
    #[display("imported images")]
    Images,
    #[display("volume {_1} of cluster {_0}")]
    Volume(ClusterId, VolumeId),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backup {
    /// Counts the series' backups from 1.
    pub number: u32,
    /// The writer that finished it. Unlike the number, that is never given out again after a
    /// catalog is lost.
    pub finished_by: Generation,
    /// The time of its data, in milliseconds since 1970.
    pub time_ms: u64,
    /// Bytes of the volume.
    pub size: u64,
    /// Bytes of the packs that it added.
    pub uploaded: u64,
    /// Blocks that its source could not read. With any, it is *incomplete*.
    pub unreadable: u64,
    /// When it was deleted. It stays hidden for a day.
    pub deleted_ms: Option<u64>,
    /// `None` for an imported image.
    pub origin: Option<Origin>,
    /// A check has found that a backup which builds on it differed from its snapshot.
    pub is_doubted: bool,
}

/// What a cluster says of the volume that it backs up.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Origin {
    /// The job that made the backup.
    pub job: Uuid,
    /// The snapshot that it read.
    pub snapshot: Uuid,
    /// The type of its file system; empty for a raw device, and `None` if no use was declared.
    pub content: Option<String>,
    pub is_encrypted: bool,
    /// The schedule that deletes the backup in time; else empty.
    pub schedule: String,
    /// NAMESPACE/NAME of the volume's claim in Kubernetes; else empty.
    pub claim: String,
}

/// What writers have found of a backup so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Display)]
#[display(rename_all = "lowercase")]
pub enum State {
    /// Nothing speaks against it.
    Stored,
    /// It has a damaged pack, which may hold none of its blocks.
    Suspect,
    Doubted,
    Incomplete,
    Deleted,
}

/// A backup that is being made. It has the number after the newest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unfinished {
    /// The only job that may go on with it.
    pub job: Uuid,
    /// The number of the backup whose changes it copies; `None` if it copies everything.
    pub since: Option<u32>,
    /// All blocks below this one are done.
    pub position: u64,
    /// Blocks so far that its source could not read.
    pub unreadable: u64,
}

/// What a catalog knows of a pack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pack {
    pub id: ObjectId,
    pub first: u64,
    /// One past its last block.
    pub end: u64,
    /// Length of the object.
    pub bytes: u32,
    /// Length of the header and the index, with which it begins.
    pub head_bytes: u32,
    /// Its blocks of data.
    pub held: u32,
    /// The newest backup shows at most so many of them.
    pub shown: u32,
    /// The first backup that has it.
    pub added: u32,
    /// The first backup after that which does not.
    pub dropped: Option<u32>,
    /// The next backup drops it.
    pub is_damaged: bool,
}

/// What writers remember to decide which packs to drop. No reader needs it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Upkeep {
    /// When all packs were last listed.
    pub(crate) surveyed_ms: u64,
    /// Blocks that have changed since the packs' `shown` was counted.
    pub(crate) uncounted: u64,
    /// Blocks that backups may still copy to free half-empty packs.
    pub(crate) credit: u64,
    /// Blocks of data that the newest backup found changed.
    pub(crate) changed: u64,
    /// A catalog was lost, so its writer may yet delete packs that this one lists.
    pub(crate) is_distrusted: bool,
    pub(crate) checks: Option<Checks>,
    /// The label, the keys and the newest backup's packs are locked at least until then.
    pub(crate) locked_ms: u64,
}

/// Where the checks go on. Each has done what was due up to its time. Stored as declared.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Checks {
    #[prost(uint64, tag = "1")]
    pub(crate) packs_ms: u64,
    /// The next pack, by the backup that added it and its first block.
    #[prost(uint32, tag = "2")]
    pub(crate) pack_added: u32,
    #[prost(uint64, tag = "3")]
    pub(crate) pack_first: u64,
    #[prost(uint64, tag = "4")]
    pub(crate) blocks_ms: u64,
    #[prost(uint64, tag = "5")]
    pub(crate) block: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Catalog {
    pub owner: Owner,
    /// The name of the volume or image at the last backup.
    pub name: String,
    /// The number of the last backup that was finished, even if it is gone.
    pub last_number: u32,
    /// Oldest first.
    pub backups: Vec<Backup>,
    /// The one that is being made.
    pub unfinished: Option<Unfinished>,
    /// By the backup that added them, then by block.
    pub packs: Vec<Pack>,
    /// The owner has given the series up with its newest backup.
    pub(crate) is_final: bool,
    pub(crate) upkeep: Upkeep,
    /// It has fields that this version does not know, and would lose by writing it anew.
    pub(crate) needs_newer_writer: bool,
}

impl Backup {
    /// Its size in blocks. Zeroes fill up the last one.
    pub fn blocks(&self) -> u64 {
        self.size.div_ceil(BLOCK_SIZE_U64)
    }
}

impl Pack {
    /// Whether the backup with this number has it.
    pub fn is_in(&self, backup: u32) -> bool {
        self.added <= backup && self.dropped.is_none_or(|dropped| backup < dropped)
    }

    /// From its first block to its last.
    pub fn span(&self) -> Range<u64> {
        self.first..self.end
    }
}

impl Catalog {
    pub fn packs_of(&self, backup: u32) -> impl Iterator<Item = &Pack> {
        self.packs.iter().filter(move |pack| pack.is_in(backup))
    }

    /// The backups with their states, oldest first.
    pub fn states(&self) -> impl DoubleEndedIterator<Item = (&Backup, State)> {
        let damaged = Vec::from_iter(self.packs.iter().filter(|pack| pack.is_damaged));
        self.backups.iter().map(move |backup| {
            let state = match backup {
                Backup { deleted_ms: Some(_), .. } => State::Deleted,
                Backup { is_doubted: true, .. } => State::Doubted,
                Backup { unreadable: 1.., .. } => State::Incomplete,
                _ if damaged.iter().any(|pack| pack.is_in(backup.number)) => State::Suspect,
                _ => State::Stored,
            };
            (backup, state)
        })
    }

    /// The newest backup, if it is whole and its owner has given the series up with it.
    pub fn final_backup(&self) -> Option<&Backup> {
        let newest = self.states().next_back().filter(|_| self.is_final);
        newest.filter(|(_, state)| *state == State::Stored).map(|(backup, _)| backup)
    }

    /// Some packs of a backup, and the newer ones that may hide their blocks. A merge of these
    /// tells what the wanted ones show, without reading all indexes.
    pub(crate) fn packs_over(&self, backup: u32, is_wanted: impl Fn(&Pack) -> bool) -> Vec<&Pack> {
        let wanted = || self.packs_of(backup).filter(|pack| is_wanted(pack));
        let Some(oldest) = wanted().next().map(|pack| pack.added) else { return Vec::new() };
        let mut spans: Vec<Range<u64>> = wanted().map(Pack::span).collect();
        spans.sort_unstable_by_key(|span| span.start);
        spans.dedup_by(|later, earlier| {
            let touches = later.start <= earlier.end;
            earlier.end = if touches { earlier.end.max(later.end) } else { earlier.end };
            touches
        });
        let overlaps = |pack: &Pack| {
            let span = spans.get(spans.partition_point(|span| span.end <= pack.first));
            span.is_some_and(|span| span.start < pack.end)
        };
        self.packs_of(backup).filter(|pack| pack.added >= oldest && overlaps(pack)).collect()
    }

    /// The number of the unfinished backup, or of the next to begin.
    pub(crate) fn next_number(&self) -> u32 {
        self.last_number + 1
    }

    /// Forgets the unfinished backup and undoes its drops. Returns its packs.
    pub(crate) fn discard_unfinished(&mut self) -> Vec<ObjectId> {
        let number = self.next_number();
        self.unfinished = None;
        for pack in self.packs.iter_mut().filter(|pack| pack.dropped == Some(number)) {
            pack.dropped = None;
        }
        self.packs.extract_if(.., |pack| pack.added == number).map(|pack| pack.id).collect()
    }

    /// Forgets the backups that have been deleted for a day. Returns the packs that none has now.
    ///
    /// The next backup builds on the newest, so that one goes only with all others.
    pub(crate) fn purge(&mut self, now_ms: u64) -> Vec<ObjectId> {
        let has_expired = |backup: &Backup| {
            backup.deleted_ms.is_some_and(|at| now_ms.saturating_sub(at) >= HIDDEN_MS)
        };
        let newest = self.backups.last().map(|backup| backup.number);
        let keeps_newest = self.unfinished.is_some() || !self.backups.iter().all(has_expired);
        self.backups.retain(|backup| {
            !has_expired(backup) || (keeps_newest && Some(backup.number) == newest)
        });
        let mut numbers: Vec<u32> = self.backups.iter().map(|backup| backup.number).collect();
        numbers.extend(self.unfinished.as_ref().map(|_| self.next_number()));
        let is_unused = |pack: &mut Pack| {
            let first = numbers.get(numbers.partition_point(|number| *number < pack.added));
            !first.is_some_and(|number| pack.is_in(*number))
        };
        self.packs.extract_if(.., is_unused).map(|pack| pack.id).collect()
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_pack_takes_the_memory_that_its_limit_counts_on() {
        assert_eq!(size_of::<super::Pack>(), 64);
    }
}
