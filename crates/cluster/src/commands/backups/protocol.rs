//! What a worker asks of a node, and the answers. Protobuf; fields are only ever added.
//!
//! A worker opens every connection, and needs no port. Each call may be repeated, at any node.

use std::ops::Range;

use ballast_block::changed::{ChangedPage, ChangedRun};
use ballast_block::checksum::crc32;
use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_block::{ClusterId, SnapshotId, VolumeId};
use bytes::Bytes;
use prost::{Enumeration, Message};

use super::jobs::{Finish, Report};
use crate::model::{AsId, BackupId, Found, Gap, Id, Job, Keep, SnapshotContent};
use crate::stored::{Record, Stored, stored_as};

#[derive(Clone, Debug, PartialEq, Stored)]
pub enum Call {
    /// Tells the cluster of a repository.
    #[stored(1, message)]
    Register(Register),
    /// Waits for a job, or takes one.
    #[stored(2, message)]
    Offer(Offer),
    /// Says that the job goes on. The answer comes through the cluster's log.
    #[stored(3, message)]
    Report(Report),
    #[stored(4, message)]
    Finish(Finish),
    /// Asks for a page of the snapshot's changes.
    #[stored(5, message)]
    Changes(Changes),
    #[stored(6, message)]
    Read(Read),
    #[stored(7, message)]
    Write(Write),
    /// Waits for the questions that users put to this node.
    #[stored(8, message)]
    Listen(Listen),
    /// Answers one, at that node.
    #[stored(9, message)]
    Tell(Listing),
    /// Asks how fast the job may read its snapshot without slowing hosts.
    #[stored(10, message)]
    AskRate(AskRate),
}

impl Call {
    pub fn into_bytes(self) -> Bytes {
        self.store().encode_to_vec().into()
    }

    /// `None` if it is malformed, or of a newer version.
    pub fn from_bytes(bytes: Bytes) -> Option<Self> {
        Self::load(Message::decode(bytes).ok()?).ok()
    }

    /// The job whose blocks it is about.
    pub fn job(&self) -> Option<u64> {
        match self {
            Self::Changes(Changes { job, .. })
            | Self::Read(Read { job, .. })
            | Self::Write(Write { job, .. })
            | Self::AskRate(AskRate { job, .. })
            | Self::Finish(Finish { job, .. }) => Some(*job),
            _ => None,
        }
    }
}

/// Has the field that its call asks for.
#[derive(Clone, Debug, Default, PartialEq, Stored)]
pub struct Answer {
    /// The job has ended, or is another worker's.
    #[stored(1, bool)]
    pub is_over: bool,
    /// The repository is known; a job is due.
    #[stored(2, bool)]
    pub yes: bool,
    #[stored(3, message)]
    pub assignment: Option<Box<Assignment>>,
    /// Absent if the volume does not know its changes since the last backup.
    #[stored(4, message)]
    pub changes: Option<Page>,
    #[stored(5, message)]
    pub blocks: Option<Blocks>,
    #[stored(6, message)]
    pub questions: Vec<Question>,
    /// Bytes a second; absent for any rate.
    #[stored(7, uint64)]
    pub rate: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Stored)]
pub struct Register {
    #[stored(1, string)]
    pub name: String,
    /// Without one, it only asks whether the name is known.
    #[stored(2, message)]
    pub id: Option<Id>,
}

#[derive(Clone, Debug, Default, PartialEq, Stored)]
pub struct Offer {
    #[stored(1, string)]
    pub worker: String,
    #[stored(2, string)]
    pub repositories: Vec<String>,
    /// Only a call that does not wait takes a job: one that waits may outlive its worker.
    #[stored(3, bool)]
    pub takes: bool,
    /// Those of the repositories that it may not change.
    #[stored(4, string)]
    pub read_only: Vec<String>,
}

/// A job, with all that its worker needs to know.
#[derive(Clone, Debug, PartialEq, Stored)]
pub struct Assignment {
    /// It has its holder.
    #[stored(1, message)]
    pub job: Job,
    #[stored(2, message)]
    pub repository: Id,
    #[stored(3, message, with = AsId)]
    pub cluster: ClusterId,
    /// The volume's last backup in the series. The catalog must be at least as new.
    #[stored(4, message)]
    pub last: Option<BackupId>,
    /// Of the job's snapshot.
    #[stored(5, message)]
    pub cut: Option<Cut>,
    /// What the job's schedule keeps, by the days of `zone`.
    #[stored(6, message)]
    pub keep: Option<Keep>,
    #[stored(7, string)]
    pub zone: String,
    /// The backups that are being restored, which it keeps too.
    #[stored(8, message)]
    pub in_use: Vec<BackupId>,
    /// See [`super::Series::takes_over`].
    #[stored(9, bool)]
    pub takes_over: bool,
    /// How long ago the job was asked for.
    #[stored(10, uint64)]
    pub age_ms: u64,
    /// See [`super::orphans`].
    #[stored(11, bool)]
    pub is_orphan: bool,
    /// What the last job has found in an orphan.
    #[stored(12, message)]
    pub found: Found,
    /// The times of backups that don't count for `keep`, because their groups lack another.
    #[stored(30, message)]
    pub gaps: Vec<Gap>,
    /// The series of the schedule's other volumes, if it cuts them as one group.
    #[stored(31, message)]
    pub others: Vec<Id>,
}

#[derive(Clone, Debug, Default, PartialEq, Stored)]
pub struct Cut {
    #[stored(1, uint64)]
    pub size_bytes: u64,
    #[stored(2, uint64)]
    pub time_ms: u64,
    #[stored(3, message, optional)]
    pub content: SnapshotContent,
    #[stored(4, bool)]
    pub is_encrypted: bool,
    /// NAMESPACE/NAME of the volume's claim; else empty.
    #[stored(5, string)]
    pub claim: String,
}

#[derive(Clone, Debug, Default, PartialEq, Stored)]
pub struct Changes {
    #[stored(1, uint64)]
    pub job: u64,
    #[stored(2, uint64)]
    pub epoch: u64,
    #[stored(3, uint64)]
    pub from: u64,
    /// Otherwise it asks for all data.
    #[stored(4, bool)]
    pub since_last: bool,
}

/// Runs of blocks, as `ChangedPage::pack` gives them from the block that the call names.
#[derive(Clone, PartialEq, Message)]
pub struct Page {
    #[prost(uint64, repeated, tag = "1")]
    pub runs: Vec<u64>,
    #[prost(uint64, tag = "2")]
    pub end: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Stored)]
pub struct Read {
    #[stored(1, uint64)]
    pub job: u64,
    #[stored(2, uint64)]
    pub epoch: u64,
    /// The blocks of the job's snapshot, from block 0.
    #[stored(3, message)]
    pub blocks: Page,
}

#[derive(Clone, Debug, Default, PartialEq, Stored)]
pub struct AskRate {
    #[stored(1, uint64)]
    pub job: u64,
    #[stored(2, uint64)]
    pub epoch: u64,
    /// The worker's: a job in another one gains nothing if this backup ends sooner.
    #[stored(3, string)]
    pub repositories: Vec<String>,
    /// Those of them that it may only read.
    #[stored(4, string)]
    pub read_only: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Stored)]
pub struct Write {
    #[stored(1, uint64)]
    pub job: u64,
    #[stored(2, uint64)]
    pub epoch: u64,
    /// Holes only for a standby.
    #[stored(3, message)]
    pub blocks: Blocks,
}

/// Blocks with their contents. Those that were asked for and are not listed can't be read.
#[derive(Clone, PartialEq, Message)]
pub struct Blocks {
    /// Data and holes, from block 0.
    #[prost(message, required, tag = "1")]
    pub runs: Page,
    /// Of the runs of data, in order.
    #[prost(bytes = "bytes", tag = "2")]
    pub data: Bytes,
    /// The CRC-32 of the runs and the data: TCP's own is too weak (guarantee **checked**).
    #[prost(fixed32, tag = "3")]
    pub crc: u32,
    /// In a restore test: the first of them that the scratch volume has otherwise.
    #[prost(uint64, optional, tag = "4")]
    pub differs: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Stored)]
pub struct Listen {
    #[stored(1, string)]
    pub worker: String,
    #[stored(2, string)]
    pub repositories: Vec<String>,
    /// The questions that it has got before.
    #[stored(3, fixed64)]
    pub known: Vec<u64>,
    /// As in an [`Offer`].
    #[stored(4, string)]
    pub read_only: Vec<String>,
}

/// Asks which backups a text names.
#[derive(Clone, Debug, Default, PartialEq, Stored)]
pub struct Question {
    #[stored(1, fixed64)]
    pub id: u64,
    #[stored(2, string)]
    pub repository: String,
    #[stored(3, message)]
    pub repository_id: Id,
    /// Such as `db` or `db@latest`; for a list it may be empty.
    #[stored(4, string)]
    pub text: String,
    #[stored(5, enumeration)]
    pub purpose: Purpose,
    /// A list goes on behind this series.
    #[stored(6, message)]
    pub after: Option<Id>,
    /// The backup that a standby has, for [`ListedBackup::write_bytes`].
    #[stored(7, message)]
    pub since: Option<BackupId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum Purpose {
    /// All backups of all series that fit.
    List = 0,
    /// One series, with all its backups.
    Check = 1,
    /// One backup that is not deleted.
    Restore = 2,
    /// Backups that are not deleted.
    Delete = 3,
    /// Any backups.
    DeleteAtOnce = 4,
    /// Backups that are deleted.
    Undelete = 5,
    /// One series, with its newest backup against which nothing is known, if it has one.
    Follow = 6,
}

#[derive(Clone, Debug, Default, PartialEq, Stored)]
pub struct Listing {
    #[stored(1, fixed64)]
    pub question: u64,
    #[stored(2, message)]
    pub series: Vec<ListedSeries>,
    /// The `after` of the next page, if there is one.
    #[stored(3, message)]
    pub next: Option<Id>,
    /// Why there is no list.
    #[stored(4, string)]
    pub problem: String,
    /// The problem is that the text names nothing, or too much.
    #[stored(5, bool)]
    pub is_unknown: bool,
    /// The series that the text may name too, because their catalogs could not be read.
    #[stored(6, message)]
    pub unread: Vec<UnreadSeries>,
}

#[derive(Clone, Debug, Default, PartialEq, Stored)]
pub struct UnreadSeries {
    #[stored(1, message)]
    pub id: Id,
    #[stored(2, string)]
    pub problem: String,
}

#[derive(Clone, Debug, Default, PartialEq, Stored)]
pub struct ListedSeries {
    #[stored(1, message)]
    pub id: Id,
    #[stored(2, string)]
    pub name: String,
    /// The cluster that adds to it; none for imported images.
    #[stored(3, message, optional, with = AsId)]
    pub cluster: Option<ClusterId>,
    #[stored(4, message)]
    pub backups: Vec<ListedBackup>,
    /// Why newer backups may be missing; else empty.
    #[stored(5, string)]
    pub warning: String,
    /// The volume that adds to it.
    #[stored(6, message, optional, with = AsId)]
    pub volume: Option<VolumeId>,
}

#[derive(Clone, Debug, Default, PartialEq, Stored)]
pub struct ListedBackup {
    #[stored(1, message)]
    pub id: BackupId,
    #[stored(2, message)]
    pub cut: Cut,
    #[stored(3, uint64)]
    pub added_bytes: u64,
    /// As `ballast-backup list` shows it.
    #[stored(4, string)]
    pub state: String,
    #[stored(5, string)]
    pub schedule: String,
    /// None for an imported image.
    #[stored(6, message, optional, with = AsId)]
    pub snapshot: Option<SnapshotId>,
    /// It is the series' newest, and its owner has given the series up.
    #[stored(7, bool)]
    pub is_final: bool,
    /// At most so many bytes are written to restore it, or to update the standby that asks; 0 if
    /// that is unknown.
    #[stored(8, uint64)]
    pub write_bytes: u64,
}

stored_as!(Page, Blocks);

// A purpose that only newer versions know counts as a list.
stored_as!(Purpose => i32, |purpose| *purpose as i32, |number| {
    Ok(Self::try_from(number).unwrap_or_default())
});

impl Answer {
    pub fn to_bytes(&self) -> Bytes {
        self.store().encode_to_vec().into()
    }

    /// `None` if it is malformed.
    pub fn from_bytes(bytes: Bytes) -> Option<Self> {
        let mut record = Record::<Self>::decode(bytes).ok()?;
        // A kind of job that only newer versions know is no assignment.
        record.assignment.take_if(|assignment| assignment.job.work.is_none());
        Self::load(record).ok()
    }
}

impl Page {
    pub fn of(page: &ChangedPage, from: u64) -> Self {
        Self { runs: page.pack(from), end: page.end }
    }

    /// `None` if it is malformed.
    pub fn unpack(&self, from: u64) -> Option<ChangedPage> {
        ChangedPage::unpack(from..self.end, &self.runs)
    }
}

impl Blocks {
    pub fn new(runs: &ChangedPage, data: Bytes) -> Self {
        let mut blocks = Self { runs: Page::of(runs, 0), data, crc: 0, differs: None };
        blocks.crc = blocks.checksum();
        blocks
    }

    fn checksum(&self) -> u32 {
        crc32(&self.runs.encode_to_vec()) ^ crc32(&self.data)
    }

    /// Each run, with its bytes unless it is a hole. `None` if they were damaged on their way.
    pub fn unpack(&self) -> Option<Vec<(Range<u64>, Option<Bytes>)>> {
        let (mut data, mut all) = (self.data.clone(), Vec::new());
        for ChangedRun { blocks, is_data } in self.runs.unpack(0)?.runs {
            let bytes = (blocks.end - blocks.start).checked_mul(BLOCK_SIZE_U64)?;
            let bytes = usize::try_from(bytes).ok().filter(|length| *length <= data.len());
            all.push((blocks, if is_data { Some(data.split_to(bytes?)) } else { None }));
        }
        (data.is_empty() && self.crc == self.checksum()).then_some(all)
    }
}
