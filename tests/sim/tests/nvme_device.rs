//! An NVMe host with a lease, for scripts.

use std::rc::Rc;
use std::time::Duration;

use ballast_block::NodeId;
use ballast_cluster::LeaseMode;
use ballast_nvme_tcp::AnaState::{NonOptimized, Optimized};
use ballast_nvme_tcp::names::Subsystem;
use ballast_sim::ballast::volume_name;
use ballast_sim::host::nbd::{Command, NbdError};
use ballast_sim::host::nvme::Multipath;
use ballast_sim::rng::Rng;
use ballast_sim::scene::{Asked, Scene, ScriptHost};

/// Linux's timeout for a command.
pub const PATIENCE: Duration = Duration::from_secs(30);

pub struct Device {
    pub host: ScriptHost,
    pub paths: Rc<Multipath>,
    /// How many it has when all is well.
    open_paths: usize,
}

pub async fn leased(scene: &Scene, mode: LeaseMode) -> ScriptHost {
    let host = scene.host();
    assert!(host.take_lease(NodeId(1), mode, true, 10_000).await);
    host
}

impl Device {
    /// Begins to connect a host that has its lease.
    pub async fn of(scene: &Scene, host: ScriptHost) -> Self {
        let volume = scene
            .node(NodeId(1))
            .control()
            .find_volume(&volume_name(scene.volume()))
            .expect("it is made");
        let subsystem = Subsystem { volume: volume.id, lease: host.epoch() };
        let nodes: Vec<_> =
            scene.nodes().into_iter().map(|id| scene.ballast.nbd_address(id)).collect();
        let rng = Rng::new(scene.world.rng("device", host.id().0.into()).draw());
        let started =
            host.does(|env| async move { Multipath::start(&env, rng, &nodes, subsystem) });
        let paths = Rc::new(started.within(1_000).await.expect("it does not wait"));
        paths.behave();
        Self { host, paths, open_paths: 1 }
    }

    pub async fn connected(scene: &Scene, mode: LeaseMode) -> Self {
        let open_paths = if mode == LeaseMode::Readers { 3 } else { 1 };
        let device = Self { open_paths, ..Self::of(scene, leased(scene, mode).await).await };
        device.settle(scene).await;
        device
    }

    /// Waits until all paths are connected, and a writer has one open.
    pub async fn settle(&self, scene: &Scene) {
        let is_whole = || {
            self.paths.states().iter().all(Option::is_some) && self.open().len() == self.open_paths
        };
        scene.until("all paths stand", is_whole).await;
    }

    /// The nodes whose paths are open.
    pub fn open(&self) -> Vec<NodeId> {
        let all = (1..).map(NodeId).zip(self.paths.states());
        all.filter(|(_, state)| matches!(state, Some(Optimized | NonOptimized)))
            .map(|(node, _)| node)
            .collect()
    }

    pub fn begin(&self, command: Command) -> Asked<Result<Vec<u8>, NbdError>> {
        let paths = self.paths.clone();
        self.host.does(|_| async move { paths.run(command, PATIENCE).await })
    }

    pub async fn run(&self, command: Command, limit_ms: u64) -> Option<Result<Vec<u8>, NbdError>> {
        self.begin(command).within(limit_ms).await
    }

    pub async fn write(&self, byte: u8, limit_ms: u64) -> Option<Result<Vec<u8>, NbdError>> {
        self.run(Command::Write { offset: 0, data: vec![byte; 4096] }, limit_ms).await
    }

    pub async fn must_write(&self, byte: u8, limit_ms: u64, what: &str) {
        assert_eq!(self.write(byte, limit_ms).await, Some(Ok(Vec::new())), "{what}");
        assert_eq!(self.read().await, byte);
    }

    pub async fn read(&self) -> u8 {
        self.run(Command::Read { offset: 0, length: 4096 }, 5_000).await.unwrap().unwrap()[0]
    }
}
