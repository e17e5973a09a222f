//! A store in memory, a clock and seeded random bytes. A client's requests take effect at once, or
//! wait until the test decides their fate.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;
use std::task::Poll;

use ballast_repository::limits::DAY_MS;
use ballast_repository::{
    Listed, LockTime, Locks, Part, Pending, Problem, Repository, Secret, Store, StoreError, System,
    Version,
};
use bytes::Bytes;
use futures_util::stream::{self, LocalBoxStream};
use futures_util::{FutureExt, StreamExt, TryFutureExt, future};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

pub type Objects = BTreeMap<String, Bytes>;

pub struct World {
    pub objects: RefCell<Objects>,
    pub now_ms: Cell<u64>,
    pub waiting: RefCell<Vec<Waiting>>,
    pub requests: Cell<u64>,
    /// The object and the offset of a bad sector.
    pub bad_byte: RefCell<Option<(String, u64)>>,
    /// The objects that the store does not return.
    pub withheld: RefCell<BTreeMap<String, Problem>>,
    /// The objects whose reads fail.
    pub failing: RefCell<BTreeSet<String>>,
    /// When each object was last put.
    put_ms: RefCell<BTreeMap<String, u64>>,
    /// Requests that take effect at once fail after so many.
    pub fails_after: Cell<u64>,
    /// With one, the store locks new objects for its retention.
    pub lock: Cell<Option<LockTime>>,
    /// Until when objects are locked.
    pub locked: RefCell<BTreeMap<String, u64>>,
    pub renewals: Cell<u64>,
    random: RefCell<SmallRng>,
}

/// A request that the store has not handled.
#[derive(Clone)]
pub struct Waiting {
    pub client: usize,
    pub action: &'static str,
    /// Handles it. It is answered only once, and may be handled again.
    pub handle: Rc<dyn Fn(&mut Objects)>,
    pub fail: Rc<dyn Fn()>,
}

struct Client {
    world: Rc<World>,
    /// Its requests wait if it has one.
    number: Option<usize>,
}

pub fn key(byte: u8) -> Secret {
    Secret([byte; 32].into())
}

/// The result of work whose requests take effect at once.
pub fn now<T>(work: impl Future<Output = T>) -> T {
    work.now_or_never().expect("nothing waits")
}

impl World {
    pub fn new(seed: u64) -> Rc<Self> {
        Rc::new(Self {
            objects: RefCell::default(),
            now_ms: Cell::new(1_800_000_000_000),
            waiting: RefCell::default(),
            requests: Cell::new(0),
            bad_byte: RefCell::default(),
            withheld: RefCell::default(),
            failing: RefCell::default(),
            put_ms: RefCell::default(),
            fails_after: Cell::new(u64::MAX),
            lock: Cell::default(),
            locked: RefCell::default(),
            renewals: Cell::default(),
            random: RefCell::new(SmallRng::seed_from_u64(seed)),
        })
    }

    pub fn with_repository(seed: u64) -> (Rc<Self>, Repository) {
        let world = Self::new(seed);
        let repository = now(Repository::create(world.store(None), world.clone(), key(1)));
        (world, repository.unwrap())
    }

    pub fn store(self: &Rc<Self>, number: Option<usize>) -> Rc<dyn Store> {
        Rc::new(Client { world: self.clone(), number })
    }

    pub fn open(self: &Rc<Self>, key: Secret) -> Result<Repository, ballast_repository::Error> {
        now(Repository::open(self.store(None), self.clone(), key))
    }

    pub fn pass(&self, ms: u64) {
        self.now_ms.set(self.now_ms.get() + ms);
    }

    /// The names that have this text in them.
    pub fn names(&self, part: &str) -> Vec<String> {
        self.objects.borrow().keys().filter(|name| name.contains(part)).cloned().collect()
    }

    pub fn change(&self, name: &str, change: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = self.objects.borrow()[name].to_vec();
        change(&mut bytes);
        self.objects.borrow_mut().insert(name.to_owned(), bytes.into());
    }

    pub fn withhold(&self, name: &str, problem: Problem) {
        self.withheld.borrow_mut().insert(name.to_owned(), problem);
    }

    /// Removes the objects of that age or more.
    pub fn expire(&self, age_ms: u64) {
        let is_young = |name: &String| self.now_ms() - self.put_ms.borrow()[name] < age_ms;
        self.objects.borrow_mut().retain(|name, _| is_young(name));
    }

    pub fn remove(&self, name: &str) {
        self.objects.borrow_mut().remove(name).expect("it is there");
    }
}

impl System for World {
    fn now_ms(&self) -> u64 {
        self.now_ms.get()
    }

    fn fill_random(&self, bytes: &mut [u8]) {
        self.random.borrow_mut().fill_bytes(bytes);
    }
}

impl Client {
    fn ask<T: 'static>(
        &self,
        action: &'static str,
        name: &str,
        work: impl Fn(&mut Objects) -> T + 'static,
    ) -> Pending<T> {
        let (world, name) = (&self.world, name.to_owned());
        let error = StoreError { action, name, problem: "the test says so".to_owned() };
        world.requests.set(world.requests.get() + 1);
        let Some(client) = self.number else {
            let left = world.fails_after.get().checked_sub(1).ok_or(error);
            let done = left.map(|left| world.fails_after.set(left));
            return future::ready(done.map(|()| work(&mut world.objects.borrow_mut())))
                .boxed_local();
        };
        let answer = Rc::new(RefCell::new(None));
        let (handled, failed) = (answer.clone(), answer.clone());
        world.waiting.borrow_mut().push(Waiting {
            client,
            action,
            handle: Rc::new(move |objects| {
                let result = work(objects);
                handled.borrow_mut().get_or_insert(Ok(result));
            }),
            fail: Rc::new(move || _ = failed.borrow_mut().get_or_insert(Err(error.clone()))),
        });
        future::poll_fn(move |_| answer.take().map_or(Poll::Pending, Poll::Ready)).boxed_local()
    }

    fn below(&self, folder: &str) -> Pending<Vec<Listed>> {
        let prefix = if folder.is_empty() { String::new() } else { format!("{folder}/") };
        let withheld = self.world.withheld.borrow().clone();
        self.ask("list", folder, move |objects| {
            let below = objects.range(prefix.clone()..).map_while(|(name, bytes)| {
                let is_archived = withheld.get(name) == Some(&Problem::Archived);
                let name = name.strip_prefix(&prefix)?.to_owned();
                Some(Listed { name, bytes: bytes.len() as u64, is_archived })
            });
            // No order is promised.
            below.collect::<Vec<_>>().into_iter().rev().collect()
        })
    }
}

impl Store for Client {
    fn put(&self, name: &str, parts: Vec<Bytes>) -> Pending<()> {
        let (own, bytes) = (name.to_owned(), Bytes::from(parts.concat()));
        self.world.put_ms.borrow_mut().insert(own.clone(), self.world.now_ms());
        if let Some(time) = self.world.lock.get() {
            let until_ms = self.world.now_ms() + u64::from(time.retention_days()) * DAY_MS;
            self.world.locked.borrow_mut().insert(own.clone(), until_ms);
        }
        self.ask("put", name, move |objects| {
            let old = objects.insert(own.clone(), bytes.clone());
            assert!(
                !own.starts_with("series/") || old.is_none_or(|old| old == bytes || old.is_empty()),
                "{own} changed"
            );
        })
    }

    fn get(&self, name: &str, range: Range<u64>) -> Pending<Part> {
        let (own, world) = (name.to_owned(), Rc::downgrade(&self.world));
        if self.world.failing.borrow().contains(name) {
            let problem = "the test says so".to_owned();
            return future::err(StoreError { action: "get", name: own, problem }).boxed_local();
        }
        self.ask("get", name, move |objects| {
            let (bytes, world) = objects.get(&own).zip(world.upgrade()).ok_or(Problem::Missing)?;
            world.withheld.borrow().get(&own).cloned().map_or(Ok(()), Err)?;
            if world
                .bad_byte
                .borrow()
                .as_ref()
                .is_some_and(|sector| sector.0 == own && range.contains(&sector.1))
            {
                return Err(Problem::Unreadable);
            }
            let [start, end] =
                [range.start, range.end].map(|offset| bytes.len().min(offset as usize));
            Ok(bytes.slice(start..end))
        })
    }

    fn list(&self, folder: &str) -> LocalBoxStream<'static, Result<Listed, StoreError>> {
        let listed = self.below(folder).map_ok(|all| stream::iter(all).map(Ok));
        listed.try_flatten_stream().boxed_local()
    }

    fn folders(&self, folder: &str) -> Pending<Vec<String>> {
        let folders = self.below(folder).map_ok(|all| {
            let names =
                all.iter().filter_map(|object| Some(object.name.split_once('/')?.0.to_owned()));
            names.collect::<BTreeSet<_>>().into_iter().collect()
        });
        folders.boxed_local()
    }

    fn delete(&self, names: Vec<String>) -> Pending<()> {
        self.ask("delete", &names[0].clone(), move |objects| {
            for name in &names {
                objects.remove(name);
            }
        })
    }

    fn locks(&self) -> Option<&dyn Locks> {
        self.world.lock.get().map(|_| self as &dyn Locks)
    }
}

/// An object has only one version here.
impl Locks for Client {
    fn time(&self) -> LockTime {
        self.world.lock.get().expect("it locks")
    }

    fn first_versions(&self, prefix: &str) -> LocalBoxStream<'static, Result<Version, StoreError>> {
        let own = prefix.to_owned();
        let listed = self.ask("list", prefix, move |objects| {
            let found = objects.iter().filter(|(name, _)| name.starts_with(&own));
            Vec::from_iter(found.map(|(name, bytes)| {
                Ok(Version { name: name.clone(), id: String::new(), bytes: bytes.len() as u64 })
            }))
        });
        listed.map_ok(stream::iter).try_flatten_stream().boxed_local()
    }

    fn keep(&self, version: Version, until_ms: u64) -> Pending<()> {
        let mut locked = self.world.locked.borrow_mut();
        let time_ms = locked.entry(version.name.clone()).or_default();
        *time_ms = until_ms.max(*time_ms);
        self.world.renewals.set(self.world.renewals.get() + 1);
        self.ask("renew", &version.name, |_| ())
    }
}
