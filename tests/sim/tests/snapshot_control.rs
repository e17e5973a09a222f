//! The cluster group and a volume's group agree on its snapshots: quickly, whoever leads, and after
//! either of them has gone back in time. Other files judge the snapshots' data.

use std::path::Path;
use std::time::Duration;

use ballast_api::v1 as api;
use ballast_block::{BlockRange, NodeId, ShardId};
use ballast_cluster::Error;
use ballast_cluster::health::Role;
use ballast_cluster::{Snapshot, SnapshotPhase, Volume};
use ballast_control::READY_MAX;
use ballast_control::error::LookupError;
use ballast_control::snapshots::SnapshotCallError;
use ballast_sim::admin::CloneSource;
use ballast_sim::admin::clone_request;
use ballast_sim::admin::volume_near;
use ballast_sim::ballast::{POOL, Sizes, volume_name};
use ballast_sim::env::network::Link;
use ballast_sim::machine::Crash;
use ballast_sim::scene::{Scene, play};

use crate::leases::cluster_leader;
use crate::tier::seeds;

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);
const BLOCKS: BlockRange = BlockRange { start: 0, count: 4 };

/// In simulated time: shorter than any interval at which a node polls.
const AT_ONCE: Duration = Duration::from_millis(95);

fn holds<F: Future<Output = ()>>(sizes: Sizes, script: impl Fn(Scene) -> F) {
    for seed in seeds(2) {
        play(seed, sizes, None, &script);
    }
}

async fn write(scene: &Scene) {
    let writer = scene.host();
    writer.attach(N1).await;
    writer.must_write(BLOCKS).await;
    scene.level().await;
}

async fn snapshot_within(
    scene: &Scene,
    (id, limit): (NodeId, Duration),
    volume: &str,
    name: &str,
) -> Result<Snapshot, Error> {
    let (volume, name) = (volume.to_owned(), name.to_owned());
    scene
        .ask(
            id,
            |node| async move { node.control().create_snapshot(None, &volume, &name, limit).await },
        )
        .await
}

/// A snapshot of the scene's volume.
async fn snapshot(scene: &Scene, id: NodeId, name: &str) -> Snapshot {
    let volume = volume_name(scene.volume());
    snapshot_within(scene, (id, READY_MAX), &volume, name).await.expect("it is cut")
}

async fn delete(scene: &Scene, id: NodeId, name: &'static str) {
    let deleted =
        scene.ask(id, |node| async move { node.control().delete_snapshot(name, false).await });
    assert!(deleted.await.unwrap().is_some());
}

async fn delete_volume(scene: &Scene, id: NodeId, name: &str) {
    let name = name.to_owned();
    let deleted = scene.ask(id, |node| async move { node.control().delete_volume(&name).await });
    assert_eq!(deleted.await, Ok(true));
}

fn phase(scene: &Scene, id: NodeId, name: &str) -> Option<SnapshotPhase> {
    let node = scene.ballast.running(id)?;
    node.control().find_snapshot(name).ok().map(|snapshot| snapshot.phase)
}

async fn volume_on(scene: &Scene, name: &'static str, nodes: [u32; 3]) -> Volume {
    let made = scene.ask(N1, |node| async move {
        let admin = node.control();
        let placing = nodes.map(NodeId);
        let made = admin.create_volume(&volume_near(name, 1 << 20, 3, &placing), READY_MAX).await?;
        admin.move_leader(name, N1).await.map(|()| made)
    });
    made.await.expect("all is well")
}

async fn three_entries(scene: Scene) {
    let volume = volume_name(scene.volume());
    // A leader's first proposal also gives its term an id.
    snapshot_within(&scene, (N1, READY_MAX), &volume, "first").await.expect("it is cut");
    for id in scene.nodes() {
        let leader = scene.leader().expect("all is well");
        scene.until("the group sleeps", || scene.member(leader).group().is_asleep()).await;
        let revision = || scene.node(id).admin().cluster_state().revision();
        let before = (revision(), scene.last_index(leader));
        let name = format!("s-{}", id.0);
        let made = snapshot_within(&scene, (id, AT_ONCE), &volume, &name).await.expect("it is cut");
        assert_eq!((revision(), scene.last_index(leader)), (before.0 + 2, before.1 + 1));
        assert_eq!(snapshot(&scene, N1, &name).await, made);
    }
}

#[test]
fn a_snapshot_of_a_sleeping_volume_takes_three_entries_and_no_poll() {
    let sleep_after = Duration::from_secs(1);
    holds(Sizes { sleep_after, ..Sizes::default() }, three_entries);
    holds(Sizes { sleep_after, shards: 2, volumes: 2, ..Sizes::default() }, |scene| {
        scene.use_shard(ShardId(1));
        three_entries(scene)
    });
}

async fn one_has_no_majority(scene: Scene) {
    let stuck = volume_on(&scene, "stuck", [1, 2, 3]).await;
    volume_on(&scene, "well", [1, 4, 5]).await;
    [N2, N3].into_iter().for_each(|id| scene.machine(id).crash(Crash::PowerLoss));
    // Within its lease node 1 would propose the cut at once, and that entry might survive.
    scene.world.sleep_ms(1_000).await;
    scene
        .ask(N1, |node| async move { node.control().read_barrier().await })
        .await
        .expect("three of five");
    for name in ["kept", "dropped"] {
        let late = snapshot_within(&scene, (N1, AT_ONCE), "stuck", name).await;
        assert_eq!(late, Err(SnapshotCallError::SnapshotNotTakenYet(name.to_owned()).into()));
    }
    snapshot_within(&scene, (N1, AT_ONCE), "well", "other").await.expect("it waits for nobody");
    delete(&scene, N1, "dropped").await;
    delete_volume(&scene, N1, "stuck").await;
    let asked_at_ms = scene.node(N1).control().find_snapshot("kept").unwrap().created_at_ms;
    scene.world.sleep_ms(5_000).await;

    scene.heal();
    scene.until("it is cut", || phase(&scene, N1, "kept") == Some(SnapshotPhase::Ready)).await;
    let kept = snapshot_within(&scene, (N1, READY_MAX), "stuck", "kept").await.expect("a retry");
    assert!(kept.created_at_ms >= asked_at_ms + 5_000, "it has the time of its request");
    let snapshots = || {
        scene
            .node(N1)
            .volume_group(stuck.part.group_id)
            .expect("it runs")
            .state()
            .snapshots()
            .clone()
    };
    scene.until("node 1 has applied it", || snapshots().has_ended()).await;
    assert!(snapshots().iter().map(|(id, _)| id).eq([kept.id]));
    let ask = |node: ballast_control::Node| async move {
        node.control().read_barrier().await?;
        node.control().snapshot_bytes(stuck.id).await
    };
    assert_eq!(scene.ask(NodeId(5), ask).await, Ok([(kept.id, 0)].into()), "without a replica");
    delete(&scene, N1, "kept").await;
    let is_gone = || scene.node(N1).admin().cluster_state().volume(stuck.id).is_none();
    scene.until("the volume has gone with its last snapshot", is_gone).await;
}

#[test]
fn a_volume_without_a_majority_delays_no_other_and_catches_up_by_itself() {
    holds(Sizes { nodes: 5, ..Sizes::default() }, one_has_no_majority);
}

/// The volume's leader has its majority, but no link to the cluster group's leader.
async fn leader_is_cut_off(scene: Scene, asks_beside_it: bool) {
    let reports = scene.reports(N1).await;
    let leads = |id: &NodeId| {
        reports[id].replicas.iter().any(|it| it.group_id == 0 && it.role() == Role::Leader)
    };
    let head = scene.nodes().into_iter().find(leads).expect("the cluster has a leader");
    let others: Vec<NodeId> = scene.nodes().into_iter().filter(|id| *id != head).collect();
    let (deaf, between) = (others[0], others[1]);
    scene.move_leader(deaf).await;
    scene.set_cut(&[(head.0, deaf.0), (deaf.0, head.0)], true);
    snapshot(&scene, if asks_beside_it { between } else { head }, "s").await;
}

#[test]
fn a_leader_that_is_cut_off_from_the_cluster_hands_over_for_a_snapshot() {
    for asks_beside_it in [true, false] {
        holds(Sizes::default(), |scene| leader_is_cut_off(scene, asks_beside_it));
    }
}

async fn clone(scene: &Scene, name: &str, source: CloneSource) -> Result<Volume, Error> {
    let ask = clone_request(name, source);
    scene.ask(N2, |node| async move { node.control().create_volume(&ask, READY_MAX).await }).await
}

async fn repeated_clones(scene: Scene) {
    write(&scene).await;
    let pool = scene.node(N3).pool().id();
    scene.machine(N3).crash(Crash::PowerLoss);
    scene.replace_pool(N3, ShardId(0), pool).await;
    snapshot(&scene, N1, "s").await;
    let of_snapshot = CloneSource::Snapshot("s".to_owned());
    let first = clone(&scene, "first", of_snapshot.clone()).await.expect("two pools will do");
    let of_volume = CloneSource::Volume("first".to_owned());
    let second = clone(&scene, "second", of_volume.clone()).await.expect("it is made");
    assert_eq!(second.base(), first.base(), "the first one has written nothing");

    delete(&scene, N2, "s").await;
    assert_eq!(clone(&scene, "first", of_snapshot.clone()).await.map(|it| it.id), Ok(first.id));
    delete_volume(&scene, N2, "first").await;
    assert_eq!(clone(&scene, "second", of_volume).await.map(|it| it.id), Ok(second.id));
    let unknown = clone(&scene, "third", of_snapshot).await;
    assert_eq!(unknown, Err(LookupError::SnapshotNotFound("s".to_owned()).into()));

    scene.start_node(N3);
    let is_whole = || {
        let member =
            scene.ballast.running(N3).and_then(|node| node.volume_group(second.part.group_id));
        member.is_some_and(|it| it.group().is_whole() && it.group().applied_id().is_some())
    };
    scene.until("the new pool has the clone and its base", is_whole).await;
}

#[test]
fn clones_are_made_beside_a_lost_pool_and_recognised_after_their_source() {
    holds(Sizes::default(), repeated_clones);
}

/// The volume's pool survives as it is, and the cluster group's as it was two requests ago.
async fn the_cluster_goes_back(scene: Scene) {
    scene.use_shard(ShardId(1));
    write(&scene).await;
    snapshot(&scene, N3, "kept").await;
    snapshot(&scene, N3, "deleted").await;
    let before = scene.world.disk(N3).image();
    let unknown = snapshot(&scene, N3, "unknown").await;
    delete(&scene, N3, "deleted").await;
    scene.level().await;
    scene.nodes().into_iter().for_each(|id| scene.machine(id).crash(Crash::PowerLoss));
    scene.world.disk(N3).restore_file(Path::new(POOL), Some(&before));
    scene.recover(N3, &[N1, N2]).await.expect("it is left");
    scene.start_node(N3);
    is_compared(&scene, N3, &unknown, "deleted").await;
}

/// Waits until `stray` is adopted, and checks that `lost` is lost and all else as before.
async fn is_compared(scene: &Scene, id: NodeId, stray: &Snapshot, lost: &'static str) {
    let adopted = format!("recovered-{}", stray.id);
    scene.until("it is adopted", || phase(scene, id, &adopted).is_some()).await;
    let found = scene.node(id).control().find_snapshot(&adopted).expect("it was there");
    assert_eq!((found.phase, found.sequence), (SnapshotPhase::Ready, stray.sequence));
    assert_eq!(phase(scene, id, lost), Some(SnapshotPhase::Lost));
    assert_eq!(phase(scene, id, "kept"), Some(SnapshotPhase::Ready));
    delete(scene, id, lost).await;
    snapshot(scene, id, lost).await;
}

#[test]
fn a_recovered_cluster_learns_the_snapshots_from_the_volume() {
    holds(Sizes { shards: 2, volumes: 2, ..Sizes::default() }, the_cluster_goes_back);
}

#[test]
fn a_recovered_cluster_learns_from_the_volume_that_it_is_encrypted() {
    holds(Sizes { shards: 2, volumes: 2, ..Sizes::default() }, async |scene: Scene| {
        scene.use_shard(ShardId(1));
        write(&scene).await;
        snapshot(&scene, N3, "plain").await;
        let before = scene.world.disk(N3).image();
        scene.in_time("a rekey begins", scene.history().rekey(&scene.source())).await.unwrap();
        scene.until("it has a key", || !scene.member(N3).state().keys().is_empty()).await;
        scene.level().await;
        scene.nodes().into_iter().for_each(|id| scene.machine(id).crash(Crash::PowerLoss));
        scene.world.disk(N3).restore_file(Path::new(POOL), Some(&before));
        scene.recover(N3, &[N1, N2]).await.expect("it is left");
        scene.start_node(N3);
        scene.until("it is back", || scene.is_ready(N3)).await;
        let (name, source) = ("copy".to_owned(), CloneSource::Volume(volume_name(scene.volume())));
        let ask = api::CreateVolumeRequest { replicas: 1, ..clone_request(&name, source) };
        let made = scene
            .ask(N3, |node| async move { node.control().create_volume(&ask, READY_MAX).await });
        assert!(made.await.expect("it is made").encryption.is_some(), "the clone is plain");
    });
}

/// The volume's only surviving replica has missed two requests. The cluster keeps its majority.
async fn the_volume_goes_back(scene: Scene) {
    write(&scene).await;
    snapshot(&scene, N1, "kept").await;
    let deleted = snapshot(&scene, N1, "deleted").await;
    scene.level().await;
    let on = |id: &NodeId| scene.ballast.member(*id, scene.volume()).is_some();
    let with: Vec<NodeId> = scene.nodes().into_iter().filter(on).collect();
    let (&left, lost) = with.split_last().expect("it has three");
    scene.machine(left).crash(Crash::Kill);
    snapshot(&scene, lost[0], "missed").await;
    delete(&scene, lost[0], "deleted").await;
    let pools: Vec<_> = lost.iter().map(|id| (*id, scene.node(*id).pool().id())).collect();
    pools.iter().for_each(|(id, _)| scene.machine(*id).crash(Crash::PowerLoss));
    scene.start_node(left);
    for (id, pool) in pools {
        scene.abandon_pool(id, ShardId(0), pool, true).await;
        scene.start_node(id);
        scene.until("it is part of the cluster", || scene.serves(id, ShardId(0))).await;
    }
    scene.machine(left).crash(Crash::Kill);
    scene.recover(left, &[]).await.expect("the cluster knows what is lost");
    scene.start_node(left);
    is_compared(&scene, left, &deleted, "missed").await;
}

#[test]
fn the_cluster_learns_the_snapshots_from_a_recovered_volume() {
    holds(Sizes { nodes: 5, ..Sizes::default() }, the_volume_goes_back);
}

/// The node that was asked for the lease is slow, and its caller has turned to another.
#[test]
fn a_late_request_does_not_bring_back_a_released_snapshot_lease() {
    holds(Sizes::default(), async |scene: Scene| {
        write(&scene).await;
        snapshot(&scene, N1, "s").await;
        let leader = cluster_leader(&scene).await;
        let slow = if leader == N3 { N2 } else { N3 };
        scene.until("it knows", || phase(&scene, slow, "s") == Some(SnapshotPhase::Ready)).await;
        let link = Link { delay_min_ms: 500, delay_max_ms: 500, ..Link::default() };
        scene.world.net().set_link(&scene.world, slow, leader, link);
        let world = scene.world.clone();
        let abandoned = scene.ask(slow, |node| async move {
            tokio::select! {
                biased;
                _ = node.control().acquire_snapshot_lease("s", "backup") => panic!("it is not late"),
                () = world.sleep_ms(20) => {}
            }
        });
        abandoned.await;
        let released = scene.ask(leader, |node| async move {
            node.control().acquire_snapshot_lease("s", "backup").await?;
            node.control().release_snapshot_lease("s", "backup", None).await
        });
        assert_eq!(released.await, Ok(true));
        scene.world.sleep_ms(2_000).await;
        assert!(scene.node(leader).control().find_snapshot("s").unwrap().leases.is_empty());
    });
}
