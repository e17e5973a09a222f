//! What is simulated: the interface between the harness and a storage node's program.

use std::future::Future;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use ballast_block::NodeId;
use ballast_env::network::Address;

use crate::claim::Claim;
use crate::env::SimEnv;
use crate::env::disk::DiskState;
use crate::host::workload::Lessor;
use crate::world::World;

/// A program that runs on every node, with what the harness must know of it from outside.
pub trait System: Clone + 'static {
    /// The program's process on the machine of `env`; runs until it is crashed. Called at every
    /// start, so what must survive lies on the simulated disk.
    fn node(&self, env: SimEnv) -> impl Future<Output = ()>;

    /// What ran on `node` is dead: nothing of it may be used in the process that starts there now.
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

    /// Whether rot in them is to be survived.
    fn survives_rot(&self) -> bool;

    /// Whether [`System::has_all`] ever answers yes.
    fn tells_who_has_all(&self) -> bool {
        false
    }

    /// Whether `node`, which runs, has all that may have been answered, whole and on its disk; `and_more`: all
    /// that any of those has that run, or is writing.
    fn has_all(&self, world: &World, node: NodeId, and_more: bool) -> bool {
        let _ = (world, node, and_more);
        false
    }

    /// Somebody gives up the pool of `node` that is the `nth` of [`System::pools`], and puts an empty disk in its
    /// place. Answers whether that was done.
    fn replace_disk(&self, world: &World, node: NodeId, nth: usize) -> impl Future<Output = bool> {
        let _ = (world, node, nth);
        std::future::ready(false)
    }

    /// Whether `node` says that the `nth` of its pools takes part in the cluster.
    fn serves(&self, node: NodeId, nth: usize) -> bool {
        let _ = (node, nth);
        true
    }

    /// Somebody does this to `node`, whatever else goes wrong meanwhile.
    fn act(&self, world: &World, node: NodeId, act: Act) -> impl Future<Output = ()> {
        let _ = (world, node, act);
        std::future::ready(())
    }

    /// Guarantee **never-forgets**, as far as no host sees it: watches the nodes, and returns when one breaks it.
    fn watch(&self, world: &World) -> impl Future<Output = String> {
        let _ = world;
        std::future::pending()
    }

    /// The last phase of a run, in a cluster where all is well: starts copies of a node. Answers which of
    /// them was let in although it must not be.
    fn try_copies(&self, world: &World) -> impl Future<Output = Option<String>> {
        let _ = world;
        std::future::ready(None)
    }

    /// Whether the largest write is atomic on any border of a sector.
    fn takes_widest_writes(&self) -> bool {
        false
    }

    /// What lies where in one of [`System::pools`].
    fn parts(&self, disk: &DiskState, pool: &Path) -> Parts {
        let _ = (disk, pool);
        Parts::default()
    }

    /// Whether a part of the node's process has ended that only a new process brings back.
    fn wants_restart(&self, node: NodeId) -> bool {
        let _ = node;
        false
    }

    /// What the node has applied, for comparing replicas; nothing of those that can't be read now.
    fn replicas(&self, world: &World, node: NodeId) -> impl Future<Output = Vec<ReplicaView>>;

    /// Whether a new attachment fences the writes of the one before, one attachment writes, and
    /// `NAME@ro` is for readers.
    fn fences(&self) -> bool;

    /// Who gives leases of a volume, by its place in [`System::volumes`], where there are leases.
    fn lessor(&self, world: &World, volume: usize) -> Option<Lessor> {
        let _ = (world, volume);
        None
    }

    /// What is made, formatted, deleted and made again beside the volumes.
    fn claims(&self, world: &World) -> Vec<Rc<Claim>> {
        let _ = world;
        Vec::new()
    }

    /// How many storage nodes there are.
    fn nodes(&self) -> u32;

    /// Makes `node` write a checkpoint now, and calls `done` when it is durable.
    fn checkpoint(&self, world: &World, node: NodeId, done: impl FnOnce() + 'static) {
        let _ = (world, node, done);
    }

    /// Whether what rests for a moment is put to sleep.
    fn sleeps_soon(&self) -> bool {
        false
    }

    /// Whether hosts are answered right although the clocks of machines stand still now and then, with so many
    /// writers that take a volume from one another.
    fn needs_no_clock(&self, writers: u32) -> bool {
        let _ = writers;
        false
    }

    /// What `node` found damaged on its disk since its process started; nothing may be while no
    /// disk was harmed.
    fn damage(&self, node: NodeId) -> Option<String> {
        let _ = node;
        None
    }

    /// Guarantee **bounded**: what on `node` is over its named limit. `calm`: for long enough that
    /// what may exceed its bound for a moment must be back.
    fn over_limit(&self, node: NodeId, calm: bool) -> Option<String> {
        let _ = (node, calm);
        None
    }
}

/// What is done to a node through its program.
#[derive(Clone, Copy, Debug)]
pub enum Act {
    /// Raises the feature level where a volume needs that to get a lost replica back, as `status` advises.
    RaiseLevel,
    /// An administrator moves the leaders of all volumes to it.
    TakeLeads,
    /// It stops in order, as on SIGTERM.
    Stop,
    /// It gives up all log that it can: who is behind needs a difference.
    PurgeLogs,
    /// It cleans its pool and makes a checkpoint as soon as it is installing a difference, if that is soon.
    CleanInInstall,
}

/// Where the blocks of each kind lie in a pool's file, those written first before others.
#[derive(Clone, Debug, Default)]
pub struct Parts {
    /// What says which entries of logs there are, if a later write proves that it was durable.
    pub heads: Vec<u64>,
    /// Second places of votes.
    pub votes: Vec<u64>,
    /// Pages of maps.
    pub pages: Vec<u64>,
    /// What entries carry: mostly hosts' data.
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
    /// The volume's place in [`System::volumes`], or behind them that of a claim.
    pub volume: usize,
    /// The log position that is applied.
    pub applied: u64,
    /// A digest of the contents at that position; `None` when some of it is damaged on that disk.
    pub digest: Option<u64>,
}
