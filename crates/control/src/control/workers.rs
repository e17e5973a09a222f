//! What a node remembers of workers: who listens, which questions wait, and since when a job is
//! silent. None of it is in the cluster's state, and no guarantee rests on it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use ballast_cluster::Coded;
use ballast_cluster::backups::Job;
use ballast_cluster::backups::protocol::{Listen, Listing, Question};
use ballast_cluster::limits::REPOSITORIES_MAX;
use ballast_env::Env;
use ballast_env::clock::{Instant, timeout};

use tokio::sync::{Notify, oneshot};

use crate::error::Result;
use crate::onsets::Onsets;

/// Longest that a worker's call waits for something to do.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(10);

/// A worker that has not listened for so long has gone.
const LISTENER_SILENCE_MAX: Duration = Duration::from_secs(15);

/// How long a question waits to be fetched if no worker is known: one may be connecting, after this
/// node's start.
const ARRIVAL_MAX: Duration = Duration::from_millis(1500);

/// The same if one has listened lately. It may have died since.
const FETCHED_MAX: Duration = Duration::from_secs(5);

/// Longest wait for an answer. It is less than a client's default time-out.
const ANSWER_MAX: Duration = Duration::from_secs(22);

/// A job of which nothing was heard for so long goes to another worker: six of its reports. It is
/// also the pause after an attempt that has failed.
const JOB_SILENCE_MAX: Duration = Duration::from_secs(30);

/// Users' questions about one repository that wait for a backup worker at one node. Each makes the
/// worker read the repository.
pub const QUESTIONS_MAX: usize = 64;

/// Backup workers of one repository that one node remembers.
const WORKERS_MAX: usize = 256;

/// Repositories whose workers one node remembers. The cluster may have refused some of them.
const NAMED_REPOSITORIES_MAX: usize = 4 * REPOSITORIES_MAX;

#[derive(Debug, thiserror::Error, Coded)]
pub enum WorkerError {
    #[code(Unavailable)]
    #[error(
        "no backup worker for repository {0} is connected to this node: start `ballast-backup \
         run` with this node among its endpoints, or see the worker's log"
    )]
    NoWorker(String),
    #[code(FailedPrecondition)]
    #[error(
        "the backup worker timed out reading repository {0}: check the worker's log and the \
         repository's storage"
    )]
    NoAnswer(String),
    #[code(ResourceExhausted)]
    #[error("too many requests are waiting for backup workers: try again")]
    TooManyQuestions,
}

/// By name: when each worker last began to listen, and whether it may change the repository.
type Listeners = BTreeMap<String, (Instant, bool)>;

/// A question that waits for its answer.
struct Open {
    question: Question,
    tell: oneshot::Sender<Listing>,
    /// A worker has said that it has got it.
    is_fetched: bool,
}

#[derive(Default)]
pub(crate) struct Workers {
    questions: RefCell<BTreeMap<u64, Open>>,
    /// By repository.
    listeners: RefCell<BTreeMap<String, Listeners>>,
    /// Notified when either changes.
    changed: Notify,
    /// Of the jobs that are due.
    pub(crate) due: Silence,
    /// Of the urgent ones alone: backups ask for those often, and thousands of others may be due.
    pub(crate) urgent: Silence,
}

impl Workers {
    async fn until<T>(
        &self,
        env: &Env,
        limit: Duration,
        find: impl Fn() -> Option<T>,
    ) -> Option<T> {
        let found = async {
            loop {
                let changed = self.changed.notified();
                if let Some(found) = find() {
                    return found;
                }
                changed.await;
            }
        };
        timeout(env, limit, found).await
    }

    /// Each one's name, and whether it may change the repository.
    pub(crate) fn workers_of(&self, now: Instant, repository: &str) -> Vec<(String, bool)> {
        let listeners = self.listeners.borrow();
        let all = listeners.get(repository).into_iter().flatten();
        let living = all.filter(|(_, (at, _))| now.since(*at) < LISTENER_SILENCE_MAX);
        living.map(|(name, (_, changes))| (name.clone(), *changes)).collect()
    }

    /// The first answer of any worker that has the repository.
    pub(crate) async fn ask(&self, env: &Env, question: Question) -> Result<Listing, WorkerError> {
        let (id, repository, (tell, told)) =
            (question.id, question.repository.clone(), oneshot::channel());
        {
            let mut questions = self.questions.borrow_mut();
            questions.retain(|_, open| !open.tell.is_closed());
            let same = questions.values().filter(|open| open.question.repository == repository);
            if same.count() >= QUESTIONS_MAX {
                return Err(WorkerError::TooManyQuestions);
            }
            questions.insert(id, Open { question, tell, is_fetched: false });
        }
        self.changed.notify_waiters();
        let has_worker = || !self.workers_of(env.now(), &repository).is_empty();
        let fetched =
            || self.questions.borrow().get(&id).is_none_or(|open| open.is_fetched).then_some(());
        // A worker that has arrived meanwhile gets its time, too.
        let is_fetched = self.until(env, ARRIVAL_MAX, fetched).await.is_some()
            || has_worker() && self.until(env, FETCHED_MAX - ARRIVAL_MAX, fetched).await.is_some();
        if !is_fetched {
            return Err(WorkerError::NoWorker(repository));
        }
        match timeout(env, ANSWER_MAX, told).await {
            Some(Ok(listing)) => Ok(listing),
            _ if has_worker() => Err(WorkerError::NoAnswer(repository)),
            _ => Err(WorkerError::NoWorker(repository)),
        }
    }

    /// Waits for questions that the worker can answer and has not got yet.
    pub(crate) async fn listen(&self, env: &Env, listen: Listen) -> Vec<Question> {
        let Listen { worker, repositories, known, read_only } = listen;
        {
            let mut listeners = self.listeners.borrow_mut();
            listeners.retain(|_, workers| {
                workers.retain(|_, (at, _)| env.now().since(*at) < LISTENER_SILENCE_MAX);
                !workers.is_empty()
            });
            for repository in &repositories {
                if listeners.len() >= NAMED_REPOSITORIES_MAX && !listeners.contains_key(repository)
                {
                    continue;
                }
                let workers = listeners.entry(repository.clone()).or_default();
                if workers.len() < WORKERS_MAX || workers.contains_key(&worker) {
                    workers.insert(worker.clone(), (env.now(), !read_only.contains(repository)));
                }
            }
        }
        for (id, open) in self.questions.borrow_mut().iter_mut() {
            open.is_fetched |= known.contains(id);
        }
        self.changed.notify_waiters();
        let new = || {
            let questions = self.questions.borrow();
            let open =
                questions.values().filter(|open| !open.tell.is_closed()).map(|open| &open.question);
            let new = open.filter(|question| {
                repositories.contains(&question.repository) && !known.contains(&question.id)
            });
            Some(Vec::from_iter(new.cloned())).filter(|questions| !questions.is_empty())
        };
        self.until(env, WAIT_MAX, new).await.unwrap_or_default()
    }

    pub(crate) fn tell(&self, listing: Listing) {
        if let Some(open) = self.questions.borrow_mut().remove(&listing.question) {
            // Its caller may have stopped waiting.
            let _ = open.tell.send(listing);
        }
        self.changed.notify_waiters();
    }
}

/// When this node first saw the `heard_at` of each job in the last list that it was given.
#[derive(Default)]
pub(crate) struct Silence(Onsets<u64, u64, Instant>);

impl Silence {
    /// Those of the jobs that no worker has. Silence is counted by this node's own clock, from when
    /// it first saw the job's last report, so no wall clock can take a job away.
    pub(crate) fn free<'a>(
        &self,
        now: Instant,
        jobs: impl Iterator<Item = &'a Job>,
    ) -> Vec<&'a Job> {
        let mut jobs = Vec::from_iter(jobs);
        let heard =
            self.0.note(now, jobs.iter().filter_map(|job| Some((job.number, job.heard_at?))));
        jobs.retain(|job| {
            heard.get(&job.number).is_none_or(|&at| now.since(at) >= JOB_SILENCE_MAX)
        });
        jobs
    }
}
