//! `run`: the worker. Each repository has a thread for each job, one more that listens, and a
//! runtime in which gRPC and the store's requests go on meanwhile. Repositories share none of them.

use std::collections::BTreeMap;
use std::mem::ManuallyDrop;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ballast_api::{Client, v1};
use ballast_cluster::backups::BackupError;
use ballast_cluster::backups::protocol::{Answer, Call};
use ballast_cluster::limits::REPOSITORIES_MAX;
use ballast_repository::{Generation, Repository, SeriesId, Shape};
use ballast_secure::Certificates;
use ballast_secure::limits::REREAD_SECONDS;
use ballast_tools::table::printable;
use ballast_tools::time::{now_ms, show_time};
use ballast_worker::limits::jobs_max;
use ballast_worker::{CallError, Link, Purpose, Settings, Worker};
use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, OptionFuture, select};
use nix::sys::signal::Signal;
use tokio::runtime::Runtime;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tonic::Code;

use crate::cli::{PlaceOptions, Run};
use crate::folder::Folder;
use crate::output::{Failure, Outcome, say};
use crate::place::{Location, Place};
use crate::requests;
use crate::session::Session;

/// Longest that the jobs may take to be given back.
const STOP_MAX: Duration = Duration::from_secs(5);

/// Threads of a repository's runtime: one for gRPC, and one for the store.
const REQUEST_THREADS: usize = 2;

/// Characters of a worker's name, as of a host's.
const NAME_CHARS_MAX: usize = 63;

pub fn run(runtime: &Runtime, options: &PlaceOptions, asked: &Run) -> Result<Outcome, Failure> {
    if let Some(supervisor) = asked.supervisor {
        nix::sys::prctl::set_pdeathsig(Signal::SIGTERM).map_err(|error| error.to_string())?;
        if nix::unistd::getppid().as_raw() != supervisor {
            return Ok(Outcome::Whole);
        }
    }
    let places = Place::all(options)?;
    if places.len() > REPOSITORIES_MAX {
        return Err(format!(
            "a cluster supports at most {REPOSITORIES_MAX} repositories: define fewer"
        )
        .into());
    }
    let defined = |(name, place): (String, Place)| match ballast_cluster::check_volume_name(&name) {
        Ok(()) => Ok((name, Defined::of(place)?)),
        Err(_) => Err(BackupError::RepositoryNameInvalid(name).to_string().into()),
    };
    let places: BTreeMap<_, _> = places.into_iter().map(defined).collect::<Result<_, Failure>>()?;
    let own = asked
        .tls_dir
        .as_deref()
        .map(Certificates::open)
        .transpose()
        .map_err(|error| error.to_string())?;
    if let Some(own) = own.clone() {
        std::thread::spawn(move || follow_renewals(&own));
    }
    let catch = |kind| {
        let _inside = runtime.enter();
        signal(kind).map_err(|error| format!("cannot install signal handlers: {error}"))
    };
    let (mut terminate, mut interrupt) =
        (catch(SignalKind::terminate())?, catch(SignalKind::interrupt())?);
    let (name, (stop, stopped), jobs) =
        (name(asked)?, watch::channel(false), jobs_max(places.len()));
    for place in places {
        // The process ends without waiting for the requests in there.
        let requests = ManuallyDrop::new(requests::runtime(REQUEST_THREADS));
        let _inside = requests.enter();
        let client = Client::with_certificates(&asked.cluster, own.clone())
            .map_err(|error| format!("{error} (--cluster)"))?;
        for slot in 0..=jobs {
            let (name, client, (repository, place)) = (name.clone(), client.clone(), place.clone());
            let (handle, mut stopped) = (requests.handle().clone(), stopped.clone());
            std::thread::spawn(move || {
                let (link, clock) = (Rc::new(Nodes(client)), Rc::new(Clock(Instant::now())));
                let worker = Worker::new(name, link, clock, (repository, Rc::new(place)));
                let stop = stopped.wait_for(|stop| *stop).map(drop);
                match slot {
                    0 => drop(handle.block_on(select(Box::pin(worker.listen()), Box::pin(stop)))),
                    _ => handle.block_on(worker.work(stop)),
                }
            });
        }
    }
    drop(stopped);
    runtime.block_on(async {
        select(Box::pin(terminate.recv()), Box::pin(interrupt.recv())).await;
        stop.send_replace(true);
        // The cluster may not answer. The jobs go to another worker all the same.
        let _late = tokio::time::timeout(STOP_MAX, stop.closed()).await;
    });
    Ok(Outcome::Whole)
}

fn follow_renewals(own: &Certificates) {
    loop {
        std::thread::sleep(Duration::from_secs(REREAD_SECONDS));
        let known = own.problem();
        if own.reread() {
            log("the certificate is renewed");
        }
        if let Some(problem) = own.problem().filter(|problem| Some(problem) != known.as_ref()) {
            log(&format!(
                "cannot load the new files in --tls-dir, so the previous certificate remains in \
                 use: {problem}"
            ));
        }
    }
}

fn log(text: &str) {
    say(&format!("{} {}", show_time(now_ms()), printable(text)));
}

fn name(asked: &Run) -> Result<String, Failure> {
    let host = || std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let name =
        asked.name.clone().unwrap_or_else(|| host().trim().chars().take(NAME_CHARS_MAX).collect());
    match (1..=NAME_CHARS_MAX).contains(&name.len())
        && name.chars().all(|character| character.is_ascii_graphic())
    {
        true => Ok(name),
        false => Err(format!(
            "--name must have 1 to {NAME_CHARS_MAX} letters, digits or punctuation characters"
        )
        .into()),
    }
}

struct Nodes(Client);

impl Link for Nodes {
    fn nodes(&self) -> Vec<String> {
        self.0.endpoints().unwrap_or_default()
    }

    fn call(
        &self,
        node: Option<&str>,
        call: Call,
    ) -> LocalBoxFuture<'static, Result<Answer, CallError>> {
        let client = node.map_or_else(|| Ok(self.0.clone()), |node| self.0.only(node));
        let asked = tokio::spawn(async move {
            let answer = client?.work(v1::WorkerMessage { body: call.into_bytes() }).await?;
            Answer::from_bytes(answer.body)
                .ok_or_else(|| tonic::Status::internal("the node's response is malformed"))
        });
        let failed = |status: tonic::Status| match (status.code(), status.message().to_owned()) {
            (Code::Unavailable, text) => CallError::Unanswered(text),
            (Code::OutOfRange, text) => CallError::Impossible(text),
            (_, text) => CallError::Refused(text),
        };
        // A task is cancelled only when the program ends.
        let stopping = |_| CallError::Unanswered("the worker is stopping".to_owned());
        asked.map(move |joined| joined.map_err(stopping)?.map_err(failed)).boxed_local()
    }
}

struct Clock(Instant);

impl ballast_worker::Machine for Clock {
    fn elapsed(&self) -> Duration {
        self.0.elapsed()
    }

    fn sleep(&self, time: Duration) -> LocalBoxFuture<'static, ()> {
        tokio::time::sleep(time).boxed_local()
    }

    fn log(&self, text: &str) {
        log(text);
    }
}

/// A repository of the file, as all threads share it.
#[derive(Clone)]
struct Defined {
    place: Arc<Place>,
    folder: Option<Folder>,
    settings: Settings,
    bytes_per_second: Option<u64>,
    /// When the bytes that were allowed so far are paid for.
    paid: Arc<Mutex<Instant>>,
}

impl Defined {
    fn of(mut place: Place) -> Result<Self, Failure> {
        place.is_for_worker = true;
        place.retry()?;
        let folder = match place.location()? {
            Location::Folder(path) => Some(Folder(path)),
            Location::S3 { .. } => None,
        };
        let settings = Settings {
            check: place.check()?,
            give_way: place.give_way()?,
            is_read_only: place.is_read_only(),
            shape: Shape::default(),
        };
        let (bytes_per_second, paid) = (place.rate()?, Arc::new(Mutex::new(Instant::now())));
        Ok(Self { place: Arc::new(place), folder, settings, bytes_per_second, paid })
    }
}

impl ballast_worker::Place for Defined {
    fn settings(&self) -> Settings {
        self.settings
    }

    fn open(&self, purpose: Purpose) -> LocalBoxFuture<'_, Result<Repository, String>> {
        let opened = async move {
            let words = |failure: Failure| failure.at_url(&self.place.url).to_string();
            let session = Session::open(&self.place).await.map_err(words)?;
            match purpose {
                Purpose::Add => session.objects.check_bucket().await.map_err(words)?,
                Purpose::Check => session.objects.check_rules().await.map_err(words)?,
                Purpose::Read | Purpose::Change => {}
            }
            if let Some(folder) = self.folder.as_ref().filter(|_| purpose != Purpose::Read) {
                folder.set_reserve(purpose == Purpose::Add).await;
            }
            Ok(session.repository)
        };
        opened.boxed_local()
    }

    fn tidy(&self, series: SeriesId, claimed: Generation) -> LocalBoxFuture<'_, ()> {
        let tidied = self.folder.as_ref().map(|folder| folder.tidy(series, claimed));
        OptionFuture::from(tidied).map(drop).boxed_local()
    }

    fn delay(&self, bytes: u64) -> Duration {
        let Some(rate) = self.bytes_per_second else { return Duration::ZERO };
        let (mut paid, now) = (self.paid.lock().expect("nobody panics with it"), Instant::now());
        let start = now.max(*paid);
        *paid = start + Duration::from_secs_f64(bytes as f64 / rate as f64);
        start - now
    }
}
