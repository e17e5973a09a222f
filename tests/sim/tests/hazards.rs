//! One script per design hazard (`ARCHITECTURE.md`, "Rules that hold everywhere"). Each sets up the
//! situation that a careless implementation would not survive. Random runs reach these too, but
//! rarely and without showing it.
//!
//! Where the mistake can be planted, the same script must fail with it.

use std::cell::Cell;
use std::path::Path;
use std::rc::Rc;

use ballast_block::{BlockRange, NodeId, ShardId};
use ballast_cluster::LeaseMode;
use ballast_env::planted::PlantedBug;
use ballast_node::Reads;
use ballast_sim::ballast::{POOL, Sizes, pool_of};
use ballast_sim::env::disk::DiskFaults;
use ballast_sim::machine::Crash;
use ballast_sim::scene::{Scene, ScriptHost, fails, play};

use crate::tier::seeds;

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);

const SEEDS: u64 = 3;

/// What most scripts write and read.
const BLOCKS: BlockRange = BlockRange { start: 0, count: 4 };

fn holds<F: Future<Output = ()>>(script: impl Fn(Scene) -> F) {
    for seed in seeds(SEEDS) {
        play(seed, Sizes::default(), None, &script);
    }
}

#[track_caller]
fn finds<F: Future<Output = ()> + 'static>(
    bug: PlantedBug,
    expected: &str,
    script: fn(Scene) -> F,
) {
    fails(Sizes::default(), bug, expected, script);
}

/// A host that writes through node 2, which leads.
async fn writer_at_2(scene: &Scene) -> ScriptHost {
    let writer = scene.host();
    writer.attach(N2).await;
    scene.until("the leader follows its writer", || scene.leader() == Some(N2)).await;
    writer.must_write(BLOCKS).await;
    writer
}

/// A host that writes through node 1 and believes that node 1 leads; node 2 does.
async fn writer_at_1_leader_2(scene: &Scene) -> ScriptHost {
    let writer = scene.host();
    writer.attach(N1).await;
    scene.until("the leader follows its writer", || scene.leader() == Some(N1)).await;
    writer.must_write(BLOCKS).await;
    scene.move_leader(N2).await;
    writer
}

/// A host that reads through one node, again and again, until it is told to stop or gets an error.
struct Watch {
    stop: Rc<Cell<bool>>,
    reads: Rc<Cell<u64>>,
}

impl Watch {
    async fn start(scene: &Scene, through: NodeId) -> Self {
        let reader = scene.host();
        reader.attach_reader(through).await;
        let watch = Self { stop: Rc::default(), reads: Rc::default() };
        let (stop, reads) = (watch.stop.clone(), watch.reads.clone());
        tokio::task::spawn_local(async move {
            while !stop.get() {
                let Some(Some(_)) = reader.read(BLOCKS).within(60_000).await else { return };
                reads.set(reads.get() + 1);
                reader.pause(1).await;
            }
        });
        watch
    }

    fn stop(&self) {
        assert!(self.reads.get() > 10, "it hardly read: {}", self.reads.get());
        self.stop.set(true);
    }
}

/// A leader sends an entry, dies before its own flush, and restarts at once (hazard
/// **restarted-leader**). If it resumed its term, it would reuse the log id for another write. A
/// follower with the first write would count as having the second, and lose it on becoming leader.
async fn a_leader_dies_before_its_own_flush(scene: Scene, next_writer: NodeId) {
    let first = writer_at_2(&scene).await;
    // The followers alone may have committed that write.
    let flushed = || scene.member(N2).group().replica().durable().map(|id| id.index);
    scene.until("node 2 has flushed all", || flushed() == Some(scene.last_index(N2))).await;
    // Only node 1 gets the next entry, and node 2's disk never does.
    scene.set_isolated(N3, true);
    scene.hang_disk(N2);
    let before = scene.last_index(N1);
    let unanswered = first.write(BLOCKS);
    scene.until("node 1 has the entry", || scene.last_index(N1) > before).await;
    scene.world.sleep_ms(20).await;
    assert!(!unanswered.is_answered(), "one disk of three has it");
    scene.machine(N2).crash(Crash::Kill);
    // Node 2 restarts unnoticed and reaches only node 3, which never received the entry.
    scene.set_isolated(N1, true);
    scene.set_cut(&[(2, 3), (3, 2)], false);
    scene.start_node(N2);
    let second = scene.host();
    second.attach(next_writer).await;
    second.must_write(BLOCKS).await;
    scene.set_isolated(N1, false);
    scene.level().await;
    scene.move_leader(N1).await;
    scene.end().await;
}

#[test]
fn a_leader_that_dies_before_its_own_flush_never_resumes_its_term() {
    for next_writer in [N2, N3] {
        holds(|scene| a_leader_dies_before_its_own_flush(scene, next_writer));
    }
}

/// Guarantee **durable-on-majority**: two of three nodes have the write in memory, none on disk. If
/// it were acknowledged now, a power loss would lose it.
async fn disks_hang(scene: Scene) {
    let writer = writer_at_2(&scene).await;
    scene.set_isolated(N1, true);
    scene.hang_disk(N2);
    scene.hang_disk(N3);
    let write = writer.write(BLOCKS);
    scene.world.sleep_ms(1_000).await;
    let answered = write.is_answered();
    for id in scene.nodes() {
        scene.machine(id).crash(Crash::PowerLoss);
    }
    scene.end().await;
    assert!(!answered, "no disk had it");
}

#[test]
fn an_answer_needs_a_majority_of_disks() {
    holds(disks_hang);
    finds(PlantedBug::EarlyAck, "was seen although", disks_hang);
}

/// The leader is cut off from its peers but not from hosts (hazard **stale-lease-read**).
async fn a_leader_is_cut_off(scene: Scene) {
    let _first = writer_at_2(&scene).await;
    let watch = Watch::start(&scene, N2).await;
    scene.world.sleep_ms(300).await;
    scene.set_isolated(N2, true);
    let second = scene.host();
    second.attach(N1).await;
    second.must_write(BLOCKS).await;
    scene.world.sleep_ms(1_000).await;
    watch.stop();
    scene.check();
    scene.end().await;
}

#[test]
fn a_leader_that_was_cut_off_serves_no_read() {
    holds(a_leader_is_cut_off);
    finds(PlantedBug::SkippedReadGate, "was seen although", a_leader_is_cut_off);
}

/// The leader's lease depends on node 3, which restarts. If node 3 voted at once, node 1 would
/// commit a write while node 2 still serves lease reads (hazard **stale-lease-read**).
async fn a_voter_restarts(scene: Scene) {
    let writer = writer_at_1_leader_2(&scene).await;
    let watch = Watch::start(&scene, N2).await;
    scene.world.sleep_ms(1_000).await;
    scene.set_cut(&[(1, 2), (2, 1)], true);
    scene.world.sleep_ms(800).await;
    scene.machine(N3).crash(Crash::Kill);
    scene.set_cut(&[(2, 3), (3, 2)], true);
    scene.start_node(N3);
    // Node 1 campaigns as often as it can.
    let candidate = scene.member(N1).group().raft().clone();
    let elected = || scene.leader().is_some_and(|leader| leader != N2);
    while !elected() {
        let raft = candidate.clone();
        scene.machine(N1).inject(async move {
            let _stopped = raft.trigger().elect(true).await;
        });
        scene.world.sleep_ms(30).await;
        assert!(scene.world.now_ms() < 60_000, "nobody is elected");
    }
    writer.must_write(BLOCKS).await;
    scene.world.sleep_ms(1_000).await;
    watch.stop();
    scene.check();
    scene.end().await;
}

#[test]
fn a_restarted_voter_waits_out_the_lease_it_may_have_granted() {
    holds(a_voter_restarts);
}

/// A leadership transfer requests votes regardless of leases. The old leader receives nothing more,
/// but its last acknowledgements are still fresh (hazard **stale-lease-read**).
async fn a_leader_hands_over_unheard(scene: Scene) {
    let writer = writer_at_1_leader_2(&scene).await;
    let watch = Watch::start(&scene, N2).await;
    scene.world.sleep_ms(1_000).await;
    let heir = scene.member(N1).group().replica().id();
    let leader = scene.member(N2).group().clone();
    scene.set_cut(&[(1, 2), (3, 2)], true);
    scene.machine(N2).inject(async move {
        leader.transfer(heir).await.expect("it leads");
    });
    // Usually node 1 wins at once. If the network dropped its connection, a later election decides.
    scene.until("another one leads", || scene.leader().is_some_and(|id| id != N2)).await;
    // Until a majority has acknowledged the new leader, a write would be sent elsewhere and wait.
    scene.world.sleep_ms(30).await;
    writer.must_write(BLOCKS).await;
    scene.world.sleep_ms(1_000).await;
    watch.stop();
    scene.check();
    scene.end().await;
}

#[test]
fn a_leader_that_hands_over_stops_serving_reads() {
    holds(a_leader_hands_over_unheard);
}

/// The new leader has the last acknowledged write in its log but does not know that it is
/// committed. Its state may be stale until it commits an entry of its own term
/// (hazard **stale-lease-read**).
async fn a_leader_dies_with_its_answer(scene: Scene) {
    let writer = writer_at_2(&scene).await;
    let watches = [Watch::start(&scene, N1).await, Watch::start(&scene, N3).await];
    scene.world.sleep_ms(300).await;
    let write = writer.write(BLOCKS);
    scene.until("the write is answered", || write.is_answered()).await;
    scene.machine(N2).crash(Crash::Kill);
    // Long enough for heartbeats to be answered before the new leader's first entry is durable.
    for id in [N1, N3] {
        let slow = DiskFaults { latency_min_ms: 300, latency_max_ms: 300, ..Default::default() };
        scene.world.disk(id).set_faults(slow);
    }
    scene.until("a new leader", || scene.leader().is_some_and(|id| id != N2)).await;
    scene.world.sleep_ms(3_000).await;
    watches.iter().for_each(Watch::stop);
    scene.check();
    scene.end().await;
}

#[test]
fn a_new_leader_reads_only_after_its_first_entry() {
    holds(a_leader_dies_with_its_answer);
}

/// The disks are so slow that an election, with its three writes, outlasts the election timeout.
#[test]
fn a_leader_is_elected_on_slow_disks() {
    for ms in [200, 300, 400, 450] {
        holds(async |scene: Scene| {
            writer_at_2(&scene).await;
            scene.machine(N2).crash(Crash::Kill);
            let slow = DiskFaults { latency_min_ms: ms, latency_max_ms: ms, ..Default::default() };
            [N1, N3].into_iter().for_each(|id| scene.world.disk(id).set_faults(slow.clone()));
            let began = scene.world.now_ms();
            scene.until("a new leader", || scene.leader().is_some_and(|id| id != N2)).await;
            let (leader, took) = (scene.leader(), scene.world.now_ms() - began);
            assert!(took < 15_000, "an election on disks of {ms} ms takes {took} ms");
            scene.world.sleep_ms(5_000).await;
            assert_eq!(scene.leader(), leader, "on disks of {ms} ms");
            scene.end().await;
        });
    }
}

/// A stopped leader resumes and first handles a read waiting in its socket
/// (hazard **stale-lease-read**).
async fn a_leader_is_stopped(scene: Scene) {
    let writer = writer_at_1_leader_2(&scene).await;
    let reader = scene.host();
    reader.attach_reader(N2).await;
    assert!(reader.read(BLOCKS).within(1_000).await.is_some());
    scene.machine(N2).stop();
    writer.must_write(BLOCKS).await;
    let read = reader.read(BLOCKS);
    scene.world.sleep_ms(100).await;
    scene.machine(N2).resume();
    assert!(read.within(10_000).await.is_some(), "it is answered by whoever leads, or refused");
    scene.check();
    scene.end().await;
}

#[test]
fn a_stopped_leader_serves_no_stale_read_when_it_resumes() {
    holds(a_leader_is_stopped);
    finds(PlantedBug::SkippedReadGate, "was seen although", a_leader_is_stopped);
}

/// The leader's machine is paused with its clocks frozen. On resuming, its lease still looks valid,
/// and it first handles a read waiting in its socket (hazard **stale-lease-read**).
async fn the_leaders_machine_is_paused(scene: Scene) {
    let writer = writer_at_1_leader_2(&scene).await;
    let reader = scene.host();
    reader.attach_reader(N2).await;
    assert!(reader.read(BLOCKS).within(1_000).await.is_some());
    scene.machine(N2).pause();
    writer.must_write(BLOCKS).await;
    let read = reader.read(BLOCKS);
    scene.world.sleep_ms(100).await;
    scene.machine(N2).resume();
    assert!(read.within(10_000).await.is_some(), "it is answered by whoever leads, or refused");
    scene.check();
    scene.end().await;
}

#[test]
fn a_read_that_asks_a_majority_needs_no_clock() {
    for seed in seeds(SEEDS) {
        let sizes = Sizes { reads: Reads::ReadIndex, ..Sizes::default() };
        play(seed, sizes, None, the_leaders_machine_is_paused);
        play(seed, Sizes::default(), None, the_leaders_machine_is_paused);
    }
    // Lease reads do fail here, as the guide warns.
    let by_lease = Sizes { reads: Reads::Lease, ..Sizes::default() };
    fails(by_lease, None, "was seen although", the_leaders_machine_is_paused);
}

/// A volume's only replica is killed just as it acknowledges a write. After the restart it finds
/// its own vote and has no peer to ask, but its state may lack that write until it leads a new term
/// (hazards **stale-lease-read**, **restarted-leader**).
async fn a_lone_leader_is_killed_with_its_answer(scene: Scene) {
    let writer = scene.host();
    writer.attach(N1).await;
    for _ in 0..5 {
        writer.must_write(BLOCKS).await;
        let write = writer.write(BLOCKS);
        scene.until("the write is answered", || write.is_answered()).await;
        scene.machine(N1).crash(Crash::Kill);
        scene.start_node(N1);
        scene.read_back(N1).await;
        writer.attach(N1).await;
    }
    scene.end().await;
}

#[test]
fn a_lone_leader_that_restarts_reads_only_in_a_new_term() {
    for seed in seeds(SEEDS) {
        let sizes = Sizes { nodes: 1, replicas: 1, ..Sizes::default() };
        play(seed, sizes, None, a_lone_leader_is_killed_with_its_answer);
    }
}

/// A pool is restored from an old copy with valid checksums, so its replicas forget acknowledged
/// writes. With a node that missed those writes, it would form a majority that lacks them
/// (hazard **amnesia**).
async fn a_pool_goes_back(scene: Scene, shard: ShardId) {
    scene.use_shard(shard);
    let writer = writer_at_2(&scene).await;
    scene.machine(N1).crash(Crash::PowerLoss);
    let copy = scene.world.disk(N1).image();
    scene.start_node(N1);
    scene.until("node 1 is back", || scene.is_ready(N1)).await;
    let pool = scene.shard(N1, shard).identity().pool;
    scene.level().await;
    // Node 3 misses what nodes 1 and 2 acknowledge.
    scene.set_isolated(N3, true);
    writer.must_write(BLOCKS).await;
    writer.must_write(BlockRange::new(8, 8)).await;
    scene.machine(N1).crash(Crash::PowerLoss);
    scene.machine(N2).crash(Crash::PowerLoss);
    scene.world.disk(N1).restore_file(&pool_of(shard), Some(&copy));
    scene.set_isolated(N3, false);
    // Node 1 stays refused even once restarts push its boot counter past the recorded one.
    for _ in 0..4 {
        scene.start_node(N1);
        scene.until("node 1 is refused", || scene.is_refused(N1, shard)).await;
        assert!(!scene.serves(N1, shard));
        scene.world.sleep_ms(2_000).await;
        assert_eq!(scene.leader(), None, "no majority remembers what was acknowledged");
        scene.machine(N1).crash(Crash::Kill);
    }
    scene.start_node(N1);
    scene.start_node(N2);
    let writer = scene.host();
    writer.attach(N3).await;
    scene.read_back(N3).await;
    writer.must_write(BLOCKS).await;
    assert!(!scene.serves(N1, shard));
    scene.machine(N1).crash(Crash::Kill);
    scene.replace_pool(N1, shard, pool).await;
    scene.start_node(N1);
    scene.level().await;
    let votes = || scene.voters().len() == 3 && scene.voters().contains(&scene.replica(N1));
    scene.until("the replacement votes", votes).await;
    // Prove that the replacement counts: the majority now depends on it.
    scene.machine(N2).crash(Crash::Kill);
    writer.must_write(BlockRange::new(16, 4)).await;
    scene.end().await;
}

#[test]
fn a_rolled_back_pool_is_refused_and_replaced() {
    holds(|scene| a_pool_goes_back(scene, ShardId(0)));
}

#[test]
fn a_rolled_back_pool_of_a_further_shard_is_refused_and_replaced() {
    for seed in seeds(SEEDS) {
        let sizes = Sizes { shards: 2, volumes: 2, ..Sizes::default() };
        play(seed, sizes, None, |scene| a_pool_goes_back(scene, ShardId(1)));
    }
}

/// Node 1's last batch rots while it is down. Treating it as an unacknowledged torn write would
/// lose it, because node 3 missed it and the two form a majority (hazard **lost-log-tail**).
async fn a_tail_rots(scene: Scene) {
    let writer = writer_at_2(&scene).await;
    scene.machine(N3).crash(Crash::PowerLoss);
    scene.world.sleep_ms(300).await;
    let before = scene.world.disk(N1).image();
    writer.must_write(BLOCKS).await;
    let after = scene.world.disk(N1).image();
    // A stream that is idle seals its last write.
    scene.world.sleep_ms(500).await;
    scene.machine(N1).crash(Crash::PowerLoss);
    scene.machine(N2).crash(Crash::PowerLoss);
    let pool = Path::new(POOL);
    let header = *after.changed_since(&before, pool).first().expect("the write is there");
    assert!(scene.world.disk(N1).rot(pool, header));
    scene.start_node(N1);
    scene.start_node(N3);
    let reader = scene.host();
    reader.attach_reader(N3).await;
    let read = reader.read(BLOCKS);
    for _ in 0..200 {
        scene.world.sleep_ms(100).await;
        assert_eq!(scene.leader(), None, "one of the two may have forgotten what it acknowledged");
    }
    assert!(!scene.node(N1).recovery().suspects.is_empty(), "{:?}", scene.node(N1).recovery());
    assert!(!read.is_answered());
    scene.start_node(N2);
    assert!(read.within(60_000).await.is_some());
    scene.end().await;
}

#[test]
fn a_rotten_tail_is_not_taken_for_a_torn_one() {
    holds(a_tail_rots);
}

/// The followers commit an entry while the leader's own disk write hangs. The leader serves it from
/// memory; a checkpoint covering it would point at nothing after a crash
/// (hazard **apply-before-flush**).
async fn an_answer_comes_before_the_own_flush(scene: Scene) {
    let writer = writer_at_2(&scene).await;
    scene.world.sleep_ms(300).await;
    scene.world.disk(N2).delay_next_write(15_000);
    writer.must_write(BLOCKS).await;
    assert!(writer.read(BLOCKS).within(1_000).await.flatten().is_some(), "it is in memory");
    let covered = Rc::new(Cell::new(false));
    let durable = covered.clone();
    scene.ballast.checkpoint(&scene.world, N2, move || durable.set(true));
    scene.world.sleep_ms(3_000).await;
    assert!(!covered.get(), "a checkpoint covered what was not durable");
    let lost = DiskFaults { lose_in_flight: true, ..Default::default() };
    scene.world.disk(N2).set_faults(lost);
    scene.machine(N2).crash(Crash::PowerLoss);
    scene.start_node(N2);
    scene.level().await;
    for id in scene.nodes() {
        assert_eq!(scene.ballast.damage(id), None, "{id}");
    }
    scene.end().await;
}

#[test]
fn a_checkpoint_waits_until_the_entries_it_covers_are_durable() {
    holds(an_answer_comes_before_the_own_flush);
    finds(
        PlantedBug::EarlyCheckpoint,
        "covered what was not durable",
        an_answer_comes_before_the_own_flush,
    );
}

/// Log retained per volume in `a_follower_hangs`, in bytes.
const RETENTION: u64 = 1 << 20;
/// Extra log allowed until the peer counts as gone and the next checkpoint is written: two seconds
/// of the script's writes.
const RETAINED_BEYOND: u64 = 4 << 20;

/// A follower hangs with its connections open. The consensus library purges nothing while it
/// streams to a follower, so the log could grow without bound (hazard **unbounded-log**).
async fn a_follower_hangs(scene: Scene) {
    let writer = writer_at_2(&scene).await;
    scene.machine(N3).stop();
    let (mut most, mut slowest) = (0, 0);
    for round in 0..150 {
        let from = scene.world.now_ms();
        writer.must_write(BlockRange::new(round % 16 * 32, 32)).await;
        slowest = slowest.max(scene.world.now_ms() - from);
        scene.world.sleep_ms(100).await;
        // Only log that a checkpoint covers can be purged.
        for id in [N1, N2] {
            if round % 10 == 0 {
                scene.ballast.checkpoint(&scene.world, id, || {});
            }
        }
        // The log is retained until the follower counts as hung.
        if round > 50 {
            for id in [N1, N2] {
                most = most.max(scene.node(id).pool().stats().retained_bytes);
            }
        }
    }
    println!("kept at most {most} bytes, slowest write {slowest} ms");
    assert!(most < RETENTION + RETAINED_BEYOND, "{most} bytes of log are kept for it");
    assert!(slowest < 500, "a write took {slowest} ms");
    scene.machine(N3).resume();
    scene.level().await;
    // The log that it lacks should be gone.
    scene.until_installed(N3).await;
    scene.end().await;
}

#[test]
fn a_follower_that_hangs_pins_no_log() {
    for seed in seeds(SEEDS) {
        let sizes = Sizes { retention_bytes: RETENTION, ..Sizes::default() };
        play(seed, sizes, None, a_follower_hangs);
    }
}

/// A sole writer on the leader's node reads without contacting peers. A writer that shares the
/// volume must not, because it could miss another's write (hazard **stale-lease-read**).
async fn a_writer_reads_after_a_pause(scene: Scene, mode: LeaseMode) {
    let writer = scene.host();
    assert!(writer.take_lease(N2, mode, false, 10_000).await);
    writer.attach(N2).await;
    scene.move_leader(N2).await;
    writer.must_write(BLOCKS).await;
    assert!(writer.read(BLOCKS).within(1_000).await.is_some());
    scene.set_isolated(N2, true);
    scene.machine(N2).pause();
    scene.until("another leads", || scene.leader() != Some(N2)).await;
    let read = writer.read(BLOCKS);
    scene.machine(N2).resume();
    assert_eq!(read.within(300).await.is_some(), mode == LeaseMode::SingleNodeWriter);
    scene.end().await;
}

#[test]
fn only_a_sole_writer_reads_by_the_lease() {
    for mode in [LeaseMode::SingleNodeWriter, LeaseMode::Writers] {
        play(0, Sizes::default(), None, |scene| a_writer_reads_after_a_pause(scene, mode));
    }
}
