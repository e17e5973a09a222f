//! Workers beside a simulated cluster, and the oracle of guarantee **restorable**: every backup
//! that was reported and not deleted restores to its snapshot's bytes.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use ballast_api::v1 as api;
use ballast_block::command::ReadPart;
use ballast_block::{BLOCK_SIZE, ByteRange, NodeId, VolumeId};
use ballast_cluster::Error;
use ballast_cluster::backups::protocol::{Answer, Assignment, Call};
use ballast_cluster::backups::{Id, Job, Outcome};
use ballast_control::Node;
use ballast_control::backups;
use ballast_control::backups::BackupCallError;
use ballast_repository::{
    Catalog, Generation, Piece, Reader, Repository, Secret, SeriesId, Shape, State,
};
use ballast_sim::admin::CloneSource;
use ballast_sim::admin::volume_near;
use ballast_sim::ballast::{Ballast, volume_name};
use ballast_sim::machine::{Machine, MachineOptions};
use ballast_sim::scene::Scene;
use ballast_sim::world::World;
use ballast_volume::operation::OperationReply;
use ballast_worker::{CallError, Link, Place, Purpose, Settings, Worker};
use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, join, pending};
use tokio::sync::oneshot;

use super::store::Bucket;
use crate::nodes::state;

pub const REPOSITORY: &str = "offsite";

/// A client gives a node up after so long.
const CALL_MS: u64 = 30_000;

/// A snapshot's blocks, as far as a replica could read them when a worker got its job.
type Image = Vec<Option<Vec<u8>>>;

#[derive(Clone)]
pub struct Site(Rc<Shared>);

pub struct Shared {
    world: World,
    ballast: Ballast,
    pub bucket: Rc<Bucket>,
    pub settings: Cell<Settings>,
    /// Of a million answers, so many are lost.
    pub losses: Cell<u64>,
    /// No node hears that a job has ended.
    pub drops_ends: Cell<bool>,
    pub blocks_read: Cell<u64>,
    /// The calls that those came in.
    pub reads: Cell<u64>,
    /// When the first and the last of those were answered.
    pub read_ms: Cell<Option<(u64, u64)>>,
    asked: Cell<u64>,
    images: RefCell<BTreeMap<Id, Image>>,
    reported_before: RefCell<Vec<(u32, Generation)>>,
}

impl std::ops::Deref for Site {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.0
    }
}

fn key() -> Secret {
    Secret([1; 32].into())
}

impl Site {
    /// With a repository that the cluster knows, and one worker.
    pub async fn of(scene: &Scene) -> Self {
        let (world, ballast, bucket) =
            (scene.world.clone(), scene.ballast.clone(), Bucket::new(&scene.world));
        Repository::create(bucket.clone(), bucket.clone(), key()).await.unwrap();
        let shape = Shape { pack_blocks: 64, frame_blocks: 8, depth: 8 };
        let give_way = Duration::from_hours(1);
        let settings = Cell::new(Settings { shape, give_way, ..Settings::default() });
        let (losses, drops_ends, blocks_read, reads, read_ms, asked, images) = Default::default();
        let site = Self(Rc::new(Shared {
            world,
            ballast,
            bucket,
            settings,
            losses,
            drops_ends,
            blocks_read,
            reads,
            read_ms,
            asked,
            images,
            reported_before: RefCell::default(),
        }));
        site.start(0);
        scene.until("it is known", || state(scene).backups().repository(REPOSITORY).is_ok()).await;
        site
    }

    pub fn worker(&self, number: u32) -> Machine {
        let id = NodeId(900 + number);
        self.world
            .machine(id)
            .unwrap_or_else(|| self.world.add_machine(id, MachineOptions::default()))
    }

    /// Starts a worker, unless it runs.
    pub fn start(&self, number: u32) {
        let (machine, site) = (self.worker(number), Rc::new(self.clone()));
        machine.resume();
        if !machine.is_running() {
            let place = (REPOSITORY.to_owned(), site.clone() as Rc<dyn Place>);
            let worker = Worker::new(format!("worker-{number}"), site.clone(), site, place);
            machine.start(async move |_| _ = join(worker.listen(), worker.work(pending())).await);
        }
    }

    /// `None` if the node is down, dies meanwhile, or takes too long.
    pub async fn at<T: 'static>(
        &self,
        id: NodeId,
        call: impl AsyncFnOnce(Node) -> T + 'static,
    ) -> Option<T> {
        let (machine, (tell, told)) = (self.world.machine(id)?, oneshot::channel());
        let node = self.ballast.running(id).filter(|_| machine.is_running())?;
        machine.inject(async move { _ = tell.send(call(node).await) });
        tokio::select! {
            biased;
            answer = told => answer.ok(),
            () = self.world.sleep_ms(CALL_MS) => None,
        }
    }

    pub fn request_id(&self) -> Id {
        self.asked.set(self.asked.get() + 1);
        VolumeId::from_random(u128::from(self.asked.get()).to_le_bytes()).0.into()
    }

    /// Asks for a backup of the first volume, and returns its job.
    pub async fn ask(&self, through: NodeId) -> Option<Result<u64, Error>> {
        let (id, source) = (self.request_id(), CloneSource::Volume(volume_name(0)));
        self.at(through, async move |node| {
            Ok(backups::back_up(node.control(), id, &source, "", false).await?.number)
        })
        .await
    }

    /// Makes a backup, which must succeed.
    pub async fn back_up(&self, scene: &Scene) -> Job {
        let job = ended(scene, self.ask(NodeId(1)).await.unwrap().unwrap()).await;
        assert_eq!(outcome(&job), Outcome::Done, "{job:?}");
        job
    }

    /// Begins to restore `which` backup of the first volume, and returns the job.
    pub async fn restore(&self, which: &str, name: &str, skips_damaged: bool) -> u64 {
        let named = format!("{REPOSITORY}/{}@{which}", volume_name(0));
        let (id, name, replicas) =
            (self.request_id(), name.to_owned(), self.ballast.volumes()[0].replicas);
        let restore = async move |node: Node| {
            let request = api::RestoreBackupRequest {
                request_id: id.uuid().to_string(),
                backup: named,
                volume: Some(volume_near(&name, 0, replicas, &[])),
                skip_damaged: skips_damaged,
                ..Default::default()
            };
            Ok::<_, Error>(backups::restores::restore(node.control(), &request).await?.0)
        };
        let volume = self.at(NodeId(1), restore).await.unwrap().unwrap();
        volume.backups.unwrap().restoring.unwrap()
    }

    async fn repository(&self) -> Result<Repository, ballast_repository::Error> {
        Repository::open(self.bucket.clone(), self.bucket.clone(), key()).await
    }

    /// The first volume's series.
    pub async fn catalog(&self) -> (Repository, SeriesId, Catalog) {
        let repository = self.repository().await.unwrap();
        let series = *repository.series().await.unwrap().first().expect("there is a series");
        let newest = repository.newest_catalog(series).await.unwrap();
        assert_eq!(newest.lost(), None);
        (repository, series, newest.catalog)
    }

    pub async fn states(&self) -> Vec<(u32, State)> {
        self.catalog().await.2.states().map(|(backup, state)| (backup.number, state)).collect()
    }

    /// Holds the oracle to what has been reported so far, even if a recovery forgets it.
    pub fn remember_reported(&self, scene: &Scene) {
        self.reported_before.borrow_mut().extend(reported(scene));
    }

    /// The oracle. Returns the bytes of each backup against which nothing is known.
    pub async fn check(&self, scene: &Scene) -> BTreeMap<u32, Vec<u8>> {
        let (repository, series, catalog) = self.catalog().await;
        let listed =
            BTreeSet::from_iter(catalog.backups.iter().map(|it| (it.number, it.finished_by)));
        for id in reported(scene).iter().chain(&*self.reported_before.borrow()) {
            assert!(listed.contains(id), "backup {id:?} was reported, and is gone");
        }
        let mut all = BTreeMap::new();
        for (backup, _) in
            catalog.states().filter(|(_, it)| matches!(it, State::Stored | State::Incomplete))
        {
            let right =
                self.images.borrow()[&backup.origin.as_ref().unwrap().snapshot.into()].clone();
            assert_eq!(backup.blocks(), right.len() as u64);
            let (mut reader, mut bytes) =
                (Reader::new(&repository, series, &catalog, backup.number), Vec::new());
            for (block, right) in (0..).zip(right) {
                let found = match reader.read(block..block + 1).await.unwrap() {
                    Piece::Data(found) => Some(found.to_vec()),
                    Piece::Hole(_) => Some(vec![0; BLOCK_SIZE]),
                    Piece::Lost(..) => None,
                };
                let is_right = if found.is_some() {
                    right.is_none() || found == right
                } else {
                    backup.unreadable > 0
                };
                assert!(
                    is_right,
                    "backup {} differs from its snapshot at block {block}",
                    backup.number
                );
                bytes.extend(found.unwrap_or(vec![0; BLOCK_SIZE]));
            }
            all.insert(backup.number, bytes);
        }
        for (number, _) in &*self.reported_before.borrow() {
            assert!(all.contains_key(number), "backup {number} was good before a recovery");
        }
        all
    }

    /// Reads the job's snapshot from the replicas, past all that the job uses.
    async fn note(&self, assignment: &Assignment) {
        let Some((snapshot, cut)) = assignment.job.snapshot().zip(assignment.cut.as_ref()) else {
            return;
        };
        let known = self.images.borrow().get(&snapshot.0.into()).cloned();
        let mut image = known.unwrap_or(vec![None; cut.size_bytes as usize / BLOCK_SIZE]);
        for id in self
            .ballast
            .nodes()
            .filter(|id| self.world.machine(*id).is_some_and(|it| !it.is_stopped()))
        {
            let (ballast, missing) =
                (self.ballast.clone(), Vec::from_iter(image.chunks(16).map(|it| it[0].is_none())));
            let read = async move |_| {
                let mut chunks = Vec::new();
                for nth in (0..missing.len()).filter(|nth| missing[*nth]) {
                    let range =
                        ByteRange::new((nth * 16 * BLOCK_SIZE) as u64, 16 * BLOCK_SIZE as u64);
                    if let Ok(OperationReply::Data(parts, _)) =
                        ballast.member(id, 0)?.read_snapshot(snapshot, range).await
                    {
                        chunks.push((nth * 16, parts));
                    }
                }
                Some(chunks)
            };
            for (first, parts) in self.at(id, read).await.flatten().unwrap_or_default() {
                let bytes = |part| match part {
                    ReadPart::Data(bytes) => bytes.to_vec(),
                    ReadPart::Hole(length) => vec![0; length as usize],
                };
                let bytes = Vec::from_iter(parts.into_iter().map(bytes)).concat();
                image[first..]
                    .iter_mut()
                    .zip(bytes.chunks(BLOCK_SIZE))
                    .for_each(|(it, bytes)| *it = Some(bytes.to_vec()));
            }
        }
        self.images.borrow_mut().insert(snapshot.0.into(), image);
    }

    async fn call_in_turn(self, nodes: Vec<NodeId>, call: Call) -> Result<Answer, CallError> {
        let mut problem = "no node answers".to_owned();
        self.world.sleep_ms(1).await;
        for id in nodes
            .into_iter()
            .filter(|_| !(self.drops_ends.get() && matches!(call, Call::Finish(_))))
        {
            let sent = Call::from_bytes(call.clone().into_bytes()).unwrap();
            let answer = self
                .at(id, async move |node| backups::workers::answer(node.control(), sent).await)
                .await;
            let is_lost = self.world.rng("answer", self.world.now_ms()).chance(self.losses.get());
            match answer.filter(|_| !is_lost) {
                Some(Ok(answer)) => {
                    let blocks = answer.blocks.as_ref().map_or(0, |it| it.data.len() / BLOCK_SIZE);
                    self.blocks_read.set(self.blocks_read.get() + blocks as u64);
                    if blocks > 0 {
                        let now = self.world.now_ms();
                        self.reads.set(self.reads.get() + 1);
                        self.read_ms.set(Some((self.read_ms.get().map_or(now, |it| it.0), now)));
                    }
                    if let Some(assignment) = &answer.assignment {
                        self.note(assignment).await;
                    }
                    return Ok(answer);
                }
                Some(Err(it)) if it.is(BackupCallError::SNAPSHOT_OLDER_THAN_LAST_BACKUP) => {
                    return Err(CallError::Impossible(it.to_string()));
                }
                Some(Err(error)) => problem = error.to_string(),
                None => {}
            }
        }
        Err(CallError::Unanswered(problem))
    }
}

fn reported(scene: &Scene) -> Vec<(u32, Generation)> {
    let state = state(scene);
    let ids = state.backups().jobs().filter_map(|it| it.end?.backup);
    ids.map(|id| (id.number, Generation { number: id.generation, id: id.generation_id })).collect()
}

pub fn outcome(job: &Job) -> Outcome {
    job.end.expect("it has ended").outcome
}

pub fn job(scene: &Scene, number: u64) -> Job {
    state(scene).backups().job(number).expect("the job is known").clone()
}

/// Waits until `holds`, and looks less often than a scene does: jobs take minutes.
pub async fn until(scene: &Scene, what: &str, mut holds: impl FnMut() -> bool) {
    let end_ms = scene.world.now_ms() + 600_000;
    while !holds() {
        assert!(scene.world.now_ms() < end_ms, "never: {what}: {:?}", state(scene).backups());
        scene.world.sleep_ms(20).await;
    }
}

pub async fn ended(scene: &Scene, number: u64) -> Job {
    until(scene, "the job ends", || job(scene, number).end.is_some()).await;
    // A node that was cut off refuses a restored volume until it has heard of the end.
    let has_heard = |id: NodeId| {
        let is_open = |it: &Job| it.number == number;
        !scene.is_ready(id) || !scene.node(id).admin().cluster_state().backups().open().any(is_open)
    };
    until(scene, "all nodes hear of it", || scene.nodes().into_iter().all(has_heard)).await;
    job(scene, number)
}

impl Link for Site {
    fn nodes(&self) -> Vec<String> {
        self.ballast.nodes().map(|id| id.0.to_string()).collect()
    }

    fn call(
        &self,
        node: Option<&str>,
        call: Call,
    ) -> LocalBoxFuture<'static, Result<Answer, CallError>> {
        let mut nodes = Vec::from_iter(
            self.ballast.nodes().filter(|id| node.is_none_or(|it| it == id.0.to_string())),
        );
        // Each node gets its turn, as it does when a client's first one fails.
        let first = (self.world.now_ms() / 100_000) as usize % nodes.len();
        nodes.rotate_left(first);
        self.clone().call_in_turn(nodes, call).boxed_local()
    }
}

impl ballast_worker::Machine for Site {
    fn elapsed(&self) -> Duration {
        self.world.now()
    }

    fn sleep(&self, time: Duration) -> LocalBoxFuture<'static, ()> {
        self.world.sleep_ms(time.as_millis() as u64).boxed_local()
    }

    fn log(&self, text: &str) {
        eprintln!("{} ms: {text}", self.world.now_ms());
    }
}

impl Place for Site {
    fn settings(&self) -> Settings {
        self.settings.get()
    }

    fn open(&self, _: Purpose) -> LocalBoxFuture<'_, Result<Repository, String>> {
        self.repository().map(|it| it.map_err(|error| error.to_string())).boxed_local()
    }

    fn tidy(&self, _: SeriesId, _: Generation) -> LocalBoxFuture<'_, ()> {
        async {}.boxed_local()
    }

    fn delay(&self, _: u64) -> Duration {
        Duration::ZERO
    }
}
