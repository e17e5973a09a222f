//! Most disks are lost for good, and the cluster is recovered from the remaining ones.

use std::assert_matches;
use std::collections::BTreeSet;
use std::path::Path;

use ballast_block::{BlockRange, NodeId, ShardId};
use ballast_cluster::LeaseMode;
use ballast_env::planted::PlantedBug;
use ballast_node::offline::recover::{Fate, RecoverError};
use ballast_sim::ballast::{POOL, Sizes, parts_of};
use ballast_sim::machine::Crash;
use ballast_sim::oracle::Outcome;
use ballast_sim::scene::{Scene, fails, play};
use openraft::async_runtime::WatchReceiver;

use crate::moves::move_replica;
use crate::tier::seeds;

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);
const N4: NodeId = NodeId(4);
const N5: NodeId = NodeId(5);

const SEEDS: u64 = 3;

const BLOCKS: BlockRange = BlockRange { start: 0, count: 4 };

fn holds<F: Future<Output = ()>>(sizes: Sizes, script: impl Fn(Scene) -> F) {
    for seed in seeds(SEEDS) {
        play(seed, sizes, None, &script);
    }
}

fn power_loss(scene: &Scene) {
    scene.nodes().into_iter().for_each(|id| scene.machine(id).crash(Crash::PowerLoss));
}

async fn start_in_turn(scene: &Scene, nodes: &[NodeId]) {
    for &id in nodes {
        scene.start_node(id);
        scene.until("it is part of the cluster", || scene.serves(id, ShardId(0))).await;
    }
}

/// Checks that the new disks get all data and can serve without the survivor `left`.
async fn all_is_well_again(scene: Scene, lost: &[NodeId], left: NodeId) {
    scene.until("replicas on new disks", || scene.voters().len() == scene.nodes().len()).await;
    scene.level().await;
    scene.machine(left).crash(Crash::PowerLoss);
    let writer = scene.host();
    writer.attach(lost[0]).await;
    writer.must_write(BLOCKS).await;
    scene.end().await;
}

async fn one_disk_of_three(scene: Scene) {
    let writer = scene.host();
    writer.attach(N1).await;
    writer.must_write(BLOCKS).await;
    scene.level().await;
    power_loss(&scene);
    let lost = [N1, N2];
    let plan = scene.recover(N3, &lost).await.expect("it is the one that is left");
    assert!(plan.groups.iter().all(|group| matches!(group.fate, Fate::Recovered(_))), "{plan:?}");
    lost.iter().for_each(|&id| scene.give_new_disks(id, &plan));
    scene.start_node(N3);
    let writer = scene.host();
    writer.attach(N3).await;
    writer.must_write(BLOCKS).await;
    scene.read_back(N3).await;
    start_in_turn(&scene, &lost).await;
    all_is_well_again(scene, &lost, N3).await;
}

#[test]
fn a_cluster_is_recovered_from_one_disk_of_three() {
    holds(Sizes::default(), one_disk_of_three);
}

/// Recovers a stopped cluster of five, starts the two survivors, and returns the lost nodes.
async fn recover_from_4_and_5(scene: &Scene) -> [NodeId; 3] {
    let lost = [N1, N2, N3];
    scene.recover(N4, &lost).await.expect("it is left");
    let plan = scene.recover(N5, &lost).await.expect("it is left");
    lost.iter().for_each(|&id| scene.give_new_disks(id, &plan));
    [N4, N5].into_iter().for_each(|id| scene.start_node(id));
    lost
}

/// Node 4, which was cut off, and node 5 are all that is left of five after a power loss.
async fn two_are_left(scene: Scene) {
    let furthest = scene.last_index(N1);
    let on_disk = |id| scene.member(id).group().replica().durable().map_or(0, |last| last.index);
    scene.until("node 5 has it", || on_disk(N5) >= furthest).await;
    power_loss(&scene);
    scene.set_isolated(N4, false);
    let lost = recover_from_4_and_5(&scene).await;
    scene.read_back(N4).await;
    lost.into_iter().for_each(|id| scene.start_node(id));
    all_is_well_again(scene, &lost, N5).await;
}

/// A recovery leaves two voters, and one of them loses a header of its log. The leader has nobody
/// to hand over to.
async fn one_of_two_is_suspect(scene: Scene) {
    scene.level().await;
    power_loss(&scene);
    let lost = recover_from_4_and_5(&scene).await;
    let writer = scene.host();
    writer.attach(N4).await;
    scene.until("the leader follows its writer", || scene.leader() == Some(N4)).await;
    for _ in 0..5 {
        writer.must_write(BLOCKS).await;
    }
    scene.machine(N5).crash(Crash::PowerLoss);
    let disk = scene.world.disk(N5);
    let heads = parts_of(&disk, Path::new(POOL)).heads;
    assert!(disk.rot(Path::new(POOL), *heads.last().expect("it has written")));
    scene.start_node(N5);
    scene.until("node 5 serves", || scene.is_ready(N5)).await;
    assert_eq!(scene.node(N5).recovery().suspects, [scene.replica(N5)]);
    assert_eq!(writer.write(BLOCKS).within(30_000).await, Some(Outcome::Done));
    start_in_turn(&scene, &lost).await;
    all_is_well_again(scene, &lost, N4).await;
}

#[test]
fn a_suspect_among_two_voters_gets_its_newer_term() {
    holds(Sizes { nodes: 5, replicas: 5, ..Sizes::default() }, one_of_two_is_suspect);
}

/// One of the two survivors is behind, so the other's state must win.
async fn two_of_five(scene: Scene) {
    let writer = scene.host();
    writer.attach(N1).await;
    writer.must_write(BLOCKS).await;
    scene.level().await;
    scene.set_isolated(N4, true);
    writer.must_write(BLOCKS).await;
    two_are_left(scene).await;
}

#[test]
fn the_more_recent_of_two_surviving_disks_wins() {
    holds(Sizes { nodes: 5, replicas: 5, ..Sizes::default() }, two_of_five);
}

/// The lagging survivor also missed a disk replacement, so its plan would drop a different pool and
/// name different members.
async fn one_missed_a_replacement(scene: Scene) {
    let writer = scene.host();
    writer.attach(N1).await;
    writer.must_write(BLOCKS).await;
    scene.level().await;
    scene.set_isolated(N4, true);
    let pool = scene.node(N3).pool().id();
    scene.machine(N3).crash(Crash::PowerLoss);
    scene.replace_pool(N3, ShardId(0), pool).await;
    scene.start_node(N3);
    scene.until("node 3 serves again", || scene.serves(N3, ShardId(0))).await;
    writer.must_write(BLOCKS).await;
    two_are_left(scene).await;
}

#[test]
fn a_survivor_that_missed_a_replacement_does_not_decide_the_recovery() {
    holds(Sizes { nodes: 5, replicas: 5, ..Sizes::default() }, one_missed_a_replacement);
}

/// Node 2 is down while a replica moves to node 4, so it takes its own for the only one left.
async fn one_missed_a_move(scene: Scene) {
    let writer = scene.host();
    writer.attach(N1).await;
    writer.must_write(BLOCKS).await;
    scene.level().await;
    scene.machine(N2).crash(Crash::PowerLoss);
    move_replica(&scene, N3, N4).await;
    writer.must_write(BLOCKS).await;
    scene.world.sleep_ms(1_000).await;
    power_loss(&scene);
    let lost = [N1, N3, N5];
    let behind = scene.recover(N2, &lost).await.expect("it is left");
    let ahead = scene.recover(N4, &lost).await.expect("it is left");
    assert_ne!(behind.groups[1].fate, ahead.groups[1].fate);
    [N2, N4].into_iter().for_each(|id| scene.start_node(id));
    let runs = || scene.ballast.member(N4, scene.volume()).is_some();
    scene.until("the newer replica runs", runs).await;
    let slow = scene.member(N4).group().hold_elections();
    scene.world.sleep_ms(10_000).await;
    assert!(scene.is_ready(N2));
    assert_eq!(scene.leader(), None, "the older data has won");
    drop(slow);
    scene.read_back(N2).await;
    lost.iter().for_each(|&id| scene.give_new_disks(id, &ahead));
    start_in_turn(&scene, &lost).await;
    scene.until("three replicas", || scene.voters().len() == 3).await;
    scene.end().await;
}

#[test]
fn a_survivor_that_missed_a_move_does_not_lead_with_its_older_data() {
    holds(Sizes { nodes: 5, replicas: 3, ..Sizes::default() }, one_missed_a_move);
}

/// A volume's only replica loses the log entry of an attachment, and has no peer to catch up from.
async fn an_only_copy_is_suspect(scene: Scene) {
    let holds_it = |id: &NodeId| scene.ballast.member(*id, scene.volume()).is_some();
    let only = scene.nodes().into_iter().find(holds_it).expect("one has it");
    scene.world.sleep_ms(500).await;
    let before = scene.world.disk(only).image();
    let first = scene.host();
    first.attach(only).await;
    scene.world.sleep_ms(500).await;
    let changed = scene.world.disk(only).image().changed_since(&before, Path::new(POOL));
    let header = *changed.first().expect("it is in the log");
    scene.machine(only).crash(Crash::PowerLoss);
    assert!(scene.world.disk(only).rot(Path::new(POOL), header));
    scene.start_node(only);
    scene.until("the node serves", || scene.is_ready(only)).await;
    assert!(!scene.node(only).recovery().suspects.is_empty());
    scene.world.sleep_ms(10_000).await;
    assert_eq!(scene.leader(), None);
    scene.machine(only).crash(Crash::Kill);
    let plan = scene.recover(only, &[]).await.expect("there is no other way");
    assert!(plan.does_something(), "{plan:?}");
    scene.start_node(only);
    let writer = scene.host();
    writer.attach(only).await;
    writer.must_write(BLOCKS).await;
    scene.end().await;
}

#[test]
fn an_only_copy_that_lost_part_of_its_log_is_recovered() {
    holds(Sizes { replicas: 1, ..Sizes::default() }, an_only_copy_is_suspect);
}

/// A volume loses its majority while the cluster keeps its own. The lost pools are replaced first,
/// as usual. Returns the volume's surviving node, recovered and restarted.
async fn one_volume_is_recovered(scene: &Scene) -> NodeId {
    let writer = scene.host();
    writer.attach(N1).await;
    writer.must_write(BLOCKS).await;
    scene.level().await;
    recover_from_last_replica(scene).await
}

/// Abandons the pools of all replicas but one, and returns the node that is left.
async fn recover_from_last_replica(scene: &Scene) -> NodeId {
    let on = |id: &NodeId| scene.ballast.member(*id, scene.volume()).is_some();
    let with: Vec<NodeId> = scene.nodes().into_iter().filter(on).collect();
    let (&left, lost) = with.split_last().expect("it has three");
    let pools: Vec<_> = lost.iter().map(|id| (*id, scene.node(*id).pool().id())).collect();
    pools.iter().for_each(|(id, _)| scene.machine(*id).crash(Crash::PowerLoss));
    for (id, pool) in pools {
        scene.abandon_pool(id, ShardId(0), pool, true).await;
        scene.start_node(id);
        scene.until("it is part of the cluster", || scene.serves(id, ShardId(0))).await;
    }
    scene.machine(left).crash(Crash::Kill);
    let plan = scene.recover(left, &[]).await.expect("the cluster knows what is lost");
    assert!(plan.groups[0].fate == Fate::HasMajority && plan.does_something(), "{plan:?}");
    scene.start_node(left);
    left
}

async fn one_volume(scene: Scene) {
    let left = one_volume_is_recovered(&scene).await;
    scene.read_back(left).await;
    scene.until("three replicas", || scene.voters().len() == 3).await;
    scene.end().await;
}

#[test]
fn a_volume_is_recovered_in_a_running_cluster() {
    holds(Sizes { nodes: 5, replicas: 3, ..Sizes::default() }, one_volume);
}

/// The nodes with non-voting replicas of the volume, according to its leader.
fn learners(scene: &Scene) -> Vec<NodeId> {
    let Some(leader) = scene.leader() else { return Vec::new() };
    let metrics = scene.member(leader).group().raft().metrics();
    let metrics = metrics.borrow_watched();
    let members = metrics.membership_config.membership();
    let voters: BTreeSet<u64> = members.voter_ids().collect();
    members.nodes().filter(|(id, _)| !voters.contains(id)).map(|(_, member)| member.node).collect()
}

/// The replacement disks are lost before they are filled.
async fn two_more_disks(scene: Scene) {
    let left = one_volume_is_recovered(&scene).await;
    scene.until("two replicas are to be filled", || learners(&scene).len() == 2).await;
    let lost = learners(&scene);
    let pools: Vec<_> = lost.iter().map(|id| (*id, scene.node(*id).pool().id())).collect();
    pools.iter().for_each(|(id, _)| scene.machine(*id).crash(Crash::PowerLoss));
    for (id, pool) in pools {
        scene.abandon_pool(id, ShardId(0), pool, true).await;
        scene.start_node(id);
    }
    scene.until("three replicas", || scene.voters().len() == 3).await;
    scene.read_back(left).await;
    scene.end().await;
}

#[test]
fn disks_that_are_lost_before_they_were_filled_are_replaced_too() {
    let sizes = Sizes { nodes: 5, replicas: 3, ..Sizes::default() };
    holds(sizes, two_more_disks);
}

async fn refused_while_it_is_not_needed(scene: Scene) {
    let writer = scene.host();
    writer.attach(N1).await;
    writer.must_write(BLOCKS).await;
    scene.machine(N3).crash(Crash::PowerLoss);
    let answers = scene.recover(N3, &[N1, N2]).await.expect_err("they live");
    assert_matches!(answers, RecoverError::Answers { .. });
    let majority = scene.recover(N3, &[N1]).await.expect_err("two are left");
    assert_matches!(majority, RecoverError::ClusterHasMajority { .. });
    let plan = scene.recover(N3, &[]).await.expect("nothing is to be done");
    assert!(!plan.does_something());
    let own = scene.recover(N3, &[N3]).await.expect_err("it is left");
    assert_matches!(own, RecoverError::Own(_));
    scene.end().await;
}

#[test]
fn a_cluster_that_can_go_on_by_itself_is_left_alone() {
    holds(Sizes::default(), refused_while_it_is_not_needed);
}

/// A new disk dies, too, before it is filled.
async fn a_learner_is_lost(scene: Scene) {
    for _ in 0..2 {
        let pool = scene.node(N3).pool().id();
        scene.machine(N3).crash(Crash::PowerLoss);
        scene.replace_pool(N3, ShardId(0), pool).await;
        scene.start_node(N3);
        scene.until("it is to be filled", || !learners(&scene).is_empty()).await;
    }
    scene.until("no learner is left", || learners(&scene).is_empty()).await;
    scene.end().await;
}

#[test]
fn a_learner_whose_disk_was_lost_leaves_the_group() {
    holds(Sizes::default(), a_learner_is_lost);
}

/// The surviving volume knows that a lease has ended, but the surviving cluster state does not.
async fn the_state_is_older_than_a_fence(scene: Scene) {
    scene.use_shard(ShardId(1));
    let (fenced, next) = (scene.host(), scene.host());
    assert!(fenced.take_lease(N1, LeaseMode::SingleNodeWriter, false, 10_000).await);
    fenced.attach(N1).await;
    scene.level().await;
    let before = scene.world.disk(N3).image();
    assert!(next.take_lease(N1, LeaseMode::SingleNodeWriter, true, 10_000).await);
    next.attach(N1).await;
    next.must_write(BLOCKS).await;
    scene.level().await;
    power_loss(&scene);
    scene.world.disk(N3).restore_file(Path::new(POOL), Some(&before));
    scene.recover(N3, &[N1, N2]).await.expect("it is left");
    scene.start_node(N3);
    scene.read_back(N3).await;
    scene.world.sleep_ms(5_000).await;
    assert!(!fenced.can_attach(N3).await, "its lease is in force again");
    assert!(next.take_lease(N3, LeaseMode::SingleNodeWriter, false, 10_000).await);
    next.attach(N3).await;
    next.must_write(BLOCKS).await;
}

#[test]
fn a_recovery_revives_no_lease() {
    holds(Sizes { shards: 2, volumes: 2, ..Sizes::default() }, the_state_is_older_than_a_fence);
}

/// Node 3 has the host's lease and attachment, and lacks its last write.
async fn a_host_has_written_what_is_lost(scene: Scene) {
    let host = scene.host();
    assert!(host.take_lease(N1, LeaseMode::SingleNodeWriter, false, 10_000).await);
    host.attach(N1).await;
    scene.level().await;
    scene.world.sleep_ms(500).await;
    scene.machine(N3).crash(Crash::Kill);
    host.must_write(BLOCKS).await;
    power_loss(&scene);
    let plan = scene.recover(N3, &[N1, N2]).await.expect("it is left");
    assert_eq!(plan.leased.iter().map(|(_, hosts)| hosts.len()).sum::<usize>(), 1, "{plan:?}");
    scene.start_node(N3);
    scene.until("the volume has a leader", || scene.leader().is_some()).await;
    for _ in 0..20 {
        assert!(!host.can_attach(N3).await, "its lease has outlived its write");
        scene.world.sleep_ms(100).await;
    }
    assert!(host.take_lease(N3, LeaseMode::SingleNodeWriter, false, 10_000).await);
    host.attach(N3).await;
    host.must_write(BLOCKS).await;
    // Only the first leader after the recovery ends leases.
    scene.machine(N3).crash(Crash::Kill);
    scene.start_node(N3);
    host.attach(N3).await;
    host.must_write(BLOCKS).await;
}

#[test]
fn a_recovery_ends_the_leases_of_a_volume_that_may_have_lost_writes() {
    holds(Sizes::default(), a_host_has_written_what_is_lost);
    let planted = PlantedBug::LeasesOutliveRewind;
    fails(Sizes::default(), planted, "has outlived", a_host_has_written_what_is_lost);
}

#[test]
fn a_plan_never_refers_to_its_own_node_for_a_replica_that_it_lacks() {
    play(0, Sizes::default(), None, async |scene: Scene| {
        scene.level().await;
        let (member, id) = (scene.member(N3), scene.replica(N3));
        let lose = async move |node: ballast_control::Node| {
            member.stop().await;
            node.pool().drop_replica(id).await.unwrap();
        };
        scene.ask(N3, lose).await;
        power_loss(&scene);
        let plan = scene.recover(N3, &[N1, N2]).await.expect("it is the one that is left");
        assert_eq!((plan.elsewhere, plan.gone.len()), (Vec::new(), 1));
    });
}

#[test]
fn a_recovered_replica_says_which_survivor_it_waits_for() {
    play(0, Sizes { nodes: 6, replicas: 3, ..Sizes::default() }, None, async |scene: Scene| {
        let (n6, lost) = (NodeId(6), [N1, N3, N5]);
        let group_id = scene.member(N1).group().replica().group_id();
        scene.machine(N2).crash(Crash::PowerLoss);
        move_replica(&scene, N3, N4).await;
        let writer = scene.host();
        writer.attach(N1).await;
        writer.must_write(BLOCKS).await;
        scene.world.sleep_ms(1_000).await;
        power_loss(&scene);
        for id in [N2, N4, n6] {
            scene.recover(id, &lost).await.expect("it is left");
        }
        [N2, N4, n6].into_iter().for_each(|id| scene.start_node(id));
        let state = || scene.ballast.newest_state(&scene.world);
        scene
            .until("the cluster is recovered", || state().is_some_and(|it| it.generation() > 1))
            .await;
        scene.machine(N4).crash(Crash::PowerLoss);
        let awaited = || scene.ballast.observation(&scene.world, N2)?.awaited_survivor(group_id);
        scene.until("it names node 4", || awaited() == Some(N4)).await;
        scene.start_node(N4);
        scene.until("nothing waits", || awaited().is_none()).await;
        scene.read_back(N2).await;
    });
}

fn leases(scene: &Scene) -> usize {
    crate::moves::volume(scene).leases.len()
}

#[test]
fn the_recovery_of_one_volume_ends_the_leases_of_its_readers() {
    play(0, Sizes { nodes: 5, replicas: 3, ..Sizes::default() }, None, async |scene: Scene| {
        let writer = scene.host();
        writer.attach(N1).await;
        writer.must_write(BLOCKS).await;
        scene.level().await;
        for reader in [scene.host(), scene.host()] {
            assert!(reader.take_lease(N1, LeaseMode::Readers, false, 10_000).await);
        }
        assert_eq!(leases(&scene), 2);
        recover_from_last_replica(&scene).await;
        scene.until("its leases have ended", || leases(&scene) == 0).await;
    });
}

#[test]
fn a_volume_that_has_kept_its_majority_keeps_its_lease() {
    play(0, Sizes { nodes: 5, replicas: 3, ..Sizes::default() }, None, async |scene: Scene| {
        let host = scene.host();
        assert!(host.take_lease(N1, LeaseMode::SingleNodeWriter, false, 10_000).await);
        host.attach(N1).await;
        host.must_write(BLOCKS).await;
        scene.level().await;
        power_loss(&scene);
        for id in [N1, N2] {
            let plan = scene.recover(id, &[N3, N4, N5]).await.expect("it is left");
            assert!(plan.groups[1].fate == Fate::HasMajority && plan.leased.is_empty(), "{plan:?}");
        }
        [N1, N2].into_iter().for_each(|id| scene.start_node(id));
        scene.until("both serve", || scene.is_ready(N1) && scene.is_ready(N2)).await;
        scene.world.sleep_ms(5_000).await;
        host.attach(N2).await;
        host.must_write(BLOCKS).await;
        assert_eq!(leases(&scene), 1);
    });
}
