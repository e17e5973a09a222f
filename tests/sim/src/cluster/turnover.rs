//! The administrator who changes nodes in a random run: adds some, cuts their power, moves them to
//! other addresses, and removes them, drained or dead. The first nodes stay, for the nemesis and
//! the hosts. They lose and regain their votes, because the added ones are in other zones.

use ballast_api::rpc;
use ballast_api::v1 as api;
use ballast_block::NodeId;

use crate::ballast::Ballast;
use crate::machine::Crash;
use crate::nemesis::start_if_down;
use crate::rng::Rng;
use crate::world::World;

/// Added nodes at a time.
const ADDED_MAX: usize = 3;

/// Changes nodes at random.
pub(super) struct Turnover {
    ballast: Ballast,
    world: World,
    rng: Rng,
    first_nodes: usize,
}

impl Turnover {
    pub(super) fn new(ballast: &Ballast, world: &World) -> Self {
        let (rng, first_nodes) = (world.rng("turnover", 0), ballast.nodes().count());
        Self { ballast: ballast.clone(), world: world.clone(), rng, first_nodes }
    }

    fn added(&self) -> Vec<NodeId> {
        self.ballast.nodes().skip(self.first_nodes).collect()
    }

    /// Does one thing. With `may_lose`, that can be the loss of a node with its disks.
    pub(super) async fn act(&self, may_lose: bool) {
        let Self { ballast, world, rng, .. } = self;
        if rng.chance(150_000) {
            return self.maintain().await;
        }
        let added = self.added();
        if rng.below(ADDED_MAX as u64) as usize >= added.len() {
            let id = ballast.add_node(world, *rng.pick(&[None, Some("east"), Some("west")]));
            return world.note(format!("{id} is added"));
        }
        let (id, choice) = (*rng.pick(&added), rng.below(4));
        if choice == 0 {
            return self.retire(id).await;
        }
        world.machine(id).expect("a node").crash(Crash::PowerLoss);
        world.sleep_ms(rng.below(5_000)).await;
        match choice {
            1 if may_lose => self.remove(id, true).await,
            2 => ballast.change_address(id),
            _ => {}
        }
        start_if_down(ballast, world, id);
    }

    /// Takes a step towards the first nodes alone. Says what is left to do.
    pub(super) async fn restore(&self, rotten: Option<NodeId>) -> Option<String> {
        for id in self.added() {
            self.retire(id).await;
        }
        let left = self.added().first().map(|id| format!("{id} can't be removed"));
        left.or_else(|| self.ballast.unsettled_roster(&self.world, rotten))
    }

    /// Asks for a short maintenance of any node, which moves its leaders and paths.
    async fn maintain(&self) {
        let Self { ballast, world, rng, .. } = self;
        let (through, id) = (ballast.any_node(rng), ballast.any_node(rng));
        let (nodes, seconds) = (vec![id.0.to_string()], rng.below(5) as u32);
        let request = api::SetMaintenanceRequest { nodes, seconds, force: false };
        let answer = ballast.serve::<rpc::SetMaintenance>(world, through, request).await;
        world.note(format!("{id} is to be in maintenance: {answer:?}"));
    }

    /// Drains a node, and removes it if it is empty.
    async fn retire(&self, id: NodeId) {
        let Self { ballast, world, rng, .. } = self;
        let request = api::DrainNodeRequest { node: id.0.to_string() };
        let _may_be_repeated =
            ballast.serve::<rpc::DrainNode>(world, ballast.any_node(rng), request).await;
        self.remove(id, false).await;
    }

    async fn remove(&self, id: NodeId, dead: bool) {
        let Self { ballast, world, rng, .. } = self;
        // A machine that has yet to format would join again, under the next machine's number.
        if ballast.has_first_pool(id) {
            ballast.remove_node(world, ballast.any_node(rng), id, dead).await;
        }
    }
}
