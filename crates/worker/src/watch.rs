//! Notices a store that hangs instead of failing.
//!
//! Only the time that the caller spends waiting counts. A read-ahead or an upload may lie unpolled
//! for long while its job is throttled.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use ballast_block::show::show_seconds;
use ballast_repository::limits::RANGE_BYTES_MAX;
use ballast_repository::{Listed, Locks, Part, Pending, Problem, Repository, Store, StoreError};
use bytes::Bytes;
use futures_util::future::{Either, select};
use futures_util::stream::{self, LocalBoxStream};
use futures_util::{FutureExt, StreamExt, TryFutureExt, TryStreamExt};

use crate::world::Machine;

/// A request has stalled after this time, plus the time for its bytes at [`SLOWEST_RATE`].
const STALL_AFTER: Duration = Duration::from_secs(30);

/// In bytes a second. The upload of a full pack has stalled after five minutes.
const SLOWEST_RATE: u64 = 256 << 10;

/// A job's request fails after it has stalled for so long, which frees the job's slot. S3 gives up
/// on the upload of a full pack at the same time.
const STALL_MAX: Duration = Duration::from_mins(10);

#[derive(Clone)]
pub(crate) struct Request {
    /// A verb.
    pub(crate) action: &'static str,
    pub(crate) name: Rc<str>,
    pub(crate) bytes: u64,
}

impl Request {
    fn stalls_after(&self) -> Duration {
        STALL_AFTER + Duration::from_secs(self.bytes / SLOWEST_RATE)
    }
}

/// When requests fail, and what follows.
pub(crate) enum Policy {
    /// After this time, because a user waits.
    Query(Duration),
    /// After a long stall.
    Job,
    /// The same, and a pack in this folder whose reads fail counts as refused if the label can be
    /// read. The store cannot tell that from an outage, but a job that has long been failing can.
    SkipPacks(String),
}

pub(crate) struct Watch {
    machine: Rc<dyn Machine>,
    policy: Policy,
    /// Bytes that reads have returned.
    pub(crate) bytes_read: Cell<u64>,
    /// The requests that a caller waits for and since when, oldest first.
    awaited: RefCell<BTreeMap<u64, (Request, Duration)>>,
    count: Cell<u64>,
}

/// Ends a request's entry, also if the caller stops waiting.
struct Entry<'a>(&'a Watch, u64);

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        self.0.awaited.borrow_mut().remove(&self.1);
    }
}

impl Watch {
    pub(crate) fn new(machine: Rc<dyn Machine>, policy: Policy) -> Rc<Self> {
        let (bytes_read, awaited, count) = Default::default();
        Rc::new(Self { machine, policy, bytes_read, awaited, count })
    }

    /// The same repository, whose requests are watched.
    pub(crate) fn over(self: &Rc<Self>, repository: &Repository) -> Repository {
        repository.through(|store| Rc::new(Watched { store, watch: self.clone() }))
    }

    /// Describes the oldest request that has stalled; empty if none has.
    pub(crate) fn stall(&self) -> String {
        let (awaited, now) = (self.awaited.borrow(), self.machine.elapsed());
        let mut waits = awaited.values().map(|(request, since)| (request, now - *since));
        let stalled = waits.find(|(request, waited)| *waited >= request.stalls_after());
        stalled.map_or_default(|(Request { action, name, .. }, waited)| {
            format!(
                "the store hangs or is very slow: the request to {action} {name:?} has not ended \
                 after {}. Check the server or the mount, and the network",
                show_seconds(waited.as_secs())
            )
        })
    }

    pub(crate) async fn wait<T>(&self, request: Request, answer: impl Future<Output = T>) -> T {
        let entry = Entry(self, self.count.replace(self.count.get() + 1));
        self.awaited.borrow_mut().insert(entry.1, (request, self.machine.elapsed()));
        answer.await
    }

    async fn wait_within_limit<T>(
        self: Rc<Self>,
        request: Request,
        answer: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let mut answer = pin!(answer);
        // Most entries of a list are ready, and there may be a million.
        if let Some(answer) = answer.as_mut().now_or_never() {
            return answer;
        }
        let limit = match self.policy {
            Policy::Query(limit) => limit,
            Policy::Job | Policy::SkipPacks(_) => request.stalls_after() + STALL_MAX,
        };
        match self.wait(request.clone(), select(answer, self.machine.sleep(limit))).await {
            Either::Left((answer, _)) => answer,
            Either::Right(_) => Err(StoreError {
                action: request.action,
                name: format!("{:?}", request.name),
                problem: format!("the request has not ended after {} s", limit.as_secs()),
            }),
        }
    }
}

#[derive(Clone)]
struct Watched {
    store: Rc<dyn Store>,
    watch: Rc<Watch>,
}

impl Watched {
    fn watch<T: 'static>(
        &self,
        (action, name, bytes): (&'static str, &str, u64),
        answer: Pending<T>,
    ) -> Pending<T> {
        let request = Request { action, name: name.into(), bytes };
        self.watch.clone().wait_within_limit(request, answer).boxed_local()
    }

    fn read(&self, name: &str, range: Range<u64>) -> Pending<Part> {
        // A whole object is asked for by its limit, and is much smaller.
        let bytes = (range.end - range.start).min(RANGE_BYTES_MAX);
        let (read, watch) = (self.store.get(name, range), self.watch.clone());
        let count = move |part: &Part| {
            watch.bytes_read.update(|sum| sum + part.as_ref().map_or(0, Bytes::len) as u64);
        };
        self.watch(("read", name, bytes), read).inspect_ok(count).boxed_local()
    }
}

impl Store for Watched {
    fn put(&self, name: &str, parts: Vec<Bytes>) -> Pending<()> {
        let bytes = parts.iter().map(|part| part.len() as u64).sum();
        self.watch(("put", name, bytes), self.store.put(name, parts))
    }

    fn get(&self, name: &str, range: Range<u64>) -> Pending<Part> {
        let first = self.read(name, range.clone());
        if !matches!(&self.watch.policy, Policy::SkipPacks(folder) if name.starts_with(folder)) {
            return first;
        }
        let (this, name) = (self.clone(), name.to_owned());
        let again = |_| async move {
            let _label = this.read(Repository::LABEL, 0..1).await?;
            let second = this.read(&name, range).await;
            Ok(second.unwrap_or_else(|error| Err(Problem::Refused(error.problem))))
        };
        first.or_else(again).boxed_local()
    }

    fn list(&self, folder: &str) -> LocalBoxStream<'static, Result<Listed, StoreError>> {
        let (watch, request) =
            (self.watch.clone(), Request { action: "list", name: folder.into(), bytes: 0 });
        let next = move |mut listing: LocalBoxStream<'static, _>| {
            let (watch, request) = (watch.clone(), request.clone());
            async move {
                let object = watch.wait_within_limit(request, listing.try_next()).await?;
                Ok(object.map(|object| (object, listing)))
            }
        };
        stream::try_unfold(self.store.list(folder), next).boxed_local()
    }

    fn folders(&self, folder: &str) -> Pending<Vec<String>> {
        self.watch(("list", folder, 0), self.store.folders(folder))
    }

    fn delete(&self, names: Vec<String>) -> Pending<()> {
        let first = names.first().cloned().unwrap_or_default();
        self.watch(("delete", &first, 0), self.store.delete(names))
    }

    fn keeps_versions(&self) -> bool {
        self.store.keeps_versions()
    }

    fn locks(&self) -> Option<&dyn Locks> {
        self.store.locks()
    }
}
