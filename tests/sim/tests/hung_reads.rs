//! A disk that takes writes and answers no read, or not every read.

use ballast_block::{BlockRange, NodeId};
use ballast_env::planted::PlantedBug;
use ballast_sim::ballast::Sizes;
use ballast_sim::env::disk::DiskFaults;
use ballast_sim::machine::Crash;
use ballast_sim::scene::{Scene, ScriptHost, fails, play};

use crate::tier::seeds;

const BLOCKS: BlockRange = BlockRange { start: 0, count: 4 };
const SEEDS: u64 = 3;

/// Writes through a node that then leads, and has nothing of the write in memory.
async fn written_and_forgotten(scene: &Scene, node: NodeId) -> ScriptHost {
    let host = scene.host();
    host.attach(node).await;
    host.must_write(BLOCKS).await;
    scene.ask(node, |node| async move { node.pool().checkpoint().await.unwrap() }).await;
    scene.machine(node).crash(Crash::Kill);
    scene.start_node(node);
    scene.until("it serves", || scene.is_ready(node)).await;
    host.attach(node).await;
    scene.until("the leader follows its writer", || scene.leader() == Some(node)).await;
    host
}

async fn no_read_returns(scene: Scene) {
    let node = NodeId(2);
    let host = written_and_forgotten(&scene, node).await;
    let pool = scene.node(node).pool().clone();
    let faults = DiskFaults { read_delay_ms: 3_600_000, ..DiskFaults::default() };
    scene.world.disk(node).set_faults(faults);
    let read = host.read(BLOCKS).within(10_000).await;
    assert!(read.flatten().is_some(), "the read still hangs");
    assert!(scene.reports(node).await[&node].disk_stalls);
    assert!(pool.failure().borrow().is_none());
    scene.until_within(20_000, "the pool stops", || pool.failure().borrow().is_some()).await;
    assert_eq!(pool.stats().damaged_pages, 0, "a time-out is no damage");
    drop(pool);
    scene.machine(node).crash(Crash::Kill);
    scene.end().await;
}

#[test]
fn another_replica_answers_within_ten_seconds_and_the_pool_stops() {
    for seed in seeds(SEEDS) {
        play(seed, Sizes::default(), None, no_read_returns);
    }
    fails(Sizes::default(), PlantedBug::HungReadUnnoticed, "still hangs", no_read_returns);
}

async fn one_read_takes_a_minute(scene: Scene) {
    let node = scene.leader().expect("the volume is served");
    let host = written_and_forgotten(&scene, node).await;
    scene.world.disk(node).delay_next_read(60_000);
    let read = host.read(BLOCKS);
    scene.until("it is noticed", || scene.node(node).pool().is_stalled()).await;
    assert!(read.within(70_000).await.flatten().is_some());
    scene.until("it is over", || !scene.node(node).pool().is_stalled()).await;
    assert!(scene.node(node).pool().failure().borrow().is_none());
    scene.end().await;
}

#[test]
fn one_slow_sector_does_not_stop_an_only_copy() {
    for seed in seeds(SEEDS) {
        play(seed, Sizes { replicas: 1, ..Sizes::default() }, None, one_read_takes_a_minute);
    }
}
