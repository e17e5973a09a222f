//! After a plain volume's first rekey, no disk keeps one of its plain blocks.

use std::path::Path;

use ballast_block::NodeId;
use ballast_cluster::keys::erasures::pools_with_plain_data;
use ballast_env::planted::PlantedBug;
use ballast_sim::ballast::{POOL, Sizes};
use ballast_sim::machine::Crash;
use ballast_sim::oracle::stamp;
use ballast_sim::scene::{Scene, fails, play};

use crate::moves::{move_replica, volume};
use crate::pools::writer;
use crate::snapshots::{self, holds, write_blocks};

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);
const N4: NodeId = NodeId(4);

fn has_plain_block(scene: &Scene, id: NodeId) -> bool {
    let mut is_found = false;
    let look = |_, block: &[u8]| is_found |= stamp::is_within(block);
    scene.machine(id).disk().each_stored(Path::new(POOL), look);
    is_found
}

/// The nodes that have a plain block, which must be among those that the cluster names.
fn with_plain_data(scene: &Scene, said: &[NodeId]) -> Vec<NodeId> {
    let found = Vec::from_iter(scene.nodes().into_iter().filter(|&it| has_plain_block(scene, it)));
    assert!(found.iter().all(|it| said.contains(it)), "{found:?} keep plain data, not {said:?}");
    found
}

/// The nodes that the cluster names for any volume.
fn named(scene: &Scene) -> Vec<NodeId> {
    let state = scene.ballast.newest_state(&scene.world).expect("a node runs");
    let pools = state.erasures().volumes().flat_map(|id| pools_with_plain_data(&state, id));
    let mut nodes = Vec::from_iter(pools.map(|it| it.node));
    nodes.sort();
    nodes
}

async fn until_only_on(scene: &Scene, nodes: &[NodeId]) {
    scene.until_within(120_000, "the pools have erased", || named(scene) == nodes).await;
    assert_eq!(with_plain_data(scene, nodes), nodes);
}

async fn rekey(scene: &Scene) {
    scene.in_time("a rekey begins", scene.history().rekey(&scene.source())).await.unwrap();
    scene.until("it is on record", || !named(scene).is_empty()).await;
}

async fn a_node_is_away_and_another_loses_power(scene: Scene) {
    let host = writer(&scene, N2).await;
    write_blocks(&host, 0..1000).await;
    write_blocks(&host, 0..300).await;
    scene.level().await;
    rekey(&scene).await;
    scene.machine(N3).crash(Crash::PowerLoss);
    let left = || scene.node(N1).pool().erasure().map(|it| it.left_bytes);
    let half = scene.node(N1).pool().space().total / 2;
    scene.until("half is erased", || left().is_some_and(|it| it <= half)).await;
    scene.ask(N1, async |node| node.pool().checkpoint().await.unwrap()).await;
    scene.machine(N1).crash(Crash::PowerLoss);
    scene.start_node(N1);
    scene.until("it is back", || scene.is_ready(N1)).await;
    assert!(left().is_some_and(|it| it <= half), "the erasure goes on from {:?}", left());
    write_blocks(&host, 200..600).await;
    until_only_on(&scene, &[N3]).await;
    scene.start_node(N3);
    until_only_on(&scene, &[]).await;
    scene.read_back(N3).await;
    scene.end().await;
}

#[test]
fn pools_erase_plain_blocks_through_crashes_and_after_their_return() {
    holds(a_node_is_away_and_another_loses_power);
}

#[test]
fn a_plain_block_that_the_cleaner_has_moved_is_found() {
    fails(snapshots::sizes(), PlantedBug::ErasedBeforeMerge, "keep plain data", async |scene| {
        let host = writer(&scene, N2).await;
        write_blocks(&host, 0..200).await;
        for id in scene.nodes() {
            scene.ask(id, async |node| node.pool().quiesce_maps().await.unwrap()).await;
        }
        rekey(&scene).await;
        until_only_on(&scene, &[]).await;
    });
}

#[test]
fn a_plain_snapshot_stays_whole_and_is_erased_with_its_deleted_volume() {
    holds(async |scene: Scene| {
        let (host, source) = (writer(&scene, N2).await, scene.source());
        write_blocks(&host, 0..500).await;
        let plain = scene.snapshot().await;
        rekey(&scene).await;
        scene.until("it ends", || scene.member(N2).state().plain_until().is_some()).await;
        let encrypted = scene.snapshot().await;
        scene.world.sleep_ms(10_000).await;
        until_only_on(&scene, &[N1, N2, N3]).await;
        scene.read_snapshot(&plain, N1).await;
        scene.delete_volume(&source).await;
        scene.delete_snapshot(&plain).await;
        until_only_on(&scene, &[]).await;
        scene.read_snapshot(&encrypted, N3).await;
    });
}

#[test]
fn a_rekeyed_clone_leaves_nothing_of_its_deleted_source() {
    holds(async |scene: Scene| {
        let (host, source) = (writer(&scene, N2).await, scene.source());
        write_blocks(&host, 0..500).await;
        let base = scene.snapshot().await;
        scene.clone_of(&base).await;
        scene.delete_snapshot(&base).await;
        scene.delete_volume(&source).await;
        rekey(&scene).await;
        until_only_on(&scene, &[]).await;
        scene.read_back(N1).await;
        scene.end().await;
    });
}

#[test]
fn pools_that_a_volume_has_left_or_joined_erase_too() {
    play(1, Sizes { nodes: 5, ..snapshots::sizes() }, None, async |scene: Scene| {
        write_blocks(&writer(&scene, N2).await, 0..500).await;
        let plain = scene.snapshot().await;
        assert_eq!(volume(&scene).part.changes.revision, 0);
        move_replica(&scene, N3, N4).await;
        scene.until("it has moved", || volume(&scene).part.changes.open.is_none()).await;
        assert!(has_plain_block(&scene, N3));
        rekey(&scene).await;
        until_only_on(&scene, &[N1, N2, N4]).await;
        move_replica(&scene, N1, N3).await;
        until_only_on(&scene, &[N2, N3, N4]).await;
        scene.delete_snapshot(&plain).await;
        until_only_on(&scene, &[]).await;
        scene.end().await;
    });
}
