//! Scripts for idle volumes, which sleep without ticks or heartbeats, and for concurrent writes to
//! parts of one block.

use std::collections::BTreeMap;
use std::time::Duration;

use ballast_block::{BlockRange, NodeId};
use ballast_env::knobs::Knob;
use ballast_env::planted::PlantedBug;
use ballast_sim::ballast::Sizes;
use ballast_sim::machine::Crash;
use ballast_sim::oracle::Outcome;
use ballast_sim::scene::{Scene, ScriptHost, fails, play};
use ballast_volume::raft::RaftSettings;
use openraft::async_runtime::WatchReceiver;

use crate::tier::seeds;

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);

const SEEDS: u64 = 3;

const BLOCKS: BlockRange = BlockRange { start: 0, count: 4 };

/// Longest that a host may wait for a wake-up or an election, in milliseconds.
const SOON_MS: u64 = 10_000;

fn holds<F: Future<Output = ()>>(script: impl Fn(Scene) -> F) {
    for seed in seeds(SEEDS) {
        play(seed, Sizes::default(), None, &script);
    }
}

fn is_asleep(scene: &Scene) -> bool {
    scene.nodes().into_iter().all(|node| scene.member(node).group().is_asleep())
}

/// Attaches a writer at node 2, which leads, and waits until the volume sleeps on all nodes.
async fn asleep_under_2(scene: &Scene) -> ScriptHost {
    let writer = scene.host();
    writer.attach(N2).await;
    scene.until("the leader follows its writer", || scene.leader() == Some(N2)).await;
    writer.must_write(BLOCKS).await;
    scene.until("the volume sleeps", || is_asleep(scene)).await;
    writer
}

/// The leader's node restarts at once. Its followers must not keep sleeping as if it still led
/// (hazard **unnoticed-restart**).
async fn a_sleeping_leader_restarts(scene: Scene) {
    asleep_under_2(&scene).await;
    scene.machine(N2).crash(Crash::Kill);
    scene.start_node(N2);
    let second = scene.host();
    second.attach(N1).await;
    assert_eq!(second.write(BLOCKS).within(SOON_MS).await, Some(Outcome::Done));
    scene.end().await;
}

#[test]
fn a_sleeping_volume_accepts_writes_after_its_leader_restarts() {
    holds(a_sleeping_leader_restarts);
}

/// A volume wakes with the same leader in the same term (hazard **election-on-wake**).
async fn a_volume_wakes(scene: Scene) {
    let writer = asleep_under_2(&scene).await;
    let term = scene.member(N2).group().leading_term();
    for _ in 0..3 {
        assert_eq!(writer.write(BLOCKS).within(1_000).await, Some(Outcome::Done));
        scene.world.sleep_ms(3_000).await;
        assert_eq!(scene.member(N2).group().leading_term(), term, "nobody campaigned");
        scene.until("the volume sleeps", || is_asleep(&scene)).await;
    }
    scene.end().await;
}

#[test]
fn a_wake_moves_no_leader_and_refuses_no_write() {
    holds(a_volume_wakes);
}

/// Volumes of the next script: so many that their random delays surely differ widely.
const MANY: usize = 16;

/// The range of election timeouts in that script, in milliseconds. The product's range is narrower
/// than a tick of a group's timer, which would spread the elections as much as the jitter does.
const JITTER_MS: u64 = 3_000;

/// A node that leads several sleeping volumes dies. Only those wake, and not all at once, which
/// would flood the survivors with elections (hazard **election-storm**).
async fn a_leader_of_many_dies(scene: Scene) {
    let shortest = RaftSettings::default().election_min;
    scene.ballast.set_election_max(shortest + Duration::from_millis(JITTER_MS));
    scene.nodes().into_iter().for_each(|id| scene.machine(id).crash(Crash::Kill));
    scene.heal();
    scene.level().await;
    let (led, other) = (1..MANY, 0);
    for (volume, to) in led.clone().map(|it| (it, N2)).chain([(other, N1)]) {
        scene.select(volume);
        scene.until("it has a leader", || scene.leader().is_some()).await;
        scene.move_leader(to).await;
    }
    let group =
        |id, volume| scene.ballast.member(id, volume).expect("all have all").group().clone();
    let sleeps = |volume| scene.nodes().into_iter().all(|id| group(id, volume).is_asleep());
    scene.until("all volumes sleep", || (0..MANY).all(sleeps)).await;
    // Until the timers of the followers have run out, those would delay the elections.
    scene.world.sleep_ms(3 * JITTER_MS).await;
    let term = |id, volume| group(id, volume).raft().metrics().borrow_watched().current_term;
    let before: Vec<_> = (0..MANY).map(|volume| term(N2, volume)).collect();
    scene.machine(N2).crash(Crash::Kill);
    let (left, mut campaigned) = ([N1, N3], BTreeMap::new());
    let all_are_led = || {
        let begun = led.clone().filter(|&it| left.iter().any(|&id| term(id, it) > before[it]));
        begun.for_each(|it| _ = campaigned.entry(it).or_insert(scene.world.now_ms()));
        led.clone().all(|it| left.iter().any(|&id| group(id, it).leading_term().is_some()))
    };
    scene.until_within(SOON_MS + JITTER_MS, "the others lead what it led", all_are_led).await;
    let mut moments: Vec<u64> = campaigned.into_values().collect();
    moments.sort_unstable();
    let spread = moments[moments.len() - 1] - moments[0];
    assert!(spread > JITTER_MS / 5, "all campaigned within {spread} ms: {moments:?}");
    assert!(left.iter().all(|&id| group(id, other).is_asleep()), "no need to wake");
    scene.end().await;
}

#[test]
fn only_volumes_whose_leader_died_wake_and_their_elections_are_staggered() {
    let sizes = || Sizes { volumes: MANY, ..Sizes::default() };
    for seed in seeds(SEEDS) {
        play(seed, sizes(), None, a_leader_of_many_dies);
    }
    fails(sizes(), PlantedBug::WakeTogether, "all campaigned within", a_leader_of_many_dies);
}

/// A sleeping leader expects no messages, so it does not notice being cut off. A new leader accepts
/// a write, then a host reads through the old one (hazard **lease-while-asleep**).
async fn a_sleeping_leader_is_cut_off(scene: Scene) {
    asleep_under_2(&scene).await;
    let reader = scene.host();
    reader.attach_reader(N2).await;
    scene.until("the volume sleeps", || is_asleep(&scene)).await;
    scene.set_isolated(N2, true);
    let second = scene.host();
    second.attach(N1).await;
    second.must_write(BLOCKS).await;
    let read = reader.read(BLOCKS);
    scene.world.sleep_ms(SOON_MS).await;
    scene.check();
    scene.set_isolated(N2, false);
    assert!(read.within(60_000).await.is_some(), "it is answered by whoever leads, or refused");
    scene.check();
    scene.end().await;
}

#[test]
fn a_waking_leader_confirms_its_majority_before_serving_reads() {
    holds(a_sleeping_leader_is_cut_off);
}

/// All sectors of two blocks are written concurrently, many times (hazard **partial-block-race**).
async fn sectors_are_written_side_by_side(scene: Scene) {
    scene.use_sectors();
    let writer = scene.host();
    writer.attach(N3).await;
    for _ in 0..20 {
        let writes: Vec<_> = (0..16).map(|at| writer.write(BlockRange::new(at, 1))).collect();
        for write in writes {
            assert_eq!(write.within(SOON_MS).await, Some(Outcome::Done));
        }
        assert!(writer.read(BlockRange::new(0, 16)).within(SOON_MS).await.flatten().is_some());
    }
    scene.end().await;
}

#[test]
fn merges_of_one_block_wait_for_one_another() {
    holds(sectors_are_written_side_by_side);
}

/// While the leader reads a block to merge a sector into it, another leader writes the next sector
/// (hazard **partial-block-race**).
async fn the_lead_comes_back_during_a_merge(scene: Scene) {
    scene.world.set_knobs([(Knob::LogCacheBytes, 0)].into());
    scene.machine(N2).crash(Crash::Kill);
    scene.start_node(N2);
    scene.level().await;
    scene.use_sectors();
    let writer = scene.host();
    writer.attach(N2).await;
    scene.move_leader(N2).await;
    writer.must_write(BlockRange::new(0, 8)).await;
    scene.world.sleep_ms(1_000).await;
    scene.world.disk(N2).delay_next_read(4_000);
    let first = writer.write(BlockRange::new(0, 1));
    scene.world.sleep_ms(100).await;
    scene.move_leader(N1).await;
    // This write makes the serving node find the new leader. Without it, the next write would wait
    // for the merge's lock.
    writer.must_write(BlockRange::new(8, 8)).await;
    writer.must_write(BlockRange::new(1, 1)).await;
    scene.move_leader(N2).await;
    assert!(!first.is_answered());
    assert_eq!(first.within(10_000).await, Some(Outcome::Done));
    scene.end().await;
}

#[test]
fn a_merge_is_proposed_in_the_term_in_which_it_read() {
    play(0, Sizes::default(), None, the_lead_comes_back_during_a_merge);
}

async fn a_suspect_is_asked_to_sleep(scene: Scene) {
    scene.move_leader(N2).await;
    scene.world.sleep_ms(1_000).await;
    let group = scene.member(N1).group().clone();
    let (term, index) = group.applied_id().expect("it follows");
    let sleeps = scene.ask(N1, move |_| async move {
        let last = group.replica().last().expect("it has a log");
        group.replica().suspect_of_forgetting(term, last).await.expect("its disk works");
        group.sleep_under(term, index)
    });
    assert!(!sleeps.await);
    scene.end().await;
}

#[test]
fn a_suspect_keeps_its_group_awake() {
    play(0, Sizes::default(), None, a_suspect_is_asked_to_sleep);
}
