//! The status says which zone a volume cannot do without (guarantee **told-true**).

use std::time::Duration;

use ballast_api::{rpc, v1 as api};
use ballast_block::NodeId;
use ballast_cluster::planner::Patience;
use ballast_sim::admin::volume_near;
use ballast_sim::ballast::Sizes;
use ballast_sim::machine::Crash;
use ballast_sim::scene::{Scene, play};

use crate::nodes::settle;
use crate::stops::seen;
use crate::tier::seeds;

const N1: NodeId = NodeId(1);

/// The status's reason or note about volumes that depend on one zone.
async fn told(scene: &Scene) -> Option<api::HealthReason> {
    let status = scene.serve::<rpc::GetStatus>(N1, Default::default()).await.unwrap();
    let mut all = status.reasons.into_iter().chain(status.notes);
    all.find(|reason| reason.code == "majority-in-one-domain")
}

async fn until_told(scene: &Scene, wanted: Option<api::ClusterHealth>) {
    let end = scene.world.now_ms() + 120_000;
    while told(scene).await.map(|reason| reason.severity()) != wanted {
        assert!(scene.world.now_ms() < end, "the status does not become {wanted:?}");
        scene.world.sleep_ms(1_000).await;
    }
}

async fn add(scene: &Scene, zone: &str) -> NodeId {
    let id = scene.ballast.add_node(&scene.world, Some(zone));
    settle(scene).await;
    scene.until("it serves", || scene.is_ready(id)).await;
    id
}

async fn pause_planner(scene: &Scene, paused: bool) {
    scene.serve::<rpc::PausePlanner>(N1, api::PausePlannerRequest { paused }).await.unwrap();
}

async fn a_third_zone_comes(scene: Scene) {
    // The first nodes have no labels. They keep their volume, and get no other.
    for id in scene.nodes() {
        scene.cordon(N1, id, true).await.unwrap();
    }
    let zone_a = [add(&scene, "a").await, add(&scene, "a").await];
    add(&scene, "b").await;
    let request = volume_near("db", 1 << 20, 3, &[]);
    let created = scene.serve::<rpc::CreateVolume>(N1, request).await.unwrap();
    assert_eq!(created.warnings, ["volume db stops if zone a fails: add a node in a third zone"]);
    scene.world.sleep_ms(45_000).await;
    let note = told(&scene).await.expect("a note");
    assert_eq!(note.severity(), api::ClusterHealth::Ok, "no placement can do better");

    pause_planner(&scene, true).await;
    add(&scene, "c").await;
    assert_eq!(told(&scene).await.expect("a note").severity(), api::ClusterHealth::Ok);
    until_told(&scene, Some(api::ClusterHealth::Degraded)).await;
    pause_planner(&scene, false).await;
    until_told(&scene, None).await;

    settle(&scene).await;
    for id in zone_a {
        scene.machine(id).crash(Crash::PowerLoss);
    }
    scene.world.sleep_ms(10_000).await;
    let seen = seen(&scene);
    let volume = seen.state.volume_by_name("db").expect("it is there");
    assert!(seen.leader(volume.part.group_id).is_some(), "the volume survives its zone");
}

#[test]
fn a_majority_in_one_zone_is_a_note_then_overdue_and_then_moved() {
    let patience = Patience { spread: Some(Duration::from_secs(20)), ..Patience::default() };
    let sizes = Sizes { nodes: 3, joins: true, patience, ..Sizes::default() }.with_snapshots(true);
    seeds(1).for_each(|seed| play(seed, sizes, None, a_third_zone_comes));
}
