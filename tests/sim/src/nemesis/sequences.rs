//! Faults of several steps, between which other faults happen. They harm no disk.

use std::cell::Cell;
use std::rc::Rc;

use ballast_block::NodeId;

use super::start_if_down;
use crate::ballast::{Act, Ballast};
use crate::machine::Crash;
use crate::world::World;

/// How long a process may take to stop before it is killed, in milliseconds.
const GRACE_MS: u64 = 5_000;

/// How long a node misses writes, in milliseconds: longer than an election.
const AWAY_MS: u64 = 4_000;

/// About as long as a node takes to open its pool, in milliseconds.
const START_MS: u64 = 200;

pub(super) struct Sequences {
    pub(super) ballast: Ballast,
    pub(super) world: World,
    pub(super) nodes: Vec<NodeId>,
    pub(super) calm: Rc<Cell<bool>>,
}

impl Sequences {
    pub(super) async fn move_leaders(self, to: NodeId) {
        self.act(to, Act::TakeLeads).await;
    }

    /// Restarts the nodes on a timer, like a script that does not check whether each is back.
    pub(super) async fn restart_in_turn(self, pause_ms: u64) {
        for &node in self.nodes.iter().take_while(|_| !self.calm.get()) {
            self.act(node, Act::Stop).await;
            self.crash(node, Crash::Kill);
            start_if_down(&self.ballast, &self.world, node);
            self.world.sleep_ms(pause_ms.min(AWAY_MS)).await;
        }
    }

    pub(super) async fn crash_in_install(self, node: NodeId) {
        self.crash(node, Crash::Kill);
        self.world.sleep_ms(AWAY_MS).await;
        for &other in &self.nodes {
            self.act(other, Act::PurgeLogs).await;
        }
        start_if_down(&self.ballast, &self.world, node);
        if !self.calm.get() {
            self.world.sleep_ms(START_MS).await;
            self.act(node, Act::CleanInInstall).await;
            self.crash(node, Crash::PowerLoss);
            start_if_down(&self.ballast, &self.world, node);
        }
    }

    async fn act(&self, node: NodeId, act: Act) {
        tokio::select! {
            biased;
            () = self.ballast.act(&self.world, node, act) => {}
            () = self.world.sleep_ms(GRACE_MS) => {}
        }
    }

    fn crash(&self, node: NodeId, crash: Crash) {
        self.world.machine(node).expect("a node of the run").crash(crash);
    }
}
