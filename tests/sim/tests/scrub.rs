//! Scrubs read all data periodically. They repair rot that no host would notice, and report
//! replicas that differ.

use std::cell::Cell;
use std::path::Path;
use std::time::Duration;

use ballast_block::checksum::crc32;
use ballast_block::{AlignedBuf, BlockRange, NodeId};
use ballast_node::repair::Side;
use ballast_raft_store::format::batch::Batch;
use ballast_raft_store::replica::{DiffChange, DiffRecord, ResyncBase};
use ballast_raft_store::stream::StreamId;
use ballast_sim::admin::ByName;
use ballast_sim::ballast::{POOL, Sizes, volume_name};
use ballast_sim::env::disk::DiskImage;
use ballast_sim::env::network::Link;
use ballast_sim::machine::Crash;
use ballast_sim::oracle::stamp::recognise;
use ballast_sim::oracle::{Outcome, Value};
use ballast_sim::scene::{Scene, ScriptHost, play};

use crate::tier::seeds;

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);

const SEEDS: u64 = 3;
const BLOCK: usize = 4096;
const BLOCKS: BlockRange = BlockRange { start: 0, count: 4 };
const BEHIND: BlockRange = BlockRange { start: 300, count: 4 };

/// Longer than a scrub takes to revisit a range where it found a problem.
const LONG_MS: u64 = 900_000;

fn scrubbed() -> Sizes {
    Sizes { scrub_period: Some(Duration::from_mins(1)), ..Sizes::default() }
}

/// Waits until `done`; scrubs take their time.
async fn until(scene: &Scene, what: &str, mut done: impl FnMut() -> bool) {
    let end = scene.world.now_ms() + LONG_MS;
    while !done() {
        assert!(scene.world.now_ms() < end, "not within {LONG_MS} ms: {what}");
        scene.world.sleep_ms(100).await;
    }
}

/// Whether these nodes have completed a scrub since they started.
fn have_read(scene: &Scene, nodes: &[NodeId]) -> bool {
    let now = |id: &NodeId| scene.ballast.running(*id).map(|node| node.admin().scrubbed());
    nodes.iter().all(|id| now(id).is_some_and(|now| now.passes > 0))
}

/// Where a node's pool has payload of the script's volume.
pub fn payload_on(scene: &Scene, node: NodeId) -> Vec<u64> {
    let (pool, disk) = (Path::new(POOL), scene.world.disk(node));
    let is_payload = |at: &u64| {
        let bytes = disk.peek(pool, *at, BLOCK).expect("the pool is there");
        let mut blocks = (BLOCKS.start..BLOCKS.end()).chain(BEHIND.start..BEHIND.end());
        blocks.any(|block| matches!(recognise(0, block, &bytes), Some(Value::Written(_))))
    };
    disk.image().changed_since(&DiskImage::default(), pool).into_iter().filter(is_payload).collect()
}

/// Reads node 3's whole replica and counts the damaged blocks.
pub async fn damaged_on_3(scene: &Scene) -> usize {
    let replica = scene.member(N3).group().replica().clone();
    let read = scene.ask(N3, move |_| async move {
        let (mut at, mut damaged) = (0, 0);
        while at < u64::MAX {
            let seen = replica.scrub(at, u64::MAX, Duration::ZERO).await.expect("it can be read");
            (at, damaged) = (seen.stretch.next, damaged + seen.damaged.len());
        }
        damaged
    });
    read.await
}

/// Payload rots on a follower. Nobody reads there, and nothing is written any more.
async fn a_follower_rots(scene: Scene) {
    let writer = scene.host();
    writer.attach(N1).await;
    scene.until("the leader follows its writer", || scene.leader() == Some(N1)).await;
    writer.must_write(BLOCKS).await;
    writer.must_write(BEHIND).await;
    scene.level().await;
    let payload = payload_on(&scene, N3);
    assert!(payload.len() >= 8, "{payload:?}");
    for at in payload {
        assert!(scene.world.disk(N3).rot(Path::new(POOL), at));
    }
    assert_eq!(damaged_on_3(&scene).await, 8, "it is there");
    let end = scene.world.now_ms() + LONG_MS;
    while damaged_on_3(&scene).await > 0 {
        assert!(scene.world.now_ms() < end, "it is not repaired");
        scene.world.sleep_ms(1_000).await;
    }
    until(&scene, "the pool is read whole", || have_read(&scene, &[N3])).await;
    let node = scene.node(N3);
    assert!(node.pool().stats().repaired_blocks >= 8);
    assert_eq!(node.admin().scrubbed().unrepaired, 0);
    scene.end().await;
}

#[test]
fn rot_on_a_follower_that_nobody_reads_is_repaired() {
    for seed in seeds(SEEDS) {
        play(seed, scrubbed(), None, a_follower_rots);
    }
}

/// Map pages rot on a follower that has them in memory: only its next start would find out.
async fn pages_rot_behind_memory(scene: Scene) {
    let writer = scene.host();
    writer.attach(N1).await;
    scene.until("the leader follows its writer", || scene.leader() == Some(N1)).await;
    writer.must_write(BLOCKS).await;
    scene.level().await;
    let merged = scene.ask(N3, |node| async move {
        node.pool().quiesce_maps().await.expect("its pages are whole");
        node.pool().checkpoint().await.expect("a checkpoint is made");
    });
    merged.await;
    let (pool, disk) = (Path::new(POOL), scene.world.disk(N3));
    let mut pages = 0;
    for at in disk.image().changed_since(&DiskImage::default(), pool) {
        let header = disk.peek(pool, at, BLOCK).expect("the pool is there");
        let Ok(batch) = Batch::decode(&header.into()) else { continue };
        if batch.fields.stream == StreamId::Meta {
            let payload = 1..=u64::from(batch.fields.payload_blocks);
            payload.for_each(|nth| disk.fail_reads_of(pool, at + nth * BLOCK as u64));
            pages += batch.fields.payload_blocks;
        }
    }
    assert!(pages > 0, "there is no page");
    let stats = || scene.node(N3).pool().stats();
    until(&scene, "it is found", || stats().damaged_pages > 0).await;
    // A checkpoint that is under way may have begun before the damage was found.
    let under_way = stats().checkpoints + 1;
    until(&scene, "they are written anew", || stats().checkpoints > under_way).await;
    scene.machine(N3).crash(Crash::Kill);
    scene.start_node(N3);
    scene.until("it serves", || scene.is_ready(N3)).await;
    scene.until("it is there", || scene.ballast.member(N3, 0).is_some()).await;
    assert_eq!(damaged_on_3(&scene).await, 0);
    assert_eq!(scene.node(N3).pool().stats().damaged_pages, 0, "its map was renewed");
    scene.end().await;
}

#[test]
fn a_map_that_is_whole_in_memory_only_is_written_anew() {
    for seed in seeds(SEEDS) {
        play(seed, scrubbed(), None, pages_rot_behind_memory);
    }
}

/// Simulates a bug: gives node 3's replica a block with a valid checksum that the others lack.
async fn plant_at_3(scene: &Scene, block: u64) {
    let replica = scene.member(N3).group().replica().clone();
    let planted = scene.ask(N3, move |_| async move {
        let sequence = replica.applied_sequence();
        let payload = AlignedBuf::copy_of(&[7; BLOCK]).freeze();
        let change = DiffChange::Data { crcs: [crc32(&payload)].into(), payload };
        let record = DiffRecord { start: block, count: 1, sequence, change };
        let resync = replica.resync(ResyncBase::InPlace(sequence)).await.expect("none runs");
        resync.put(vec![record]).await.expect("there is space");
    });
    planted.await;
}

/// The differing blocks and each replica's version, as reported to an administrator.
async fn sides(scene: &Scene, through: NodeId) -> Vec<(u64, Vec<Side>)> {
    let name = volume_name(0);
    let told =
        scene.ask(through, |node| async move { node.control().verify_volume(&name, 0).await });
    let told = told.await.expect("all is well");
    assert_eq!((told.next, told.left_out.len(), told.unrepaired.len()), (None, 0, 0));
    told.differing.into_iter().map(|it| (it.block, it.sides)).collect()
}

/// One replica has an extra block, and different contents in another.
async fn replicas_differ(scene: Scene) {
    let writer = scene.host();
    writer.attach(N1).await;
    scene.until("the leader follows its writer", || scene.leader() == Some(N1)).await;
    writer.must_write(BLOCKS).await;
    writer.must_write(BEHIND).await;
    scene.level().await;
    assert_eq!(sides(&scene, N2).await, [], "all is well");
    plant_at_3(&scene, BLOCKS.start).await;
    plant_at_3(&scene, 700).await;
    let told = sides(&scene, N2).await;
    assert_eq!(told.iter().map(|(block, _)| *block).collect::<Vec<_>>(), [BLOCKS.start, 700]);
    for (block, sides) in told {
        let of = |node| {
            let mut sides = sides.iter();
            sides.find(|side| side.node == node).expect("each is asked").holds.clone().unwrap()
        };
        assert!(of(N1) == of(N2) && of(N1) != of(N3), "{block}: {sides:?}");
        assert_eq!(of(N1).is_none(), block == 700);
    }
    let differing = |count: usize| {
        let scene = &scene;
        move || scene.nodes().iter().any(|id| scene.node(*id).admin().scrubbed().differing == count)
    };
    until(&scene, "it is told", differing(2)).await;
    let reports = scene.reports(N1).await;
    let mut replicas = reports.values().flat_map(|node| &node.replicas);
    assert!(replicas.any(|replica| replica.differing == 2), "all nodes are told");
    // The scrub does not guess which copy is right. A host's overwrite resolves the mismatch.
    assert_eq!(sides(&scene, N1).await.len(), 2);
    writer.must_write(BLOCKS).await;
    writer.must_write(BlockRange::new(700, 1)).await;
    let settled =
        || scene.nodes().iter().all(|id| scene.node(*id).admin().scrubbed().differing == 0);
    until(&scene, "it is over", settled).await;
    scene.end().await;
}

#[test]
fn differing_replicas_are_reported_and_left_unchanged() {
    for seed in seeds(SEEDS) {
        play(seed, scrubbed(), None, replicas_differ);
    }
}

/// The leader has a block with a valid checksum that the two others contradict. No scrub runs.
async fn the_leader_is_outvoted(scene: Scene) {
    let writer = scene.host();
    writer.attach(N3).await;
    scene.until("the leader follows its writer", || scene.leader() == Some(N3)).await;
    writer.must_write(BLOCKS).await;
    writer.must_write(BEHIND).await;
    scene.level().await;
    plant_at_3(&scene, BLOCKS.start).await;
    assert_eq!(sides(&scene, N2).await.len(), 1);
    scene.until("another leads", || scene.leader().is_some_and(|it| it != N3)).await;
    for _ in 0..2 {
        for _ in 0..20 {
            writer.must_write(BEHIND).await;
            // The oracle checks the values.
            assert!(writer.read(BLOCKS).within(10_000).await.flatten().is_some());
            scene.world.sleep_ms(1_000).await;
            assert_ne!(scene.leader(), Some(N3), "the lead does not return to the writer");
        }
        scene.machine(N3).crash(Crash::PowerLoss);
        scene.start_node(N3);
        scene.until("it is there", || scene.ballast.member(N3, 0).is_some()).await;
        assert!(scene.member(N3).group().replica().is_outvoted(), "also after a restart");
        writer.attach(N3).await;
    }
    assert_eq!(sides(&scene, N1).await.len(), 1, "its block stays as evidence");
    writer.must_write(BLOCKS).await;
    until(&scene, "it is whole again", || scene.member(N3).group().is_whole()).await;
    scene.end().await;
}

#[test]
fn an_outvoted_leader_hands_over_and_hosts_get_the_block_of_the_majority() {
    for seed in seeds(SEEDS) {
        play(seed, Sizes::default(), None, the_leader_is_outvoted);
    }
}

/// All copies of a block rot, and a check finds that. Then all nodes lose power. No scrub runs.
async fn damage_is_remembered(scene: Scene) {
    let writer = scene.host();
    writer.attach(N1).await;
    writer.must_write(BlockRange::new(BLOCKS.start, 1)).await;
    scene.level().await;
    for node in scene.nodes() {
        scene.ask(node, |node| async move { node.pool().checkpoint().await.unwrap() }).await;
        for at in payload_on(&scene, node) {
            assert!(scene.world.disk(node).rot(Path::new(POOL), at));
        }
    }
    let restart = async || {
        scene.nodes().into_iter().for_each(|node| scene.machine(node).crash(Crash::PowerLoss));
        scene.heal();
        scene.until("all serve", || scene.nodes().iter().all(|it| scene.is_ready(*it))).await;
        scene.until("one leads", || scene.leader().is_some()).await;
    };
    let unrepaired = || [N1, N2, N3].map(|it| scene.node(it).admin().scrubbed().unrepaired);
    restart().await;
    let name = volume_name(0);
    let told = scene.ask(N1, |node| async move { node.control().verify_volume(&name, 0).await });
    assert!(!told.await.unwrap().unrepaired.is_empty());
    assert_eq!(unrepaired(), [1, 1, 1]);
    restart().await;
    assert_eq!(unrepaired(), [1, 1, 1]);
    writer.attach(N1).await;
    writer.must_write(BlockRange::new(BLOCKS.start, 1)).await;
    until(&scene, "the overwrite ends the finding", || unrepaired() == [0, 0, 0]).await;
    scene.end().await;
}

#[test]
fn a_block_that_no_replica_has_is_still_reported_after_a_restart() {
    for seed in seeds(SEEDS) {
        play(seed, Sizes::default(), None, damage_is_remembered);
    }
}

/// A node restarts before it has read half its pool, again and again.
async fn restarts_interrupt_the_pass(scene: Scene) {
    const WRITTEN: u64 = 768;
    let writer = scene.host();
    writer.attach(N1).await;
    for start in (0..WRITTEN).step_by(16) {
        writer.must_write(BlockRange::new(start, 16)).await;
    }
    scene.level().await;
    // A pass reads a replica's log in one go.
    crate::away::purge_logs(&scene).await;
    let (begun_ms, now) = (scene.world.now_ms(), || scene.node(N3).admin().scrubbed());
    let restart = async || {
        scene.ask(N3, |node| async move { node.pool().checkpoint().await.unwrap() }).await;
        scene.machine(N3).crash(Crash::Kill);
        scene.start_node(N3);
        scene.until("it serves", || scene.is_ready(N3)).await;
    };
    restart().await;
    let (before, mut restarts) = (now().whole_ms, 0);
    while now().whole_ms == before {
        assert!(scene.world.now_ms() < begun_ms + LONG_MS, "no pass ends");
        until(&scene, "it reads", || now().passes > 0 || now().bytes >= 1 << 20).await;
        scene.world.sleep_ms(200).await;
        restart().await;
        restarts += 1;
    }
    assert!(restarts > 1, "the pass was interrupted");
    scene.end().await;
}

#[test]
fn a_pass_continues_after_a_restart_and_its_end_is_remembered() {
    for seed in seeds(SEEDS) {
        play(seed, scrubbed(), None, restarts_interrupt_the_pass);
    }
}

/// Issues random writes and trims in quick succession.
async fn load(scene: &Scene, writer: &ScriptHost, over: &Cell<bool>) {
    let rng = scene.world.rng("load", 0);
    let mut asked = Vec::new();
    for _ in 0..400 {
        let range = BlockRange::new(rng.below(1_000), rng.between(1, 20) as u32);
        asked.push(if rng.chance(300_000) { writer.trim(range) } else { writer.write(range) });
        scene.world.sleep_ms(rng.below(10)).await;
    }
    for one in asked {
        assert_eq!(one.within(60_000).await, Some(Outcome::Done));
    }
    over.set(true);
}

/// Replicas are compared all the time while hosts write and trim, and one of them falls behind.
async fn all_is_well_under_load(scene: Scene) {
    let writer = scene.host();
    writer.attach(N1).await;
    for away in [None, Some(N3), None] {
        if let Some(node) = away {
            scene.machine(node).crash(Crash::Kill);
        }
        let over = Cell::new(false);
        let compared = async {
            while !over.get() {
                let name = volume_name(0);
                let told = scene
                    .ask(N2, |node| async move { node.control().verify_volume(&name, 0).await });
                assert_eq!(told.await.expect("two of three are there").differing, []);
            }
        };
        futures_util::join!(load(&scene, &writer, &over), compared);
        away.into_iter().for_each(|node| scene.start_node(node));
    }
    until(&scene, "all is read", || have_read(&scene, &scene.nodes())).await;
    let compared = |id: &NodeId| scene.node(*id).admin().scrubbed().compared;
    assert!(scene.nodes().iter().all(|id| compared(id) > 0), "nothing was compared");
    scene.end().await;
}

#[test]
fn a_comparison_under_load_raises_no_alarm() {
    for seed in seeds(2) {
        play(seed, scrubbed(), None, all_is_well_under_load);
    }
}

/// Node 1 receives a write over a link that needs minutes for it, so it has only the old contents.
/// Its peers still reply to it.
async fn one_is_behind(scene: Scene) {
    let writer = scene.host();
    writer.attach(N2).await;
    scene.until("the leader follows its writer", || scene.leader() == Some(N2)).await;
    writer.must_write(BLOCKS).await;
    scene.level().await;
    let slow = Link { bytes_per_ms: 5, ..Link::default() };
    scene.world.net().set_link(&scene.world, N2, N1, slow);
    writer.must_write(BlockRange::new(400, 250)).await;
    scene.world.sleep_ms(3_000).await;
    for through in [N1, N3] {
        let name = volume_name(0);
        let told =
            scene.ask(through, |node| async move { node.control().verify_volume(&name, 0).await });
        let told = told.await.expect("two of three can be compared").left_out;
        assert!(told.keys().eq([&N1]), "{through}: {told:?}");
    }
    scene.world.net().set_link(&scene.world, N2, N1, Link::default());
    scene.level().await;
    assert_eq!(sides(&scene, N3).await, []);
    scene.end().await;
}

#[test]
fn a_lagging_replica_is_reported_as_left_out_of_a_comparison() {
    for seed in seeds(SEEDS) {
        play(seed, Sizes::default(), None, one_is_behind);
    }
}

/// A host's read repairs blocks whose old locations are in a checkpoint. Then the node is killed.
async fn a_crash_follows_a_repair(scene: Scene) {
    let writer = scene.host();
    writer.attach(N1).await;
    writer.must_write(BLOCKS).await;
    scene.level().await;
    let restart = async || {
        scene.machine(N3).crash(Crash::Kill);
        scene.start_node(N3);
        scene.until("it serves", || scene.is_ready(N3)).await;
        scene.world.sleep_ms(3_000).await;
    };
    let checkpoint = scene.ask(N3, |node| async move { node.pool().checkpoint().await });
    checkpoint.await.expect("its disk is whole");
    // Restart to drop the blocks from memory.
    restart().await;
    scene.move_leader(N3).await;
    for at in payload_on(&scene, N3) {
        assert!(scene.world.disk(N3).rot(Path::new(POOL), at));
    }
    assert!(writer.read(BLOCKS).within(5_000).await.flatten().is_some());
    assert!(scene.node(N3).pool().stats().repaired_blocks >= 4);
    scene.world.sleep_ms(3_000).await;
    restart().await;
    assert_eq!(damaged_on_3(&scene).await, 0);
}

#[test]
fn a_repair_outlives_a_crash() {
    play(0, Sizes::default(), None, a_crash_follows_a_repair);
}

/// The only copy rots, and the host writes anew while the scrub waits for its second read.
async fn damage_is_overwritten_during_a_scrub(scene: Scene) {
    let writer = scene.host();
    writer.attach(N1).await;
    scene.until("the leader follows its writer", || scene.leader() == Some(N1)).await;
    writer.must_write(BLOCKS).await;
    let name = volume_name(0);
    for at in payload_on(&scene, N1) {
        assert!(scene.world.disk(N1).rot(Path::new(POOL), at));
    }
    let verify = scene.ask(N1, |node| async move { node.control().verify_volume(&name, 0).await });
    let overwrite = async {
        scene.world.sleep_ms(500).await;
        writer.must_write(BLOCKS).await;
    };
    let (told, ()) = futures_util::join!(verify, overwrite);
    let told = told.expect("all nodes answer");
    assert!(!told.damaged.is_empty(), "the write came before the scrub: {told:?}");
    assert!(told.unrepaired.is_empty(), "{told:?}");
    scene.end().await;
}

#[test]
fn damage_that_is_overwritten_during_a_scrub_is_not_called_lost() {
    for seed in seeds(SEEDS) {
        let sizes = Sizes { replicas: 1, ..Sizes::default() };
        play(seed, sizes, None, damage_is_overwritten_during_a_scrub);
    }
}

#[test]
fn a_block_that_a_hosts_read_found_lost_is_still_reported_after_a_restart() {
    play(0, Sizes { replicas: 1, ..Sizes::default() }, None, async |scene: Scene| {
        let (writer, block) = (scene.host(), BlockRange::new(BLOCKS.start, 1));
        let node = scene.leader().expect("it has one");
        writer.attach(node).await;
        writer.must_write(block).await;
        scene.ask(node, async |node| node.pool().checkpoint().await.unwrap()).await;
        for at in payload_on(&scene, node) {
            assert!(scene.world.disk(node).rot(Path::new(POOL), at));
        }
        let restart = async || {
            scene.machine(node).crash(Crash::PowerLoss);
            scene.start_node(node);
            scene.until("it leads", || scene.is_ready(node) && scene.leader().is_some()).await;
        };
        restart().await;
        writer.attach(node).await;
        let read =
            ballast_sim::host::nbd::Command::Read { offset: block.start * 4096, length: 4096 };
        assert!(writer.ask(read).await.is_err());
        scene.world.sleep_ms(3_000).await;
        restart().await;
        assert_eq!(scene.node(node).admin().scrubbed().unrepaired, 1);
    });
}
