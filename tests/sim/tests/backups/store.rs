//! A store of objects in simulated time. A request takes effect even if its sender has died.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;

use ballast_repository::{Listed, Part, Pending, Problem, Store, StoreError, System};
use ballast_sim::rng::Rng;
use ballast_sim::world::World;
use bytes::Bytes;
use futures_util::stream::{self, LocalBoxStream};
use futures_util::{FutureExt, StreamExt, TryFutureExt};
use tokio::sync::oneshot;

type Objects = BTreeMap<String, Bytes>;

pub struct Bucket {
    world: World,
    random: Rng,
    pub objects: Rc<RefCell<Objects>>,
    /// The longest time of a put.
    pub put_ms: Cell<u64>,
    pub get_ms: Cell<u64>,
    /// Of a million requests, so many fail. Half of those take effect.
    pub failures: Cell<u64>,
    /// No answer arrives while this is set.
    pub hangs: Rc<Cell<bool>>,
    pub archived: Rc<RefCell<BTreeSet<String>>>,
    /// The objects for which all requests fail.
    pub failing: RefCell<BTreeSet<String>>,
    pub requests: Cell<u64>,
    /// What workers' clocks show at the start of the run.
    pub wall_start_ms: Cell<u64>,
}

impl Bucket {
    pub fn new(world: &World) -> Rc<Self> {
        let (objects, failures, hangs, archived, failing, requests) = Default::default();
        let (put_ms, get_ms, wall_start_ms) =
            (Cell::new(5), Cell::new(5), Cell::new(1_800_000_000_000));
        let (world, random) = (world.clone(), world.rng("bucket", 0));
        Rc::new(Self {
            world,
            random,
            objects,
            put_ms,
            get_ms,
            failures,
            hangs,
            archived,
            failing,
            requests,
            wall_start_ms,
        })
    }

    pub fn names(&self, part: &str) -> Vec<String> {
        self.objects.borrow().keys().filter(|name| name.contains(part)).cloned().collect()
    }

    fn ask<T: 'static>(
        &self,
        action: &'static str,
        name: &str,
        work: impl FnOnce(&mut Objects) -> T + 'static,
    ) -> Pending<T> {
        self.requests.set(self.requests.get() + 1);
        let error =
            StoreError { action, name: name.to_owned(), problem: "the store is away".to_owned() };
        let (fails, has_effect) =
            (self.random.chance(self.failures.get()), self.random.chance(500_000));
        let fails = fails || self.failing.borrow().contains(name);
        let most_ms = if action == "put" { self.put_ms.get() } else { self.get_ms.get() };
        let (objects, (tell, told)) = (self.objects.clone(), oneshot::channel());
        self.world.after_ms(self.random.between(most_ms / 2, most_ms), move |_| {
            let result = (!fails || has_effect).then(|| work(&mut objects.borrow_mut()));
            _ = tell.send(result.filter(|_| !fails));
        });
        let (world, hangs) = (self.world.clone(), self.hangs.clone());
        let answer = async move {
            let answer = told.await;
            while hangs.get() {
                world.sleep_ms(500).await;
            }
            answer.ok().flatten().ok_or(error)
        };
        answer.boxed_local()
    }

    fn below(&self, folder: &str) -> Pending<Vec<Listed>> {
        let prefix = if folder.is_empty() { String::new() } else { format!("{folder}/") };
        let archived = self.archived.clone();
        self.ask("list", folder, move |objects| {
            let one = |(name, bytes): (&String, &Bytes)| {
                Some(Listed {
                    name: name.strip_prefix(&prefix)?.to_owned(),
                    bytes: bytes.len() as u64,
                    is_archived: archived.borrow().contains(name),
                })
            };
            objects.iter().filter_map(one).collect()
        })
    }
}

impl Store for Bucket {
    fn put(&self, name: &str, parts: Vec<Bytes>) -> Pending<()> {
        let own = name.to_owned();
        self.ask("put", name, move |objects| drop(objects.insert(own, parts.concat().into())))
    }

    fn get(&self, name: &str, range: Range<u64>) -> Pending<Part> {
        let (own, archived) = (name.to_owned(), self.archived.clone());
        self.ask("get", name, move |objects| {
            let bytes = objects.get(&own).ok_or(Problem::Missing)?;
            if archived.borrow().contains(&own) {
                return Err(Problem::Archived);
            }
            let [start, end] = [range.start, range.end].map(|it| bytes.len().min(it as usize));
            Ok(bytes.slice(start..end))
        })
    }

    fn list(&self, folder: &str) -> LocalBoxStream<'static, Result<Listed, StoreError>> {
        self.below(folder)
            .map_ok(|all| stream::iter(all).map(Ok))
            .try_flatten_stream()
            .boxed_local()
    }

    fn folders(&self, folder: &str) -> Pending<Vec<String>> {
        let first = |it: &Listed| Some(it.name.split_once('/')?.0.to_owned());
        let folders = move |all: Vec<Listed>| BTreeSet::from_iter(all.iter().filter_map(first));
        self.below(folder).map_ok(move |all| folders(all).into_iter().collect()).boxed_local()
    }

    fn delete(&self, names: Vec<String>) -> Pending<()> {
        self.ask("delete", "objects", move |objects| {
            objects.retain(|name, _| !names.contains(name))
        })
    }
}

impl System for Bucket {
    fn now_ms(&self) -> u64 {
        self.wall_start_ms.get() + self.world.now_ms()
    }

    fn fill_random(&self, bytes: &mut [u8]) {
        bytes.fill_with(|| self.random.draw() as u8);
    }
}
