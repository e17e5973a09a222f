//! What makes small writes cheap: they share entries, and a follower that the majority does not
//! need gets several in a frame. None of it may lose a write or hold one up for long.

use ballast_block::{BlockRange, NodeId};
use ballast_env::planted::PlantedBug;
use ballast_sim::ballast::Sizes;
use ballast_sim::env::disk::DiskFaults;
use ballast_sim::env::network::Link;
use ballast_sim::machine::Crash;
use ballast_sim::oracle::Outcome;
use ballast_sim::scene::{Asked, Scene, ScriptHost, fails, play};

use crate::pools::writer;
use crate::tier::seeds;

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);

const DEPTH: u64 = 32;

/// Writes of one to three blocks, in no order of place.
fn burst(host: &ScriptHost, round: u64) -> Vec<Asked<Outcome>> {
    let range = |nth: u64| BlockRange::new((nth * 7 + round) % DEPTH * 3, 1 + (nth % 3) as u32);
    (0..DEPTH).map(|nth| host.write(range(nth))).collect()
}

async fn all_done(writes: Vec<Asked<Outcome>>) {
    for write in writes {
        assert_eq!(write.within(30_000).await, Some(Outcome::Done));
    }
}

/// How many entries ten bursts take.
async fn entries_of_bursts(scene: &Scene) -> u64 {
    let host = writer(scene, N2).await;
    let before = scene.last_index(N2);
    for round in 0..10 {
        all_done(burst(&host, round)).await;
    }
    scene.last_index(N2) - before
}

async fn bursts_share_entries(scene: Scene) {
    let entries = entries_of_bursts(&scene).await;
    scene.end().await;
    assert!(entries <= 10 * DEPTH / 2, "{entries} entries");
}

#[test]
fn small_writes_share_entries() {
    seeds(3).for_each(|seed| play(seed, Sizes::default(), None, bursts_share_entries));
}

#[test]
fn joined_writes_that_count_as_one_request_are_found() {
    fails(
        Sizes::default(),
        PlantedBug::JoinedAsOneRequest,
        "was seen although",
        bursts_share_entries,
    );
}

/// The serving node sends each write again by itself, so those that were committed come back in
/// other company.
#[test]
fn joined_writes_are_applied_once_although_their_leader_loses_power() {
    for seed in seeds(8) {
        play(seed, Sizes::default(), None, async |scene: Scene| {
            let (host, rng) = (writer(&scene, N1).await, scene.world.rng("moments", 0));
            for round in 0..6 {
                let leader = [N2, N3][round as usize % 2];
                scene.move_leader(leader).await;
                all_done(burst(&host, round)).await;
                let writes = burst(&host, round + 1);
                scene.world.sleep_ms(rng.between(2, 12)).await;
                scene.machine(leader).crash(Crash::PowerLoss);
                all_done(writes).await;
                scene.start_node(leader);
                scene.until("it is back", || scene.is_ready(leader)).await;
                scene.level().await;
            }
            scene.end().await;
        });
    }
}

#[test]
fn a_spare_follower_gets_several_writes_in_a_frame_and_steps_in_at_once() {
    play(0, Sizes::default(), None, async |scene: Scene| {
        let host = writer(&scene, N2).await;
        let instant = Link { delay_max_ms: 0, ..Link::default() };
        for other in [N1, N3, host.id()] {
            scene.world.net().set_link(&scene.world, N2, other, instant);
            scene.world.net().set_link(&scene.world, other, N2, instant);
        }
        for (node, ms) in [(N1, 0), (N2, 0), (N3, 1)] {
            let disk = DiskFaults { latency_min_ms: ms, latency_max_ms: ms, ..Default::default() };
            scene.world.disk(node).set_faults(disk);
        }
        let disk_writes = |node| scene.node(node).pool().stats().log_writes;
        let (before, began) = (disk_writes(N3), scene.world.now_ms());
        for block in 0..100 {
            host.must_write(BlockRange::new(block % 64, 1)).await;
        }
        let (written, ms) = (disk_writes(N3) - before, scene.world.now_ms() - began);
        assert!(ms < 130 && written <= ms / 2 + 5, "{written} disk writes in {ms} ms");
        scene.hang_disk(N1);
        assert_eq!(host.write(BlockRange::new(0, 1)).within(5).await, Some(Outcome::Done));
        scene.end().await;
    });
}
