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

/// The time of deletion that makes the next writer free a backup.
pub(crate) const DELETED_AT_ONCE: u64 = 0;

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
    /// At most so many of its blocks are data. `None` if an older version has written the catalog.
    pub(crate) data: Option<u64>,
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
    /// The schedule that deletes the backup in time; else empty. While another cluster owns the
    /// series, `@` and the id of the schedule's cluster follow.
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
    /// It has an archived pack, and no damaged one.
    Archived,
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
    /// The pack cannot be read, so the next backup drops it.
    pub is_damaged: bool,
    /// The reason is the pack's storage class.
    pub is_archived: bool,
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
    /// The next backup copies everything: its base was deleted or is doubted, or a catalog was lost
    /// whose writer may yet delete packs that this catalog lists.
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

    /// When a deleted backup may be freed.
    fn expires_ms(&self) -> Option<u64> {
        Some(self.deleted_ms?.saturating_add(HIDDEN_MS))
    }
}

impl Origin {
    /// Whether a schedule of another cluster than the series' owner has made the backup.
    pub fn is_foreign(&self) -> bool {
        self.schedule.contains('@')
    }

    /// Keeps the schedules of cluster `to` from taking the backups of cluster `from` for their own,
    /// and gives them back the backups that they made during an earlier ownership.
    pub(crate) fn hand_over(&mut self, from: ClusterId, to: ClusterId) {
        if !self.schedule.is_empty() && !self.is_foreign() {
            self.schedule = format!("{}@{from}", self.schedule);
        }
        if let Some(name) = self.schedule.strip_suffix(&format!("@{to}")) {
            self.schedule = name.to_owned();
        }
    }
}

/// The space of deleted backups that is not free yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Deferred {
    /// Bytes that writers free once the backups can no longer be undeleted.
    pub bytes: u64,
    /// Milliseconds until the first and the last of those backups expire; `None` without bytes.
    pub after_ms: Option<(u64, u64)>,
    /// Further bytes that stay until the next backup has been built on the deleted newest one.
    pub base_bytes: u64,
}

impl Pack {
    /// Whether any of the backups has the pack. Their numbers are in ascending order.
    fn is_in_any(&self, backups: &[u32]) -> bool {
        let first = backups.get(backups.partition_point(|number| *number < self.added));
        first.is_some_and(|number| self.is_in(*number))
    }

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
    pub fn packs_of(&self, backup: u32) -> impl Iterator<Item = &Pack> + Clone {
        self.packs.iter().filter(move |pack| pack.is_in(backup))
    }

    /// The backups with their states, oldest first.
    pub fn states(&self) -> impl DoubleEndedIterator<Item = (&Backup, State)> {
        let damaged = Vec::from_iter(self.packs.iter().filter(|pack| pack.is_damaged));
        self.backups.iter().map(move |backup| {
            let own = damaged.iter().filter(|pack| pack.is_in(backup.number));
            let state = match backup {
                Backup { deleted_ms: Some(_), .. } => State::Deleted,
                Backup { is_doubted: true, .. } => State::Doubted,
                Backup { unreadable: 1.., .. } => State::Incomplete,
                _ => match own.map(|pack| pack.is_archived).min() {
                    Some(false) => State::Suspect,
                    Some(true) => State::Archived,
                    None => State::Stored,
                },
            };
            (backup, state)
        })
    }

    /// At most so many bytes of data are written to restore a backup, or to update a volume that
    /// equals the earlier backup `since`. `None` if the catalog cannot tell closely enough.
    pub fn bytes_to_write(&self, backup: &Backup, since: Option<u32>) -> Option<u64> {
        let is_last = backup.number == self.last_number;
        let count = |since: u32| -> u64 {
            let packs = self.packs_of(backup.number).filter(|pack| pack.added > since);
            packs.map(|pack| u64::from(if is_last { pack.shown } else { pack.held })).sum()
        };
        let all = backup.data.or_else(|| is_last.then(|| count(0)));
        let blocks = all.into_iter().chain(since.map(count)).min()?;
        Some(blocks.min(backup.blocks()) * BLOCK_SIZE_U64)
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
    pub(crate) fn discard_unfinished(&mut self) -> Vec<Pack> {
        let number = self.next_number();
        self.unfinished = None;
        for pack in self.packs.iter_mut().filter(|pack| pack.dropped == Some(number)) {
            pack.dropped = None;
        }
        self.packs.extract_if(.., |pack| pack.added == number).collect()
    }

    /// The numbers of the backups that stay at that time, with that of the unfinished one.
    ///
    /// With `keeps_base`, the newest backup outlasts its day of being hidden, because the next
    /// backup would otherwise copy everything.
    fn staying(&self, now_ms: u64, keeps_base: bool) -> Vec<u32> {
        let has_expired = |backup: &Backup| backup.expires_ms().is_some_and(|at| at <= now_ms);
        let is_wanted = keeps_base && !self.backups.iter().all(has_expired);
        let is_base = |backup: &Backup| {
            let is_wanted = is_wanted && backup.deleted_ms != Some(DELETED_AT_ONCE);
            backup.number == self.last_number && (is_wanted || self.unfinished.is_some())
        };
        let staying = self.backups.iter().filter(|backup| !has_expired(backup) || is_base(backup));
        let unfinished = self.unfinished.as_ref().map(|_| self.next_number());
        staying.map(|backup| backup.number).chain(unfinished).collect()
    }

    /// Forgets the deleted backups that have expired. Returns the packs that no backup has now.
    pub(crate) fn purge(&mut self, now_ms: u64, keeps_base: bool) -> Vec<Pack> {
        let staying = self.staying(now_ms, keeps_base);
        self.backups.retain(|backup| staying.binary_search(&backup.number).is_ok());
        if self.lacks_last() {
            (self.upkeep.is_distrusted, self.is_final) = (true, false);
        }
        self.packs.extract_if(.., |pack| !pack.is_in_any(&staying)).collect()
    }

    /// Whether the last backup that was made is gone, and older ones are left.
    pub(crate) fn lacks_last(&self) -> bool {
        self.backups.last().is_some_and(|backup| backup.number != self.last_number)
    }

    /// What later writers will free, after [`Self::purge`] with the same arguments.
    pub(crate) fn deferred(&self, now_ms: u64, keeps_base: bool) -> Deferred {
        let bytes_without = |staying: &[u32]| -> u64 {
            let unused = self.packs.iter().filter(|pack| !pack.is_in_any(staying));
            unused.map(|pack| u64::from(pack.bytes)).sum()
        };
        let staying = self.staying(u64::MAX, keeps_base);
        let bytes = bytes_without(&staying);
        let going = self.backups.iter().filter(|one| staying.binary_search(&one.number).is_err());
        let after_ms = going.filter_map(Backup::expires_ms).map(|at| at.saturating_sub(now_ms));
        // A base that has expired goes only with the last of the others.
        let first_ms = after_ms.clone().filter(|ms| *ms > 0).min();
        Deferred {
            bytes,
            after_ms: first_ms.zip(after_ms.max()).filter(|_| bytes > 0),
            base_bytes: bytes_without(&self.staying(u64::MAX, false)) - bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_pack_takes_the_memory_that_its_limit_counts_on() {
        assert_eq!(size_of::<super::Pack>(), 64);
    }
}
