//! Scripts for copies of a running node's pool: a cloned machine, a rolled-back disk. A copy that
//! lacks acknowledged state must not act as the node.

use std::assert_matches;
use std::cell::RefCell;
use std::net::SocketAddr;
use std::rc::Rc;

use ballast_block::buffer::BufferPool;
use ballast_block::{BlockRange, NodeId, ShardId};
use ballast_cluster::PoolState;
use ballast_control::Node;
use ballast_env::network::{Address, Network};
use ballast_node::peers::identity::{Identity, Refusal};
use ballast_node::peers::wire::{Frame, FrameReader, Kind};
use ballast_sim::admin::ByName;
use ballast_sim::ballast::{PEER_PORT, Sizes};
use ballast_sim::env::SimEnv;
use ballast_sim::machine::{Crash, Machine, MachineOptions, ip_of};
use ballast_sim::scene::{Scene, play};
use tokio::io::AsyncWriteExt;

use crate::tier::seeds;

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);
/// The machine of a copy of node 1.
const COPY: NodeId = NodeId(101);

const SEEDS: u64 = 3;

const BLOCKS: BlockRange = BlockRange { start: 0, count: 4 };

fn holds<F: Future<Output = ()>>(script: impl Fn(Scene) -> F) {
    for seed in seeds(SEEDS) {
        play(seed, Sizes::default(), None, &script);
    }
}

type Running = Rc<RefCell<Option<Node>>>;

/// Node 1 is cloned while it runs, and the clone is started.
async fn clone_node_1(scene: &Scene) -> (Machine, Running) {
    let machine = scene.world.add_machine(COPY, MachineOptions::default());
    machine.disk().restore(Some(&scene.world.disk(N1).image()));
    let running = Running::default();
    let (ballast, node) = (scene.ballast.clone(), running.clone());
    machine.start(move |env| async move {
        let started = ballast.start_copy(env, N1).await;
        node.replace(Some(started));
        std::future::pending().await
    });
    scene.until("the copy is up", || running.borrow().is_some()).await;
    (machine, running)
}

fn pool_state(scene: &Scene) -> Option<PoolState> {
    let node = scene.node(N2);
    let state = node.admin().cluster_state();
    state.pools_of(N1, ShardId(0)).next().map(|pool| pool.state)
}

/// The original keeps serving; the clone lacks the writes acknowledged since it was made.
async fn a_clone_starts_beside_the_original(scene: Scene) {
    let writer = scene.host();
    writer.attach(N1).await;
    writer.must_write(BLOCKS).await;
    let (machine, copy) = clone_node_1(&scene).await;
    for _ in 0..100 {
        writer.must_write(BLOCKS).await;
        scene.world.sleep_ms(100).await;
        let ready = copy.borrow().as_ref().is_some_and(|copy| copy.admin().is_ready());
        assert!(!ready && scene.serves(N1, ShardId(0)), "the copy takes part");
    }
    let reason =
        copy.borrow().as_ref().and_then(|copy| copy.admin().refused()).expect("it is refused");
    assert!(reason.contains("this is a copy"), "{reason}");
    // The clone must not take over when the original restarts.
    scene.machine(N1).crash(Crash::Kill);
    scene.world.sleep_ms(5_000).await;
    scene.start_node(N1);
    scene.until("the original is back", || scene.is_ready(N1)).await;
    machine.crash(Crash::Kill);
    assert_eq!(pool_state(&scene), Some(PoolState::Ok));
    scene.end().await;
}

#[test]
fn a_clone_is_refused_while_the_original_is_reachable() {
    holds(a_clone_starts_beside_the_original);
}

/// The original is cut off when the clone starts, so its peers cannot tell that it is alive.
async fn a_clone_takes_the_place_of_the_original(scene: Scene) {
    let writer = scene.host();
    writer.attach(N2).await;
    writer.must_write(BLOCKS).await;
    scene.set_isolated(N1, true);
    scene.world.sleep_ms(3_000).await;
    let (_machine, _copy) = clone_node_1(&scene).await;
    // Let the clone greet its peers.
    scene.world.sleep_ms(3_000).await;
    assert!(!scene.is_refused(N1, ShardId(0)));
    scene.set_isolated(N1, false);
    scene.until("the original stops", || scene.is_refused(N1, ShardId(0))).await;
    let reason = scene.node(N1).admin().refused().expect("it is refused");
    assert!(reason.contains("a later start of pool"), "{reason}");
    assert_eq!(pool_state(&scene), Some(PoolState::Ok), "it did not go back in time");
    writer.must_write(BLOCKS).await;
    scene.check();
}

#[test]
fn an_original_displaced_by_a_clone_stops_and_reports_why() {
    holds(a_clone_takes_the_place_of_the_original);
}

/// Sends a greeting to node 1, and returns its refusal, if any.
async fn greet(env: &SimEnv, greeting: &Identity) -> Option<Refusal> {
    let node = Address::Tcp(SocketAddr::new(ip_of(N1), PEER_PORT));
    let mut stream = env.connect(&node).await.expect("it listens");
    let hello = Frame::plain(Kind::Hello, 0, greeting.encode(None));
    stream.write_all(&hello.encode_head()).await.expect("it is read");
    let reply = FrameReader::new(stream, BufferPool::default()).next().await.expect("it answers");
    Identity::decode(reply.body).expect("a greeting").1
}

/// The network delivers a dead process's greeting after the cluster knows its successor.
async fn a_greeting_arrives_late(scene: Scene) {
    let early = scene.node(N2).identity();
    let pool = early.pool;
    scene.machine(N2).crash(Crash::Kill);
    scene.start_node(N2);
    let known = || scene.node(N1).admin().cluster_state().pool(pool).map(|pool| pool.boot_counter);
    scene.until("the later start is known", || known() > Some(early.boot)).await;
    let answer: Rc<RefCell<Option<Refusal>>> = Rc::default();
    let told = answer.clone();
    let machine = scene.world.add_machine(COPY, MachineOptions::default());
    machine.start(move |env| async move {
        let refusal = greet(&env, &early).await;
        told.replace(refusal);
    });
    scene.until("it is refused", || answer.borrow().is_some()).await;
    let refusal = answer.take().expect("an answer");
    // The refusal is final for that process, but the pool stays in use.
    assert_matches!(&refusal, Refusal::ForGood(text) if text.contains("later start"));
    // This command commits after anything that the node proposed because of the greeting.
    let made =
        scene.ask(N1, |node| async move { node.control().create_empty("late", 64 << 20, 3).await });
    made.await.expect("all is well");
    let state = scene.node(N1).admin().cluster_state().pool(pool).map(|pool| pool.state);
    assert_eq!(state, Some(PoolState::Ok));
    assert!(!scene.is_refused(N2, ShardId(0)));
    scene.end().await;
}

#[test]
fn a_greeting_that_arrives_late_loses_no_pool() {
    holds(a_greeting_arrives_late);
}

/// Node 1's pool is rolled back to a copy made since its last start. Node 3 missed a write that
/// nodes 1 and 2 acknowledged, so node 3 and the copy would form a majority without it.
async fn a_pool_goes_back_to_its_running_self(scene: Scene) {
    let writer = scene.host();
    writer.attach(N2).await;
    writer.must_write(BLOCKS).await;
    let copy = scene.world.disk(N1).image();
    // Each node's pool gets a new mark.
    scene.world.sleep_ms(200_000).await;
    scene.set_isolated(N3, true);
    writer.must_write(BLOCKS).await;
    scene.machine(N1).crash(Crash::PowerLoss);
    scene.machine(N2).crash(Crash::PowerLoss);
    scene.world.disk(N1).restore(Some(&copy));
    scene.set_isolated(N3, false);
    for _ in 0..3 {
        scene.start_node(N1);
        scene.until("node 1 is refused", || scene.is_refused(N1, ShardId(0))).await;
        scene.world.sleep_ms(2_000).await;
        assert_eq!(scene.leader(), None, "no majority remembers what was acknowledged");
        scene.machine(N1).crash(Crash::Kill);
    }
    scene.start_node(N2);
    scene.read_back(N3).await;
}

#[test]
fn a_pool_that_went_back_to_a_copy_since_its_last_start_is_refused() {
    holds(a_pool_goes_back_to_its_running_self);
}
