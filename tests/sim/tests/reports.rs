//! Checks the nodes' reports of used space and rebuild progress against what hosts wrote.

use ballast_block::{BlockRange, GroupId, NodeId};
use ballast_node::groups::{Cover, NodeReportV1, RebuildV1};
use ballast_sim::admin::ByName;
use ballast_sim::ballast::{Act, Sizes};
use ballast_sim::env::network::Link;
use ballast_sim::machine::Crash;
use ballast_sim::oracle::Outcome;
use ballast_sim::scene::{Scene, play};

const N1: NodeId = NodeId(1);
const N3: NodeId = NodeId(3);

const MIB: u64 = 1 << 20;

/// MiB of the volume.
const RANGES: u64 = 48;

fn sizes() -> Sizes {
    Sizes { volume_blocks: RANGES * 256, ..Sizes::default() }
}

async fn until_used(scene: &Scene, blocks: u64) {
    scene.level().await;
    let is_right = |id| scene.member(id).group().replica().used_bytes() == blocks * 4096;
    scene.until("all have counted", || scene.nodes().into_iter().all(is_right)).await;
}

#[test]
fn used_space_follows_writes_and_trims_and_outlasts_a_power_loss() {
    play(0, sizes(), None, async |scene| {
        let host = scene.host();
        host.attach(N1).await;
        for (start, count) in [(0, 256), (250, 10), (1000, 1), (1010, 1), (1000, 1)] {
            host.must_write(BlockRange::new(start, count)).await;
        }
        until_used(&scene, 262).await;
        assert_eq!(host.trim(BlockRange::new(100, 100)).within(5000).await, Some(Outcome::Done));
        until_used(&scene, 162).await;
        scene.ballast.act(&scene.world, N3, Act::PurgeLogs).await;
        scene.machine(N3).crash(Crash::PowerLoss);
        scene.start_node(N3);
        scene.until("it is back", || scene.is_ready(N3)).await;
        until_used(&scene, 162).await;
        scene.end().await;
    });
}

async fn rebuild(scene: &Scene) -> Option<RebuildV1> {
    let reports = scene.reports(N1).await;
    reports[&N1].replicas.iter().find_map(|replica| replica.rebuilds.first().copied())
}

/// A quarter of each MiB changes while node 3 is away; it pulls that at 2 MB/s.
#[test]
fn a_rebuild_reports_its_progress_and_rate() {
    play(0, sizes(), None, async |scene| {
        let host = scene.host();
        host.attach(N1).await;
        scene.until("the leader follows its writer", || scene.leader() == Some(N1)).await;
        for range in 0..RANGES {
            host.must_write(BlockRange::new(range * 256, 256)).await;
        }
        until_used(&scene, RANGES * 256).await;
        scene.ballast.act(&scene.world, N3, Act::PurgeLogs).await;
        scene.machine(N3).crash(Crash::Kill);
        for range in 0..RANGES {
            host.must_write(BlockRange::new(range * 256, 64)).await;
        }
        scene.ballast.act(&scene.world, N1, Act::PurgeLogs).await;
        scene.world.sleep_ms(5_000).await;
        let slow = Link { bytes_per_ms: 2000, ..Link::default() };
        scene.world.net().set_link(&scene.world, N1, N3, slow);
        scene.start_node(N3);
        let mut seen = Vec::new();
        for _ in 0..30 {
            seen.extend(rebuild(&scene).await);
            scene.world.sleep_ms(500).await;
        }
        assert!(seen.len() > 5 && seen[0].done_bytes < seen[4].done_bytes, "{seen:?}");
        assert!(
            seen.iter().all(|it| it.done_bytes + it.left_bytes == RANGES * MIB / 4),
            "{seen:?}"
        );
        assert!((1_500_000..2_800_000).contains(&seen[5].bytes_per_second), "{seen:?}");
        assert_eq!(rebuild(&scene).await, None, "it has ended");
        scene.end().await;
    });
}

/// Node 3's link carries small frames, and no page of a resync in time.
#[test]
fn a_rebuild_that_gets_nowhere_is_reported_as_stalled() {
    play(0, sizes(), None, async |scene| {
        let host = scene.host();
        host.attach(N1).await;
        scene.until("the leader follows its writer", || scene.leader() == Some(N1)).await;
        scene.machine(N3).crash(Crash::Kill);
        for range in 0..3 {
            host.must_write(BlockRange::new(range * 256, 256)).await;
        }
        scene.ballast.act(&scene.world, N1, Act::PurgeLogs).await;
        scene.world.sleep_ms(5_000).await;
        let set_link = |link| scene.world.net().set_link(&scene.world, N1, N3, link);
        set_link(Link { bytes_per_ms: 10, ..Link::default() });
        scene.start_node(N3);
        let stalls = async || {
            let mut reports = scene.reports(N1).await;
            let replicas = reports.remove(&N1).expect("its own").replicas;
            replicas.into_iter().flat_map(|replica| replica.stalls).collect::<Vec<_>>()
        };
        scene.world.sleep_ms(28_000).await;
        let stalled = stalls().await;
        assert!(stalled.len() == 1 && stalled[0].seconds >= 15, "{stalled:?}");
        set_link(Link::default());
        scene
            .until_within(200_000, "it is rebuilt", || {
                scene.node(N3).admin().resyncs().installed > 0
            })
            .await;
        scene.world.sleep_ms(1_000).await;
        assert_eq!(stalls().await, []);
    });
}

#[test]
fn a_report_on_one_group_leaves_out_the_other_volumes() {
    play(0, sizes(), None, async |scene| {
        let asked = scene.ask(N1, async |node| {
            let admin = node.admin();
            let other = node.control().create_empty("other", MIB, 3).await.unwrap().part.group_id;
            let reports = admin.reports_on(Cover::Group(other)).await;
            let ids = |it: NodeReportV1| it.replicas.iter().map(|it| it.group_id).collect();
            (other, reports.into_values().map(ids).collect::<Vec<Vec<u64>>>())
        });
        let (other, reported) = asked.await;
        assert_eq!(reported.len(), 3);
        assert!(reported.contains(&vec![GroupId::CLUSTER.0, other.0]), "{reported:?}");
        let is_asked = |&id: &u64| id == GroupId::CLUSTER.0 || id == other.0;
        assert!(reported.iter().flatten().all(is_asked), "{reported:?}");
        scene.end().await;
    });
}
