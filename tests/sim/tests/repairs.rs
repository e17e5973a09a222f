//! Background work must not block hosts: repairs on pools with no spare space, and abandoned
//! attempts to attach.

use ballast_block::{BlockRange, NodeId, ShardId};
use ballast_cluster::LeaseMode;
use ballast_sim::ballast::{Sizes, volume_name};
use ballast_sim::env::network::Link;
use ballast_sim::machine::Crash;
use ballast_sim::oracle::Outcome;
use ballast_sim::scene::{Scene, ScriptHost, play};
use futures_util::FutureExt;

use crate::pools::{small_pools, writer};
use crate::rot::{lose_vote_at_3, until_freed};

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);

const LARGE: u32 = 64;

/// Writes the same nine tenths of the pools' capacity at each call; no write may wait for long.
async fn write_most(scene: &Scene, writer: &ScriptHost) -> u64 {
    let bytes = scene.node(N2).pool().space().capacity / 10 * 9;
    for start in (0..bytes / 4096).step_by(LARGE as usize) {
        let written = writer.write(BlockRange::new(start, LARGE)).within(5_000).await;
        assert_eq!(written, Some(Outcome::Done), "block {start}");
    }
    bytes
}

fn slow_down_links_to_3(scene: &Scene, bytes_per_ms: u64) {
    for other in [N1, N2] {
        let slow = Link { bytes_per_ms, ..Link::default() };
        scene.world.net().set_link(&scene.world, other, N3, slow);
    }
}

async fn no_space_for_a_successor(scene: Scene) {
    let writer = writer(&scene, N2).await;
    write_most(&scene, &writer).await;
    scene.world.sleep_ms(5_000).await;
    let checkpoint = scene.ask(N3, |node| async move { node.pool().checkpoint().await });
    checkpoint.await.expect("its disk is whole");
    let before = lose_vote_at_3(&scene, &writer).await;
    until_freed(&scene, before).await;
    assert_eq!(scene.voters().len(), 2, "the successor is not filled yet");
    scene.until("the successor votes", || scene.voters().len() == 3).await;
    scene.end().await;
}

#[test]
fn a_replica_leaves_its_group_before_it_makes_space_for_its_successor() {
    play(0, small_pools(), None, no_space_for_a_successor);
}

/// The pin that fills a new disk holds every block overwritten meanwhile.
async fn a_new_disk_fills_slowly(scene: Scene) {
    let writer = writer(&scene, N2).await;
    write_most(&scene, &writer).await;
    let pool = scene.node(N3).pool().id();
    scene.machine(N3).crash(Crash::PowerLoss);
    scene.replace_pool(N3, ShardId(0), pool).await;
    slow_down_links_to_3(&scene, 600);
    scene.start_node(N3);
    scene
        .until("it pulls", || scene.is_ready(N3) && scene.node(N3).admin().resyncs().received > 0)
        .await;
    for _ in 0..3 {
        write_most(&scene, &writer).await;
    }
    scene.end().await;
}

#[test]
fn overwriting_goes_on_while_a_replica_of_a_nearly_full_pool_is_rebuilt() {
    play(0, small_pools(), None, a_new_disk_fills_slowly);
}

async fn a_resync_in_place_breaks(scene: Scene) {
    let writer = writer(&scene, N2).await;
    write_most(&scene, &writer).await;
    scene.level().await;
    scene.machine(N3).crash(Crash::Kill);
    let bytes = write_most(&scene, &writer).await;
    scene.world.sleep_ms(10_000).await;
    slow_down_links_to_3(&scene, 1_000);
    scene.start_node(N3);
    let received = || scene.node(N3).admin().resyncs().received;
    scene.until("most is there", || scene.is_ready(N3) && received() > bytes * 3 / 4).await;
    assert!(scene.member(N3).group().replica().is_partly_resynced());
    scene.world.net().reset_between(&scene.world, N2, N3);
    writer.must_write(BlockRange::new(0, 4)).await;
    scene.level().await;
    assert!(received() < bytes * 4 / 3, "it began again: {} of {bytes} bytes", received());
    scene.end().await;
}

#[test]
fn an_interrupted_resync_in_place_resumes_where_it_stopped() {
    play(0, small_pools(), None, a_resync_in_place_breaks);
}

/// A host times out on a cut-off node and attaches through another. Then the first node reconnects.
async fn a_host_abandons_attaching(scene: Scene) {
    let host = scene.host();
    assert!(host.take_lease(N2, LeaseMode::SingleNodeWriter, false, 10_000).await);
    scene.set_isolated(N3, true);
    scene.world.sleep_ms(5_000).await;
    host.abandon_attaching(N3, 500).await;
    host.attach(N2).await;
    scene.set_isolated(N3, false);
    scene.world.sleep_ms(10_000).await;
    host.must_write(BlockRange::new(0, 4)).await;
    scene.end().await;
}

#[test]
fn an_abandoned_attempt_to_attach_fences_no_writer() {
    play(0, Sizes::default(), None, a_host_abandons_attaching);
}

/// One of two volumes loses its majority just when a new disk is taken into its group.
async fn a_change_of_members_never_commits(scene: Scene) {
    scene.move_leader(N2).await;
    let moved =
        scene.ask(N2, |node| async move { node.control().move_leader(&volume_name(1), N2).await });
    moved.await.expect("all is well");
    let other = scene.ballast.member(N2, 1).expect("it runs").group().replica().clone();
    let (before, pool) = (other.members(), scene.node(N3).pool().id());
    scene.machine(N3).crash(Crash::PowerLoss);
    scene.replace_pool(N3, ShardId(0), pool).await;
    let far = Link { delay_min_ms: 20, delay_max_ms: 20, ..Link::default() };
    scene.world.net().set_link(&scene.world, N2, N1, far);
    scene.start_node(N3);
    scene.until("a learner", || scene.member(N2).group().replica().members().len() == 4).await;
    let follower = scene.member(N1);
    scene.ask(N1, |_| async move { follower.stop().await }).await;
    let is_repaired = || other.members().len() == 3 && other.members() != before;
    scene.until("the other volume is repaired", is_repaired).await;
}

#[test]
fn a_group_without_a_majority_stops_no_other_repair() {
    play(0, Sizes { volumes: 2, ..Sizes::default() }, None, a_change_of_members_never_commits);
}

/// Cancels a group's stop midway, as when a node shuts down while removing a replica.
async fn a_stop_is_dropped(scene: Scene) {
    let group = scene.member(N1).group().clone();
    let stopped = scene.ask(N1, |_| async move {
        assert!(group.stop().now_or_never().is_none());
        group.stop().await;
        group.raft().trigger().heartbeat().await
    });
    assert!(stopped.await.is_err());
}

#[test]
fn a_group_whose_stop_was_dropped_returns_errors() {
    play(0, Sizes::default(), None, a_stop_is_dropped);
}
