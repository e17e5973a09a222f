//! One worker's attempt at one job: its calls, its progress, and its claim of the series.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use ballast_block::changed::ChangedPage;
use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_cluster::backups::protocol::{Answer, AskRate, Assignment, Blocks, Call, Write};
use ballast_cluster::backups::{BackupId, Edit, End, Finish, Job, Outcome, Progress, Report, Work};
use ballast_repository::{
    Backup, Catalog, Claim, Error, Finished, Generation, Owner, Repository, SeriesId, Terms, Writer,
};

use crate::error::{Stop, VERIFY};
use crate::limits::PAUSE;
use crate::watch::{Policy, Request, Watch};
use crate::worker::Worker;
use crate::world::{Machine, Purpose, Settings};

/// How long a job repeats a call before it gives up: longer than an election and a restart.
const UNANSWERED_MAX: Duration = Duration::from_mins(1);

/// The age from which a backup or a check that keeps failing does without the packs that it cannot
/// read. A store's restart takes less.
const FAILING_MAX: Duration = Duration::from_mins(10);

pub(crate) struct Attempt<'a> {
    worker: &'a Worker,
    pub(crate) assignment: Assignment,
    pub(crate) progress: RefCell<Progress>,
    /// The time, and the position and the copied blocks then, from which rates are counted.
    begun: Cell<(Duration, u64, u64)>,
    taken_at: Duration,
    watch: Rc<Watch>,
}

impl<'a> Attempt<'a> {
    pub(crate) fn new(worker: &'a Worker, assignment: Assignment) -> Self {
        let progress = assignment.job.progress.clone();
        let taken_at = worker.machine.elapsed();
        let begun = Cell::new((taken_at, progress.position, progress.copied));
        let watch = Watch::new(worker.machine.clone(), policy(&assignment));
        Self { worker, assignment, progress: RefCell::new(progress), begun, taken_at, watch }
    }

    /// How long ago the job was asked for.
    pub(crate) fn age(&self) -> Duration {
        let held = self.worker.machine.elapsed() - self.taken_at;
        Duration::from_millis(self.assignment.age_ms) + held
    }

    pub(crate) fn job(&self) -> &Job {
        &self.assignment.job
    }

    /// The job's number, and the epoch under which it is this worker's.
    pub(crate) fn hold(&self) -> (u64, u64) {
        (self.job().number, self.job().holder.as_ref().map_or(0, |holder| holder.epoch))
    }

    pub(crate) fn series(&self) -> SeriesId {
        SeriesId(self.job().series.uuid())
    }

    /// The job's volume.
    pub(crate) fn owner(&self) -> Owner {
        Owner::Volume(self.assignment.cluster, self.job().volume.unwrap_or_default())
    }

    pub(crate) fn is_of_this_cluster(&self, catalog: &Catalog) -> bool {
        matches!(catalog.owner, Owner::Volume(cluster, _) if cluster == self.assignment.cluster)
    }

    pub(crate) fn machine(&self) -> &dyn Machine {
        &*self.worker.machine
    }

    /// The question how fast it may read.
    pub(crate) fn ask_rate(&self) -> Call {
        let ((job, epoch), worker) = (self.hold(), &self.worker);
        let (repositories, read_only) = (worker.repositories(), worker.read_only());
        Call::AskRate(AskRate { job, epoch, repositories, read_only })
    }

    pub(crate) fn settings(&self) -> Settings {
        self.worker.place.settings()
    }

    pub(crate) fn log(&self, text: &str) {
        let Job { number, repository, name, .. } = self.job();
        let kind = match &self.job().work {
            Work::Backup(_) => "backup",
            Work::Restore(_) => "restore",
            Work::Edit(work) if work.edit == Edit::Undelete => "undelete",
            Work::Edit(_) => "delete",
            Work::Check(work) if work.is_whole => "verify",
            Work::Check(_) => "check",
            Work::Follow(_) => "follow",
            Work::Promote => "promotion",
        };
        self.worker.machine.log(&format!("job {number} ({kind} of {name}, {repository}) {text}"));
    }

    /// Waits for the turn of so many bytes.
    pub(crate) async fn pace(&self, bytes: u64) {
        let delay = self.worker.place.delay(bytes);
        if !delay.is_zero() {
            self.worker.machine.sleep(delay).await;
        }
    }

    /// Makes a call about the job, which begins at once and is repeated while no node answers.
    pub(crate) fn call(&self, call: Call) -> impl Future<Output = Result<Answer, Stop>> + use<'a> {
        let Worker { link, machine, .. } = self.worker;
        let (mut pending, mut since) = (link.call(None, call.clone()), None);
        async move {
            loop {
                match pending.await {
                    Ok(Answer { is_over: true, .. }) => return Err(Stop::Over),
                    Err(crate::CallError::Unanswered(_))
                        if machine.elapsed()
                            < *since.get_or_insert(machine.elapsed()) + UNANSWERED_MAX => {}
                    answer => return Ok(answer?),
                }
                machine.sleep(PAUSE).await;
                pending = link.call(None, call.clone());
            }
        }
    }

    /// Writes and trims runs of the job's volume. `data` has the blocks of the runs of data.
    pub(crate) async fn write(&self, runs: &ChangedPage, data: Vec<u8>) -> Result<(), Stop> {
        if !runs.runs.is_empty() {
            self.pace(data.len() as u64).await;
            let ((job, epoch), blocks) = (self.hold(), Blocks::new(runs, data.into()));
            self.call(Call::Write(Write { job, epoch, blocks })).await?;
        }
        Ok(())
    }

    /// Counts from that block on.
    pub(crate) fn begin_at(&self, position: u64, blocks: u64) {
        let progress = &mut *self.progress.borrow_mut();
        progress.copied = if position == 0 { 0 } else { progress.copied };
        (progress.position, progress.blocks) = (position, blocks);
        self.begun.set((self.worker.machine.elapsed(), position, progress.copied));
    }

    fn progress_now(&self) -> Progress {
        let (progress, (begun, position, copied)) =
            (self.progress.borrow().clone(), self.begun.get());
        let seconds = (self.worker.machine.elapsed() - begun).as_secs_f64().max(0.001);
        if matches!(self.job().work, Work::Check(_)) {
            // A check has no place in a volume. Its advance shows that an earlier problem is over.
            let position = self.watch.bytes_read.get() / BLOCK_SIZE_U64;
            return Progress { position, stall: self.watch.stall(), ..progress };
        }
        let (done, left) = (
            progress.position.saturating_sub(position),
            progress.blocks.saturating_sub(progress.position),
        );
        Progress {
            bytes_per_second: (((progress.copied - copied) * BLOCK_SIZE_U64) as f64 / seconds)
                as u64,
            seconds_left: (done > 0).then(|| (seconds * left as f64 / done as f64) as u64),
            stall: self.watch.stall(),
            ..progress
        }
    }

    pub(crate) fn report(&self, gives_up: Option<String>) -> Call {
        let ((job, epoch), progress) = (self.hold(), self.progress_now());
        self.progress.borrow_mut().gives_way = false;
        Call::Report(Report { job, epoch, progress, gives_up })
    }

    /// If the cluster does not hear it, it takes the silence for the same.
    pub(crate) async fn give_up(&self, problem: String) {
        let _unheard = self.worker.link.call(None, self.report(Some(problem))).await;
    }

    pub(crate) fn end(&self, outcome: Outcome, problem: String) -> Finish {
        let ((job, epoch), end) = (self.hold(), End { outcome, ..End::default() });
        let progress = Some(Progress { seconds_left: None, ..self.progress_now() });
        Finish { job, epoch: Some(epoch), end, problem, progress, ..Finish::default() }
    }

    pub(crate) fn done(&self) -> Finish {
        self.end(Outcome::Done, String::new())
    }

    pub(crate) async fn open(&self, purpose: Purpose) -> Result<Repository, Stop> {
        let name = &self.job().repository;
        if purpose != Purpose::Read && self.settings().is_read_only {
            return Err(Stop::Later(format!(
                "{name} is read_only for the worker {}",
                self.worker.name
            )));
        }
        let opened = self.worker.open(self.assignment.repository.uuid(), purpose);
        Ok(self.watch.over(&self.watched("open", opened).await.map_err(Stop::Later)?))
    }

    async fn watched<T>(&self, action: &'static str, answer: impl Future<Output = T>) -> T {
        let name = self.job().repository.as_str().into();
        self.watch.wait(Request { action, name, bytes: 0 }, answer).await
    }

    /// Opens the repository to read a backup, which the series' catalog must still have.
    pub(crate) async fn open_backup(
        &self,
        id: BackupId,
    ) -> Result<(Repository, Catalog, Backup), Stop> {
        let repository = self.open(Purpose::Read).await?;
        let newest = repository.newest_listed(self.series()).await?;
        let gone = || match newest.why_lost(self.series()) {
            Some(error @ Error::CatalogWithheld(_)) => error.into(),
            Some(error) => Stop::Found(error.to_string(), VERIFY),
            None => Stop::Never(format!("backup {} is no longer in the repository", id.number)),
        };
        let backup = find(&newest.catalog, id).ok_or_else(gone)?.clone();
        Ok((repository, newest.catalog, backup))
    }

    /// Ends every other writer of the series, if the job is still this worker's.
    pub(crate) async fn writer(&self, purpose: Purpose) -> Result<Writer, Stop> {
        let repository = self.open(purpose).await?;
        let (series, is_guest) = (self.series(), purpose != Purpose::Add);
        let takes_over = self.assignment.takes_over && !is_guest;
        let committed = match self.assignment.last {
            Some(last) => Some(generation(last)),
            None => repository.committed_by_packs(series).await?,
        };
        let owner = self.owner();
        let terms = Terms { owner, is_guest, takes_over, committed, ..Terms::default() };
        let claim = Claim::put(&repository, series, terms).await?;
        // A worker that was paused before its claim has the highest generation all the same.
        self.call(self.report(None)).await?;
        let writer = claim.open().await?;
        self.watched("tidy", self.worker.place.tidy(series, writer.generation())).await;
        Ok(writer)
    }

    /// Commits the writer's changes.
    pub(crate) async fn commit(&self, writer: Writer) -> Result<Finished, Stop> {
        let finished = writer.finish().await?;
        if let Some(error) = &finished.not_freed {
            self.log(&format!("could not free all unused space: {error}"));
        }
        if let Some(error) = &finished.not_refreshed {
            self.log(&format!("could not put the label and the keys again: {error}"));
        }
        Ok(finished)
    }
}

fn policy(Assignment { job, age_ms, .. }: &Assignment) -> Policy {
    let is_failing = !job.problem.is_empty() && Duration::from_millis(*age_ms) >= FAILING_MAX;
    match is_failing && matches!(job.work, Work::Backup(_) | Work::Check(_)) {
        true => Policy::SkipPacks(SeriesId(job.series.uuid()).packs()),
        false => Policy::Job,
    }
}

pub(crate) fn generation(id: BackupId) -> Generation {
    Generation { number: id.generation, id: id.generation_id }
}

pub(crate) fn id_of(Backup { number, finished_by, .. }: &Backup) -> BackupId {
    BackupId { number: *number, generation: finished_by.number, generation_id: finished_by.id }
}

pub(crate) fn find(catalog: &Catalog, id: BackupId) -> Option<&Backup> {
    catalog.backups.iter().find(|backup| id_of(backup) == id)
}
