//! A replica on a full pool falls behind the log. It has no space for a resync beside its old data,
//! but must catch up, even across crashes, and then count towards a majority.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use ballast_block::NodeId;
use ballast_env::clock::Clock;
use ballast_sim::ballast::{Ballast, Sizes};
use ballast_sim::env::SimEnv;
use ballast_sim::host::nbd::{Command, NbdClient};
use ballast_sim::machine::{Crash, MachineOptions};
use ballast_sim::nemesis::start_if_down;
use ballast_sim::world::{World, run};

use crate::tier::seeds;

/// Bytes of a request.
const REQUEST: u64 = 256 << 10;

/// Requests that nearly fill a pool of 96 MiB, whose capacity is 17 MiB.
const SLOTS: u64 = 64;

const BEHIND: NodeId = NodeId(3);

struct Scene {
    world: World,
    ballast: Ballast,
    hosts: Cell<u32>,
}

impl Scene {
    async fn start(world: World) -> Scene {
        let sizes = Sizes {
            pool_bytes: 96 << 20,
            retention_bytes: 1 << 20,
            volume_blocks: 16 << 10,
            ..Sizes::default()
        };
        let ballast = Ballast::new(world.seed(), sizes);
        for node in [1, 2, 3].map(NodeId) {
            world.add_machine(node, MachineOptions::default());
            start_if_down(&ballast, &world, node);
        }
        ballast.prepare(&world).await;
        Scene { world, ballast, hosts: Cell::new(1_000) }
    }

    /// Runs requests one after the other, through node 1; all must succeed within the time.
    async fn requests(&self, requests: Vec<Command>, limit_ms: u64) {
        self.hosts.set(self.hosts.get() + 1);
        let host = self.world.add_machine(NodeId(self.hosts.get()), MachineOptions::default());
        let target = self.ballast.nbd_address(NodeId(1));
        let done = Rc::new(RefCell::new(None));
        let answer = done.clone();
        let run = |env: SimEnv| async move {
            let client = NbdClient::connect(&env, &target, "vol-0", true).await.expect("a server");
            for request in requests {
                let what = format!("{request:?}").chars().take(60).collect::<String>();
                loop {
                    match client.run(request.clone()).await {
                        Ok(_) => break,
                        // A pin for a peer that is gone may fill the leader's pool for a while.
                        Err(error) if error.is_refusal() => {
                            env.sleep(Duration::from_millis(500)).await;
                        }
                        Err(error) => {
                            answer.replace(Some(format!("{what}: {error}")));
                            return;
                        }
                    }
                }
            }
            answer.replace(Some(String::new()));
        };
        host.start(run);
        self.until(limit_ms, "requests are answered", async || done.borrow().is_some()).await;
        assert_eq!(done.take(), Some(String::new()), "seed {}", self.world.seed());
        self.until(10_000, "the host ends", async || !host.is_running()).await;
    }

    async fn until(&self, limit_ms: u64, what: &str, done: impl AsyncFn() -> bool) {
        let end = self.world.now_ms() + limit_ms;
        while !done().await {
            assert!(self.world.now_ms() < end, "seed {}: {what}", self.world.seed());
            self.world.sleep_ms(2).await;
        }
    }

    fn is_partly_resynced(&self) -> bool {
        let Some(node) = self.ballast.running(BEHIND) else { return false };
        let group_id =
            node.admin().cluster_state().volume_by_name("vol-0").map(|volume| volume.part.group_id);
        let member = group_id.and_then(|group_id| node.volume_group(group_id));
        member.is_some_and(|member| member.group().replica().is_partly_resynced())
    }

    fn crash(&self, node: NodeId) {
        self.world.machine(node).expect("a node").crash(Crash::PowerLoss);
    }

    async fn is_caught_up(&self) -> bool {
        let first = self.ballast.replicas(&self.world, NodeId(1)).await;
        let behind = self.ballast.replicas(&self.world, BEHIND).await;
        !first.is_empty() && first == behind
    }
}

fn write(slot: u64, round: u8) -> Command {
    let data = (0..REQUEST).map(|at| (at >> 12) as u8 ^ round ^ slot as u8).collect();
    Command::Write { offset: slot * REQUEST, data }
}

fn zero(slot: u64) -> Command {
    Command::WriteZeroes { offset: slot * REQUEST, length: REQUEST as u32 }
}

/// `crashes`: how often the replica loses power during the resync.
fn catches_up(seed: u64, crashes: u32) {
    run(seed, |world| async move {
        let scene = Scene::start(world.clone()).await;
        scene.requests((0..SLOTS).map(|slot| write(slot, 1)).collect(), 120_000).await;
        scene.crash(BEHIND);
        // Trim a quarter, then write the rest and a new quarter twice.
        let kept = SLOTS / 4..SLOTS;
        let moved = SLOTS..SLOTS + SLOTS / 4;
        let mut requests: Vec<Command> = (0..SLOTS / 4).map(zero).collect();
        for round in [2, 3] {
            requests.extend(kept.clone().chain(moved.clone()).map(|slot| write(slot, round)));
        }
        scene.requests(requests, 120_000).await;
        start_if_down(&scene.ballast, &world, BEHIND);
        for _ in 0..crashes {
            scene.until(60_000, "it begins", async || scene.is_partly_resynced()).await;
            world.sleep_ms(world.rng("crash", 0).below(40)).await;
            scene.crash(BEHIND);
            start_if_down(&scene.ballast, &world, BEHIND);
        }
        let mixed = Cell::new(false);
        scene
            .until(60_000, "the replica behind catches up", async || {
                mixed.set(mixed.get() | scene.is_partly_resynced());
                !scene.is_partly_resynced() && scene.is_caught_up().await
            })
            .await;
        assert!(mixed.get() || crashes > 0, "seed {seed}: there was space beside");
        // The majority now depends on the replica, which may have to lead.
        scene.crash(NodeId(2));
        scene.requests(vec![write(SLOTS - 1, 4)], 60_000).await;
        let level = async || scene.is_caught_up().await;
        scene.until(20_000, "both have it", level).await;
    });
}

#[test]
fn a_replica_behind_catches_up_on_a_full_pool() {
    seeds(3).for_each(|seed| catches_up(seed, 0));
}

#[test]
fn a_replica_catches_up_on_a_full_pool_despite_power_losses() {
    seeds(4).for_each(|seed| catches_up(seed, 2));
}
