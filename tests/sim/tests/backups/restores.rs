//! No host gets half of a backup (hazard **half-restored**).

use ballast_block::{Epoch, NodeId, ShardId};
use ballast_cluster::backups::Outcome;
use ballast_control::Node;
use ballast_control::backups;
use ballast_env::planted::PlantedBug;
use ballast_sim::ballast::Sizes;
use ballast_sim::machine::Crash;
use ballast_sim::scene::{Scene, fails, play};
use ballast_volume::state::content::Content;

use super::site::{Site, ended, job, outcome, until};
use super::{N1, begin, head};
use crate::changes::image;
use crate::last_copy::only_copy;
use crate::nodes::state;
use crate::snapshots::{holds, sizes, write_blocks};

/// A backup of two calls' worth, and a restore of it that has reported the first.
async fn half_way(scene: &Scene, meanwhile: impl AsyncFnOnce()) -> (Site, u64) {
    let (site, host) = begin(scene).await;
    write_blocks(&host, 600..1024).await;
    site.back_up(scene).await;
    site.worker(0).stop();
    site.start(1);
    let restore = site.restore("latest", "again", false).await;
    site.worker(1).stop();
    let is_formed = || {
        state(scene).volume_by_name("again").unwrap().phase == ballast_cluster::VolumePhase::Ready
    };
    scene.until("it has a leader", is_formed).await;
    scene.world.sleep_ms(1_000).await;
    meanwhile().await;
    site.bucket.get_ms.set(3_000);
    site.start(1);
    until(scene, "it is half way", || job(scene, restore).progress.position == 512).await;
    site.worker(1).crash(Crash::Kill);
    site.bucket.get_ms.set(5);
    (site, restore)
}

#[test]
fn a_restore_goes_on_after_a_kill_and_no_host_gets_in_before_its_end() {
    holds(async |scene: Scene| {
        let (site, restore) = half_way(&scene, async || {}).await;
        for export in ["again", "again@ro"] {
            assert!(scene.host().open(N1, export).await.unwrap_err().contains("restored"));
        }
        scene.nodes().into_iter().for_each(|id| scene.machine(id).crash(Crash::PowerLoss));
        scene.heal();
        site.start(1);
        scene.until("all serve", || scene.nodes().iter().all(|id| scene.is_ready(*id))).await;
        let done = ended(&scene, restore).await;
        assert_eq!((outcome(&done), done.progress.copied), (Outcome::Done, 1024));
        assert!(image(&scene, N1, "again").await == head(&scene).await);
    });
}

#[test]
fn a_restore_that_is_cancelled_takes_its_volume_with_it() {
    play(0, only_copy(), None, async |scene| {
        let (_site, restore) = half_way(&scene, async || {}).await;
        scene
            .ask(N1, async move |it: Node| backups::jobs::cancel(it.control(), restore).await)
            .await
            .unwrap();
        scene.until("it is gone", || state(&scene).volumes().count() == 1).await;
    });
}

#[test]
fn a_restored_volume_knows_its_file_system_and_a_blank_one_can_be_formatted() {
    play(0, only_copy(), None, async |scene| {
        let (site, ext4) = (Site::of(&scene).await, || "ext4".to_owned());
        let set = async |name: String, content| {
            let set = async move |it: Node| {
                it.control()
                    .set_volume_content(&it.control().find_volume(&name)?, content, None)
                    .await
            };
            scene.ask(N1, set).await.unwrap()
        };
        site.back_up(&scene).await;
        for content in [Content::Formatting(ext4()), Content::Filesystem(ext4())] {
            assert!(!set(ballast_sim::ballast::volume_name(0), Some(content)).await.refused);
        }
        site.back_up(&scene).await;
        for (which, is_formatted) in [("1", false), ("2", true)] {
            let name = format!("again-{which}");
            assert_eq!(
                outcome(&ended(&scene, site.restore(which, &name, false).await).await),
                Outcome::Done
            );
            let reply = set(name, Some(Content::Formatting(ext4()))).await;
            assert_eq!(reply.refused, is_formatted, "{reply:?}");
            assert_eq!(reply.content == Content::Filesystem(ext4()), is_formatted);
        }
    });
}

pub async fn recover(scene: &Scene, lost: &[NodeId]) {
    scene.nodes().into_iter().for_each(|id| scene.machine(id).crash(Crash::Kill));
    let survivors = Vec::from_iter(scene.nodes().into_iter().filter(|id| !lost.contains(id)));
    for &id in &survivors {
        scene.recover(id, lost).await.unwrap();
    }
    survivors.iter().for_each(|&id| scene.start_node(id));
    scene.until("they serve", || survivors.iter().all(|id| scene.is_ready(*id))).await;
}

/// Has the job write everything, and takes only the first step of its end: the volume's record.
async fn end_only_in_the_volume(scene: &Scene, site: &Site, restore: u64) {
    let epoch = || job(scene, restore).holder.unwrap().epoch;
    let before = epoch();
    site.drops_ends.set(true);
    site.start(1);
    until(scene, "it is taken again", || epoch() != before).await;
    scene.world.sleep_ms(4_000).await;
    site.worker(1).crash(Crash::Kill);
    let epoch = Epoch::new(epoch()).unwrap();
    let declare = async move |node: Node| {
        let volume = node.control().find_volume("again").unwrap();
        node.modules().groups.declare_restored(&volume, Content::Blank, (epoch, 0)).await
    };
    assert!(scene.ask(N1, declare).await.unwrap());
    // Node 1's own flush may end after the entry is committed.
    scene.world.sleep_ms(200).await;
}

#[test]
fn a_recovery_of_the_cluster_ends_a_restore_as_its_volume_says() {
    for has_ended in [false, true] {
        play(0, sizes(), None, async |scene| {
            let (site, restore) = half_way(&scene, async || {}).await;
            let right = head(&scene).await;
            if has_ended {
                end_only_in_the_volume(&scene, &site, restore).await;
            }
            recover(&scene, &[NodeId(2), NodeId(3)]).await;
            let done = ended(&scene, restore).await;
            assert!(done.is_in_doubt(), "the cluster group has heard of the end");
            assert_eq!(outcome(&done) == Outcome::Done, has_ended, "{done:?}");
            match has_ended {
                true => assert!(image(&scene, N1, "again").await == right),
                false => assert!(state(&scene).volume_by_name("again").is_none()),
            }
        });
    }
}

/// Replaces the pools of `lost`, and recovers their volume from `left`, which is down.
pub async fn recover_volume_alone(scene: &Scene, left: NodeId, lost: &[NodeId]) {
    let pools = Vec::from_iter(lost.iter().map(|id| (*id, scene.node(*id).pool().id())));
    lost.iter().for_each(|&id| scene.machine(id).crash(Crash::PowerLoss));
    scene.start_node(left);
    scene.until("it serves", || scene.is_ready(left)).await;
    for (id, pool) in pools {
        scene.abandon_pool(id, ShardId(0), pool, true).await;
        scene.start_node(id);
        scene.until("it serves", || scene.is_ready(id)).await;
    }
    scene.machine(left).crash(Crash::Kill);
    scene.recover(left, &[]).await.unwrap();
    scene.start_node(left);
}

/// The cluster group keeps its majority, and with it a position that the volume has lost.
async fn only_the_volume_is_recovered(scene: Scene) {
    let places = || {
        let state = state(&scene);
        Vec::from_iter(
            state
                .replicas_of(state.volume_by_name("again").unwrap().part.group_id)
                .map(|it| it.node),
        )
    };
    let (site, restore) =
        half_way(&scene, async || scene.machine(places()[0]).crash(Crash::Kill)).await;
    let (left, lost) = (places()[0], places()[1..].to_vec());
    recover_volume_alone(&scene, left, &lost).await;
    site.start(1);
    let done = ended(&scene, restore).await;
    assert!(outcome(&done) == Outcome::Failed, "it lacks blocks, and is in use: {done:?}");
    assert!(done.problem.contains("the volume was recovered"), "{done:?}");
}

#[test]
fn a_restore_fails_if_a_recovery_may_have_lost_its_blocks() {
    let sizes = Sizes { nodes: 5, ..sizes() };
    play(0, sizes, None, only_the_volume_is_recovered);
    fails(sizes, PlantedBug::RecoveredRestoreEnds, "it lacks blocks", only_the_volume_is_recovered);
}
