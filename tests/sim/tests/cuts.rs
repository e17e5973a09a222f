//! Cuts of single directions and single links between nodes, scripted: how long a host waits.
//!
//! Node 2 leads, the host uses node 1. What the host sees is measured in virtual time.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use ballast_block::{BlockRange, NodeId};
use ballast_env::clock::Clock;
use ballast_env::network::Address;
use ballast_sim::ballast::Sizes;
use ballast_sim::env::SimEnv;
use ballast_sim::host::nbd::{Command, NbdClient};
use ballast_sim::machine::{Crash, MachineOptions};
use ballast_sim::scene::{Scene, play};
use ballast_sim::world::run;

use crate::tier::seeds;

const HOST: NodeId = NodeId(1_001);
const OTHER_HOST: NodeId = NodeId(1_002);
const SEEDS: u64 = 2;

/// A host that writes, four requests at a time, through one node only.
#[derive(Default)]
struct Load {
    answers: RefCell<Vec<u64>>,
    errors: Cell<u64>,
}

impl Load {
    async fn run(self: Rc<Self>, env: SimEnv, target: Address) {
        loop {
            let Ok(client) = NbdClient::connect(&env, &target, "vol-0", true).await else {
                env.sleep(Duration::from_millis(200)).await;
                continue;
            };
            let client = Rc::new(client);
            futures_util::future::join_all((0..4).map(|slot| self.write(&env, &client, slot)))
                .await;
        }
    }

    async fn write(&self, env: &SimEnv, client: &NbdClient, slot: u64) {
        loop {
            let data = vec![slot as u8 + 1; 4096];
            if client.run(Command::Write { offset: slot * 4096, data }).await.is_err() {
                self.errors.set(self.errors.get() + 1);
                return;
            }
            self.answers.borrow_mut().push(env.world().now_ms());
            env.sleep(Duration::from_millis(20)).await;
        }
    }

    /// The longest time without an answer between two points in time.
    fn longest_stall(&self, from: u64, to: u64) -> u64 {
        let answers = self.answers.borrow();
        let inside = answers.iter().copied().filter(|at| (from..to).contains(at));
        let points: Vec<u64> = [from].into_iter().chain(inside).chain([to]).collect();
        points.array_windows().map(|[a, b]| b - a).max().unwrap_or(0)
    }
}

fn load(scene: &Scene, host: NodeId, through: u32) -> Rc<Load> {
    let load = Rc::new(Load::default());
    let target = scene.ballast.nbd_address(NodeId(through));
    let running = load.clone();
    let machine = scene.world.add_machine(host, MachineOptions::default());
    machine.start(move |env| running.run(env, target));
    load
}

/// Cuts these links under load, and returns the longest stalls during and after the cut.
fn stalls(seed: u64, links: &'static [(u32, u32)]) -> (u64, u64) {
    run(seed, |world| async move {
        let scene = Scene::start(world.clone(), Sizes::default()).await;
        let load = load(&scene, HOST, 1);
        scene.world.sleep_ms(1_000).await;
        scene.move_leader(NodeId(2)).await;
        let from = world.now_ms();
        scene.set_cut(links, true);
        world.sleep_ms(12_000).await;
        let healed = world.now_ms();
        scene.set_cut(links, false);
        world.sleep_ms(6_000).await;
        assert_eq!(load.errors.get(), 0, "seed {seed}: a request failed");
        (load.longest_stall(from, healed), load.longest_stall(healed, world.now_ms()))
    })
}

fn check(links: &'static [(u32, u32)], limit_ms: u64) {
    let all: Vec<(u64, u64)> = seeds(SEEDS).map(|seed| stalls(seed, links)).collect();
    println!("{links:?}: {all:?}");
    for (seed, (during, after)) in all.into_iter().enumerate() {
        assert!(during <= limit_ms, "seed {seed}: no answer for {during} ms during {links:?}");
        assert!(after <= limit_ms, "seed {seed}: no answer for {after} ms after {links:?}");
    }
}

#[test]
fn a_follower_that_cannot_send_stalls_nobody() {
    check(&[(3, 1), (3, 2)], 500);
}

#[test]
fn a_leader_that_cannot_send_is_replaced() {
    check(&[(2, 1), (2, 3)], 6_000);
}

#[test]
fn a_leader_that_cannot_receive_is_replaced() {
    check(&[(1, 2), (3, 2)], 6_000);
}

#[test]
fn a_leader_that_the_serving_node_cannot_reach_moves() {
    check(&[(1, 2), (2, 1)], 8_000);
}

/// A host that loses power never closes its connection. Another must still get the volume.
#[test]
fn a_dead_host_keeps_nobody_out_for_long() {
    for seed in seeds(SEEDS) {
        run(seed, |world| async move {
            let scene = Scene::start(world.clone(), Sizes::default()).await;
            let first = load(&scene, HOST, 1);
            world.sleep_ms(1_000).await;
            world.machine(HOST).expect("the host").crash(Crash::PowerLoss);
            scene.world.net().set_cut(&world, HOST, NodeId(1), true);
            let from = world.now_ms();
            let second = load(&scene, OTHER_HOST, 3);
            world.sleep_ms(45_000).await;
            assert!(!first.answers.borrow().is_empty());
            let waited = second.answers.borrow().first().map(|at| at - from);
            println!("seed {seed}: taken over after {waited:?} ms");
            assert!(waited.is_some_and(|waited| waited < 40_000), "seed {seed}: {waited:?}");
        });
    }
}

/// Node 1 starts with an outdated address for node 3, which it needs for a majority.
#[test]
fn a_node_that_has_moved_is_followed_without_a_majority() {
    let sizes = Sizes { moved: Some(NodeId(3)), ..Sizes::default() };
    play(0, sizes, None, async |scene| {
        scene.machine(NodeId(2)).crash(Crash::Kill);
        scene.machine(NodeId(1)).crash(Crash::Kill);
        scene.start_node(NodeId(1));
        let host = scene.host();
        host.attach(NodeId(1)).await;
        host.must_write(BlockRange::new(0, 4)).await;
        assert!(scene.node(NodeId(1)).admin().is_linked(NodeId(3)));
        scene.end().await;
    });
}

mod long {
    use super::*;

    #[test]
    fn a_follower_that_cannot_receive_stalls_nobody() {
        check(&[(1, 3), (2, 3)], 500);
    }

    /// The leader keeps its majority: only the serving node can tell that it must move.
    #[test]
    fn a_leader_that_cannot_send_to_the_serving_node_moves() {
        check(&[(2, 1)], 8_000);
    }

    #[test]
    fn a_leader_that_cannot_receive_from_the_serving_node_moves() {
        check(&[(1, 2)], 8_000);
    }

    #[test]
    fn a_cut_between_followers_is_not_noticed() {
        check(&[(1, 3), (3, 1)], 500);
    }
}
