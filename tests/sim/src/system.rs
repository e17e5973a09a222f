//! What is simulated: the interface between the harness and a storage node's program.

use std::future::Future;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use ballast_block::NodeId;
use ballast_env::network::Address;

use crate::claim::Claim;
use crate::env::SimEnv;
use crate::env::disk::DiskState;
use crate::history::History;
use crate::host::islands::Layout;
use crate::host::workload::Lessor;
use crate::oracle::Oracle;
use crate::world::World;

/// A program that runs on every node, with what the harness must know of it from outside.
pub trait System: Clone + 'static {
    /// The program's process on the machine of `env`; runs until it is crashed. Called at every
    /// start, so what must survive lies on the simulated disk.
    fn node(&self, env: SimEnv) -> impl Future<Output = ()>;

    /// Drops all handles to the dead process on `node`, before a new one starts there.
    fn forget_dead(&self, node: NodeId) {
        let _ = node;
    }

    /// Once, after the first start of all nodes: makes the cluster and its volumes.
    fn prepare(&self, world: &World) -> impl Future<Output = ()>;

    /// The volumes that hosts use, after [`System::prepare`].
    fn volumes(&self) -> Vec<VolumeView>;

    /// Where a host on another machine reaches `node`.
    fn nbd_address(&self, node: NodeId) -> Address;

    /// Largest request that is applied whole or not at all, in blocks.
    fn request_blocks_max(&self) -> u64;

    /// The files that a node keeps everything in; each stands for a disk.
    fn pools(&self) -> Vec<PathBuf>;

    /// Whether the system must survive bit rot in its pools.
    fn survives_rot(&self) -> bool;

    /// Whether [`System::has_all`] can ever return true.
    fn tells_who_has_all(&self) -> bool {
        false
    }

    /// Whether `node` is running and holds, intact and durable, every write that may have been
    /// acknowledged. With `and_more`, also everything that any running node has or is writing.
    fn has_all(&self, world: &World, node: NodeId, and_more: bool) -> bool {
        let _ = (world, node, and_more);
        false
    }

    /// Replaces the `nth` of [`System::pools`] on `node` with an empty disk. Returns whether it
    /// did.
    fn replace_disk(&self, world: &World, node: NodeId, nth: usize) -> impl Future<Output = bool> {
        let _ = (world, node, nth);
        std::future::ready(false)
    }

    /// Whether `node` reports that its `nth` pool takes part in the cluster.
    fn serves(&self, node: NodeId, nth: usize) -> bool {
        let _ = (node, nth);
        true
    }

    /// Performs `act` on `node`, regardless of other faults.
    fn act(&self, world: &World, node: NodeId, act: Act) -> impl Future<Output = ()> {
        let _ = (world, node, act);
        std::future::ready(())
    }

    /// Watches the nodes for violations of guarantee **never-forgets** that hosts cannot see, and
    /// returns the first.
    fn watch(&self, world: &World) -> impl Future<Output = String> {
        let _ = world;
        std::future::pending()
    }

    /// The last phase of a run: starts copies of a node in a healthy cluster. Returns a description
    /// if one was wrongly admitted.
    fn try_copies(&self, world: &World) -> impl Future<Output = Option<String>> {
        let _ = world;
        std::future::ready(None)
    }

    /// Whether a maximum-size write is atomic at any sector offset.
    fn takes_widest_writes(&self) -> bool {
        false
    }

    /// Locates the structures in one of [`System::pools`].
    fn parts(&self, disk: &DiskState, pool: &Path) -> Parts {
        let _ = (disk, pool);
        Parts::default()
    }

    /// Whether part of the node's process has failed and needs a process restart.
    fn wants_restart(&self, node: NodeId) -> bool {
        let _ = node;
        false
    }

    /// The applied state of the node's replicas, for comparison. Omits those that can't be read
    /// now.
    fn replicas(&self, world: &World, node: NodeId) -> impl Future<Output = Vec<ReplicaView>>;

    /// Whether a new attachment fences the writes of the one before, one attachment writes, and
    /// `NAME@ro` is for readers.
    fn fences(&self) -> bool;

    /// The source of leases for a volume (an index into [`System::volumes`]), if the system has
    /// leases.
    fn lessor(&self, world: &World, volume: usize) -> Option<Lessor> {
        let _ = (world, volume);
        None
    }

    /// The claims: additional volumes that are repeatedly created, formatted and deleted.
    fn claims(&self, world: &World) -> Vec<Rc<Claim>> {
        let _ = world;
        Vec::new()
    }

    /// The snapshots and clones of the volumes, if the run has any. Called once, after
    /// [`System::prepare`].
    fn history(&self, world: &World, oracle: &Rc<Oracle>, layout: Layout) -> Option<Rc<History>> {
        let _ = (world, oracle, layout);
        None
    }

    /// How many storage nodes there are.
    fn nodes(&self) -> u32;

    /// Makes `node` write a checkpoint now, and calls `done` when it is durable.
    fn checkpoint(&self, world: &World, node: NodeId, done: impl FnOnce() + 'static) {
        let _ = (world, node, done);
    }

    /// Whether volumes sleep after a short idle time.
    fn sleeps_soon(&self) -> bool {
        false
    }

    /// Whether replies stay correct when clocks freeze, given this many writers competing for a
    /// volume.
    fn needs_no_clock(&self, writers: u32) -> bool {
        let _ = writers;
        false
    }

    /// Damage that `node` has found since its process started. Must be `None` unless a fault
    /// damaged a disk.
    fn damage(&self, node: NodeId) -> Option<String> {
        let _ = node;
        None
    }

    /// Guarantee **bounded**: describes a limit that `node` exceeds. `calm` means that the cluster
    /// has been quiet long enough for temporary excesses to be gone.
    fn over_limit(&self, node: NodeId, calm: bool) -> Option<String> {
        let _ = (node, calm);
        None
    }
}

/// An administrative action on a node.
#[derive(Clone, Copy, Debug)]
pub enum Act {
    /// Raises the feature level where a volume needs that to get a lost replica back, as `status`
    /// advises.
    RaiseLevel,
    /// Moves the leaders of all volumes to the node.
    TakeLeads,
    /// Stops the node cleanly, as SIGTERM does.
    Stop,
    /// Purges as much log as possible, so that lagging replicas need a resync.
    PurgeLogs,
    /// Waits briefly for a resync install to begin, then cleans the pool and writes a checkpoint.
    CleanInInstall,
}

/// Offsets of each kind of block in a pool file, oldest first.
#[derive(Clone, Debug, Default)]
pub struct Parts {
    /// Log batch headers that a later write proves durable.
    pub heads: Vec<u64>,
    /// Vote slots, which hold the second copy of each vote.
    pub votes: Vec<u64>,
    /// Pages of maps.
    pub pages: Vec<u64>,
    /// Entry payloads: mostly host data.
    pub payload: Vec<u64>,
}

/// A volume as a host sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeView {
    /// Its export name.
    pub name: String,
    /// Its size in blocks.
    pub blocks: u64,
    /// How many nodes hold it.
    pub replicas: u32,
}

/// A replica as the harness sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaView {
    /// The volume's index in [`System::volumes`]; claims are numbered after those.
    pub volume: usize,
    /// The log position that is applied.
    pub applied: u64,
    /// A digest of the contents at that position; `None` when some of it is damaged on that disk.
    pub digest: Option<u64>,
}
