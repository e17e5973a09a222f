//! Random histories of up to three writers, for two volumes that take the series from each other.
//! Writers are paused and killed, and the store delays, loses and repeats their requests. With
//! an odd seed the newest catalogs are destroyed now and then, and writers go on without them. A
//! hostile store also archives, refuses and expires objects.
//!
//! The oracle is the guarantee **restorable**. `BALLAST_SEED` replays one history.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use ballast_block::{ClusterId, VolumeId};
use ballast_repository::{Claim, Error, Generation, Owner, Problem, Repository, State, Terms};
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::volume::{SERIES, SMALL, Snapshot, Volume, change};
use crate::world::{World, key, now};

const STEPS: u64 = 2_000;

/// What the clusters know.
#[derive(Default)]
struct Known {
    volumes: [Volume; 2],
    /// The job of each that has not been reported.
    jobs: [Option<Snapshot>; 2],
    snapshots: BTreeMap<u64, Snapshot>,
    reported: BTreeSet<Generation>,
    /// Somebody has tried to delete them.
    deleted: BTreeSet<Generation>,
    /// The highest generation when catalogs were last destroyed. Its backups and older ones may be
    /// lost.
    excused: u32,
    superseded: u64,
    resumed: u64,
}

struct History {
    world: Rc<World>,
    repository: Repository,
    random: SmallRng,
    known: Rc<RefCell<Known>>,
    writers: BTreeMap<usize, LocalBoxFuture<'static, Result<(), Error>>>,
    /// For each writer that there was, the step until which its requests wait.
    paused_until: Vec<u64>,
    /// The volume that takes the series over.
    active: usize,
    loses_catalogs: bool,
    is_hostile: bool,
    /// The packs that the store has removed by itself.
    expired: BTreeSet<String>,
}

fn owner(site: usize) -> Owner {
    Owner::Volume(ClusterId::from_bytes([site as u8; 16]), VolumeId::from_bytes([9; 16]))
}

async fn back_up(
    repository: Repository,
    known: Rc<RefCell<Known>>,
    site: usize,
    terms: Terms,
    mut job: Snapshot,
) -> Result<(), Error> {
    let mut writer = Claim::put(&repository, SERIES, terms).await?.open().await?;
    let before = writer.generation();
    let backup = ballast_repository::back_up(&mut writer, &job.request.clone(), &mut job).await?;
    let mut added = writer.catalog().packs.iter().filter(|pack| pack.added == backup.number);
    known.borrow_mut().resumed += u64::from(added.any(|pack| pack.id.generation() < before));
    writer.finish().await?;
    let known = &mut *known.borrow_mut();
    known.reported.insert(backup.finished_by);
    // A job that has ended meanwhile leaves the cluster's record behind the catalog.
    if known.jobs[site].take_if(|running| running.request.job == job.request.job).is_some() {
        known.volumes[site].report(&job, &backup);
    }
    Ok(())
}

async fn delete(
    repository: Repository,
    known: Rc<RefCell<Known>>,
    terms: Terms,
    mut random: SmallRng,
) -> Result<(), Error> {
    let mut writer = Claim::put(&repository, SERIES, terms).await?.open().await?;
    let share = [0.3, 0.3, 0.6, 1.0][random.random_range(0..4)];
    for backup in writer.catalog().backups.clone() {
        if random.random_bool(share) {
            known.borrow_mut().deleted.insert(backup.finished_by);
            writer.delete(backup.number, random.random_bool(0.7))?;
        } else if random.random_bool(0.2) {
            writer.undelete(backup.number)?;
        }
    }
    if random.random_bool(0.5) {
        writer.discard_unfinished();
        writer.survey().await?;
    }
    writer.finish().await.map(drop)
}

impl History {
    fn new(seed: u64, is_hostile: bool) -> Self {
        let (world, repository) = World::with_repository(seed);
        let known = Known { volumes: [Volume::full(40), Volume::full(30)], ..Known::default() };
        let (random, known) = (SmallRng::seed_from_u64(seed), Rc::new(RefCell::new(known)));
        let (writers, paused_until) = Default::default();
        Self {
            world,
            repository,
            random,
            known,
            writers,
            paused_until,
            active: 0,
            loses_catalogs: seed % 2 == 1,
            is_hostile,
            expired: BTreeSet::new(),
        }
    }

    /// The site's open job, or a new one.
    fn job(&mut self, site: usize) -> Snapshot {
        let known = &mut *self.known.borrow_mut();
        if known.jobs[site].is_none() || self.random.random_bool(0.2) {
            known.volumes[site].change_at_random(&mut self.random);
            known.volumes[site].last.take_if(|_| self.random.random_bool(0.05));
            let snapshot = known.volumes[site].snapshot(&self.world, SMALL);
            known.snapshots.insert(snapshot.request.time_ms, snapshot.clone());
            known.jobs[site] = Some(snapshot);
        }
        known.jobs[site].clone().unwrap()
    }

    fn start_writer(&mut self) {
        self.active ^= usize::from(self.random.random_bool(0.05));
        let site = self.active ^ usize::from(self.random.random_bool(0.1));
        let (world, known, client) =
            (self.world.clone(), self.known.clone(), self.paused_until.len());
        let committed = known.borrow().volumes[site].last.map(|(generation, _)| generation);
        let takes_over = site == self.active;
        let discards_lost = self.loses_catalogs;
        let mut terms =
            Terms { owner: owner(site), takes_over, committed, discards_lost, is_guest: false };
        let lists_packs = self.random.random_bool(0.3);
        let job = self.random.random_bool(0.8).then(|| self.job(site));
        let random = SmallRng::seed_from_u64(self.random.random());
        let work = async move {
            let repository = Repository::open(world.store(Some(client)), world, key(1)).await?;
            if lists_packs {
                terms.committed = repository.committed_by_packs(SERIES).await?;
            }
            match job {
                Some(job) => back_up(repository, known, site, terms, job).await,
                None => delete(repository, known, terms, random).await,
            }
        };
        self.paused_until.push(0);
        self.writers.insert(client, work.boxed_local());
    }

    /// Returns whether any request could be handled.
    fn handle_request(&mut self, step: u64) -> bool {
        let mut waiting = self.world.waiting.borrow_mut();
        let is_ready = |at: &usize| self.paused_until[waiting[*at].client] <= step;
        let ready: Vec<usize> = (0..waiting.len()).filter(is_ready).collect();
        if ready.is_empty() {
            return false;
        }
        let at = ready[self.random.random_range(0..ready.len())];
        let (request, fate) = (waiting[at].clone(), self.random.random_range(0..400));
        let changes = matches!(request.action, "put" | "delete");
        if fate < if changes { 24 } else { 8 } {
            self.paused_until[request.client] = step + self.random.random_range(5..150);
        } else if fate < 398 {
            (request.handle)(&mut self.world.objects.borrow_mut());
            waiting.remove(at);
        } else {
            if self.random.random_bool(0.5) {
                (request.fail)();
            }
            if self.random.random_bool(0.5) {
                (request.handle)(&mut self.world.objects.borrow_mut());
            }
            // It stays, and is handled late or again, if ever.
            self.paused_until.push(step + self.random.random_range(5..3 * STEPS / 10));
            waiting[at].client = self.paused_until.len() - 1;
            if self.random.random_bool(0.5) {
                self.writers.remove(&request.client);
            }
            (request.fail)();
        }
        true
    }

    /// Returns whether one has ended.
    fn poll_writers(&mut self) -> bool {
        let before = self.writers.len();
        self.writers.retain(|_, work| match work.now_or_never() {
            None => true,
            Some(Ok(()) | Err(Error::Store(_) | Error::OtherOwner(_))) => false,
            Some(Err(Error::CatalogWithheld(_))) if self.is_hostile => false,
            Some(Err(Error::Superseded)) => {
                self.known.borrow_mut().superseded += 1;
                false
            }
            Some(Err(error)) => panic!("{error}"),
        });
        self.writers.len() < before
    }

    fn destroy_catalogs(&mut self) {
        let names = self.world.names("/catalogs/");
        let whole =
            names.iter().rev().filter(|name| !self.world.objects.borrow()[*name].is_empty());
        let whole: Vec<&String> = whole.collect();
        if whole.len() > 6 {
            let highest = &names[names.len() - 1].rsplit('/').next().unwrap()[..8];
            self.known.borrow_mut().excused = u32::from_str_radix(highest, 16).unwrap();
            for name in &whole[..self.random.random_range(1..5)] {
                self.world.change(name, Vec::clear);
            }
        }
    }

    fn misbehave(&mut self) {
        let names =
            self.world.names(if self.random.random_bool(0.7) { "/packs/" } else { "/catalogs/" });
        let Some(name) = names.choose(&mut self.random) else { return };
        match self.random.random_range(0..10) {
            0..3 => self.world.withhold(name, Problem::Archived),
            3..6 => self.world.withhold(name, Problem::Refused("denied".to_owned())),
            6 if name.contains("/packs/") => {
                self.world.remove(name);
                self.expired.insert(name.clone());
            }
            _ => drop(self.world.withheld.take()),
        }
    }

    /// Once a writer has listed the packs, each backup that counts as stored is whole without the
    /// packs that are archived or gone.
    fn check_states(&self) {
        self.world
            .withheld
            .borrow_mut()
            .retain(|name, problem| name.contains("/packs/") && *problem == Problem::Archived);
        let terms = Terms { takes_over: true, discards_lost: true, ..Terms::default() };
        let mut writer = crate::volume::writer(&self.repository, terms).unwrap();
        now(writer.survey()).unwrap();
        let (catalog, known) = (writer.catalog(), self.known.borrow());
        for (backup, _) in catalog.states().filter(|(_, state)| *state == State::Stored) {
            let snapshot = &known.snapshots[&backup.time_ms];
            assert_eq!(snapshot.compare(&self.repository, catalog, backup), []);
        }
        self.world.withheld.take();
    }

    /// Checks with all objects back in reach, so that no writer may have given a withheld one up.
    fn check(&self) {
        let withheld = self.world.withheld.take();
        self.check_all();
        self.world.withheld.replace(withheld);
    }

    fn check_all(&self) {
        let (known, newest) =
            (self.known.borrow(), now(self.repository.newest_catalog(SERIES)).unwrap());
        assert!(known.excused > 0 || newest.lost().is_none(), "{:?}", newest.lost());
        let (catalog, counts) =
            (newest.catalog, |writer: &Generation| writer.number > known.excused);
        for reported in known.reported.difference(&known.deleted).filter(|writer| counts(writer)) {
            let backup = catalog.backups.iter().find(|backup| backup.finished_by == *reported);
            assert!(backup.is_some_and(|backup| backup.deleted_ms.is_none()), "{reported} is gone");
        }
        for backup in &catalog.backups {
            let lost = known.snapshots[&backup.time_ms].compare(&self.repository, &catalog, backup);
            let is_whole = lost.len() as u64 == backup.unreadable;
            let mut packs = catalog.packs_of(backup.number);
            let has_expired = packs.any(|pack| self.expired.contains(&SERIES.pack(pack.id)));
            assert!(
                is_whole || has_expired || !counts(&backup.finished_by),
                "backup {}",
                backup.number
            );
        }
    }

    fn run(&mut self) {
        for step in 0..STEPS {
            let is_busy = self.handle_request(step);
            self.world.pass([10, 10, 10, 70_000, 3_000_000][self.random.random_range(0..5)]);
            let chance = if is_busy { 0.015 } else { 0.3 };
            if self.writers.len() < 3 && self.random.random_bool(chance) {
                self.start_writer();
            }
            if self.loses_catalogs && self.random.random_bool(0.004) {
                self.destroy_catalogs();
            }
            if self.is_hostile && self.random.random_bool(0.02) {
                self.misbehave();
            }
            if self.poll_writers() {
                self.check();
            }
        }
        self.writers.clear();
        for request in self.world.waiting.take() {
            (request.handle)(&mut self.world.objects.borrow_mut());
        }
        self.check();
    }

    /// Whatever the writers left behind, one more finds and deletes.
    fn check_that_all_is_freed(&self) {
        let terms = Terms { takes_over: true, discards_lost: true, ..Terms::default() };
        now(crate::volume::writer(&self.repository, terms).unwrap().finish()).unwrap();
        change(&self.repository, |writer| {
            for backup in writer.catalog().backups.clone() {
                writer.delete(backup.number, true).unwrap();
            }
            writer.discard_unfinished();
            now(writer.survey()).unwrap();
        });
        assert_eq!(self.world.names("/packs/"), [""; 0]);
        assert!((2..=9).contains(&self.world.names("/catalogs/").len()));
    }
}

#[test]
fn every_backup_that_was_reported_and_not_deleted_restores() {
    run_seeds(false);
}

#[test]
fn a_hostile_store_costs_only_the_backups_whose_packs_it_has_removed() {
    run_seeds(true);
}

fn run_seeds(is_hostile: bool) {
    let seeds = match std::env::var("BALLAST_SEED") {
        Ok(seed) => seed.parse().unwrap()..=seed.parse().unwrap(),
        Err(_) if std::env::var_os("BALLAST_LONG").is_some() => 0..=499,
        Err(_) => 0..=19,
    };
    let (mut reported, mut superseded, mut resumed) = (0, 0, 0);
    for seed in seeds.clone() {
        println!("BALLAST_SEED={seed}");
        let mut history = History::new(seed, is_hostile);
        history.run();
        history.check_states();
        history.check_that_all_is_freed();
        let known = history.known.borrow();
        reported += known.reported.len();
        (superseded, resumed) = (superseded + known.superseded, resumed + known.resumed);
    }
    println!("{reported} reported, {superseded} superseded, {resumed} resumed");
    let count = seeds.count();
    let are_varied = reported >= 10 * count && superseded.min(resumed) >= count as u64;
    assert!(are_varied || count == 1, "the histories have become too tame");
}
