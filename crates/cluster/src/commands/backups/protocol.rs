//! What a worker asks of a node, and the answers. Protobuf; fields are only ever added.
//!
//! A worker opens every connection, and needs no port. Each call may be repeated, at any node.

use std::ops::Range;

use ballast_block::changed::{ChangedPage, ChangedRun};
use ballast_block::checksum::crc32;
use ballast_block::geometry::BLOCK_SIZE_U64;
use bytes::Bytes;
use prost::{Enumeration, Message, Oneof};

use super::jobs::{Finish, Report};
use crate::model::{BackupId, Content, Gap, Id, Job, Keep};

#[derive(Clone, PartialEq, Message)]
struct Request {
    #[prost(oneof = "Call", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10")]
    call: Option<Call>,
}

#[derive(Clone, PartialEq, Oneof)]
pub enum Call {
    /// Tells the cluster of a repository.
    #[prost(message, tag = "1")]
    Register(Register),
    /// Waits for a job, or takes one.
    #[prost(message, tag = "2")]
    Offer(Offer),
    /// Says that the job goes on. The answer comes through the cluster's log.
    #[prost(message, tag = "3")]
    Report(Report),
    #[prost(message, tag = "4")]
    Finish(Finish),
    /// Asks for a page of the snapshot's changes.
    #[prost(message, tag = "5")]
    Changes(Changes),
    #[prost(message, tag = "6")]
    Read(Read),
    #[prost(message, tag = "7")]
    Write(Write),
    /// Waits for the questions that users put to this node.
    #[prost(message, tag = "8")]
    Listen(Listen),
    /// Answers one, at that node.
    #[prost(message, tag = "9")]
    Tell(Listing),
    /// Asks how fast the job may read its snapshot without slowing hosts.
    #[prost(message, tag = "10")]
    AskRate(AskRate),
}

impl Call {
    pub fn into_bytes(self) -> Bytes {
        Request { call: Some(self) }.encode_to_vec().into()
    }

    /// `None` if it is malformed, or of a newer version.
    pub fn from_bytes(bytes: Bytes) -> Option<Self> {
        Request::decode(bytes).ok()?.call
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
#[derive(Clone, PartialEq, Message)]
pub struct Answer {
    /// The job has ended, or is another worker's.
    #[prost(bool, tag = "1")]
    pub is_over: bool,
    /// The repository is known; a job is due.
    #[prost(bool, tag = "2")]
    pub yes: bool,
    #[prost(message, optional, boxed, tag = "3")]
    pub assignment: Option<Box<Assignment>>,
    /// Absent if the volume does not know its changes since the last backup.
    #[prost(message, optional, tag = "4")]
    pub changes: Option<Page>,
    #[prost(message, optional, tag = "5")]
    pub blocks: Option<Blocks>,
    #[prost(message, repeated, tag = "6")]
    pub questions: Vec<Question>,
    /// Bytes a second; absent for any rate.
    #[prost(uint64, optional, tag = "7")]
    pub rate: Option<u64>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Register {
    #[prost(string, tag = "1")]
    pub name: String,
    /// Without one, it only asks whether the name is known.
    #[prost(message, optional, tag = "2")]
    pub id: Option<Id>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Offer {
    #[prost(string, tag = "1")]
    pub worker: String,
    #[prost(string, repeated, tag = "2")]
    pub repositories: Vec<String>,
    /// Only a call that does not wait takes a job: one that waits may outlive its worker.
    #[prost(bool, tag = "3")]
    pub takes: bool,
    /// Those of the repositories that it may not change.
    #[prost(string, repeated, tag = "4")]
    pub read_only: Vec<String>,
}

/// A job, with all that its worker needs to know.
#[derive(Clone, PartialEq, Message)]
pub struct Assignment {
    /// It has its holder.
    #[prost(message, required, tag = "1")]
    pub job: Job,
    #[prost(message, required, tag = "2")]
    pub repository: Id,
    #[prost(message, required, tag = "3")]
    pub cluster: Id,
    /// The volume's last backup in the series. The catalog must be at least as new.
    #[prost(message, optional, tag = "4")]
    pub last: Option<BackupId>,
    /// Of the job's snapshot.
    #[prost(message, optional, tag = "5")]
    pub cut: Option<Cut>,
    /// What the job's schedule keeps, by the days of `zone`.
    #[prost(message, optional, tag = "6")]
    pub keep: Option<Keep>,
    #[prost(string, tag = "7")]
    pub zone: String,
    /// The backups that are being restored, which it keeps too.
    #[prost(message, repeated, tag = "8")]
    pub in_use: Vec<BackupId>,
    /// See [`super::Series::takes_over`].
    #[prost(bool, tag = "9")]
    pub takes_over: bool,
    /// How long ago the job was asked for.
    #[prost(uint64, tag = "10")]
    pub age_ms: u64,
    /// See [`super::orphans`].
    #[prost(bool, tag = "11")]
    pub is_orphan: bool,
    /// The times of backups that don't count for `keep`, because their groups lack another.
    #[prost(message, repeated, tag = "30")]
    pub gaps: Vec<Gap>,
    /// The series of the schedule's other volumes, if it cuts them as one group.
    #[prost(message, repeated, tag = "31")]
    pub others: Vec<Id>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Cut {
    #[prost(uint64, tag = "1")]
    pub size_bytes: u64,
    #[prost(uint64, tag = "2")]
    pub time_ms: u64,
    #[prost(message, optional, tag = "3")]
    pub content: Option<Content>,
    #[prost(bool, tag = "4")]
    pub is_encrypted: bool,
    /// NAMESPACE/NAME of the volume's claim; else empty.
    #[prost(string, tag = "5")]
    pub claim: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct Changes {
    #[prost(uint64, tag = "1")]
    pub job: u64,
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
    #[prost(uint64, tag = "3")]
    pub from: u64,
    /// Otherwise it asks for all data.
    #[prost(bool, tag = "4")]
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

#[derive(Clone, PartialEq, Message)]
pub struct Read {
    #[prost(uint64, tag = "1")]
    pub job: u64,
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
    /// The blocks of the job's snapshot, from block 0.
    #[prost(message, required, tag = "3")]
    pub blocks: Page,
}

#[derive(Clone, PartialEq, Message)]
pub struct AskRate {
    #[prost(uint64, tag = "1")]
    pub job: u64,
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
    /// The worker's: a job in another one gains nothing if this backup ends sooner.
    #[prost(string, repeated, tag = "3")]
    pub repositories: Vec<String>,
    /// Those of them that it may only read.
    #[prost(string, repeated, tag = "4")]
    pub read_only: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Write {
    #[prost(uint64, tag = "1")]
    pub job: u64,
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
    /// Holes only for a standby.
    #[prost(message, required, tag = "3")]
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

#[derive(Clone, PartialEq, Message)]
pub struct Listen {
    #[prost(string, tag = "1")]
    pub worker: String,
    #[prost(string, repeated, tag = "2")]
    pub repositories: Vec<String>,
    /// The questions that it has got before.
    #[prost(fixed64, repeated, tag = "3")]
    pub known: Vec<u64>,
    /// As in an [`Offer`].
    #[prost(string, repeated, tag = "4")]
    pub read_only: Vec<String>,
}

/// Asks which backups a text names.
#[derive(Clone, PartialEq, Message)]
pub struct Question {
    #[prost(fixed64, tag = "1")]
    pub id: u64,
    #[prost(string, tag = "2")]
    pub repository: String,
    #[prost(message, required, tag = "3")]
    pub repository_id: Id,
    /// Such as `db` or `db@latest`; for a list it may be empty.
    #[prost(string, tag = "4")]
    pub text: String,
    #[prost(enumeration = "Purpose", tag = "5")]
    pub purpose: i32,
    /// A list goes on behind this series.
    #[prost(message, optional, tag = "6")]
    pub after: Option<Id>,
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

#[derive(Clone, PartialEq, Message)]
pub struct Listing {
    #[prost(fixed64, tag = "1")]
    pub question: u64,
    #[prost(message, repeated, tag = "2")]
    pub series: Vec<ListedSeries>,
    /// The `after` of the next page, if there is one.
    #[prost(message, optional, tag = "3")]
    pub next: Option<Id>,
    /// Why there is no list.
    #[prost(string, tag = "4")]
    pub problem: String,
    /// The problem is that the text names nothing, or too much.
    #[prost(bool, tag = "5")]
    pub is_unknown: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct ListedSeries {
    #[prost(message, required, tag = "1")]
    pub id: Id,
    #[prost(string, tag = "2")]
    pub name: String,
    /// The cluster that adds to it; none for imported images.
    #[prost(message, optional, tag = "3")]
    pub cluster: Option<Id>,
    #[prost(message, repeated, tag = "4")]
    pub backups: Vec<ListedBackup>,
    /// Why newer backups may be missing; else empty.
    #[prost(string, tag = "5")]
    pub warning: String,
    /// The volume that adds to it.
    #[prost(message, optional, tag = "6")]
    pub volume: Option<Id>,
}

#[derive(Clone, PartialEq, Message)]
pub struct ListedBackup {
    #[prost(message, required, tag = "1")]
    pub id: BackupId,
    #[prost(message, required, tag = "2")]
    pub cut: Cut,
    #[prost(uint64, tag = "3")]
    pub added_bytes: u64,
    /// As `ballast-backup list` shows it.
    #[prost(string, tag = "4")]
    pub state: String,
    #[prost(string, tag = "5")]
    pub schedule: String,
    /// None for an imported image.
    #[prost(message, optional, tag = "6")]
    pub snapshot: Option<Id>,
    /// It is the series' newest, and its owner has given the series up.
    #[prost(bool, tag = "7")]
    pub is_final: bool,
}

impl Answer {
    pub fn to_bytes(&self) -> Bytes {
        self.encode_to_vec().into()
    }

    /// `None` if it is malformed.
    pub fn from_bytes(bytes: Bytes) -> Option<Self> {
        Self::decode(bytes).ok()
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
