//! Scripts in which a node's last write has a bad payload after a power loss: it was either torn,
//! or acknowledged and corrupted later. No acknowledged write may be lost, and the volume must
//! recover by itself.

use std::path::Path;

use ballast_block::{BlockRange, NodeId};
use ballast_sim::ballast::{Act, POOL, Sizes};
use ballast_sim::env::disk::DiskImage;
use ballast_sim::machine::Crash;
use ballast_sim::oracle::Outcome;
use ballast_sim::oracle::stamp::written_by;
use ballast_sim::scene::{Scene, ScriptHost, play};

use crate::moves::move_replica;
use crate::tier::seeds;

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);

const SEEDS: u64 = 3;

pub const BLOCK: usize = 4096;

/// The range of the last write.
pub const LAST: BlockRange = BlockRange { start: 100, count: 4 };
const OTHER: BlockRange = BlockRange { start: 0, count: 4 };

/// A writer at node 2, which leads.
pub async fn writer_at_2(scene: &Scene) -> ScriptHost {
    let writer = scene.host();
    writer.attach(N2).await;
    scene.until("the leader follows its writer", || scene.leader() == Some(N2)).await;
    writer.must_write(LAST).await;
    writer.must_write(OTHER).await;
    scene.level().await;
    // Let the streams be sealed.
    scene.world.sleep_ms(300).await;
    writer
}

pub fn image(scene: &Scene, node: NodeId) -> DiskImage {
    scene.world.disk(node).image()
}

/// Offsets of the payload blocks written to a node's pool since `before`.
pub fn payload(scene: &Scene, node: NodeId, before: &DiskImage) -> Vec<u64> {
    let (pool, disk) = (Path::new(POOL), scene.world.disk(node));
    let is_payload = |at: &u64| written_by(&disk.peek(pool, *at, BLOCK).expect("a pool")).is_some();
    disk.image().changed_since(before, pool).into_iter().filter(is_payload).collect()
}

pub fn rot(scene: &Scene, node: NodeId, before: &DiskImage) {
    rot_block(scene, node, before, 1);
}

fn rot_block(scene: &Scene, node: NodeId, before: &DiskImage, nth: usize) {
    let payload = payload(scene, node, before);
    assert_eq!(payload.len(), LAST.count as usize, "{payload:?}");
    assert!(scene.world.disk(node).rot(Path::new(POOL), payload[nth]));
}

pub fn lose_power(scene: &Scene, nodes: &[NodeId]) {
    for id in nodes {
        scene.machine(*id).crash(Crash::PowerLoss);
    }
}

/// Nodes 1 and 2 acknowledge a write and lose power; one block of it rots on node 2. Node 2
/// restarts with node 3, which never had the write, long before node 1.
async fn one_whole_copy_comes_late(scene: Scene) {
    let writer = writer_at_2(&scene).await;
    scene.machine(N3).crash(Crash::Kill);
    let before = image(&scene, N2);
    writer.must_write(LAST).await;
    lose_power(&scene, &[N1, N2]);
    rot(&scene, N2, &before);
    scene.start_node(N2);
    scene.start_node(N3);
    scene.world.sleep_ms(20_000).await;
    scene.start_node(N1);
    let second = scene.host();
    second.attach(N3).await;
    second.must_write(OTHER).await;
    scene.end().await;
}

#[test]
fn an_acknowledged_write_is_not_outvoted_by_those_who_lack_its_payload() {
    for seed in seeds(SEEDS) {
        play(seed, Sizes::default(), None, one_whole_copy_comes_late);
    }
}

/// Both replicas that have acknowledged a write lose power, and each loses another block of it.
#[test]
fn an_acknowledged_write_is_put_together_from_damaged_copies() {
    let script = async |scene: Scene| {
        let writer = writer_at_2(&scene).await;
        scene.machine(N3).crash(Crash::Kill);
        let before = [N1, N2].map(|id| (id, image(&scene, id)));
        writer.must_write(LAST).await;
        lose_power(&scene, &[N1, N2]);
        for (nth, (id, before)) in before.iter().enumerate() {
            rot_block(&scene, *id, before, nth);
        }
        scene.end().await;
    };
    seeds(SEEDS).for_each(|seed| play(seed, Sizes::default(), None, script));
}

/// A follower's last write rots while it restarts. The leader keeps its term and believes that the
/// follower has the entry.
async fn a_follower_restarts(scene: Scene) {
    let writer = writer_at_2(&scene).await;
    let (before, index) = (image(&scene, N1), scene.last_index(N1));
    writer.must_write(LAST).await;
    let has_it = || payload(&scene, N1, &before).len() == LAST.count as usize;
    scene.until("node 1 has the write", || scene.last_index(N1) > index && has_it()).await;
    scene.machine(N1).crash(Crash::PowerLoss);
    rot(&scene, N1, &before);
    scene.start_node(N1);
    scene.machine(N3).crash(Crash::Kill);
    assert_eq!(writer.write(OTHER).within(20_000).await, Some(Outcome::Done));
    assert_eq!(scene.leader(), Some(N2));
    scene.end().await;
}

#[test]
fn a_follower_that_lacks_its_last_payload_goes_on_under_the_same_leader() {
    for seed in seeds(SEEDS) {
        play(seed, Sizes::default(), None, a_follower_restarts);
    }
}

#[test]
fn a_replica_in_doubt_asks_the_members_that_came_while_it_was_away() {
    let sizes = Sizes { nodes: 5, ..Sizes::default() }.with_snapshots(true);
    play(0, sizes, None, async |scene: Scene| {
        let writer = writer_at_2(&scene).await;
        let before = image(&scene, N2);
        writer.must_write(LAST).await;
        let has_it = || payload(&scene, N2, &before).len() == LAST.count as usize;
        scene.until("node 2 has the write", has_it).await;
        lose_power(&scene, &[N2]);
        rot(&scene, N2, &before);
        move_replica(&scene, N1, NodeId(4)).await;
        move_replica(&scene, N3, NodeId(5)).await;
        lose_power(&scene, &[N1, N3]);
        scene.start_node(N2);
        scene.until("it joins its group", || scene.ballast.member(N2, 0).is_some()).await;
        scene.end().await;
    });
}

/// The `nodes` lose power during a write through the leader. Each keeps the header but not the
/// payload.
pub async fn tear_a_write(scene: &Scene, writer: &ScriptHost, nodes: &[NodeId]) {
    tear_with(scene, writer, nodes, |id, before| rot(scene, id, before)).await;
}

/// The same, with any damage. `tear` gets each node's disk as it was before the write.
pub async fn tear_with(
    scene: &Scene,
    writer: &ScriptHost,
    nodes: &[NodeId],
    tear: impl Fn(NodeId, &DiskImage),
) {
    let leader = scene.leader().expect("it serves the writer");
    let before = Vec::from_iter(nodes.iter().map(|&id| (id, image(scene, id))));
    let (host, index) = (writer.id().0, scene.last_index(leader));
    let unanswered = writer.write(LAST);
    scene.until("it is under way", || scene.last_index(leader) > index).await;
    // The host never receives the acknowledgement, so the write may be lost.
    scene.set_cut(&[(leader.0, host)], true);
    let everywhere = || {
        let mut nodes = before.iter();
        nodes.all(|(id, before)| payload(scene, *id, before).len() == LAST.count as usize)
    };
    scene.until("all have it", everywhere).await;
    assert!(!unanswered.is_answered());
    // Kill the host, or the reply would arrive once the link is healed.
    scene.machine(writer.id()).crash(Crash::Kill);
    lose_power(scene, nodes);
    for (id, before) in &before {
        tear(*id, before);
    }
}

/// By the time the follower returns, the others have committed the write and purged its entry, so
/// the follower applies its torn copy.
async fn a_torn_write_is_applied(scene: Scene) {
    let writer = writer_at_2(&scene).await;
    let before = image(&scene, N3);
    writer.must_write(LAST).await;
    let has_it = || payload(&scene, N3, &before).len() == LAST.count as usize;
    scene.until("node 3 has the write", has_it).await;
    scene.world.sleep_ms(20).await;
    scene.machine(N3).crash(Crash::PowerLoss);
    rot(&scene, N3, &before);
    for node in [N1, N2] {
        scene.ballast.act(&scene.world, node, Act::PurgeLogs).await;
    }
    scene.world.sleep_ms(5_000).await;
    scene.start_node(N3);
    scene.world.sleep_ms(10_000).await;
    assert_eq!(scene.node(N3).pool().stats().torn_applied, 1);
    assert_eq!(crate::scrub::damaged_on_3(&scene).await, 0, "it waits for a scrub");
    scene.end().await;
}

#[test]
fn a_torn_write_that_others_committed_is_repaired_without_a_read() {
    play(0, Sizes::default(), None, a_torn_write_is_applied);
}

/// One disk is dead. Node 2 is elected with a rotten entry that it has not applied. Node 1 has that
/// write only in its map, and has the shorter log from then on. If `elector` is node 3, it elects
/// node 2 while node 1 is cut off, and dies later.
async fn a_leader_cannot_send_what_its_follower_has(scene: Scene, elector: NodeId) {
    let writer = writer_at_2(&scene).await;
    scene.machine(N3).crash(Crash::PowerLoss);
    let before = image(&scene, N2);
    writer.must_write(LAST).await;
    scene.world.sleep_ms(300).await;
    scene.machine(N2).crash(Crash::PowerLoss);
    rot(&scene, N2, &before);
    scene.ballast.act(&scene.world, N1, Act::PurgeLogs).await;
    let hold = scene.member(N1).group().hold_elections();
    scene.start_node(N2);
    if elector == N3 {
        // Node 2 must first learn from node 1 that its last write counts.
        let group_id = scene.member(N1).group().replica().group_id();
        let runs =
            || scene.ballast.running(N2).is_some_and(|it| it.volume_group(group_id).is_some());
        scene.until("node 2 takes part", runs).await;
        scene.set_isolated(N1, true);
        scene.start_node(N3);
        scene.until("node 3 elects it", || scene.member(N2).group().leading_term().is_some()).await;
        scene.world.sleep_ms(30_000).await;
        scene.machine(N3).crash(Crash::PowerLoss);
        scene.set_isolated(N1, false);
    }
    scene.until("node 2 leads", || scene.leader() == Some(N2)).await;
    let replica = scene.member(N2).group().replica().clone();
    assert!(replica.damaged_entries().last().copied() > replica.applied());
    drop(hold);
    writer.attach(N2).await;
    writer.must_write(OTHER).await;
    scene.read_back(N2).await;
}

#[test]
fn a_dead_disk_and_a_rotten_entry_on_the_next_leader_stop_nobody() {
    for seed in seeds(SEEDS) {
        for elector in [N1, N3] {
            let script = |scene| a_leader_cannot_send_what_its_follower_has(scene, elector);
            play(seed, Sizes::default(), None, script);
        }
    }
}
