//! What health says while a disk hangs (guarantee **told-true**), and the guard of a replacement.

use ballast_block::{BlockRange, NodeId};
use ballast_cluster::health::{AbandonError, Observation, Redundancy};
use ballast_env::planted::PlantedBug;
use ballast_sim::ballast::Sizes;
use ballast_sim::machine::Crash;
use ballast_sim::scene::{Scene, fails, play};

const LEADER: NodeId = NodeId(2);
const FOLLOWER: NodeId = NodeId(3);
const THIRD: NodeId = NodeId(1);

/// Longer than the oracle's patience, and shorter than a pool's with its disk.
const HANGS_MS: u64 = 7_000;

fn seen(scene: &Scene) -> Observation {
    scene.ballast.observation(&scene.world, LEADER).expect("it runs")
}

fn health(scene: &Scene) -> Redundancy {
    let seen = seen(scene);
    seen.redundancy(seen.state.volumes().next().expect("there is one"))
}

/// The other two commit writes while the disk of `id` hangs.
async fn hang(scene: &Scene, id: NodeId) {
    let host = scene.host();
    host.attach(LEADER).await;
    scene.until("the leader follows its writer", || scene.leader() == Some(LEADER)).await;
    host.must_write(BlockRange::new(0, 1)).await;
    scene.until("all are in sync", || health(scene) == Redundancy::Ok).await;
    // The pools' first reports would leave the hung node behind in the cluster group too.
    scene.world.sleep_ms(3_000).await;
    host.must_write(BlockRange::new(0, 1)).await;
    scene.level().await;
    scene.hang_disk(id);
    for block in 1..4 {
        host.must_write(BlockRange::new(block, 1)).await;
    }
    tokio::select! {
        biased;
        broken = scene.ballast.watch(&scene.world) => panic!("{broken}"),
        () = scene.world.sleep_ms(HANGS_MS) => {}
    }
    assert_eq!(health(scene), Redundancy::Degraded);
}

/// Without the third node's pool, one disk would be left that has the writes.
async fn a_disk_hangs(scene: Scene, id: NodeId) {
    hang(&scene, id).await;
    let pool = scene.node(THIRD).pool().id();
    let objection = async || {
        let seen = seen(&scene);
        let asked = scene
            .ask(LEADER, async move |node| node.control().replace_pool(&seen, pool, false).await);
        asked.await.expect_err("the guard does not let it pass")
    };
    assert_eq!(objection().await, AbandonError::PoolServes { pool, node: THIRD }.into());
    scene.machine(THIRD).crash(Crash::Kill);
    let said = objection().await;
    assert!(
        [AbandonError::SYNC_NOT_KNOWN, AbandonError::VOLUME_NEEDS_POOL].contains(&said.reason),
        "{said}"
    );
    scene.machine(id).crash(Crash::PowerLoss);
    scene.end().await;
}

fn is_told_unless(bug: PlantedBug, id: NodeId) {
    let script = move |scene| a_disk_hangs(scene, id);
    play(0, Sizes::default(), None, script);
    for untrue in ["is called in sync", "is called ok", "is called safe to abandon"] {
        fails(Sizes::default(), bug, untrue, script);
    }
}

#[test]
fn a_leader_whose_disk_hangs_is_not_in_sync() {
    is_told_unless(PlantedBug::LeaderTrustsItsDisk, LEADER);
}

#[test]
fn a_follower_that_lacks_a_few_old_entries_is_not_in_sync() {
    is_told_unless(PlantedBug::NearIsInSync, FOLLOWER);
}
