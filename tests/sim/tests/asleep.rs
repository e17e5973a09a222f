//! Scripts for idle volumes, which sleep without ticks or heartbeats, and for concurrent writes to
//! parts of one block.

use std::collections::{BTreeMap, BTreeSet};

use ballast_block::{BlockRange, NodeId};
use ballast_env::knobs::Knob;
use ballast_node::node::Node;
use ballast_sim::ballast::{Sizes, volume_name};
use ballast_sim::machine::Crash;
use ballast_sim::oracle::Outcome;
use ballast_sim::scene::{Scene, ScriptHost, play};

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);

const SEEDS: u64 = 3;

const BLOCKS: BlockRange = BlockRange { start: 0, count: 4 };

/// Longest that a host may wait for a wake-up or an election, in milliseconds.
const SOON_MS: u64 = 10_000;

fn holds<F: Future<Output = ()>>(script: impl Fn(Scene) -> F) {
    for seed in 0..SEEDS {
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

/// A node that leads several sleeping volumes dies. Only those wake, and not all at once, which
/// would flood the survivors with elections (hazard **election-storm**).
async fn a_leader_of_many_dies(scene: Scene) {
    const MANY: usize = 9;
    let member = |node, volume| scene.ballast.member(node, volume).expect("all have all");
    let sleeps = |node, volume| member(node, volume).group().is_asleep();
    let volumes: Vec<usize> = (0..MANY).collect();
    for volume in [1, 5, 7].map(volume_name) {
        let move_it = move |node: Node| async move { node.admin().move_leader(&volume, N2).await };
        scene.ask(N2, move_it).await.expect("all is well");
    }
    let all_sleep = || volumes.iter().all(|&it| scene.nodes().into_iter().all(|id| sleeps(id, it)));
    scene.until("all volumes sleep", all_sleep).await;
    let leads = |node, volume| member(node, volume).group().leading_term().is_some();
    let led_by = |node| volumes.iter().copied().filter(move |&it| leads(node, it)).count();
    let most = scene.nodes().into_iter().max_by_key(|&id| led_by(id)).expect("a node");
    let (led, others): (Vec<usize>, Vec<usize>) = volumes.iter().partition(|&&it| leads(most, it));
    assert!(led.len() > 2 && !others.is_empty(), "{most} leads {led:?}");
    scene.machine(most).crash(Crash::Kill);
    let left: Vec<NodeId> = scene.nodes().into_iter().filter(|&id| id != most).collect();
    let mut elected = BTreeMap::new();
    let all_are_led = || {
        let now = scene.world.now_ms();
        let found = led.iter().filter(|&&it| left.iter().any(|&id| leads(id, it)));
        found.for_each(|&it| _ = elected.entry(it).or_insert(now));
        elected.len() == led.len()
    };
    scene.until_within(SOON_MS, "the others lead what it led", all_are_led).await;
    let moments: BTreeSet<u64> = elected.into_values().collect();
    assert!(moments.len() > 1, "all at once: {moments:?}");
    assert!(others.iter().all(|&it| left.iter().all(|&id| sleeps(id, it))), "no need to wake");
    scene.end().await;
}

#[test]
fn only_volumes_whose_leader_died_wake_and_their_elections_are_staggered() {
    for seed in 0..SEEDS {
        play(seed, Sizes { volumes: 9, ..Sizes::default() }, None, a_leader_of_many_dies);
    }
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
