//! A large cluster without faults: what grows with its volumes, and what must not.
//!
//! The one part of the simulator that reads a real clock. That decides nothing within the run.

use std::time::Duration;

use ballast_block::{BlockRange, NodeId};
use ballast_cluster::limits::POOL_PARTNERS_MAX;
use ballast_control::Node;
use ballast_control::READY_MAX;
use ballast_node::groups::Cover;
use futures_util::future::join_all;

use crate::admin::volume_near;
use crate::ballast::Sizes;
use crate::machine::Crash;
use crate::scene::{Scene, play};

const POOLS: u32 = 4;

/// Volumes that are created at a time.
const AT_ONCE: usize = 100;

/// Time in which new volumes go to sleep and unused links end, in milliseconds.
const CALM_MS: u64 = 130_000;

/// Idle time that is measured, in milliseconds.
const IDLE_MS: u64 = 30_000;

/// What an idle cluster costs.
#[derive(Clone, Copy, Debug)]
pub struct Idle {
    /// How many volumes it has.
    pub volumes: usize,
    /// Real CPU time per simulated second, for all nodes together.
    pub cpu: Duration,
    /// Open connections, for all nodes together.
    pub connections: usize,
}

/// Fills a cluster of `nodes` in two steps, to a fifth of `volumes` and to all, and tells what it
/// then costs. Panics if a volume is unhealthy, links exceed their bound, or a node can't restart.
pub fn run(nodes: u32, volumes: usize, mut tell: impl FnMut(Idle)) {
    let sleep_after = Duration::from_secs(2);
    let sizes = Sizes { nodes, shards: POOLS, joins: true, sleep_after, ..Sizes::default() };
    play(0, sizes.with_snapshots(true), None, async |scene| {
        let host = scene.host();
        host.attach(NodeId(1)).await;
        for (from, to) in [(1, volumes / 5), (volumes / 5, volumes)] {
            create(&scene, from, to).await;
            tell(idle(&scene, to).await);
            host.must_write(BlockRange::new(0, 4)).await;
        }
        restart(&scene, NodeId(nodes)).await;
        scene.read_back(NodeId(nodes)).await;
    });
}

async fn create(scene: &Scene, from: usize, to: usize) {
    let nodes = scene.nodes();
    for first in (from..to).step_by(AT_ONCE) {
        let some = async move |node: Node| {
            let one = async |number: usize| {
                let request = volume_near(&format!("more-{number}"), 1 << 20, 3, &[]);
                let made = node.control().create_volume(&request, READY_MAX);
                made.await.expect("a volume can be created while all is well");
            };
            join_all((first..to.min(first + AT_ONCE)).map(one)).await;
        };
        scene.ask(nodes[first / AT_ONCE % nodes.len()], some).await;
    }
}

async fn idle(scene: &Scene, volumes: usize) -> Idle {
    scene.world.sleep_ms(CALM_MS).await;
    let before = cpu_time();
    scene.world.sleep_ms(IDLE_MS).await;
    let cpu = (cpu_time() - before) / (IDLE_MS / 1000) as u32;
    let (nodes, connections) = (scene.nodes().len(), scene.world.net().connections());
    // Two lanes to the first shard of every node, and from each pool to its partners.
    let bound = 2 * nodes * (nodes + POOLS as usize * POOL_PARTNERS_MAX);
    assert!(connections <= bound, "{connections} connections, and {bound} are enough");
    Idle { volumes, cpu, connections }
}

/// Asks whether a node may stop, and stops it for long enough that its volumes elect.
async fn restart(scene: &Scene, id: NodeId) {
    let may_stop = async |id: NodeId| {
        let ask = async move |node: Node| {
            node.admin().observe(Cover::All).await.shortfalls(&[id].into()).is_empty()
        };
        scene.ask(NodeId(1), ask).await
    };
    assert!(may_stop(id).await, "{id} may not stop, though all is well");
    scene.machine(id).crash(Crash::PowerLoss);
    scene.world.sleep_ms(20_000).await;
    scene.start_node(id);
    scene.until("it is back", || scene.is_ready(id)).await;
    let state = scene.node(id).admin().cluster_state().clone();
    let pool = scene.node(id).pool().id();
    let partner = state.partners_of(pool).map(|it| it.node).find(|it| *it != id);
    let partner = partner.expect("its first pool has replicas");
    let is_whole = async {
        while !may_stop(partner).await {
            scene.world.sleep_ms(5_000).await;
        }
    };
    scene.in_time("its replicas are in sync again", is_whole).await;
}

fn cpu_time() -> Duration {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").expect("Linux has it");
    let first = text.split(' ').next().and_then(|it| it.parse().ok());
    Duration::from_nanos(first.expect("it begins with the time on a core"))
}
