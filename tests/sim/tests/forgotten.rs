//! Scripts in which replicas lose acknowledged writes while one intact copy remains. No
//! acknowledged write may be lost, and the volume must recover by itself.

use std::cell::Cell;
use std::path::Path;

use ballast_block::{BlockRange, NodeId};
use ballast_control::Node;
use ballast_env::planted::PlantedBug;
use ballast_raft_store::format::geometry::SEGMENTS_OFFSET;
use ballast_raft_store::replica::Health;
use ballast_sim::ballast::{POOL, Sizes, parts_of};
use ballast_sim::env::disk::{DiskFaults, Forgets};
use ballast_sim::machine::Crash;
use ballast_sim::oracle::Outcome;
use ballast_sim::scene::{Scene, ScriptHost, fails, play};

use crate::tier::seeds;

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);

const SEEDS: u64 = 3;

const BLOCKS: BlockRange = BlockRange { start: 0, count: 4 };

pub fn holds<F: Future<Output = ()>>(script: impl Fn(Scene) -> F) {
    for seed in seeds(SEEDS) {
        play(seed, Sizes::default(), None, &script);
    }
}

/// A host that writes through node 2, which leads.
pub async fn writer_at_2(scene: &Scene) -> ScriptHost {
    let writer = scene.host();
    writer.attach(N2).await;
    scene.until("the leader follows its writer", || scene.leader() == Some(N2)).await;
    writer.must_write(BLOCKS).await;
    writer
}

/// Node 1 acknowledges a write, loses power, and its disk does not have it any more.
async fn node_1_forgets(scene: &Scene, writer: &ScriptHost) {
    scene.until("node 1 has all", || scene.last_index(N1) == scene.last_index(N2)).await;
    // Let the previous write be sealed, or its seal would be the write that is lost.
    scene.world.sleep_ms(500).await;
    let forgets = Some(Forgets { writes: 1, from: SEGMENTS_OFFSET });
    scene.world.disk(N1).set_faults(DiskFaults { forgets, ..DiskFaults::default() });
    writer.must_write(BLOCKS).await;
    let before = scene.last_index(N2);
    scene.until("node 1 has it", || scene.last_index(N1) == before).await;
    scene.world.sleep_ms(20).await;
    scene.machine(N1).crash(Crash::PowerLoss);
    scene.start_node(N1);
    scene.until("node 1 serves", || scene.is_ready(N1)).await;
}

async fn until_in_sync(scene: &Scene, node: NodeId) {
    let is_in_sync = || {
        let leader = scene.leader().map(|leader| scene.member(leader));
        leader.is_some_and(|leader| leader.group().caught_up().contains(&scene.replica(node)))
    };
    scene.until("it is in sync", is_in_sync).await;
}

/// The leader stays up and believes that node 1 has the write. If it kept offering only the next
/// entry, losing node 3 would cost the majority.
async fn a_follower_forgets(scene: Scene) {
    let writer = writer_at_2(&scene).await;
    node_1_forgets(&scene, &writer).await;
    let (group, written) = (scene.member(N2).group().clone(), scene.last_index(N2));
    let third = scene.replica(N3);
    let spare = scene.ask(N2, |_| async move { group.has_majority_without(third).await }).await;
    assert!(!spare || scene.last_index(N1) >= written, "node 3 may be abandoned");
    until_in_sync(&scene, N1).await;
    assert!(scene.last_index(N1) >= written, "it is called in sync without the write");
    scene.machine(N3).crash(Crash::PowerLoss);
    assert_eq!(writer.write(BLOCKS).within(30_000).await, Some(Outcome::Done));
    scene.end().await;
}

#[test]
fn a_follower_that_forgot_an_acknowledged_write_catches_up() {
    holds(a_follower_forgets);
}

/// Node 1's disk loses a resync, which is all that it has acknowledged to this leader.
async fn a_follower_forgets_a_resync(scene: Scene) {
    scene.machine(N1).crash(Crash::Kill);
    let writer = writer_at_2(&scene).await;
    for round in 0..80 {
        writer.must_write(BlockRange::new(round % 16 * 32, 32)).await;
        scene.world.sleep_ms(100).await;
        if round % 10 == 0 {
            scene.ballast.checkpoint(&scene.world, N2, || {});
        }
    }
    scene.start_node(N1);
    scene.until("it runs", || scene.ballast.running(N1).is_some()).await;
    // A copy from an earlier start would be refused.
    let before = scene.world.disk(N1).image();
    while scene.node(N1).admin().resyncs().installed == 0 {
        assert!(scene.world.now_ms() < 60_000, "it gets no resync");
        scene.world.sleep_ms(1).await;
    }
    // The reply still gets through, but no entry follows.
    scene.set_cut(&[(2, 1)], true);
    scene.world.sleep_ms(100).await;
    scene.machine(N1).crash(Crash::PowerLoss);
    scene.world.disk(N1).restore(Some(&before));
    scene.heal();
    scene.until("node 1 serves", || scene.is_ready(N1)).await;
    until_in_sync(&scene, N1).await;
    scene.end().await;
}

#[test]
fn a_follower_that_forgot_a_resync_catches_up() {
    for seed in seeds(SEEDS) {
        let sizes = Sizes { retention_bytes: 1 << 20, ..Sizes::default() };
        play(seed, sizes, None, a_follower_forgets_a_resync);
    }
}

/// The disk loses the record that created a replica. The replica must not be recreated under the
/// same id, because it may have voted and acknowledged writes.
async fn a_pool_does_not_know_a_replica(scene: Scene) {
    let writer = writer_at_2(&scene).await;
    let lost = scene.replica(N1);
    let drop_it = move |node: Node| async move { node.pool().drop_replica(lost).await };
    scene.ask(N1, drop_it).await.expect("its pool is open");
    scene.machine(N1).crash(Crash::Kill);
    scene.start_node(N1);
    let is_replaced = || scene.voters().len() == 3 && !scene.voters().contains(&lost);
    scene.until("another one takes its place", is_replaced).await;
    until_in_sync(&scene, N1).await;
    scene.machine(N3).crash(Crash::PowerLoss);
    assert_eq!(writer.write(BLOCKS).within(30_000).await, Some(Outcome::Done));
    scene.end().await;
}

#[test]
fn a_replica_that_its_pool_has_lost_gets_a_successor() {
    holds(a_pool_does_not_know_a_replica);
}

/// Node 1 forgets a write while node 3 is down. The leader needs node 1 for a majority, but node 1
/// rejects its entries, and no other node can take over.
async fn a_follower_forgets_while_another_is_down(scene: Scene) {
    let writer = writer_at_2(&scene).await;
    scene.machine(N3).crash(Crash::PowerLoss);
    node_1_forgets(&scene, &writer).await;
    assert_eq!(writer.write(BLOCKS).within(30_000).await, Some(Outcome::Done));
    scene.end().await;
}

#[test]
fn a_follower_that_forgot_catches_up_from_the_only_other_node() {
    holds(a_follower_forgets_while_another_is_down);
}

/// Writes, and returns the offset of that write's batch header on node `at`.
async fn header_at(scene: &Scene, writer: &ScriptHost, at: NodeId) -> u64 {
    scene.until("it has all", || scene.last_index(at) == scene.last_index(N2)).await;
    scene.world.sleep_ms(500).await;
    let before = scene.world.disk(at).image();
    writer.must_write(BLOCKS).await;
    scene.until("it has all", || scene.last_index(at) == scene.last_index(N2)).await;
    scene.world.sleep_ms(20).await;
    let after = scene.world.disk(at).image();
    *after.changed_since(&before, Path::new(POOL)).first().expect("the write is there")
}

fn rot(scene: &Scene, node: NodeId, header: u64) {
    assert!(scene.world.disk(node).rot(Path::new(POOL), header));
}

fn is_suspect(scene: &Scene, node: NodeId) -> bool {
    !scene.node(node).recovery().suspects.is_empty()
}

/// After all nodes lose power, nodes 1 and 3 each have a damaged header of a different older write.
/// Node 2 is intact, but cannot be elected if both suspects abstain.
async fn two_of_three_are_suspect(scene: Scene) {
    let writer = writer_at_2(&scene).await;
    let first = header_at(&scene, &writer, N1).await;
    let third = header_at(&scene, &writer, N3).await;
    for _ in 0..5 {
        writer.must_write(BLOCKS).await;
    }
    let has_all = |node| scene.last_index(node) == scene.last_index(N2);
    scene.until("all have all", || has_all(N1) && has_all(N3)).await;
    scene.world.sleep_ms(500).await;
    for node in scene.nodes() {
        scene.machine(node).crash(Crash::PowerLoss);
    }
    rot(&scene, N1, first);
    rot(&scene, N3, third);
    for node in scene.nodes() {
        scene.start_node(node);
    }
    scene.until("all serve", || scene.nodes().into_iter().all(|node| scene.is_ready(node))).await;
    assert!(is_suspect(&scene, N1) && is_suspect(&scene, N3));
    let second = scene.host();
    second.attach(N1).await;
    assert_eq!(second.write(BLOCKS).within(30_000).await, Some(Outcome::Done));
    scene.end().await;
}

#[test]
fn two_suspects_and_one_whole_replica_come_back() {
    holds(two_of_three_are_suspect);
}

/// Node 1's last write lies past the readable end of its log, so it does not know what it
/// acknowledged. Node 3 is gone for good; node 2, the leader, has everything.
async fn the_only_other_one_has_lost_its_end(scene: Scene) {
    let writer = writer_at_2(&scene).await;
    let header = header_at(&scene, &writer, N1).await;
    scene.world.sleep_ms(500).await;
    scene.machine(N3).crash(Crash::PowerLoss);
    scene.machine(N1).crash(Crash::PowerLoss);
    rot(&scene, N1, header);
    scene.start_node(N1);
    scene.until("node 1 serves", || scene.is_ready(N1)).await;
    assert!(is_suspect(&scene, N1));
    assert_eq!(writer.write(BLOCKS).within(30_000).await, Some(Outcome::Done));
    scene.end().await;
}

#[test]
fn a_suspect_learns_its_lost_log_end_from_the_leader() {
    holds(the_only_other_one_has_lost_its_end);
}

/// A pool without a checkpoint of its groups loses the `nth` header of its log. That may be the one
/// before a group's first entry, so that the replica's log names no member that it could ask.
/// Returns how many replicas were left so, or `None` if the log has no such header.
async fn a_young_pool_loses_a_header(scene: Scene, node: NodeId, nth: usize) -> Option<usize> {
    let writer = writer_at_2(&scene).await;
    scene.until("it has all", || scene.last_index(node) == scene.last_index(N2)).await;
    scene.world.sleep_ms(500).await;
    scene.machine(node).crash(Crash::PowerLoss);
    let heads = parts_of(&scene.world.disk(node), Path::new(POOL)).heads;
    rot(&scene, node, *heads.get(nth)?);
    scene.start_node(node);
    scene.until("it runs", || scene.ballast.running(node).is_some()).await;
    let replicas = scene.node(node).pool().replicas();
    let emptied = replicas.iter().filter(|replica| replica.last().is_none()).count();
    let are_good = || replicas.iter().all(|replica| replica.health() == Health::Good);
    scene.until("no replica is suspect", || scene.is_ready(node) && are_good()).await;
    until_in_sync(&scene, node).await;
    writer.must_write(BLOCKS).await;
    scene.end().await;
    Some(emptied)
}

#[test]
fn a_suspect_that_has_lost_its_whole_log_finds_its_leader() {
    for node in [N1, N3] {
        // The seed decides which records share a header.
        let empties_both = |seed| {
            let mut emptied = 0;
            for nth in 0.. {
                let found = Cell::new(None);
                play(seed, Sizes::default(), None, async |scene| {
                    found.set(a_young_pool_loses_a_header(scene, node, nth).await);
                });
                let Some(count) = found.get() else { break };
                emptied += count;
            }
            emptied >= 2
        };
        assert!(
            (0..4).any(empties_both),
            "{node}: the cluster's log and the volume's were not both emptied"
        );
    }
}

/// Of five nodes, `suspects` have lost their log tail and others are `down`. The suspects need a
/// new leader, whose election may need their votes.
async fn of_five_some_have_lost_their_end(scene: Scene, suspects: &[NodeId], down: &[NodeId]) {
    let writer = writer_at_2(&scene).await;
    let mut headers = Vec::new();
    for &node in suspects {
        headers.push((node, header_at(&scene, &writer, node).await));
    }
    for &node in down {
        scene.machine(node).crash(Crash::PowerLoss);
    }
    for (node, header) in headers {
        scene.world.sleep_ms(500).await;
        scene.machine(node).crash(Crash::PowerLoss);
        rot(&scene, node, header);
    }
    for &node in suspects {
        scene.start_node(node);
    }
    let is_back = |node: &NodeId| scene.is_ready(*node) && is_suspect(&scene, *node);
    scene.until("they serve, and are suspect", || suspects.iter().all(is_back)).await;
    assert_eq!(writer.write(BLOCKS).within(60_000).await, Some(Outcome::Done));
    for &node in suspects {
        until_in_sync(&scene, node).await;
    }
    for &node in down {
        scene.start_node(node);
    }
    scene.end().await;
}

#[test]
fn suspects_among_five_nodes_learn_their_log_end_before_the_leader_changes() {
    let sizes = Sizes { nodes: 5, replicas: 5, ..Sizes::default() };
    let (n4, n5) = (NodeId(4), NodeId(5));
    for (suspects, down) in [(&[N1][..], &[n4, n5][..]), (&[N1, N3], &[n4, n5]), (&[N1, N3], &[])] {
        for seed in seeds(SEEDS) {
            let script = |scene| of_five_some_have_lost_their_end(scene, suspects, down);
            play(seed, sizes, None, script);
        }
    }
}

/// Node 1 catches up after a hole in its log. Then node 3 is lost and the power fails. The hole is
/// still on disk, but node 1 must not become a suspect again: too few nodes are left to clear it.
async fn one_that_was_brought_up_is_needed_after_a_power_loss(scene: Scene) {
    let writer = writer_at_2(&scene).await;
    let header = header_at(&scene, &writer, N1).await;
    writer.must_write(BLOCKS).await;
    scene.until("node 1 has all", || scene.last_index(N1) == scene.last_index(N2)).await;
    scene.world.sleep_ms(500).await;
    scene.machine(N1).crash(Crash::PowerLoss);
    rot(&scene, N1, header);
    scene.start_node(N1);
    scene.until("node 1 serves", || scene.is_ready(N1)).await;
    assert!(is_suspect(&scene, N1));
    until_in_sync(&scene, N1).await;
    scene.world.sleep_ms(20).await;
    for node in scene.nodes() {
        scene.machine(node).crash(Crash::PowerLoss);
    }
    scene.start_node(N1);
    scene.start_node(N2);
    scene.until("both serve", || scene.is_ready(N1) && scene.is_ready(N2)).await;
    assert!(!is_suspect(&scene, N1));
    let second = scene.host();
    second.attach(N1).await;
    assert_eq!(second.write(BLOCKS).within(30_000).await, Some(Outcome::Done));
    scene.end().await;
}

#[test]
fn a_cleared_suspect_stays_cleared_after_a_power_loss() {
    holds(one_that_was_brought_up_is_needed_after_a_power_loss);
}

/// Node 1 has a hole in its log; records after the hole show that it acknowledged writes that node
/// 3 missed. Node 3 has the longer usable log, but electing it would lose those writes.
async fn a_suspect_is_asked_by_one_that_missed_writes(scene: Scene) {
    let writer = writer_at_2(&scene).await;
    let header = header_at(&scene, &writer, N1).await;
    writer.must_write(BLOCKS).await;
    scene.until("node 3 has all", || scene.last_index(N3) == scene.last_index(N2)).await;
    scene.machine(N3).crash(Crash::PowerLoss);
    for _ in 0..5 {
        writer.must_write(BLOCKS).await;
    }
    scene.until("node 1 has all", || scene.last_index(N1) == scene.last_index(N2)).await;
    scene.world.sleep_ms(500).await;
    scene.machine(N1).crash(Crash::PowerLoss);
    scene.machine(N2).crash(Crash::PowerLoss);
    rot(&scene, N1, header);
    scene.start_node(N1);
    scene.start_node(N3);
    for _ in 0..200 {
        scene.world.sleep_ms(100).await;
        assert_eq!(scene.leader(), None, "neither has all that was answered");
    }
    assert!(is_suspect(&scene, N1));
    scene.start_node(N2);
    let second = scene.host();
    second.attach(N1).await;
    assert_eq!(second.write(BLOCKS).within(30_000).await, Some(Outcome::Done));
    scene.end().await;
}

#[test]
fn a_suspect_votes_for_nobody_who_lacks_what_it_acknowledged() {
    holds(a_suspect_is_asked_by_one_that_missed_writes);
}

/// Node 3 leads, then node 2, under which node 1 loses a write. When node 3 leads again, it
/// announces the commit of its earlier term until the slow disks have taken its first entry.
async fn a_new_leader_announces_an_old_commit(scene: Scene) {
    scene.move_leader(N3).await;
    scene.world.sleep_ms(500).await;
    let writer = writer_at_2(&scene).await;
    let header = header_at(&scene, &writer, N1).await;
    let written = scene.last_index(N2);
    scene.world.sleep_ms(500).await;
    scene.machine(N1).crash(Crash::PowerLoss);
    rot(&scene, N1, header);
    scene.set_cut(&[(1, 2), (2, 1)], true);
    scene.start_node(N1);
    let runs = || scene.ballast.member(N1, scene.volume()).is_some();
    scene.until("node 1 runs the volume's group", runs).await;
    assert!(is_suspect(&scene, N1));
    // For node 3's link to node 1, and the checkpoint without which no suspect is cleared.
    scene.world.sleep_ms(5000).await;
    for node in scene.nodes() {
        let slow = DiskFaults { latency_min_ms: 60, latency_max_ms: 60, ..DiskFaults::default() };
        scene.world.disk(node).set_faults(slow);
    }
    let replica = scene.member(N1).group().replica().clone();
    let is_cleared = || replica.health() == Health::Good;
    let cleared = async {
        scene.until("node 1 is cleared", is_cleared).await;
        replica.durable().map_or(0, |id| id.index)
    };
    let (durable, ()) = futures_util::join!(cleared, scene.move_leader(N3));
    assert!(durable >= written, "node 1 is cleared with {durable}, and had {written}");
    drop(replica);
    scene.end().await;
}

#[test]
fn a_suspect_is_not_cleared_by_a_commit_of_an_older_term() {
    holds(a_new_leader_announces_an_old_commit);
}

#[test]
fn a_suspect_that_is_cleared_too_early_is_found() {
    let script = a_new_leader_announces_an_old_commit;
    fails(Sizes::default(), PlantedBug::EarlyClear, "is cleared with", script);
}
