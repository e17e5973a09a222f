//! The feature level rises while nodes crash. All members must agree, and no pool's level may be
//! below the cluster level that its node knows.

use ballast_block::{BlockRange, Level, NodeId, ShardId};
use ballast_sim::ballast::Sizes;
use ballast_sim::machine::Crash;
use ballast_sim::oracle::Outcome;
use ballast_sim::scene::{Scene, play};

use crate::tier::seeds;

const SEEDS: u64 = 4;
const BLOCKS: BlockRange = BlockRange { start: 0, count: 4 };

/// The cluster level on every running shard. Asserts that no pool holds state above its own level.
fn levels(scene: &Scene) -> Vec<Level> {
    let mut levels = Vec::new();
    for id in scene.nodes().into_iter().filter(|id| scene.machine(*id).is_running()) {
        for shard in scene.ballast.shards().filter_map(|shard| scene.ballast.shard(id, shard)) {
            let level = shard.admin().cluster_state().level();
            let pool = shard.pool().level();
            assert!(pool >= level, "{id} {}: pool at {pool}, cluster at {level}", shard.shard());
            levels.push(level);
        }
    }
    levels
}

async fn crashes_while_it_rises(scene: Scene) {
    let writer = scene.host();
    writer.attach(NodeId(1)).await;
    writer.must_write(BLOCKS).await;
    let rng = scene.world.rng("crashes", 0);
    for _ in 0..20 {
        let victim = *rng.pick(&scene.nodes());
        scene.machine(victim).crash(*rng.pick(&[Crash::Kill, Crash::PowerLoss]));
        for _ in 0..rng.between(1, 1_500) {
            scene.world.sleep_ms(1).await;
            levels(&scene);
        }
        scene.start_node(victim);
        scene.world.sleep_ms(rng.below(1_500)).await;
    }
    scene.heal();
    let nodes = scene.nodes();
    scene.until("all nodes serve", || nodes.iter().all(|id| scene.is_ready(*id))).await;
    scene
        .until("the level has risen", || levels(&scene).iter().all(|&it| it == Level::NEWEST))
        .await;
    let alike = || {
        let first = scene.node(nodes[0]);
        let first = first.admin().cluster_state();
        nodes.iter().all(|id| *scene.node(*id).admin().cluster_state() == *first)
    };
    scene.until("all members have one state", alike).await;
    scene.end().await;
}

/// The delay is so short that the level rises between two crashes, or during one.
#[test]
fn all_members_decide_alike() {
    for seed in seeds(SEEDS) {
        let sizes = Sizes { shards: 2, volumes: 2, level_after_ms: 240, ..Sizes::default() };
        play(seed, sizes, None, crashes_while_it_rises);
    }
}

/// An unaligned 1 MiB write touches one more block than an aligned one. It must still be a single
/// entry, and atomic to concurrent readers.
async fn largest_writes_begin_anywhere(scene: Scene) {
    const LARGEST: BlockRange = BlockRange { start: 1, count: 2048 };
    let is_up = || levels(&scene).iter().all(|&it| it == Level::NEWEST);
    scene.until("the level has risen", is_up).await;
    scene.use_sectors();
    let (writer, reader) = (scene.host(), scene.host());
    writer.attach(NodeId(1)).await;
    reader.attach_reader(NodeId(2)).await;
    for _ in 0..20 {
        let write = writer.write(LARGEST);
        while !write.is_answered() {
            reader.read(LARGEST).within(30_000).await.expect("an answer");
        }
        assert_eq!(write.within(0).await, Some(Outcome::Done));
    }
    scene.end().await;
}

#[test]
fn a_maximum_size_write_is_atomic_at_any_sector_offset() {
    for seed in seeds(SEEDS) {
        let sizes = Sizes { level_after_ms: 240, ..Sizes::default() };
        play(seed, sizes, None, largest_writes_begin_anywhere);
    }
}

/// A pool formatted after the level has risen does not know the new level at first.
#[test]
fn a_new_pool_reaches_the_feature_level_before_it_serves() {
    let sizes = Sizes { level_after_ms: 240, ..Sizes::default() };
    play(1, sizes, None, |scene| async move {
        let (third, first) = (NodeId(3), ShardId(0));
        let risen = || levels(&scene).iter().all(|&level| level == Level::NEWEST);
        scene.until("the level has risen", risen).await;
        let pool = scene.node(third).pool().id();
        scene.machine(third).crash(Crash::PowerLoss);
        scene.replace_pool(third, first, pool).await;
        scene.start_node(third);
        scene.until("its new pool serves", || scene.is_ready(third)).await;
        assert_ne!(scene.node(third).pool().id(), pool);
        levels(&scene);
        scene.end().await;
    });
}
