//! Scripts in which data rots on the leader while other replicas need it. Damage on one disk must
//! not stop service while another replica has the data.

use std::assert_matches;
use std::path::Path;

use ballast_block::{BlockRange, GroupId, NodeId, ReplicaId, ShardId};
use ballast_cluster::health::Role;
use ballast_control::Node;
use ballast_raft_store::format::batch::Batch;
use ballast_raft_store::format::vote_slot::SlotNumber;
use ballast_raft_store::stream::StreamId;
use ballast_sim::admin::ByName;
use ballast_sim::ballast::{POOL, Sizes, volume_name};
use ballast_sim::env::disk::{DiskFaults, DiskImage};
use ballast_sim::machine::Crash;
use ballast_sim::oracle::stamp::recognise;
use ballast_sim::oracle::{Outcome, Value};
use ballast_sim::scene::{Scene, ScriptHost, play};
use openraft::async_runtime::WatchReceiver;

use crate::tier::seeds;

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);

const SEEDS: u64 = 3;

const BLOCK: usize = 4096;

const BLOCKS: BlockRange = BlockRange { start: 0, count: 4 };

/// The volume number in the scripts' stamps.
const VOLUME: u64 = 0;

/// The range written by the entry whose payload rots; nothing else writes there.
const ROTTEN: BlockRange = BlockRange { start: 100, count: 4 };

/// Entries before the rotten one, so that a leader searching for a follower's matching index
/// approaches it from below.
const BEFORE: u64 = 24;

fn image_of_2(scene: &Scene) -> DiskImage {
    scene.world.disk(N2).image()
}

/// Where a node's pool has the payload of the write to [`ROTTEN`] that came after `before`.
fn payload_at(scene: &Scene, node: NodeId, before: &DiskImage) -> Vec<u64> {
    let pool = Path::new(POOL);
    let disk = scene.world.disk(node);
    let is_payload = |at: &u64| {
        let bytes = disk.peek(pool, *at, BLOCK).expect("the pool is there");
        let mut blocks = ROTTEN.start..ROTTEN.end();
        blocks.any(|block| matches!(recognise(VOLUME, block, &bytes), Some(Value::Written(_))))
    };
    disk.image().changed_since(before, pool).into_iter().filter(is_payload).collect()
}

fn rot_at(scene: &Scene, node: NodeId, before: &DiskImage) {
    let payload = payload_at(scene, node, before);
    assert_eq!(payload.len(), ROTTEN.count as usize, "{payload:?}");
    assert!(scene.world.disk(node).rot(Path::new(POOL), payload[1]));
}

/// Purges node 1's log up to `index`, as many more writes would.
async fn purge_at_1(scene: &Scene, index: u64) {
    let purged = scene.ask(N1, |node| async move { node.pool().checkpoint().await });
    purged.await.expect("a checkpoint is made");
    loop {
        let raft = scene.member(N1).group().raft().clone();
        let metrics = raft.metrics();
        if metrics.borrow_watched().purged.is_some_and(|id| id.index >= index) {
            return;
        }
        // The library purges only what a snapshot covers at the time of the request.
        let asked = scene.ask(N1, |_| async move {
            raft.trigger().snapshot().await.expect("it runs");
            raft.trigger().purge_log(index).await.expect("it runs");
        });
        asked.await;
        scene.world.sleep_ms(50).await;
    }
}

/// An entry's payload rots on node 2, which leads later. Node 1 has applied and purged the entry;
/// node 3 was down. The leader can neither send the entry nor know that node 1 does not need it,
/// and node 3's resync includes the damaged block.
async fn an_entry_rots(scene: Scene) {
    let writer = scene.host();
    writer.attach(N2).await;
    scene.until("the leader follows its writer", || scene.leader() == Some(N2)).await;
    scene.machine(N3).crash(Crash::Kill);
    for _ in 0..BEFORE {
        writer.must_write(BLOCKS).await;
    }
    scene.world.sleep_ms(50).await;
    let before = image_of_2(&scene);
    writer.must_write(ROTTEN).await;
    let rotten = scene.last_index(N2);
    writer.must_write(BLOCKS).await;
    scene.until("node 1 has all", || scene.last_index(N1) > rotten).await;
    purge_at_1(&scene, rotten).await;
    // After the restart, node 2 has the payload only on disk.
    scene.machine(N2).crash(Crash::Kill);
    rot_at(&scene, N2, &before);
    scene.start_node(N2);
    let second = scene.host();
    second.attach(N2).await;
    scene.until("the leader follows its writer", || scene.leader() == Some(N2)).await;
    let write = second.write(BLOCKS).within(30_000).await;
    assert_eq!(write, Some(Outcome::Done), "two of three have all, but for one block");
    scene.start_node(N3);
    scene.level().await;
    // The log can't be sent.
    scene.until_installed(N3).await;
    let stats = scene.node(N2).pool().stats();
    assert!(stats.repaired_blocks > 0, "{stats:?}");
    scene.end().await;
}

#[test]
fn rot_on_a_leader_is_survived_while_another_replica_has_the_data() {
    for seed in seeds(SEEDS) {
        play(seed, Sizes::default(), None, an_entry_rots);
    }
}

/// The leader's disk dies, and a host's read is the first to notice: its repair can't be written.
async fn a_disk_dies_under_a_read(scene: Scene) {
    let writer = scene.host();
    writer.attach(N1).await;
    scene.until("the leader follows its writer", || scene.leader() == Some(N1)).await;
    writer.must_write(BLOCKS).await;
    scene.world.sleep_ms(50).await;
    let before = image_of_2(&scene);
    writer.must_write(ROTTEN).await;
    scene.world.sleep_ms(50).await;
    rot_at(&scene, N2, &before);
    scene.move_leader(N2).await;
    scene.world.sleep_ms(500).await;
    assert_eq!(scene.leader(), Some(N2));
    let failure = scene.node(N2).failure();
    scene
        .world
        .disk(N2)
        .set_faults(DiskFaults { write_error_rate: 1_000_000, ..Default::default() });
    let read = writer.read(ROTTEN).within(30_000).await;
    assert_matches!(read, Some(Some(_)), "two of three have the blocks: {read:?}");
    let failure = format!("{:?}", failure.borrow());
    assert!(failure.contains("cold"), "the repair was to stop the pool: {failure}");
    scene.check();
}

#[test]
fn a_read_whose_repair_stops_the_pool_is_answered_by_the_next_leader() {
    for seed in seeds(SEEDS) {
        play(seed, Sizes::default(), None, a_disk_dies_under_a_read);
    }
}

/// An entry's payload rots on two nodes, and the third has the write only in its map. The leader
/// can neither send the entry nor read it.
async fn an_entry_rots_on_two(scene: Scene) {
    let writer = scene.host();
    writer.attach(N2).await;
    scene.until("the leader follows its writer", || scene.leader() == Some(N2)).await;
    for _ in 0..BEFORE {
        writer.must_write(BLOCKS).await;
    }
    scene.world.sleep_ms(50).await;
    let before = [N2, N3].map(|id| (id, scene.world.disk(id).image()));
    writer.must_write(ROTTEN).await;
    let rotten = scene.last_index(N2);
    writer.must_write(BLOCKS).await;
    let has_all = |id| scene.last_index(id) == scene.last_index(N2);
    scene.until("all have all", || has_all(N1) && has_all(N3)).await;
    purge_at_1(&scene, rotten).await;
    [N2, N3].into_iter().for_each(|id| scene.machine(id).crash(Crash::Kill));
    before.iter().for_each(|(id, before)| rot_at(&scene, *id, before));
    [N2, N3].into_iter().for_each(|id| scene.start_node(id));
    let second = scene.host();
    second.attach(N2).await;
    let write = second.write(BLOCKS).within(30_000).await;
    assert_eq!(write, Some(Outcome::Done), "one has a whole copy");
    scene.read_back(N2).await;
    let verify = |node: Node| async move { node.control().verify_volume(&volume_name(0), 0).await };
    let told = scene.ask(N2, verify).await.expect("all is well");
    assert_eq!((told.unrepaired.len(), told.differing.len()), (0, 0), "{told:?}");
    scene.end().await;
}

#[test]
fn a_write_that_rots_on_two_replicas_is_repaired_from_the_third() {
    for seed in seeds(SEEDS) {
        play(seed, Sizes::default(), None, an_entry_rots_on_two);
    }
}

/// An entry that only node 2 has rots. Node 1 re-elects node 2 for its longer log, but node 2 can
/// send neither that entry nor later ones.
async fn an_entry_that_nobody_else_has_rots(scene: Scene) {
    let writer = scene.host();
    writer.attach(N2).await;
    scene.until("the leader follows its writer", || scene.leader() == Some(N2)).await;
    writer.must_write(ROTTEN).await;
    scene.world.sleep_ms(50).await;
    scene.set_isolated(N2, true);
    let (before, index) = (image_of_2(&scene), scene.last_index(N2));
    let unanswered = writer.write(ROTTEN);
    scene.until("it has the entry", || scene.last_index(N2) > index).await;
    // Wait for the seal: a batch that a later disk write proves durable is not treated as torn.
    scene.world.sleep_ms(200).await;
    assert!(!unanswered.is_answered(), "only one of three has it");
    for id in [N1, N2, N3] {
        scene.machine(id).crash(Crash::Kill);
    }
    rot_at(&scene, N2, &before);
    scene.set_isolated(N2, false);
    scene.start_node(N1);
    scene.start_node(N2);
    scene.until("only it can be elected", || scene.leader() == Some(N2)).await;
    scene.start_node(N3);
    let second = scene.host();
    second.attach(N1).await;
    let write = second.write(BLOCKS).within(30_000).await;
    assert_eq!(write, Some(Outcome::Done), "two of three have all that was answered");
    scene.end().await;
}

#[test]
fn a_leader_that_can_not_send_its_log_steps_aside() {
    for seed in seeds(SEEDS) {
        play(seed, Sizes::default(), None, an_entry_that_nobody_else_has_rots);
    }
}

/// Blocks covered by one map page.
const RANGE: BlockRange = BlockRange { start: 0, count: 256 };
/// Trims of that range: enough to exceed a 96 MiB pool's limit on unmerged map changes.
const TRIMS: usize = 24;

/// Makes the map pages on a node's pool unreadable, but not their directory.
fn lose_pages(scene: &Scene, node: NodeId) {
    let pool = Path::new(POOL);
    let disk = scene.world.disk(node);
    let peek = |at: u64| disk.peek(pool, at, BLOCK).unwrap_or_default();
    let mut lost = 0;
    for at in disk.image().changed_since(&DiskImage::default(), pool) {
        let Ok(batch) = Batch::decode(&peek(at).into()) else { continue };
        let payload =
            (1..=u64::from(batch.fields.payload_blocks)).map(|nth| at + nth * BLOCK as u64);
        // docs/internals/disk-format.md: the kind of a page is its fifth byte; 1 and 2 are heads.
        let is_head = |at: &u64| matches!(peek(*at).get(4), Some(1 | 2));
        let heads = payload.filter(|at| batch.fields.stream == StreamId::Meta && is_head(at));
        for at in heads {
            disk.fail_reads_of(pool, at);
            lost += 1;
        }
    }
    assert!(lost > 0, "there is no page");
}

/// Restarts a node with unreadable map pages, and returns its replica.
async fn restart_without_pages(scene: &Scene, node: NodeId) -> ReplicaId {
    let leader = scene.leader().expect("all is well");
    scene.until("it has all", || scene.last_index(node) == scene.last_index(leader)).await;
    scene.world.sleep_ms(500).await;
    let merged = scene.ask(node, |node| async move {
        node.pool().quiesce_maps().await.expect("its pages are whole");
        node.pool().checkpoint().await.expect("a checkpoint is made");
    });
    merged.await;
    scene.machine(node).crash(Crash::Kill);
    lose_pages(scene, node);
    scene.start_node(node);
    scene.until("it serves", || scene.is_ready(node)).await;
    scene.replica(node)
}

/// Forces a merge of the node's maps, which detects any unreadable pages not yet found.
async fn find_damage(scene: &Scene, node: NodeId) {
    let merged = scene.ask(node, |node| async move { node.pool().quiesce_maps().await });
    let _found_now_or_before = merged.await;
    assert!(scene.node(node).pool().stats().damaged_pages > 0, "all of its map can be read");
}

/// Waits until the map is repaired, and checks that the replica is still `before`.
async fn until_whole(scene: &Scene, node: NodeId, before: ReplicaId) {
    let is_whole = || {
        let there = scene.ballast.member(node, scene.volume());
        there.is_some_and(|member| member.group().replica().lost().is_none())
    };
    scene.until("its map is whole again", is_whole).await;
    assert_eq!(scene.replica(node), before, "a damaged map is no reason for a new replica");
}

/// The blocks that only the lost pages knew of must be free again, although nobody writes any more.
async fn a_pool_falls_idle_after_losing_its_map(scene: Scene) {
    let writer = scene.host();
    writer.attach(N1).await;
    writer.must_write(BLOCKS).await;
    let before = restart_without_pages(&scene, N3).await;
    writer.must_write(BLOCKS).await;
    scene.level().await;
    find_damage(&scene, N3).await;
    until_whole(&scene, N3, before).await;
    assert_eq!(scene.ballast.audit(&scene.world, None, 60_000).await, Ok(()));
    scene.end().await;
}

#[test]
fn a_lost_map_leaks_no_block() {
    play(0, Sizes::default(), None, a_pool_falls_idle_after_losing_its_map);
}

async fn until_replaced(scene: &Scene, node: NodeId, before: ReplicaId) {
    let there = || Some(scene.ballast.member(node, scene.volume())?.group().replica().id());
    let replaced = || there().is_some_and(|now| now != before && scene.voters().contains(&now));
    scene.until("its replica is replaced", replaced).await;
}

/// A map page is unreadable while the map gets more changes than its pool may keep unmerged.
async fn a_map_page_rots_under_load(scene: Scene) {
    let writer = scene.host();
    writer.attach(N1).await;
    scene.until("the leader follows its writer", || scene.leader() == Some(N1)).await;
    writer.must_write(BLOCKS).await;
    let before = restart_without_pages(&scene, N3).await;
    // Node 3 receives all trims at once, and applies them before it reads its map.
    scene.set_isolated(N3, true);
    for _ in 0..TRIMS {
        assert_eq!(writer.trim(RANGE).within(30_000).await, Some(Outcome::Done));
    }
    writer.must_write(BLOCKS).await;
    scene.set_isolated(N3, false);
    scene.until("it is found", || scene.node(N3).pool().stats().damaged_pages > 0).await;
    until_whole(&scene, N3, before).await;
    scene.machine(N2).crash(Crash::Kill);
    writer.must_write(BLOCKS).await;
    scene.end().await;
}

#[test]
fn a_damaged_map_is_repaired_despite_too_many_unmerged_changes() {
    let sizes = Sizes { pool_bytes: 96 << 20, volume_blocks: 1 << 10, ..Sizes::default() };
    for seed in seeds(SEEDS) {
        play(seed, sizes, None, a_map_page_rots_under_load);
    }
}

/// A replacement disk is still empty when another node finds its map damaged. Every majority needs
/// that node's replica.
async fn a_map_page_rots_while_a_disk_is_replaced(scene: Scene) {
    let writer = scene.host();
    writer.attach(N2).await;
    scene.until("the leader follows its writer", || scene.leader() == Some(N2)).await;
    writer.must_write(BLOCKS).await;
    let pool = scene.node(N1).identity().pool;
    scene.level().await;
    scene.machine(N1).crash(Crash::PowerLoss);
    scene.replace_pool(N1, ShardId(0), pool).await;
    scene.start_node(N1);
    let is_made = || scene.ballast.member(N1, scene.volume()).is_some();
    scene.until("a replica is made on the new disk", is_made).await;
    scene.machine(N1).crash(Crash::Kill);
    let before = restart_without_pages(&scene, N3).await;
    assert_eq!(writer.trim(RANGE).within(30_000).await, Some(Outcome::Done));
    scene.until("node 3 has it", || scene.last_index(N3) == scene.last_index(N2)).await;
    scene.world.sleep_ms(50).await;
    find_damage(&scene, N3).await;
    writer.must_write(BLOCKS).await;
    until_whole(&scene, N3, before).await;
    scene.start_node(N1);
    scene.end().await;
}

#[test]
fn a_damaged_map_costs_no_copy_while_a_disk_is_replaced() {
    for seed in seeds(SEEDS) {
        play(seed, Sizes::default(), None, a_map_page_rots_while_a_disk_is_replaced);
    }
}

/// After a power loss of all nodes two of three find their maps damaged.
async fn two_maps_rot(scene: Scene) {
    let writer = scene.host();
    writer.attach(N2).await;
    scene.until("the leader follows its writer", || scene.leader() == Some(N2)).await;
    writer.must_write(BLOCKS).await;
    let before = [N1, N3].map(|node| (node, scene.replica(node)));
    restart_without_pages(&scene, N1).await;
    restart_without_pages(&scene, N3).await;
    for node in scene.nodes() {
        scene.machine(node).crash(Crash::PowerLoss);
    }
    scene.nodes().into_iter().for_each(|node| scene.start_node(node));
    let second = scene.host();
    second.attach(N3).await;
    assert_eq!(second.trim(RANGE).within(30_000).await, Some(Outcome::Done));
    second.must_write(BLOCKS).await;
    for (node, replica) in before {
        scene.until("it has all", || scene.last_index(node) == scene.last_index(N2)).await;
        find_damage(&scene, node).await;
        until_whole(&scene, node, replica).await;
    }
    scene.end().await;
}

#[test]
fn two_damaged_maps_of_three_stop_nobody() {
    for seed in seeds(SEEDS) {
        play(seed, Sizes::default(), None, two_maps_rot);
    }
}

/// Destroys a log batch and the vote slots on node 3, so it cannot know how it voted. Returns its
/// replica.
pub async fn lose_vote_at_3(scene: &Scene, writer: &ScriptHost) -> ReplicaId {
    let (pool, disk, replica) = (Path::new(POOL), scene.world.disk(N3), scene.replica(N3));
    let before = disk.image();
    for _ in 0..4 {
        writer.must_write(BLOCKS).await;
        scene.world.sleep_ms(50).await;
    }
    scene.world.sleep_ms(200).await;
    scene.machine(N3).crash(Crash::Kill);
    let is_its_log = |at: &u64| {
        let bytes = disk.peek(pool, *at, BLOCK).unwrap_or_default();
        let batch = Batch::decode(&bytes.into()).ok();
        let batch = batch.filter(|batch| batch.fields.stream == StreamId::Hot);
        batch.is_some_and(|batch| batch.records.iter().any(|record| record.replica == replica))
    };
    let header = disk.image().changed_since(&before, pool).into_iter().find(is_its_log);
    assert!(disk.rot(pool, header.expect("it has what was written")));
    for slot in 1..4 {
        disk.rot(pool, SlotNumber(slot).offset());
    }
    scene.start_node(N3);
    scene.until("it is back", || scene.ballast.member(N3, scene.volume()).is_some()).await;
    replica
}

/// Waits until node 3 frees a replica, which must no longer be a voter (hazard **early-free**).
pub async fn until_freed(scene: &Scene, replica: ReplicaId) {
    scene.until("it is freed", || scene.node(N3).pool().replica(replica).is_none()).await;
    let is_without = |node| {
        let members = scene.member(node).group().replica().membership();
        members.voter_ids().all(|id| id != replica.0)
    };
    assert!(is_without(N1) || is_without(N2), "a voter was freed");
}

/// A replica that may have lost its vote gets a successor once the group can spare it. Its data is
/// kept until it has left the group (hazard **early-free**).
async fn a_vote_is_lost(scene: Scene) {
    let writer = scene.host();
    writer.attach(N2).await;
    scene.until("the leader follows its writer", || scene.leader() == Some(N2)).await;
    scene.machine(N1).crash(Crash::Kill);
    let before = lose_vote_at_3(&scene, &writer).await;
    scene.world.sleep_ms(15_000).await;
    assert_eq!(scene.replica(N3), before, "nobody can miss it");
    scene.start_node(N1);
    until_freed(&scene, before).await;
    until_replaced(&scene, N3, before).await;
    scene.end().await;
}

#[test]
fn a_replica_that_lost_its_vote_is_kept_while_it_is_needed() {
    for seed in seeds(SEEDS) {
        play(seed, Sizes::default(), None, a_vote_is_lost);
    }
}

/// The node that leads the cluster group.
async fn cluster_leader(scene: &Scene) -> Option<NodeId> {
    let reports = scene.reports(N1).await;
    let leads = |node: &NodeId| {
        let mut replicas = reports[node].replicas.iter();
        replicas.any(|one| one.group_id == GroupId::CLUSTER.0 && one.role() == Role::Leader)
    };
    reports.keys().copied().find(leads)
}

/// A disk is replaced while the volume's leader is cut off from the cluster group, so the leader
/// never learns that it should add a replica.
async fn a_disk_is_replaced_under_a_deaf_leader(scene: Scene) {
    let has_replica = |node: &NodeId| scene.ballast.member(*node, scene.volume()).is_some();
    let (members, others): (Vec<_>, Vec<_>) = scene.nodes().into_iter().partition(has_replica);
    let mut speaker = cluster_leader(&scene).await;
    while !speaker.is_some_and(|node| others.contains(&node)) {
        if let Some(node) = speaker {
            scene.machine(node).crash(Crash::Kill);
            scene.world.sleep_ms(3_000).await;
            scene.start_node(node);
            scene.until("it serves", || scene.is_ready(node)).await;
        }
        scene.world.sleep_ms(500).await;
        speaker = cluster_leader(&scene).await;
    }
    let (speaker, deaf, replaced) = (speaker.expect("asked above"), members[0], members[1]);
    let writer = scene.host();
    writer.attach(deaf).await;
    scene.until("the leader follows its writer", || scene.leader() == Some(deaf)).await;
    writer.must_write(BLOCKS).await;
    let (before, pool) = (scene.replica(replaced), scene.node(replaced).identity().pool);
    scene.level().await;
    scene.machine(replaced).crash(Crash::Kill);
    scene.replace_pool(replaced, ShardId(0), pool).await;
    scene.move_leader(deaf).await;
    let links = [(deaf.0, speaker.0), (speaker.0, deaf.0)];
    scene.set_cut(&links, true);
    scene.start_node(replaced);
    scene.until("another leads", || scene.leader().is_some_and(|leader| leader != deaf)).await;
    // As if its writer returned to it before the membership change.
    scene.move_leader(deaf).await;
    until_replaced(&scene, replaced, before).await;
    assert_ne!(scene.leader(), Some(deaf), "it did not hear of it");
    scene.set_cut(&links, false);
    writer.must_write(BLOCKS).await;
    scene.end().await;
}

#[test]
fn a_leader_that_cannot_learn_of_a_new_member_hands_over() {
    let small = Sizes { pool_bytes: 96 << 20, volume_blocks: 1 << 10, ..Sizes::default() };
    let sizes = Sizes { nodes: 5, ..small };
    for seed in seeds(SEEDS) {
        play(seed, sizes, None, a_disk_is_replaced_under_a_deaf_leader);
    }
}

/// Leadership is transferred to a replica whose map was just found damaged. The library would let
/// it campaign, which would make its lost blocks unreadable for all hosts.
async fn a_damaged_replica_is_handed_the_lead(scene: Scene) {
    let writer = scene.host();
    writer.attach(N1).await;
    scene.until("the leader follows its writer", || scene.leader() == Some(N1)).await;
    writer.must_write(BLOCKS).await;
    let before = restart_without_pages(&scene, N3).await;
    let is_damaged = || {
        let there = scene.ballast.member(N3, scene.volume());
        there.is_some_and(|member| member.group().replica().lost().is_some())
    };
    let found = async {
        assert_eq!(writer.trim(RANGE).within(30_000).await, Some(Outcome::Done));
        scene.until("node 3 has it", || scene.last_index(N3) == scene.last_index(N1)).await;
        scene.world.sleep_ms(50).await;
        find_damage(&scene, N3).await;
    };
    futures_util::join!(found, scene.until("its map is found damaged", is_damaged));
    let name = volume_name(scene.volume());
    let asked = scene.ask(N1, |node| async move { node.control().move_leader(&name, N3).await });
    let watched = async {
        for _ in 0..1_500 {
            assert!(!is_damaged() || scene.leader() != Some(N3), "it leads without its map");
            scene.world.sleep_ms(1).await;
        }
    };
    let _moved = futures_util::join!(asked, watched).0;
    until_whole(&scene, N3, before).await;
    writer.must_write(BLOCKS).await;
    scene.end().await;
}

#[test]
fn a_damaged_replica_declines_a_leadership_transfer() {
    let sizes = Sizes { pool_bytes: 96 << 20, volume_blocks: 1 << 10, ..Sizes::default() };
    for seed in seeds(SEEDS) {
        play(seed, sizes, None, a_damaged_replica_is_handed_the_lead);
    }
}
