//! The snapshots and clones of a run or a script: makes, reads and deletes them as a user would.
//!
//! Owns the list of those that exist, and a machine that reads them. Checks nothing itself: it
//! reports to the oracle. A request that was abandoned may still take effect, so the cluster can
//! have snapshots and clones that are not listed here; `tests/sim/src/ballast/audit.rs` covers
//! those too.

mod ask;
mod random;
mod reader;

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use ballast_api::v1 as api;
use ballast_block::{NodeId, ShardId, SnapshotId, VolumeId};
use ballast_cluster::Error;

pub use self::random::Administrator;
use crate::ballast::{Ballast, volume_name};
use crate::coverage::Mark;
use crate::env::SimEnv;
use crate::host::islands::Layout;
use crate::machine::MachineOptions;
use crate::oracle::{Oracle, SnapshotNumber, Violation};
use crate::rng::Rng;
use crate::world::World;

/// The machine that reads snapshots. Hosts of clones are numbered after it.
pub const READER: NodeId = NodeId(3_000);

/// The volume index of the first clone: above those of volumes and claims.
const FIRST_CLONE: usize = 100;

/// Snapshots and clones.
pub struct History {
    ballast: Ballast,
    world: World,
    oracle: Rc<Oracle>,
    layout: Layout,
    rng: Rng,
    /// The process on [`READER`].
    env: SimEnv,
    /// Names are never reused, so a late request can't pass for a new one.
    names: Cell<usize>,
    volumes: RefCell<Vec<Rc<Source>>>,
    snapshots: RefCell<Vec<Rc<Taken>>>,
    violation: RefCell<Option<Violation>>,
}

/// A volume or a clone.
#[derive(Debug)]
pub struct Source {
    /// Gives its name, and is its number in the oracle.
    pub index: usize,
    pub id: VolumeId,
    shard: ShardId,
    bytes: u64,
    rollbacks: Cell<u64>,
    /// Its deletion has been asked for.
    is_deleted: Cell<bool>,
}

/// A snapshot.
#[derive(Debug)]
pub struct Taken {
    pub name: String,
    pub id: SnapshotId,
    /// Its volume.
    pub source: Rc<Source>,
    number: SnapshotNumber,
    /// The oracle has learnt all of its values.
    is_known: Cell<bool>,
    /// Its deletion has been asked for.
    is_deleted: Cell<bool>,
}

impl Source {
    /// Whether it is a clone.
    pub fn is_clone(&self) -> bool {
        self.index >= FIRST_CLONE
    }
}

impl History {
    /// Begins with the volumes of a cluster that was just prepared. Their hosts use `layout`.
    pub fn new(ballast: &Ballast, world: &World, oracle: Rc<Oracle>, layout: Layout) -> Rc<Self> {
        let env = Rc::new(RefCell::new(None));
        let given = env.clone();
        world.add_machine(READER, MachineOptions::default()).start(move |env| {
            given.replace(Some(env));
            std::future::pending()
        });
        let creator = ballast.running(NodeId(1)).expect("it has made the volumes");
        let volumes = (0..ballast.volumes().len()).map(|index| {
            let volume = creator.control().find_volume(&volume_name(index));
            source_of(index, &volume.expect("it was made through this node"))
        });
        Rc::new(Self {
            volumes: RefCell::new(volumes.collect()),
            ballast: ballast.clone(),
            world: world.clone(),
            oracle,
            layout,
            rng: world.rng("history", 0),
            env: env.take().expect("a process starts at once"),
            names: Cell::new(FIRST_CLONE),
            snapshots: RefCell::default(),
            violation: RefCell::default(),
        })
    }

    /// The volumes and clones whose deletion has not been asked for, oldest first.
    pub fn volumes(&self) -> Vec<Rc<Source>> {
        self.volumes.borrow().iter().filter(|it| !it.is_deleted.get()).cloned().collect()
    }

    /// The snapshots whose deletion has not been asked for, oldest first.
    pub fn snapshots(&self) -> Vec<Rc<Taken>> {
        self.snapshots.borrow().iter().filter(|it| !it.is_deleted.get()).cloned().collect()
    }

    /// How many snapshots and how many clones were made, deleted ones included.
    pub fn made(&self) -> (usize, usize) {
        let clones = self.volumes.borrow().iter().filter(|it| it.is_clone()).count();
        (self.snapshots.borrow().len(), clones)
    }

    /// See [`Ballast::audit`].
    pub async fn audit(&self, rotten: Option<NodeId>, limit_ms: u64) -> Result<(), String> {
        self.ballast.audit(&self.world, rotten, limit_ms).await
    }

    /// The first guarantee that a snapshot was seen to break.
    pub fn violation(&self) -> Option<Violation> {
        self.violation.borrow().clone()
    }

    /// Takes a snapshot. Like all requests here, it is repeated until the answer is definite.
    pub async fn snapshot(&self, source: &Rc<Source>) -> Result<Rc<Taken>, Error> {
        let name = format!("snap-{}", self.next_name());
        self.world.note(format!("{name} of {} begins", volume_name(source.index)));
        let began = self.oracle.snapshot_begins();
        let coverage = self.world.coverage();
        let crashes = coverage.count(Mark::Crash);
        let id = self.ask_for_snapshot(source, &name).await?;
        coverage.mark_if(coverage.count(Mark::Crash) > crashes, Mark::CrashDuringSnapshot);
        let number = self.oracle.snapshot_made(source.index as u64, began);
        self.world.note(format!("{name} is snapshot {}, {id}", number.0));
        let (source, (is_known, is_deleted)) = (source.clone(), Default::default());
        let taken = Rc::new(Taken { name, id, source, number, is_known, is_deleted });
        self.snapshots.borrow_mut().push(taken.clone());
        Ok(taken)
    }

    /// Makes a clone of a snapshot, `more` bytes larger than it.
    pub async fn clone_snapshot(
        self: &Rc<Self>,
        taken: &Rc<Taken>,
        more: u64,
    ) -> Result<Rc<Source>, Error> {
        self.clone_with(taken, (more, None)).await
    }

    /// Makes a clone of a snapshot with that many replicas.
    pub async fn restore(
        self: &Rc<Self>,
        taken: &Rc<Taken>,
        replicas: u32,
    ) -> Result<Rc<Source>, Error> {
        self.clone_with(taken, (0, Some(replicas))).await
    }

    async fn clone_with(
        self: &Rc<Self>,
        taken: &Rc<Taken>,
        shape: (u64, Option<u32>),
    ) -> Result<Rc<Source>, Error> {
        let clone = self.ask_for_clone(&taken.source, Some(taken), shape).await?;
        if !taken.is_known.get() {
            self.learn_from_clone(&clone, &taken.source, taken.number).await;
        }
        Ok(self.begin_clone(clone, taken.number))
    }

    /// Makes a clone of a volume as it is now, `more` bytes larger than it.
    pub async fn clone_volume(
        self: &Rc<Self>,
        source: &Rc<Source>,
        more: u64,
    ) -> Result<Rc<Source>, Error> {
        let began = self.oracle.snapshot_begins();
        let clone = self.ask_for_clone(source, None, (more, None)).await?;
        let number = self.oracle.snapshot_made(source.index as u64, began);
        self.learn_from_clone(&clone, source, number).await;
        Ok(self.begin_clone(clone, number))
    }

    fn begin_clone(&self, clone: Rc<Source>, number: SnapshotNumber) -> Rc<Source> {
        self.world.note(format!(
            "{} is a clone of snapshot {}",
            volume_name(clone.index),
            number.0
        ));
        self.oracle.clone_begins(clone.index as u64, number);
        self.volumes.borrow_mut().push(clone.clone());
        clone
    }

    /// Begins to roll a volume back, by force. No host may write it to new places meanwhile.
    pub async fn roll_back(self: &Rc<Self>, taken: &Rc<Taken>) -> Result<(), Error> {
        self.read_whole(taken, None).await;
        self.world.note(format!("a rollback to {} begins", taken.name));
        let (snapshot, rollbacks) = (taken.name.clone(), &taken.source.rollbacks);
        let seen_rollbacks = Some(rollbacks.get());
        let volume = taken.source.id.to_string();
        let request = api::RollbackVolumeRequest {
            volume,
            snapshot,
            force: true,
            seen_rollbacks,
            ..Default::default()
        };
        rollbacks.set(self.ask_to_roll_back(request).await?);
        self.oracle.rolled_back(taken.number);
        Ok(())
    }

    /// Deletes a snapshot, and ends its readers' leases.
    pub async fn delete_snapshot(&self, taken: &Taken) {
        self.world.note(format!("{} is deleted", taken.name));
        taken.is_deleted.set(true);
        let deleted = self.ask_to_delete_snapshot(taken).await;
        deleted.expect("nothing keeps a snapshot from being deleted by force");
    }

    /// Deletes a volume that has no lease.
    pub async fn delete_volume(&self, source: &Source) {
        self.world.note(format!("{} is deleted", volume_name(source.index)));
        source.is_deleted.set(true);
        let deleted = self.ask_to_delete_volume(source).await;
        deleted.expect("volumes are deleted in any order");
    }

    fn next_name(&self) -> usize {
        self.names.replace(self.names.get() + 1)
    }

    fn judge(&self, outcome: Result<(), Violation>) {
        if let Err(violation) = outcome {
            self.world.note(format!("VIOLATION {violation}"));
            self.violation.borrow_mut().get_or_insert(violation);
        }
    }
}

fn source_of(index: usize, volume: &ballast_cluster::Volume) -> Rc<Source> {
    let (id, shard, bytes) = (volume.id, volume.part.shard, volume.size_bytes);
    Rc::new(Source {
        index,
        id,
        shard,
        bytes,
        rollbacks: Cell::new(0),
        is_deleted: Cell::new(false),
    })
}
