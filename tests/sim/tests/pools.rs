//! Pools that fail, fill, or fall far behind, as scripts on the production node.

use std::time::Duration;

use ballast_block::{BlockRange, NodeId};
use ballast_cluster::LeaseMode;
use ballast_sim::ballast::Sizes;
use ballast_sim::env::disk::DiskFaults;
use ballast_sim::env::network::Link;
use ballast_sim::machine::Crash;
use ballast_sim::oracle::Outcome;
use ballast_sim::scene::{Asked, Scene, ScriptHost, play};

use crate::tier::seeds;

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);

const SEEDS: u64 = 3;

const BLOCKS: BlockRange = BlockRange { start: 0, count: 4 };

/// A host that writes through node `through`, while node 2 leads.
pub async fn writer(scene: &Scene, through: NodeId) -> ScriptHost {
    let writer = scene.host();
    writer.attach(through).await;
    scene.until("the leader follows its writer", || scene.leader() == Some(through)).await;
    if through != N2 {
        scene.move_leader(N2).await;
    }
    writer.must_write(BLOCKS).await;
    writer
}

/// Waits until a failed write stops the pool on `node`, then heals the disk. The pool must stay
/// stopped.
async fn fail_one_write(scene: &Scene, node: NodeId) {
    let running = scene.node(node);
    let failure = running.failure();
    assert!(running.admin().is_ready());
    scene.until_within(2_000, "the pool stops", || failure.borrow().is_some()).await;
    assert!(!running.admin().is_ready(), "a node without a pool is not ready");
    scene.heal_disk(node);
}

fn failing() -> DiskFaults {
    DiskFaults { write_error_rate: 1_000_000, ..Default::default() }
}

/// Node 3's acknowledgement would complete a majority, but its log write fails.
async fn a_follower_fails(scene: Scene) {
    let writer = writer(&scene, N2).await;
    scene.set_isolated(N1, true);
    scene.world.disk(N3).set_faults(failing());
    let write = writer.write(BLOCKS);
    fail_one_write(&scene, N3).await;
    scene.world.sleep_ms(3_000).await;
    assert!(!write.is_answered(), "only the leader's disk has it");
    assert!(scene.machine(N3).has_exited(), "a node whose pool failed ends");
    // The other two go on.
    scene.set_isolated(N1, false);
    assert_eq!(write.within(10_000).await, Some(Outcome::Done));
    for _ in 0..20 {
        assert_eq!(writer.write(BLOCKS).within(1_000).await, Some(Outcome::Done));
    }
    scene.end().await;
}

#[test]
fn a_follower_whose_disk_fails_acknowledges_nothing() {
    for seed in seeds(SEEDS) {
        play(seed, Sizes::default(), None, a_follower_fails);
    }
}

/// The leader's own disk would complete a majority with node 3.
async fn a_leader_fails(scene: Scene) {
    let writer = writer(&scene, N3).await;
    scene.set_isolated(N1, true);
    scene.world.disk(N2).set_faults(failing());
    let write = writer.write(BLOCKS);
    fail_one_write(&scene, N2).await;
    scene.world.sleep_ms(3_000).await;
    assert!(!write.is_answered(), "only one follower's disk has it");
    assert!(scene.machine(N2).has_exited(), "a node whose pool failed ends");
    scene.set_isolated(N1, false);
    assert_eq!(write.within(20_000).await, Some(Outcome::Done));
    assert_ne!(scene.leader(), Some(N2));
    for _ in 0..20 {
        assert_eq!(writer.write(BLOCKS).within(1_000).await, Some(Outcome::Done));
    }
    scene.end().await;
}

#[test]
fn a_leader_whose_disk_fails_acknowledges_nothing() {
    for seed in seeds(SEEDS) {
        play(seed, Sizes::default(), None, a_leader_fails);
    }
}

/// Not only the log: a checkpoint that can't be written stops the pool as well.
async fn a_checkpoint_fails(scene: Scene) {
    let writer = writer(&scene, N2).await;
    scene.world.sleep_ms(500).await;
    scene.world.disk(N3).set_faults(failing());
    scene.ballast.checkpoint(&scene.world, N3, || panic!("it can't be durable"));
    fail_one_write(&scene, N3).await;
    scene.until("a node whose pool failed ends", || scene.machine(N3).has_exited()).await;
    for _ in 0..20 {
        assert_eq!(writer.write(BLOCKS).within(1_000).await, Some(Outcome::Done));
    }
    scene.end().await;
}

#[test]
fn a_checkpoint_that_fails_stops_the_pool() {
    for seed in seeds(SEEDS) {
        play(seed, Sizes::default(), None, a_checkpoint_fails);
    }
}

/// Blocks per write when filling a pool: the maximum write size.
const LARGE: u32 = 256;

/// Fills all pools until a write is held. Returns the number of blocks written, and the held write.
pub async fn fill(scene: &Scene, writer: &ScriptHost) -> (u64, Asked<Outcome>) {
    let mut end = 0;
    loop {
        let write = writer.write(BlockRange::new(end, LARGE));
        match write.within(5_000).await {
            Some(Outcome::Done) => end += u64::from(LARGE),
            None => break (end, write),
            other => panic!("a write is done or held: {other:?} at {} ms", scene.world.now_ms()),
        }
    }
}

/// Guarantee **nothing-lost-when-full**: a full pool holds back writes that add blocks but serves
/// reads, overwrites and trims. Held writes resume once trims free space.
async fn pools_fill_and_are_trimmed(scene: Scene) {
    let writer = writer(&scene, N2).await;
    let (end, held) = fill(&scene, &writer).await;
    let (written, capacity) = (end * 4096, scene.node(N2).pool().space().capacity);
    assert!(written + (1 << 20) > capacity, "held after {written} bytes of {capacity}");
    let read = writer.read(BlockRange::new(end / 2, LARGE)).within(1_000).await;
    assert!(read.flatten().is_some(), "a full pool reads");
    for round in 0..3 {
        // In another order each time, so that segments are partly dead.
        for nth in 0..end / u64::from(LARGE) {
            let start = nth * (2 * round + 1) * u64::from(LARGE) % end;
            let overwritten = writer.write(BlockRange::new(start, LARGE)).within(10_000).await;
            assert_eq!(overwritten, Some(Outcome::Done), "a full pool takes what overwrites");
        }
    }
    assert!(!held.is_answered(), "there is no space for it");
    let half = end / 2;
    for start in (0..half).step_by(LARGE as usize) {
        let trimmed = writer.trim(BlockRange::new(start, LARGE)).within(5_000).await;
        assert_eq!(trimmed, Some(Outcome::Done), "a full pool takes trims");
    }
    let trimmed_at = scene.world.now_ms();
    assert_eq!(held.within(20_000).await, Some(Outcome::Done), "it goes on by itself");
    println!("{written} bytes; goes on {} ms after the trims", scene.world.now_ms() - trimmed_at);
    // Half of what was trimmed fits again for sure.
    for start in (u64::from(LARGE)..half / 2).step_by(LARGE as usize) {
        writer.must_write(BlockRange::new(start, LARGE)).await;
    }
    scene.end().await;
}

/// Pools that are soon full, and a volume that does not fit them.
pub fn small_pools() -> Sizes {
    let volume_blocks = (128 << 20) / 4096;
    Sizes { pool_bytes: 96 << 20, volume_blocks, ..Sizes::default() }
}

#[test]
fn writes_go_on_after_trims() {
    play(0, small_pools(), None, pools_fill_and_are_trimmed);
}

/// How long a write waits for a full pool in the next script.
const NO_SPACE: Duration = Duration::from_secs(30);

async fn pools_stay_full(scene: Scene) {
    let writer = writer(&scene, N2).await;
    let (end, held) = fill(&scene, &writer).await;
    let began = scene.world.now_ms() - 5_000;
    assert_eq!(held.within(40_000).await, Some(Outcome::Refused));
    let waited = Duration::from_millis(scene.world.now_ms() - began);
    assert!((NO_SPACE..NO_SPACE * 6 / 5).contains(&waited), "{waited:?}");
    writer.must_write(BlockRange::new(end / 2, LARGE)).await;
    scene.end().await;
}

#[test]
fn a_write_to_full_pools_is_refused_after_a_timeout() {
    let sizes = Sizes { no_space_patience: NO_SPACE, ..small_pools() };
    play(0, sizes, None, pools_stay_full);
}

/// A file system treats every error as a disk failure. So a client that retries never gets an error
/// for a temporary lack of space or of a majority.
async fn a_client_holds_its_writes(scene: Scene) {
    let writer = writer(&scene, N2).await;
    writer.attach_holding(N2).await;
    let (end, held) = fill(&scene, &writer).await;
    assert_eq!(held.within(40_000).await, Some(Outcome::Unknown), "its session ends");
    writer.attach_holding(N2).await;
    let again = writer.write(BlockRange::new(end, LARGE));
    for start in (0..end / 2).step_by(LARGE as usize) {
        let trimmed = writer.trim(BlockRange::new(start, LARGE)).within(5_000).await;
        assert_eq!(trimmed, Some(Outcome::Done));
    }
    assert_eq!(again.within(20_000).await, Some(Outcome::Done));
    scene.end().await;
}

#[test]
fn a_client_that_retries_gets_no_error_from_a_full_pool() {
    let sizes = Sizes { no_space_patience: NO_SPACE, ..small_pools() };
    play(0, sizes, None, a_client_holds_its_writes);
}

/// After an idle period, a write reaches a node whose report of its own pool's space is stale.
async fn a_lone_pool_stays_full(scene: Scene) {
    let writer = scene.host();
    writer.attach(N1).await;
    let (end, held) = fill(&scene, &writer).await;
    assert_eq!(held.within(40_000).await, Some(Outcome::Refused));
    for _ in 0..3 {
        scene.world.sleep_ms(5_000).await;
        let overwritten = writer.write(BlockRange::new(end / 2, LARGE)).within(1_000).await;
        assert_eq!(overwritten, Some(Outcome::Done), "it adds nothing");
    }
    scene.end().await;
}

#[test]
fn an_overwrite_after_an_idle_period_does_not_wait_for_a_full_pool() {
    let sizes = Sizes { nodes: 1, replicas: 1, no_space_patience: NO_SPACE, ..small_pools() };
    play(0, sizes, None, a_lone_pool_stays_full);
}

/// Writes that are fenced while a full pool holds them back must not be logged.
async fn held_writes_are_fenced(scene: Scene) {
    let (first, second) = (scene.host(), scene.host());
    assert!(first.take_lease(N2, LeaseMode::SingleNodeWriter, false, 10_000).await);
    first.attach(N2).await;
    scene.until("the leader follows its writer", || scene.leader() == Some(N2)).await;
    let (end, _held) = fill(&scene, &first).await;
    let start = |nth: u32| end + u64::from(nth * LARGE);
    let held: Vec<_> = (1..16).map(|nth| first.write(BlockRange::new(start(nth), LARGE))).collect();
    scene.world.sleep_ms(500).await;
    assert!(second.take_lease(N2, LeaseMode::SingleNodeWriter, true, 10_000).await);
    second.attach(N2).await;
    let logged = || scene.node(N2).pool().stats().log_bytes_written;
    let before = logged();
    let trimmed = second.trim(BlockRange::new(0, end as u32)).within(5_000).await;
    assert_eq!(trimmed, Some(Outcome::Done));
    let has_space = || !scene.node(N2).pool().space_report().full;
    scene.until_within(3_000, "there is space", has_space).await;
    scene.world.sleep_ms(5_000).await;
    drop(held);
    let more = logged() - before;
    assert!(more < 1 << 20, "{more} bytes of log for writes that are fenced");
    scene.end().await;
}

#[test]
fn a_write_fenced_while_held_is_not_logged() {
    play(0, small_pools(), None, held_writes_are_fenced);
}

/// Blocks that `a_resync_breaks` writes.
const CHANGED: u64 = 4096;

/// A resync is interrupted halfway. Data already received must not be sent again.
async fn a_resync_breaks(scene: Scene) {
    let writer = writer(&scene, N2).await;
    // Apply and checkpoint everything: entries applied after the restart would restart the resync.
    scene.level().await;
    let kept = scene.ask(N3, |node| async move { node.pool().checkpoint().await });
    kept.await.expect("its disk is whole");
    scene.machine(N3).crash(Crash::Kill);
    for start in (0..CHANGED).step_by(LARGE as usize) {
        writer.must_write(BlockRange::new(start, LARGE)).await;
    }
    // Wait until the log is purged.
    scene.world.sleep_ms(10_000).await;
    let slow = Link { bytes_per_ms: 1_000, ..Link::default() };
    for other in [N1, N2] {
        scene.world.net().set_link(&scene.world, other, N3, slow);
    }
    scene.start_node(N3);
    scene.until("it is back", || scene.is_ready(N3)).await;
    let bytes = CHANGED * 4096;
    for part in [4, 2] {
        let reached = || scene.node(N3).admin().resyncs().received >= bytes / part;
        scene.until("a part of the difference is there", reached).await;
        assert_eq!(scene.node(N3).admin().resyncs().installed, 0);
        for other in [N1, N2] {
            scene.world.net().reset_between(&scene.world, other, N3);
        }
        writer.must_write(BLOCKS).await;
    }
    scene.level().await;
    scene.until_installed(N3).await;
    let resyncs = scene.node(N3).admin().resyncs();
    println!("{resyncs:?} of {bytes} bytes");
    assert!(resyncs.received < bytes + bytes / 4, "{resyncs:?}: it began again, of {bytes} bytes");
    scene.end().await;
}

#[test]
fn an_interrupted_resync_resumes_where_it_stopped() {
    for seed in seeds(SEEDS) {
        let volume_blocks = CHANGED;
        let sizes = Sizes { retention_bytes: 1 << 20, volume_blocks, ..Sizes::default() };
        play(seed, sizes, None, a_resync_breaks);
    }
}

/// Maximum-size writes issued while a disk hangs: more than follower and leader may queue.
const WAITING: u64 = 120;

/// A follower appends entries before they are durable. Its disk queue must be bounded, and so must
/// the leader's send queue.
async fn a_follower_is_stuck(scene: Scene) {
    let writer = writer(&scene, N2).await;
    scene.world.disk(N3).stall_until(scene.world.now_ms() + 8_000);
    let (mut pending, mut queued) = (0, 0);
    for round in 0..WAITING {
        writer.must_write(BlockRange::new(round % 4 * u64::from(LARGE), LARGE)).await;
        pending = pending.max(scene.node(N3).pool().stats().pending_bytes);
        queued = queued.max(scene.node(N2).modules().links.queued_bytes_max());
        for id in [N2, N3] {
            assert_eq!(scene.ballast.over_limit(id, false), None, "{id}");
        }
    }
    println!("of {WAITING} MiB, {pending} bytes wait for the disk, {queued} to be sent to it");
    assert!(pending > 8 << 20, "nothing waited: {pending}");
    scene.end().await;
}

#[test]
fn queues_for_a_hung_disk_are_bounded() {
    play(0, Sizes::default(), None, a_follower_is_stuck);
}

/// A host that keeps 32 MiB in flight on disks of that speed: answers never stop, and nothing is
/// written twice.
async fn all_pools_are_slow(scene: Scene, write_bytes_per_ms: u64) {
    const MIB: u64 = 96;
    let writer = writer(&scene, N2).await;
    for node in scene.nodes() {
        scene.world.disk(node).set_faults(DiskFaults { write_bytes_per_ms, ..Default::default() });
    }
    let (mut next, mut in_flight) = (0..MIB, Vec::new());
    while !next.is_empty() || !in_flight.is_empty() {
        let more = next.by_ref().take(32 - in_flight.len());
        in_flight.extend(more.map(|mib| writer.write(BlockRange::new(mib * 256, 256))));
        let answered = || in_flight.iter().position(Asked::is_answered);
        scene.until_within(10_000, "the next answer", || answered().is_some()).await;
        let done = in_flight.swap_remove(answered().expect("there is one"));
        assert_eq!(done.within(0).await, Some(Outcome::Done));
    }
    for node in scene.nodes() {
        let logged = scene.node(node).pool().stats().log_bytes_written >> 20;
        assert!(logged < MIB + MIB / 10, "{node} logged {logged} MiB");
    }
    scene.end().await;
}

/// Hazard **head-of-line-blocking**: one write occupies a connection for longer than followers wait
/// for a heartbeat.
#[test]
fn heartbeats_do_not_wait_behind_payload() {
    play(0, Sizes::default(), None, async |scene: Scene| {
        let writer = writer(&scene, N2).await;
        let term = || scene.member(N2).group().leading_term();
        let before = (term().expect("node 2 leads"), scene.world.now_ms());
        for follower in [N1, N3] {
            let slow = Link { bytes_per_ms: 580, ..Link::default() };
            scene.world.net().set_link(&scene.world, N2, follower, slow);
        }
        writer.must_write(BlockRange::new(0, LARGE)).await;
        assert!(scene.world.now_ms() - before.1 > 1_700, "the write outlasts an election time-out");
        assert_eq!(term(), Some(before.0));
        scene.end().await;
    });
}

mod long {
    use super::*;

    #[test]
    fn slow_pools_make_progress_and_write_nothing_twice() {
        let sizes = Sizes { pool_bytes: 8 << 30, volume_blocks: 32 << 10, ..Sizes::default() };
        for rate in [1_500, 5_000] {
            play(0, sizes, None, |scene| all_pools_are_slow(scene, rate));
        }
    }
}
