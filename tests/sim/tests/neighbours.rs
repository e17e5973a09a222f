//! Nothing that one volume or one replica does to a pool stops the others (guarantee
//! **nothing-lost-when-full**).

use ballast_block::{BlockRange, NodeId};
use ballast_sim::ballast::Sizes;
use ballast_sim::host::nbd::Command;
use ballast_sim::oracle::Outcome;
use ballast_sim::scene::{Scene, ScriptHost, play};

use crate::away::{purge_logs, replace_disk};
use crate::pools::small_pools;
use crate::snapshots::write_blocks;

const N1: NodeId = NodeId(1);
const N3: NodeId = NodeId(3);

fn sizes() -> Sizes {
    Sizes { volumes: 2, ..small_pools() }.with_snapshots(true)
}

pub async fn host_of(scene: &Scene, volume: usize) -> ScriptHost {
    scene.select(volume);
    let host = scene.host();
    host.attach(N1).await;
    host
}

fn live(scene: &Scene, id: NodeId) -> u64 {
    scene.node(id).pool().space().live
}

#[test]
fn zeroes_in_parts_of_blocks_add_nothing_to_a_full_pool() {
    play(0, Sizes { nodes: 1, replicas: 1, ..sizes() }, None, async |scene: Scene| {
        let neighbour = host_of(&scene, 1).await;
        write_blocks(&neighbour, 0..64).await;
        let filler = host_of(&scene, 0).await;
        write_blocks(&filler, 0..64).await;
        scene.snapshot().await;
        let mut block = 64;
        for step in [256, 16, 1] {
            while filler.write(BlockRange::new(block, step)).within(5_000).await.is_some() {
                block += u64::from(step);
            }
            block += u64::from(step);
        }
        let before = live(&scene, N1);
        for hole in block..block + 300 {
            filler.ask(Command::Trim { offset: hole * 4096 + 1024, length: 1024 }).await.unwrap();
        }
        assert!(live(&scene, N1) < before + (64 << 10), "trims of holes were stored");
        let shared = Command::WriteZeroes { offset: 512, length: 512 };
        tokio::select! {
            biased;
            _ = filler.ask(shared) => panic!("a block that a snapshot holds was copied"),
            () = scene.world.sleep_ms(5_000) => {}
        }
        assert_eq!(
            neighbour.write(BlockRange::new(0, 64)).within(5_000).await,
            Some(Outcome::Done)
        );
    });
}

/// Gives node 3 a pool that is too small for volume 0. Returns its host, and the blocks written.
async fn outgrow_a_replacement(scene: &Scene) -> (ScriptHost, u64) {
    let host = host_of(scene, 0).await;
    let mut end = 0;
    while live(scene, N1) < 30 << 20 {
        host.must_write(BlockRange::new(end, 256)).await;
        end += 256;
    }
    purge_logs(scene).await;
    replace_disk(scene, N3).await;
    scene.ballast.format_with(N3, 96 << 20);
    scene.start_node(N3);
    let is_cramped = || {
        let member = scene.ballast.member(N3, 0);
        member.is_some_and(|it| it.group().replica().lacks_space_for_resync())
    };
    scene.until("the volume does not fit", is_cramped).await;
    (host, end)
}

#[test]
fn a_replacement_pool_that_is_too_small_holds_no_write() {
    play(0, Sizes { pool_bytes: 160 << 20, ..sizes() }, None, async |scene: Scene| {
        let small = host_of(&scene, 1).await;
        write_blocks(&small, 0..64).await;
        let (large, end) = outgrow_a_replacement(&scene).await;
        for nth in 0..12 {
            for (host, start) in [(&large, end), (&small, 64)] {
                let write = host.write(BlockRange::new(start + nth, 1));
                assert_eq!(write.within(1_000).await, Some(Outcome::Done));
            }
            scene.world.sleep_ms(1_000).await;
        }
        assert!(live(&scene, N3) < 4 << 20, "the small pool was filled in vain");
        let trim = large.trim(BlockRange::new(1024, end as u32 - 1024));
        assert_eq!(trim.within(10_000).await, Some(Outcome::Done));
        scene.end().await;
    });
}
