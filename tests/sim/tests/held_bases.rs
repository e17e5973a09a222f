//! A node that has missed a flatten keeps the deleted base until its clone has caught up (hazard
//! **missing-base**).

use std::rc::Rc;

use ballast_block::{BlockRange, GroupId, NodeId, VolumeId};
use ballast_env::planted::PlantedBug;
use ballast_raft_store::pool::ReplicaDescriptor;
use ballast_raft_store::replica::{HeldBase, ReadContent};
use ballast_sim::ballast::{Exported, POOL, Sizes};
use ballast_sim::history::Taken;
use ballast_sim::machine::Crash;
use ballast_sim::scene::{Scene, play};

use crate::away::{purge_logs, slow_down};
use crate::pools::{small_pools, writer};
use crate::rewrites::until_flattened;
use crate::snapshots::{finds, holds, sizes, write_blocks};

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);

/// Selects a clone of `blocks` blocks, which its source has overwritten since. Returns its base.
async fn clone_of_overwritten(scene: &Scene, blocks: u64) -> Rc<Taken> {
    let host = writer(scene, N2).await;
    write_blocks(&host, 0..blocks).await;
    let base = scene.snapshot().await;
    write_blocks(&host, 0..blocks).await;
    scene.clone_of(&base).await;
    write_blocks(&writer(scene, N2).await, 0..8).await;
    scene.audit().await;
    base
}

/// The clone's replica on node 3 stands still, while that of the source deletes the base.
async fn only_the_source_goes_on(scene: &Scene) {
    let source = scene.member(N3).group().replica().clone();
    let base = clone_of_overwritten(scene, 600).await;
    let member = scene.member(N3);
    scene.ask(N3, async move |_| member.stop().await).await;
    scene.flatten().await;
    until_flattened(scene).await;
    scene.delete_snapshot(&base).await;
    scene.until("the base is deleted", move || source.snapshots().is_empty()).await;
    scene.world.sleep_ms(5_000).await;
    let saved = scene.ask(N3, |node| async move { node.pool().checkpoint().await.is_ok() }).await;
    assert!(saved);
    scene.nodes().into_iter().for_each(|id| scene.machine(id).crash(Crash::PowerLoss));
}

async fn the_others_die(scene: Scene) {
    only_the_source_goes_on(&scene).await;
    let image = scene.world.disk(N3).image();
    let exports = scene.ballast.export(&scene.world, &image, POOL.into(), &[]).await;
    let clone = exports.values().last().expect("the clone has the highest id");
    let certain = clone.blocks[..600].iter().filter(|it| matches!(it, Exported::Certain(_)));
    assert_eq!(certain.count(), 600, "blocks of the clone in an export");
    let plan = scene.recover(N3, &[N1, N2]).await.expect("it is left");
    assert!(plan.groups.iter().all(|it| !it.lacks_base));
}

#[test]
fn a_clone_that_missed_its_flatten_is_a_whole_last_copy() {
    holds(the_others_die);
}

#[test]
fn a_base_that_is_not_held_is_found() {
    finds(PlantedBug::BaseNotHeld, "blocks of the clone in an export", the_others_die);
}

/// Some blocks that the clone has inherited, as a node decrypts them from its own replica.
async fn inherited(scene: &Scene, id: NodeId) -> Vec<u8> {
    let member = scene.member(id);
    let read = scene.ask(id, async move |_| {
        let mut parts = member.group().replica().read(BlockRange::new(8, 200)).await.unwrap();
        member.decrypt(8, &mut parts).expect("it has the keys");
        parts
    });
    let bytes =
        |content| if let ReadContent::Data(data) = content { data.to_vec() } else { vec![] };
    read.await.into_iter().flat_map(|part| bytes(part.content)).collect()
}

async fn export_of_clone(scene: &Scene, id: NodeId) -> Vec<Exported> {
    let image = scene.world.disk(id).image();
    let mut exports = scene.ballast.export(&scene.world, &image, POOL.into(), &[]).await;
    exports.pop_last().expect("the clone has the highest id").1.blocks[..600].to_vec()
}

#[test]
fn a_held_base_keeps_its_data_key_and_names_its_wrapping_key() {
    play(0, Sizes { encrypted: true, ..sizes() }, None, async |scene: Scene| {
        let (volume, source) = (scene.source(), scene.member(N3));
        let base = clone_of_overwritten(&scene, 600).await;
        scene.in_time("a rekey begins", scene.history().rekey(&volume)).await.unwrap();
        let keys = || source.state().keys().clone();
        scene.until("it ends", || keys().count() == 2 && !keys().has_old_blocks()).await;
        let clone = scene.member(N3);
        scene.ask(N3, async move |_| clone.stop().await).await;
        scene.flatten().await;
        until_flattened(&scene).await;
        scene.delete_snapshot(&base).await;
        scene.until("the state drops the old key", || keys().count() == 1).await;
        scene.nodes().into_iter().for_each(|id| scene.ballast.keys().give(id, [1, 2]));
        scene.in_time("a rewrap", scene.history().rewrap()).await.unwrap();
        scene.until("it is wrapped anew", || keys().wrapper().unwrap().version == 2).await;

        let kept = scene.reports(N1).await.into_values().flat_map(|it| it.kept_keys);
        assert_eq!(kept.filter(|it| it.key.id().version == 1).count(), 1);
        let right = inherited(&scene, N1).await;
        assert!(right.len() == 200 * 4096 && inherited(&scene, N3).await == right);
        scene.ask(N3, async |node| node.pool().checkpoint().await.unwrap()).await;
        let right = export_of_clone(&scene, N1).await;
        assert!(right.iter().all(|it| matches!(it, Exported::Certain(_))));
        assert!(export_of_clone(&scene, N3).await == right);

        scene.machine(N3).crash(Crash::PowerLoss);
        scene.start_node(N3);
        scene.until("it is back", || scene.is_ready(N3)).await;
        let replicas = || scene.node(N3).pool().replicas();
        scene
            .until("the key goes", || replicas().iter().all(|it| it.kept_excerpts().is_empty()))
            .await;
        scene.end().await;
    });
}

#[test]
fn a_stray_clone_that_holds_a_deleted_base_is_reported() {
    play(0, sizes(), None, async |scene: Scene| {
        let base = clone_of_overwritten(&scene, 100).await;
        // An id that the cluster has given out, in a group that it does not list.
        let stray = ReplicaDescriptor {
            group_id: GroupId(999),
            volume: VolumeId::from_bytes([9; 16]),
            ..scene.member(N1).group().replica().descriptor()
        };
        let named = (stray.replica.0, scene.member(N1).founding().name.clone());
        scene.ask(N3, async |node| drop(node.pool().create_replica(stray).await.unwrap())).await;
        let strays = async || {
            Vec::from_iter(scene.reports(N1).await.into_values().flat_map(|it| it.stray_clones))
        };
        assert_eq!(strays().await, []);
        scene.flatten().await;
        until_flattened(&scene).await;
        scene.delete_snapshot(&base).await;
        scene.world.sleep_ms(10_000).await;
        assert_eq!(strays().await, [named]);
    });
}

/// Returns whether an event says that node 3 has given the base up.
async fn returns_after_a_flatten(scene: Scene, blocks: u64) -> bool {
    let base = clone_of_overwritten(&scene, blocks).await;
    scene.machine(N3).crash(Crash::PowerLoss);
    scene.flatten().await;
    until_flattened(&scene).await;
    scene.delete_snapshot(&base).await;
    let is_freed = |id| scene.node(id).pool().replicas().iter().all(|it| it.history_bytes() == 0);
    scene.until("the others free the base", || is_freed(N1) && is_freed(N2)).await;
    scene.world.sleep_ms(5_000).await;
    write_blocks(&writer(&scene, N2).await, blocks..2 * blocks).await;
    purge_logs(&scene).await;
    slow_down(&scene, N3, 1_500);
    scene.start_node(N3);
    scene.until("it serves", || scene.is_ready(N3)).await;
    scene.audit().await;
    scene.until("node 3 frees the base", || is_freed(N3)).await;
    assert!(scene.node(N3).pool().replicas().iter().all(|it| HeldBase::all_in(it).is_empty()));
    let state = scene.node(N1).admin().cluster_state().clone();
    let is_told = state.notices().events().any(|(_, it)| it.text.contains("deleted snapshot"));
    scene.end().await;
    is_told
}

#[test]
fn a_held_base_is_freed_once_its_clone_has_caught_up() {
    holds(async |scene: Scene| assert!(!returns_after_a_flatten(scene, 500).await));
}

/// Base, source and clone take 31, 31 and 62% of a pool.
#[test]
fn a_pool_without_space_for_both_gives_the_base_up_and_says_so() {
    play(0, small_pools().with_snapshots(true), None, async |scene: Scene| {
        let blocks = scene.node(N1).pool().space().capacity * 31 / 100 / 4096;
        assert!(returns_after_a_flatten(scene, blocks).await);
    });
}
