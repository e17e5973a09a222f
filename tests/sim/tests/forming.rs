//! A volume's group forms despite faults: the first replica loses power midway, or a node is down.
//! A volume whose creation was acknowledged must be usable.

use std::cell::RefCell;
use std::rc::Rc;

use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_block::{BlockRange, NodeId, ShardId};
use ballast_cluster::{LeaseMode, Replica, ReplicaState, VolumePhase};
use ballast_sim::admin::ByName;
use ballast_sim::ballast::{Sizes, volume_name};
use ballast_sim::machine::Crash;
use ballast_sim::scene::{Scene, ScriptHost, play};

use crate::tier::seeds;

const N1: NodeId = NodeId(1);

const PATIENCE_MS: u64 = 60_000;
/// Longer than it takes to form a group while all is well.
const FORMED_MS: u64 = 24;

/// The node that forms the group of the volume of that name, once the cluster has the volume.
fn former(scene: &Scene, asked: NodeId, name: &str) -> Option<NodeId> {
    let node = scene.node(asked);
    let state = node.admin().cluster_state();
    let group_id = state.volume_by_name(name)?.part.group_id;
    state.replicas_of(group_id).next().map(|replica| replica.node)
}

/// A host that can use the volume through a node, and has written something.
async fn writer(scene: &Scene, through: NodeId) -> ScriptHost {
    let host = scene.host();
    let end = scene.world.now_ms() + PATIENCE_MS;
    while !host.take_lease(through, LeaseMode::SingleNodeWriter, false, PATIENCE_MS).await {
        assert!(scene.world.now_ms() < end, "nobody can use it");
    }
    host.attach(through).await;
    host.must_write(BlockRange::new(0, 4)).await;
    host
}

/// The disk of the node that forms the group hangs after `after_ms`, then the node loses power.
async fn is_usable(scene: Scene, after_ms: u64) {
    let name = volume_name(scene.volume());
    let asked = NodeId(2);
    let deleted = name.clone();
    let deleted =
        scene.ask(asked, |node| async move { node.control().delete_volume(&deleted).await });
    assert_eq!(deleted.await, Ok(true));
    let bytes = 1_024 * BLOCK_SIZE_U64;
    let made = Rc::new(RefCell::new(None));
    let (told, node, created) = (made.clone(), scene.node(asked), name.clone());
    scene.machine(asked).inject(async move {
        told.replace(Some(node.control().create_empty(&created, bytes, 3).await));
    });
    scene.until("it is placed", || former(&scene, asked, &name).is_some()).await;
    let first = former(&scene, asked, &name).expect("it is placed");
    scene.world.sleep_ms(after_ms).await;
    scene.hang_disk(first);
    scene.world.sleep_ms(500).await;
    scene.machine(first).crash(Crash::PowerLoss);
    scene.start_node(first);
    scene.until("the node serves", || scene.is_ready(first)).await;
    let again = name.clone();
    let node = if first == asked { NodeId(1) } else { asked };
    let asked =
        scene.ask(node, |node| async move { node.control().create_empty(&again, bytes, 3).await });
    assert!(asked.await.is_ok(), "after {after_ms} ms: it can't be made");
    writer(&scene, node).await;
    scene.end().await;
}

#[test]
fn a_volume_is_ready_only_when_its_first_entry_is_durable() {
    for seed in seeds(2) {
        for after_ms in 0..FORMED_MS {
            play(seed, Sizes::default(), None, |scene| is_usable(scene, after_ms));
        }
    }
}

/// During the first election the first replica's node dies for good, or the last replica's disk
/// hangs.
async fn is_made_by_the_others(scene: Scene, after_ms: u64, dies: bool) {
    let name = volume_name(scene.volume());
    let deleted = name.clone();
    let deleted = scene.ask(N1, |node| async move { node.control().delete_volume(&deleted).await });
    assert_eq!(deleted.await, Ok(true));
    let (node, created) = (scene.node(N1), name.clone());
    scene.machine(N1).inject(async move {
        let _ = node.control().create_empty(&created, 1_024 * BLOCK_SIZE_U64, 3).await;
    });
    scene.until("it is placed", || replicas(&scene, N1, &name).len() == 3).await;
    let [first, second, last] = replicas(&scene, N1, &name)[..] else { panic!("three replicas") };
    scene.world.sleep_ms(after_ms).await;
    match dies {
        true => scene.machine(first.node).crash(Crash::PowerLoss),
        false => scene.hang_disk(last.node),
    }
    let phase =
        || scene.node(second.node).admin().cluster_state().volume_by_name(&name).map(|it| it.phase);
    scene.until_within(15_000, "it is ready", || phase() == Some(VolumePhase::Ready)).await;
    writer(&scene, second.node).await;
    scene.read_back(second.node).await;
}

#[test]
fn a_new_volume_depends_on_no_single_node() {
    for after_ms in 0..2 * FORMED_MS {
        play(0, Sizes::default(), None, |scene| is_made_by_the_others(scene, after_ms, true));
    }
    play(0, Sizes::default(), None, |scene| is_made_by_the_others(scene, 0, false));
}

/// A node is down while the volume is created. It gets its replica when it returns, after which
/// another node may fail.
async fn is_made_without(scene: Scene, away: NodeId) {
    let nodes = scene.nodes();
    let others: Vec<NodeId> = nodes.into_iter().filter(|&node| node != away).collect();
    let [asked, other] = others[..] else { panic!("three nodes") };
    let name = volume_name(scene.volume());
    let deleted = name.clone();
    let deleted =
        scene.ask(asked, |node| async move { node.control().delete_volume(&deleted).await });
    assert_eq!(deleted.await, Ok(true));
    scene.machine(away).crash(Crash::PowerLoss);
    let bytes = 1_024 * BLOCK_SIZE_U64;
    let made =
        scene.ask(asked, |node| async move { node.control().create_empty(&name, bytes, 3).await });
    assert!(made.await.is_ok(), "it waits for {away}");
    let host = writer(&scene, asked).await;
    scene.start_node(away);
    scene.until("the node serves", || scene.is_ready(away)).await;
    scene.level().await;
    scene.machine(other).crash(Crash::PowerLoss);
    host.must_write(BlockRange::new(2, 4)).await;
    scene.end().await;
}

#[test]
fn a_volume_is_made_while_a_node_is_away() {
    for seed in seeds(4) {
        for away in 1..=3 {
            play(seed, Sizes::default(), None, |scene| is_made_without(scene, NodeId(away)));
        }
    }
}

/// The replicas of the named volume, according to node `asked`.
fn replicas(scene: &Scene, asked: NodeId, name: &str) -> Vec<Replica> {
    let node = scene.node(asked);
    let state = node.admin().cluster_state();
    let Some(volume) = state.volume_by_name(name) else { return Vec::new() };
    state.replicas_of(volume.part.group_id).copied().collect()
}

/// A node dies before creating its replica, then another loses its disk. Too few replicas remain to
/// give the lost one a successor at once.
async fn loses_a_disk_too(scene: Scene) {
    let name = volume_name(scene.volume());
    let deleted = name.clone();
    let deleted = scene.ask(N1, |node| async move { node.control().delete_volume(&deleted).await });
    assert_eq!(deleted.await, Ok(true));
    let (node, created) = (scene.node(N1), name.clone());
    scene.machine(N1).inject(async move {
        let _ = node.control().create_empty(&created, 1_024 * BLOCK_SIZE_U64, 3).await;
    });
    scene.until("it is placed", || replicas(&scene, N1, &name).len() == 3).await;
    let placed = replicas(&scene, N1, &name);
    let [left, lost, away] = placed[..] else { panic!("three replicas") };
    assert_eq!(away.state, ReplicaState::Creating);
    scene.machine(away.node).crash(Crash::PowerLoss);
    writer(&scene, left.node).await;
    let pool = scene.node(lost.node).pool().id();
    scene.machine(lost.node).crash(Crash::PowerLoss);
    scene.abandon_pool(lost.node, ShardId(0), pool, true).await;
    scene.start_node(lost.node);
    scene.until("it is part of the cluster", || scene.serves(lost.node, ShardId(0))).await;
    scene.start_node(away.node);
    let are_there = || {
        let now = replicas(&scene, left.node, &name);
        let ids: Vec<_> = now.iter().map(|replica| replica.id).collect();
        now.iter().all(|it| it.state == ReplicaState::Ready) && scene.voters() == ids
    };
    scene.until("three replicas", are_there).await;
    scene.end().await;
}

#[test]
fn a_volume_gets_all_its_replicas_in_the_end() {
    let sizes = Sizes { nodes: 5, replicas: 3, ..Sizes::default() };
    for seed in seeds(4) {
        play(seed, sizes, None, loses_a_disk_too);
    }
}
