use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use ballast_block::limits::NAME_BYTES_MAX;
use ballast_block::show::show_size;
use ballast_block::{ClusterId, NodeId, PoolId, SnapshotId, VolumeId};
use ballast_derive::Coded;
use prost::{Enumeration, Message};
use sha2::{Digest, Sha256};
use uuid::Uuid;

use super::{FRAME_BYTES, SnapshotContent, Volume, VolumePhase, is_name};
use crate::error::Error;
use crate::limits::{
    JOB_POOL_PERCENT_MAX, JOB_TEXT_BYTES_MAX, KEEP_MAX, REPOSITORIES_MAX, REWRITE_POOL_PERCENT_MAX,
    SCHEDULE_NAME_BYTES_MAX, SCHEDULED_SNAPSHOTS_MAX, SCHEDULES_MAX, SERIES_JOBS_MAX,
    SNAPSHOT_POOL_PERCENT_MAX, VOLUME_SCHEDULES_MAX,
};
use crate::shared::{Shared, SharedMap};
use crate::stored::{Record, StateProblem, Stored, encoded_len, form, stored_as};

const PREFIX: &str = "backup:";

const FILL_POOLS_HINT: &str =
    ". With --fill-pools, a restore may also take the room that the other volumes need";

/// Spells of failed backups that a schedule of groups remembers, of 16 bytes each. The backups of
/// an older one count as whole again.
const SCHEDULE_GAPS_MAX: usize = 64;

stored_as!(Id);

// Workers send these numbers. One that only newer versions know counts as the first variant.
stored_as!(Edit, Outcome => i32, |value| *value as i32, |number| {
    Ok(Self::try_from(number).unwrap_or_default())
});

/// A UUID. As two numbers it can't have a wrong length.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct Id {
    #[prost(fixed64, tag = "1")]
    high: u64,
    #[prost(fixed64, tag = "2")]
    low: u64,
}

impl Id {
    pub fn uuid(self) -> Uuid {
        Uuid::from_u64_pair(self.high, self.low)
    }

    pub fn snapshot(self) -> SnapshotId {
        SnapshotId(self.uuid())
    }

    /// Another random id from this one, the same on every replica.
    pub(crate) fn derive(self, purpose: &str) -> Self {
        let sum = Sha256::new().chain_update(self.uuid()).chain_update(purpose).finalize();
        VolumeId::from_random(*sum.first_chunk().expect("it has 32 bytes")).0.into()
    }
}

impl From<Uuid> for Id {
    fn from(id: Uuid) -> Self {
        let (high, low) = id.as_u64_pair();
        Self { high, low }
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.uuid().fmt(f)
    }
}

/// Stores typed ids as an [`Id`] each, as backups and groups of snapshots do.
pub(crate) struct AsId;

macro_rules! as_id {
    ($($type:ident),*) => {$(
        form!(AsId: $type => Id, |id| id.0.into(), |id| Ok($type(id.uuid())));

        form!(AsId: Option<$type> => Option<Id>, |id| id.map(|id| id.0.into()), |id| {
            Ok(id.map(|id| $type(id.uuid())))
        });

        form!(AsId: Vec<$type> => Vec<Id>, |ids| ids.iter().map(|id| id.0.into()).collect(), |ids| {
            Ok(ids.into_iter().map(|id| $type(id.uuid())).collect())
        });
    )*};
}

as_id!(ClusterId, SnapshotId, VolumeId);

/// A backup within its series.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Stored)]
pub struct BackupId {
    #[stored(1, uint32)]
    pub number: u32,
    /// Of the writer that finished it. A lost catalog gives the number out again, but not these.
    #[stored(2, uint32)]
    pub generation: u32,
    #[stored(3, fixed64)]
    pub generation_id: u64,
}

/// Work on one series, which a worker does.
#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub struct Job {
    /// Counts the cluster's jobs from 1.
    #[stored(1, uint64)]
    pub number: u64,
    /// Random, drawn by whoever asks, so that a repeated request finds it.
    #[stored(2, message)]
    pub id: Id,
    #[stored(3, string)]
    pub repository: String,
    #[stored(4, message)]
    pub series: Id,
    /// The volume that is backed up or restored, or whose series it is.
    #[stored(5, message, optional, with = AsId)]
    pub volume: Option<VolumeId>,
    /// That volume's name, or else the series'.
    #[stored(6, string)]
    pub name: String,
    #[stored(7..=10, 18..=19)]
    pub work: Work,
    /// Times are by the wall clock of the node that proposed. No data depends on them.
    #[stored(11, uint64)]
    pub asked_ms: u64,
    #[stored(12, uint64)]
    pub begun_ms: Option<u64>,
    /// The last worker that took it, until that gives it up.
    #[stored(13, message)]
    pub holder: Option<Holder>,
    /// The revision of the last word of a worker. Without one it may be taken at once.
    #[stored(14, uint64)]
    pub heard_at: Option<u64>,
    #[stored(15, message)]
    pub progress: Progress,
    /// Why the last attempt has failed, or the job.
    #[stored(16, string)]
    pub problem: String,
    #[stored(17, message)]
    pub end: Option<End>,
}

#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub enum Work {
    #[stored(7, message)]
    Backup(BackupWork),
    #[stored(8, message)]
    Restore(RestoreWork),
    #[stored(9, message)]
    Edit(EditWork),
    #[stored(10, message)]
    Check(CheckWork),
    #[stored(18, message)]
    Follow(FollowWork),
    /// Makes the volume its series' owner, if no other may still add to that.
    #[stored(19)]
    Promote,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Stored)]
pub struct BackupWork {
    /// A schedule's job gets one only when it is taken: until then it would just hold space.
    #[stored(1, message, optional, with = AsId)]
    pub snapshot: Option<SnapshotId>,
    /// Empty if a user has asked.
    #[stored(2, string)]
    pub schedule: String,
    /// That of a [`NamedBackup`].
    #[stored(3, string)]
    pub name: Option<String>,
    /// Its volume is demoted.
    #[stored(4, bool)]
    pub is_final: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Stored)]
pub struct RestoreWork {
    #[stored(1, message)]
    pub backup: BackupId,
    #[stored(2, message, optional)]
    pub content: SnapshotContent,
    #[stored(3, bool)]
    pub skips_damaged: bool,
    /// For a test: the snapshot that the result must equal. The volume is deleted afterwards.
    #[stored(4, message, optional, with = AsId)]
    pub tested_by: Option<SnapshotId>,
    /// A recovery has lost how it went on, so no worker gets it. The volume's own log will tell.
    #[stored(5, bool)]
    pub is_in_doubt: bool,
    #[stored(6, message, omit_default)]
    pub space: Space,
}

/// What a job that fills a volume may take of each of the volume's pools. Since level 7.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Stored)]
pub struct Space {
    /// At most so many bytes are written; 0 if that is unknown.
    #[stored(1, uint64)]
    pub bytes: u64,
    /// The job may take the room that is otherwise left to the pools' other volumes.
    #[stored(2, bool)]
    pub fills_pools: bool,
}

/// Deletes backups, or brings them back.
#[derive(Clone, Debug, Default, PartialEq, Eq, Stored)]
pub struct EditWork {
    #[stored(1, message)]
    pub backups: Vec<BackupId>,
    #[stored(2, enumeration)]
    pub edit: Edit,
    /// Also the backups of these snapshots, if there are any.
    #[stored(3, message, repeated, with = AsId)]
    pub snapshots: Vec<SnapshotId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum Edit {
    Undelete = 0,
    Delete = 1,
    DeleteAtOnce = 2,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Stored)]
pub struct CheckWork {
    /// Otherwise only the packs whose turn it is.
    #[stored(1, bool)]
    pub is_whole: bool,
    /// A restore test has found other bytes than the snapshot's, so the backups are marked.
    #[stored(2, bool)]
    pub doubts: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Stored)]
pub struct Holder {
    #[stored(1, string)]
    pub worker: String,
    /// The revision that gave it the job. For a restore also the epoch of its lease.
    #[stored(2, uint64)]
    pub epoch: u64,
    /// Random, so that the node that proposed knows its own.
    #[stored(3, fixed64)]
    pub ticket: u64,
}

/// How far a job is. All but the rate and the note count blocks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Stored)]
pub struct Progress {
    /// All below this one are done. A restore goes on from here.
    #[stored(1, uint64)]
    pub position: u64,
    #[stored(2, uint64)]
    pub blocks: u64,
    /// Those of data among the done ones that were copied.
    #[stored(3, uint64)]
    pub copied: u64,
    /// Those among the done ones that could not be read.
    #[stored(4, uint64)]
    pub lost: u64,
    #[stored(5, uint64)]
    pub bytes_per_second: u64,
    #[stored(6, uint64)]
    pub seconds_left: Option<u64>,
    /// Why everything is copied, or which blocks are lost.
    #[stored(7, string)]
    pub note: String,
    /// Hosts have held the backup back since the report before.
    #[stored(8, bool)]
    pub gives_way: bool,
    /// Which request the store has left unanswered for too long; else empty. Since level 7.
    #[stored(9, string)]
    pub stall: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Stored)]
pub struct End {
    #[stored(1, enumeration)]
    pub outcome: Outcome,
    /// `None` if no command with a time has ended it.
    #[stored(2, uint64)]
    pub at_ms: Option<u64>,
    /// The backup that it has made.
    #[stored(3, message)]
    pub backup: Option<BackupId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum Outcome {
    Failed = 0,
    Done = 1,
    /// It has done its work, and found or passed on damage.
    Damaged = 2,
    Cancelled = 3,
}

/// What the cluster knows of one volume's backups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Stored)]
pub struct VolumeBackups {
    /// One for each repository.
    #[stored(1, message)]
    pub series: Vec<Series>,
    /// The job that fills it. Until that has ended, no host may have it.
    #[stored(2, uint64)]
    pub restoring: Option<u64>,
    /// The backup that it was made from, as that was asked for.
    #[stored(3, string)]
    pub restored_from: String,
    #[stored(4, uint32)]
    pub restored_number: u32,
    #[stored(5, message)]
    pub standby: Option<Standby>,
    /// The snapshot that a promotion rolls back to, and then deletes.
    #[stored(6, message, optional, with = AsId)]
    pub promoted_to: Option<SnapshotId>,
    /// The request that restored it, if that had an id.
    #[stored(7, message)]
    pub request: Option<Id>,
}

/// A volume's backups in one repository.
#[derive(Clone, Debug, Default, PartialEq, Eq, Stored)]
pub struct Series {
    #[stored(1, string)]
    pub repository: String,
    #[stored(2, message)]
    pub id: Id,
    /// The next backup builds on this one.
    #[stored(3, message)]
    pub last: Option<Last>,
    #[stored(4, message)]
    pub found: Found,
    /// When a job last ended that had read the catalog, or tried to.
    #[stored(5, uint64)]
    pub visited_ms: u64,
    /// Why the last backup has failed; empty if it has not.
    #[stored(6, string)]
    pub problem: String,
    #[stored(7, message)]
    pub test: Option<RestoreTest>,
    /// The volume was promoted by force, so its next backup makes it the owner.
    #[stored(8, bool)]
    pub takes_over: bool,
    /// Its last backup has found another owner.
    #[stored(9, bool)]
    pub is_taken_over: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Stored)]
pub struct Last {
    #[stored(1, message)]
    pub backup: BackupId,
    /// Its snapshot, of which the volume keeps a bookmark.
    #[stored(2, message)]
    pub snapshot: Id,
}

/// What a worker has found in a series' catalog.
#[derive(Clone, Debug, Default, PartialEq, Eq, Stored)]
pub struct Found {
    /// The cut of the newest backup that is whole and not deleted.
    #[stored(1, uint64)]
    pub good_ms: Option<u64>,
    /// How many that are not deleted may have damage.
    #[stored(2, uint32)]
    pub damaged: u32,
    /// The cause of the damage with its remedy, if the backups' states do not tell. Since level 7.
    #[stored(3, string)]
    pub cause: String,
    /// The time after the visit from which a job can free more space. Since level 7.
    #[stored(4, uint64)]
    pub frees_after_ms: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Stored)]
pub struct RestoreTest {
    #[stored(1, uint64)]
    pub at_ms: u64,
    #[stored(2, uint64)]
    pub seconds: u64,
    /// Empty if it has passed.
    #[stored(3, string)]
    pub problem: String,
}

/// Snapshots or backups at set times.
#[derive(Clone, Debug, Default, PartialEq, Eq, Stored)]
pub struct Schedule {
    #[stored(1, string)]
    pub name: String,
    #[stored(2, string)]
    pub cron: String,
    #[stored(3, string)]
    pub zone: String,
    /// `None` for snapshots.
    #[stored(4, string)]
    pub repository: Option<String>,
    #[stored(5, message)]
    pub keep: Keep,
    /// Otherwise it is for the volumes whose profile names it.
    #[stored(6, bool)]
    pub is_for_all: bool,
    /// The time between two restore tests of a volume.
    #[stored(7, uint64)]
    pub test_seconds: Option<u64>,
    #[stored(8, uint64)]
    pub created_ms: u64,
    /// Its times up to this one are done.
    #[stored(9, uint64)]
    pub done_ms: u64,
    /// The revision of its last run or change.
    #[stored(10, uint64)]
    pub revision: u64,
    /// Which volume its last run left out, and why.
    #[stored(11, string)]
    pub problem: String,
    /// Present if it cuts its volumes as one group.
    #[stored(30, message)]
    pub together: Option<Together>,
}

/// A schedule as the sender saw it. A command that comes late does nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Stored)]
pub struct Seen {
    #[stored(1, string)]
    pub name: String,
    #[stored(2, uint64)]
    pub revision: u64,
}

/// How many to keep: the last ones, and the newest of each of the last periods that have one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Stored)]
pub struct Keep {
    #[stored(1, uint32)]
    pub last: u32,
    #[stored(2, uint32)]
    pub hourly: u32,
    #[stored(3, uint32)]
    pub daily: u32,
    #[stored(4, uint32)]
    pub weekly: u32,
    #[stored(5, uint32)]
    pub monthly: u32,
    #[stored(6, uint32)]
    pub yearly: u32,
}

impl Job {
    /// A job that is not numbered yet, and has no series and no volume.
    pub fn new(id: Id, repository: String, work: Work, asked_ms: u64) -> Self {
        Self {
            number: 0,
            id,
            repository,
            series: Id::default(),
            volume: None,
            name: String::new(),
            work,
            asked_ms,
            begun_ms: None,
            holder: None,
            heard_at: None,
            progress: Progress::default(),
            problem: String::new(),
            end: None,
        }
    }

    pub fn is_for(&self, series: &Series) -> bool {
        (&self.repository, self.series) == (&series.repository, series.id)
    }

    /// Whether both jobs are for one series.
    pub fn has_same_series(&self, other: &Self) -> bool {
        (&self.repository, self.series) == (&other.repository, other.series)
    }

    /// The key of its series among [`Backups::orphans`].
    pub(crate) fn orphan_key(&self) -> (String, Id) {
        (self.repository.clone(), self.series)
    }

    pub fn backup(&self) -> Option<&BackupWork> {
        if let Work::Backup(work) = &self.work { Some(work) } else { None }
    }

    pub fn restore(&self) -> Option<&RestoreWork> {
        if let Work::Restore(work) = &self.work { Some(work) } else { None }
    }

    pub fn follow(&self) -> Option<&FollowWork> {
        if let Work::Follow(work) = &self.work { Some(work) } else { None }
    }

    /// Absent unless the job [fills](Self::fills) a volume.
    pub fn space(&self) -> Option<Space> {
        self.restore().map(|work| work.space).or(self.follow().map(|work| work.space))
    }

    /// What keeps an open job from going on, as far as its worker has said; else empty.
    pub fn trouble(&self) -> &str {
        if self.progress.stall.is_empty() { &self.problem } else { &self.progress.stall }
    }

    /// Whether it writes to its volume. Such a job only reads the series, and waits for no other.
    pub fn fills(&self) -> bool {
        matches!(self.work, Work::Restore(_) | Work::Follow(_))
    }

    /// Whether an application may be down until it has ended, or a standby falls behind.
    pub fn is_urgent(&self) -> bool {
        match &self.work {
            Work::Backup(work) => work.is_final,
            Work::Restore(work) => work.tested_by.is_none(),
            Work::Follow(_) | Work::Promote => true,
            Work::Edit(_) | Work::Check(_) => false,
        }
    }

    /// Whether a worker can do it without a change of the repository.
    pub fn can_be_read_only(&self) -> bool {
        self.fills() || matches!(&self.work, Work::Check(CheckWork { is_whole: true, .. }))
    }

    /// Whether it is for a worker that has `repositories`, and may only read some of them.
    pub fn can_be_done_with(&self, repositories: &[String], read_only: &[String]) -> bool {
        repositories.contains(&self.repository)
            && (self.can_be_read_only() || !read_only.contains(&self.repository))
    }

    /// The snapshot that stays until it has ended.
    pub fn snapshot(&self) -> Option<SnapshotId> {
        match &self.work {
            Work::Backup(work) => work.snapshot,
            Work::Restore(work) => work.tested_by,
            Work::Follow(work) => work.base.map(|base| base.snapshot),
            Work::Edit(_) | Work::Check(_) | Work::Promote => None,
        }
    }

    /// See [`RestoreWork::is_in_doubt`].
    pub fn is_in_doubt(&self) -> bool {
        self.restore().is_some_and(|restore| restore.is_in_doubt)
    }

    /// Whether it is the job of the worker that took it under `epoch`.
    pub fn is_held_under(&self, epoch: u64) -> bool {
        self.end.is_none() && self.holder.as_ref().is_some_and(|holder| holder.epoch == epoch)
    }
}

/// All that the cluster learns of a repository: no address, and no secret.
#[derive(Clone, Debug, Default, PartialEq, Eq, Stored)]
pub struct Repository {
    #[stored(1, string)]
    pub name: String,
    #[stored(2, message)]
    pub id: Id,
}

/// The part of the state that belongs to no volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Backups {
    pub(crate) repositories: Shared<BTreeMap<String, Id>>,
    pub(crate) schedules: Shared<BTreeMap<String, Schedule>>,
    /// By number, which is the order in which they were asked for.
    pub(crate) open: SharedMap<u64, Job>,
    /// The last ones, in the order of their ends.
    pub(crate) ended: Shared<Vec<Job>>,
    /// The number of the last job. A recovery skips many, because none is used twice.
    pub(crate) last_job: u64,
    pub(crate) named: SharedMap<String, NamedBackup>,
    /// By repository and series.
    pub(crate) orphans: SharedMap<(String, Id), Orphan>,
}

/// The stored form of [`Backups`].
#[derive(PartialEq, Message)]
#[prost(skip_debug)]
pub(crate) struct BackupsRecord {
    #[prost(message, repeated, tag = "1")]
    repositories: Vec<Record<Repository>>,
    #[prost(message, repeated, tag = "2")]
    schedules: Vec<Record<Schedule>>,
    #[prost(message, repeated, tag = "3")]
    jobs: Vec<Record<Job>>,
    #[prost(uint64, tag = "4")]
    last_job: u64,
    #[prost(message, repeated, tag = "5")]
    named: Vec<Record<NamedBackup>>,
    #[prost(message, repeated, tag = "6")]
    orphans: Vec<Record<Orphan>>,
}

impl Backups {
    /// The repositories that workers have named, with their ids.
    pub fn repositories(&self) -> &BTreeMap<String, Id> {
        &self.repositories
    }

    pub fn repository_by(&self, id: Id) -> Option<&str> {
        self.repositories.iter().find(|(_, known)| **known == id).map(|(name, _)| name.as_str())
    }

    pub fn named(&self, name: &str) -> Option<&NamedBackup> {
        self.named.get(name)
    }

    pub fn named_by(&self, handle: Handle) -> Option<&NamedBackup> {
        self.named.values().find(|backup| backup.handle == handle)
    }

    /// The record of the job's series, if no volume adds to the series any more.
    pub fn orphan_of(&self, job: &Job) -> Option<&Orphan> {
        self.orphans.get(&job.orphan_key())
    }

    pub fn schedules(&self) -> &BTreeMap<String, Schedule> {
        &self.schedules
    }

    /// The schedules that make snapshots, and no backups.
    pub fn snapshot_schedules(&self) -> impl Iterator<Item = &Schedule> {
        self.schedules.values().filter(|schedule| schedule.repository.is_none())
    }

    /// The jobs that have not ended, oldest first.
    pub fn open(&self) -> impl Iterator<Item = &Job> {
        self.open.values()
    }

    /// The last jobs that have ended, in that order, and then the open ones.
    pub fn jobs(&self) -> impl Iterator<Item = &Job> {
        self.ended.iter().chain(self.open())
    }

    pub fn job(&self, number: u64) -> Option<&Job> {
        self.open.get(&number).or_else(|| self.ended.iter().find(|job| job.number == number))
    }

    pub fn job_of_request(&self, id: Id) -> Option<&Job> {
        self.jobs().find(|job| job.id == id)
    }

    pub(crate) fn length_at_most(&self) -> usize {
        let names = self.repositories.keys().map(|name| name.len() + 4 * FRAME_BYTES);
        let jobs = self.jobs().map(encoded_len);
        let jobs = jobs.chain(self.named.values().map(encoded_len));
        let jobs = jobs.chain(self.orphans.values().map(encoded_len));
        let all = names.chain(jobs).chain(self.schedules.values().map(encoded_len));
        3 * FRAME_BYTES + all.map(|bytes| bytes + FRAME_BYTES).sum::<usize>()
    }

    pub fn repository(&self, name: &str) -> Result<Id, Error> {
        self.repositories.get(name).copied().ok_or_else(|| {
            let known = self.repositories.keys().cloned().collect();
            BackupError::UnknownRepository { name: shortened(name), known }.into()
        })
    }

    /// The open job that updates or promotes a standby. It has at most one.
    pub fn standby_job(&self, volume: VolumeId) -> Option<&Job> {
        let is_its = |job: &&Job| matches!(job.work, Work::Follow(_) | Work::Promote);
        self.open().filter(is_its).find(|job| job.volume == Some(volume))
    }
}

impl Stored for Backups {
    type Record = BackupsRecord;

    fn store(&self) -> BackupsRecord {
        let repository =
            |(name, &id): (&String, &Id)| Repository { name: name.clone(), id }.store();
        BackupsRecord {
            repositories: self.repositories.iter().map(repository).collect(),
            schedules: self.schedules.values().map(Stored::store).collect(),
            jobs: self.jobs().map(Stored::store).collect(),
            last_job: self.last_job,
            named: self.named.values().map(Stored::store).collect(),
            orphans: self.orphans.values().map(Stored::store).collect(),
        }
    }

    fn load(record: BackupsRecord) -> Result<Self, StateProblem> {
        let mut backups = Self { last_job: record.last_job, ..Self::default() };
        for Repository { name, id } in Vec::load(record.repositories)? {
            backups.repositories.insert(name, id);
        }
        for schedule in Vec::<Schedule>::load(record.schedules)? {
            backups.schedules.insert(schedule.name.clone(), schedule);
        }
        for named in Vec::<NamedBackup>::load(record.named)? {
            backups.named.insert(named.name.clone(), named);
        }
        for orphan in Vec::<Orphan>::load(record.orphans)? {
            backups.orphans.insert(orphan.key(), orphan);
        }
        for job in Vec::<Job>::load(record.jobs)? {
            match job.end {
                None => drop(backups.open.insert(job.number, job)),
                Some(_) => backups.ended.push(job),
            }
        }
        Ok(backups)
    }
}

/// Names one backup in every cluster that has its repository.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Stored)]
pub struct Handle {
    #[stored(1, message)]
    pub repository: Id,
    #[stored(2, message)]
    pub series: Id,
    /// Unlike the backup's number, it is known from the start.
    #[stored(3, message, with = AsId)]
    pub snapshot: SnapshotId,
}

impl Handle {
    /// `None` if the text is no handle.
    pub fn parse(text: &str) -> Option<Self> {
        let mut ids = text.strip_prefix(PREFIX)?.split(':').map(Uuid::try_parse);
        let mut next = || Some(Id::from(ids.next()?.ok()?));
        let handle = Self { repository: next()?, series: next()?, snapshot: next()?.snapshot() };
        ids.next().is_none().then_some(handle)
    }
}

impl fmt::Display for Handle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { repository, series, snapshot } = self;
        write!(f, "{PREFIX}{repository}:{series}:{snapshot}")
    }
}

/// A backup that its caller knows by a name and a handle, as CSI knows snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Stored)]
pub struct NamedBackup {
    #[stored(1, string)]
    pub name: String,
    #[stored(2, message)]
    pub handle: Handle,
    #[stored(3, message, with = AsId)]
    pub volume: VolumeId,
    #[stored(4, uint64)]
    pub job: u64,
    /// This and the rest are set when the job ends.
    #[stored(5, enumeration)]
    pub outcome: Option<Outcome>,
    #[stored(6, string)]
    pub problem: String,
    #[stored(7, uint64)]
    pub time_ms: u64,
    #[stored(8, uint64)]
    pub size_bytes: u64,
    /// A worker has had the job, so the repository may have the backup.
    #[stored(9, bool)]
    pub was_begun: bool,
}

/// A series that no volume of this cluster adds to any more, or another owner's series in which
/// this cluster has deleted backups whose space is not free yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Stored)]
pub struct Orphan {
    /// The volume that has made it.
    #[stored(1, message, with = AsId)]
    pub volume: VolumeId,
    #[stored(2, string)]
    pub name: String,
    /// What was last found in it.
    #[stored(3, message)]
    pub series: Series,
}

impl Orphan {
    pub(crate) fn key(&self) -> (String, Id) {
        (self.series.repository.clone(), self.series.id)
    }
}

/// What a schedule that takes its volumes as one group remembers of its runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Stored)]
pub struct Together {
    /// It has run, and the group is not taken yet.
    #[stored(1, bool)]
    pub is_owed: bool,
    /// The time of the last group that it has asked backups of.
    #[stored(2, uint64)]
    pub(crate) last_ms: u64,
    /// How many of those are not made.
    #[stored(3, uint32)]
    pub(crate) missing: u32,
    /// The earlier groups that lack a backup, oldest first.
    #[stored(4, message)]
    pub(crate) gaps: Vec<Gap>,
    /// No whole group lies between the last gap and the last group.
    #[stored(5, bool)]
    pub(crate) follows_gap: bool,
    /// The volumes that it has backed up, unless it is for all. A `set` forgets those gone.
    #[stored(6, message, repeated, with = AsId)]
    pub(crate) members: Vec<VolumeId>,
}

/// The times of groups, one after the other, that each lack a backup. Both ends belong to it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Stored)]
pub struct Gap {
    #[stored(1, uint64)]
    pub(crate) from_ms: u64,
    #[stored(2, uint64)]
    pub(crate) to_ms: u64,
}

impl Gap {
    /// Whether a backup with that time is of one of those groups.
    pub fn has(&self, time_ms: u64) -> bool {
        (self.from_ms..=self.to_ms).contains(&time_ms)
    }
}

impl Together {
    /// The groups whose backups retention must not count. That includes one that is being made.
    pub fn gaps(&self) -> Vec<Gap> {
        let (mut gaps, at_ms) = (self.gaps.clone(), self.last_ms);
        match gaps.last_mut().filter(|_| self.follows_gap) {
            _ if self.missing == 0 => {}
            Some(gap) => (gap.from_ms, gap.to_ms) = (gap.from_ms.min(at_ms), gap.to_ms.max(at_ms)),
            None => gaps.push(Gap { from_ms: at_ms, to_ms: at_ms }),
        }
        gaps
    }

    pub(crate) fn note_backups(&mut self, at_ms: u64, count: u32) {
        (self.gaps, self.follows_gap) = (self.gaps(), self.missing > 0);
        self.gaps.drain(..self.gaps.len().saturating_sub(SCHEDULE_GAPS_MAX));
        (self.last_ms, self.missing) = (at_ms, count);
    }
}

impl Schedule {
    /// Whether the cluster group's leader is to take a group for it.
    pub fn owes_group(&self) -> bool {
        self.together.as_ref().is_some_and(|together| together.is_owed)
    }

    /// Whether its runs include that volume.
    pub fn is_for(&self, volume: &Volume) -> bool {
        let is_usable = volume.is_live() && volume.phase_for_users() == VolumePhase::Ready;
        let is_usable = is_usable && volume.standby().is_none();
        is_usable && (self.is_for_all || volume.profile.schedules.contains(&self.name))
    }

    /// How a command names it.
    pub fn seen(&self) -> Seen {
        Seen { name: self.name.clone(), revision: self.revision }
    }
}

/// A volume that no host may have, because another may be adding to its series.
#[derive(Clone, Debug, Default, PartialEq, Eq, Stored)]
pub struct Standby {
    /// That of the series.
    #[stored(1, string)]
    pub repository: String,
    /// It keeps what it holds, and follows nothing. The other fields are then unused.
    #[stored(2, bool)]
    pub is_demoted: bool,
    /// What clones and a promotion get. `None` until its first backup is written.
    #[stored(3, message)]
    pub whole: Option<Whole>,
    /// The backups of which the head may have a part, because their jobs have not ended well.
    #[stored(4, message)]
    pub begun: Vec<BackupId>,
    /// A recovery may have lost its promotion, so nothing is written over it.
    #[stored(5, bool)]
    pub is_in_doubt: bool,
    /// Why it may lack the newest backup; else empty.
    #[stored(6, string)]
    pub problem: String,
    /// With older data it is behind.
    #[stored(7, uint64)]
    pub max_age_seconds: u64,
}

/// The last snapshot of a standby that is of one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Stored)]
pub struct Whole {
    #[stored(1, message, with = AsId)]
    pub snapshot: SnapshotId,
    /// That moment.
    #[stored(2, uint64)]
    pub time_ms: u64,
    /// It is what the volume held when it began to follow, and stays until its user deletes it.
    /// Otherwise it is the series' `last` backup.
    #[stored(3, bool)]
    pub is_kept: bool,
}

/// Makes a standby equal to a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Stored)]
pub struct FollowWork {
    #[stored(1, message)]
    pub backup: BackupId,
    /// This and the next two are the backup's.
    #[stored(2, uint64)]
    pub time_ms: u64,
    #[stored(3, uint64)]
    pub size_bytes: u64,
    #[stored(4, message, optional)]
    pub content: SnapshotContent,
    /// What the volume's leader has said of its group's recoveries. The job fails if that changes.
    #[stored(5, uint64)]
    pub recoveries: u64,
    /// Apply fills in the rest. What the job builds on; without it, everything is written.
    #[stored(6, message)]
    pub base: Option<Whole>,
    /// See [`Standby::begun`].
    #[stored(7, message)]
    pub begun: Vec<BackupId>,
    /// The volume is new, so it reads as zeroes.
    #[stored(8, bool)]
    pub is_first: bool,
    #[stored(9, uint64)]
    pub volume_bytes: u64,
    /// The snapshot of its result, once all is written.
    #[stored(10, message, optional, with = AsId)]
    pub result: Option<SnapshotId>,
    /// From the sender.
    #[stored(11, message, omit_default)]
    pub space: Space,
}

pub fn check_schedule_name(name: &str) -> Result<(), Error> {
    (is_name(name) && name.len() <= SCHEDULE_NAME_BYTES_MAX)
        .ok_or_else(|| BackupError::ScheduleNameInvalid(shortened(name)).into())
}

/// Checks the schedules that a volume is to have. They need not exist yet.
pub fn check_schedule_names(volume: &str, names: &BTreeSet<String>) -> Result<(), Error> {
    if names.len() > VOLUME_SCHEDULES_MAX {
        return Err(BackupError::TooManySchedulesOfVolume(volume.to_owned()).into());
    }
    names.iter().try_for_each(|name| check_schedule_name(name))
}

/// Leaves out the middle of a long text: its start names the thing, and its end the remedy.
pub(crate) fn shortened(text: &str) -> String {
    if text.len() <= JOB_TEXT_BYTES_MAX {
        return text.to_owned();
    }
    let half = JOB_TEXT_BYTES_MAX / 2 - 2;
    let (start, end) = (text.floor_char_boundary(half), text.ceil_char_boundary(text.len() - half));
    format!("{}...{}", &text[..start], &text[end..])
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Coded)]
#[code(FailedPrecondition)]
pub enum BackupError {
    #[code(InvalidArgument)]
    #[error(
        "repository name {0:?} is not valid: use 1 to {NAME_BYTES_MAX} characters from a-z, 0-9 \
         and '-', starting and ending with a letter or digit"
    )]
    RepositoryNameInvalid(String),
    #[code(NotFound)]
    #[error(
        "the cluster has no repository {name:?}{}: check the repository's name. Repositories are \
         registered by a backup worker (`ballast-backup run`)",
        if known.is_empty() { String::new() } else { format!(", only {}", known.join(", ")) }
    )]
    UnknownRepository { name: String, known: Vec<String> },
    #[code(AlreadyExists)]
    #[error(
        "this worker's repository {name:?} does not match the cluster's {known:?}, which has the \
         id {id}: use the same name for a repository in every worker's configuration. If the \
         repository was recreated or renamed, run `ballastctl backup forget {known}`"
    )]
    RepositoryDiffers { name: String, known: String, id: Uuid },
    #[code(ResourceExhausted)]
    #[error(
        "the cluster has reached its limit of {REPOSITORIES_MAX} repositories: remove one with \
         `ballastctl backup forget`"
    )]
    TooManyRepositories,
    #[code(ResourceExhausted)]
    #[error(
        "{SERIES_JOBS_MAX} jobs for the backups of {name:?} are already pending: run `ballastctl \
         job list` to see what they are waiting for"
    )]
    TooManyJobs { name: String },
    #[code(ResourceExhausted)]
    #[error(
        "pool {pool} of node {} is {JOB_POOL_PERCENT_MAX}% full, and a snapshot for backing up \
         volume {volume:?} could fill the pool: free space, or back up an existing snapshot",
        node.0
    )]
    PoolTooFullForBackup { volume: String, pool: PoolId, node: NodeId },
    #[code(ResourceExhausted)]
    #[error("its {} would take the emptiest pool over {SNAPSHOT_POOL_PERCENT_MAX}%", show_size(*bytes))]
    NoRoomForRestoreTest { bytes: u64 },
    #[code(ResourceExhausted)]
    #[error(
        "the backup has {} of data, and too few nodes have a pool that stays under {percent}% with \
         that data, counting any running restores and moves (see `ballastctl pool list`). Free \
         space, or enlarge or add pools{}",
        show_size(*bytes),
        if *percent < REWRITE_POOL_PERCENT_MAX { FILL_POOLS_HINT } else { "" }
    )]
    NoRoomForRestore { bytes: u64, percent: u64 },
    #[code(ResourceExhausted)]
    #[error(
        "writing the backup to volume {volume:?} would take pool {pool} of node {} over \
         {percent}%, and the pool's other volumes need the rest: free space, or move the replica",
        node.0
    )]
    NoRoomToFill { volume: String, pool: PoolId, node: NodeId, percent: u64 },
    #[error(
        "job {job} is restoring from these backups: wait for the job, or run `ballastctl job \
         cancel {job}`"
    )]
    BeingRestored { job: u64 },
    #[error("job {job} is deleting this backup: `ballastctl job cancel {job}` may still save it")]
    BackupBeingDeleted { job: u64 },
    #[error("volume {volume:?} is still being restored: wait with `ballastctl job wait {job}`")]
    VolumeRestoring { volume: String, job: u64 },
    #[error("restore job {job} ended without producing a volume: {problem}")]
    RestoreEnded { job: u64, problem: String },
    #[error(
        "job {job} may have finished before the cluster was recovered, and hosts may have used \
         its volume since: the job ends automatically once the volume has a leader, or has no \
         replicas left"
    )]
    JobInDoubt { job: u64 },
    #[code(AlreadyExists)]
    #[error("the name {0:?} is taken by a backup of another volume, or in another repository")]
    BackupNameTaken(String),
    #[error(
        "volume {volume:?} is {}, so hosts cannot use it: run `ballastctl volume promote \
         {volume}`, or make a usable copy with `ballastctl volume create NEW --from-volume \
         {volume}`",
        if *is_demoted { "demoted" } else { "a standby" }
    )]
    VolumeIsStandby { volume: String, is_demoted: bool },
    #[error(
        "volume {volume:?} is leased to {host}: stop the workload that uses the volume, or run \
         `ballastctl volume detach {volume} --host {host}`"
    )]
    LeasedToHost { volume: String, host: String },
    #[code(Aborted)]
    #[error("volume {0:?} changed while the request was in progress: try again")]
    StandbyMovedOn(String),
    #[error(
        "standby {0:?} has not applied a complete backup yet: see its job in `ballastctl job list`"
    )]
    StandbyHasNoBackup(String),
    #[error(
        "the cluster was recovered, and may have lost the record of a promotion of standby {0:?}: \
         if the standby was promoted, promote it again with --force. Otherwise run `ballastctl \
         volume follow` again"
    )]
    StandbyInDoubt(String),
    #[error(
        "snapshot {name:?} holds the data that standby {volume:?} would be promoted with: delete \
         the snapshot after the standby has a newer one"
    )]
    SnapshotOfStandby { name: String, volume: String },
    #[error(
        "volume {0:?} is a standby or demoted volume that uses this repository: promote the \
         volume first, or delete it and purge it from the trash"
    )]
    RepositoryFollowed(String),
    #[code(NotFound)]
    #[error("there is no job {0}, or it ended long ago: see `ballastctl job list`")]
    UnknownJob(u64),
    #[code(InvalidArgument)]
    #[error(
        "schedule name {0:?} is not valid: use 1 to {SCHEDULE_NAME_BYTES_MAX} characters from \
         a-z, 0-9 and '-', starting and ending with a letter or digit"
    )]
    ScheduleNameInvalid(String),
    #[code(NotFound)]
    #[error("there is no schedule {0:?}: see `ballastctl schedule list`")]
    UnknownSchedule(String),
    #[code(Aborted)]
    #[error("schedule {0:?} ran or changed while the request was in progress: try again")]
    ScheduleMovedOn(String),
    #[code(ResourceExhausted)]
    #[error(
        "the cluster has reached its limit of {SCHEDULES_MAX} schedules: delete one, or add the \
         volumes to an existing schedule"
    )]
    TooManySchedules,
    #[code(ResourceExhausted)]
    #[error("volume {0:?} cannot have more than {VOLUME_SCHEDULES_MAX} schedules")]
    TooManySchedulesOfVolume(String),
    #[code(InvalidArgument)]
    #[error(
        "{cron:?} is not a valid cron expression ({problem}): specify minute, hour, day, month \
         and weekday, as in '0 2 * * *', or a keyword such as @daily"
    )]
    CronInvalid { cron: String, problem: String },
    #[code(InvalidArgument)]
    #[error(
        "{0:?} is not in the node's time zone database (tzdata): use a case-sensitive name such \
         as Europe/Rome or UTC, or install tzdata on the node"
    )]
    UnknownTimeZone(String),
    #[code(InvalidArgument)]
    #[error(
        "{0:?} is not a valid retention rule: specify counts for last, hourly, daily, weekly, \
         monthly or yearly, each at most once and totalling 1 to {KEEP_MAX}, as in \
         daily=7,weekly=4"
    )]
    KeepInvalid(String),
    #[code(InvalidArgument)]
    #[error(
        "a schedule keeps at most {SCHEDULED_SNAPSHOTS_MAX} snapshots of a volume: keep fewer, or make backups"
    )]
    KeepsTooManySnapshots,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_handle_fits_into_an_id_of_csi_and_is_read_back() {
        let [repository, series] = [1, 2].map(|number| Uuid::from_u128(number).into());
        let snapshot = SnapshotId(Uuid::from_u128(3));
        let text = Handle { repository, series, snapshot }.to_string();
        assert_eq!(text.len(), 117);
        assert_eq!(Handle::parse(&text), Some(Handle { repository, series, snapshot }));
        for bad in [&text[..116], &text[1..], &text[..80], &format!("{text}:"), "backup:"] {
            assert_eq!(Handle::parse(bad), None, "{bad}");
        }
    }
}
