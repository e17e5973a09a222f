//! A replica is away while snapshots are made and deleted and their blocks are overwritten. However
//! it returns, it must have every snapshot as the others do (hazard **resync-without-history**).

use std::rc::Rc;

use ballast_block::{BlockRange, NodeId, ShardId};
use ballast_env::knobs::Knob;
use ballast_env::planted::PlantedBug;
use ballast_sim::ballast::{Act, Sizes};
use ballast_sim::env::disk::DiskFaults;
use ballast_sim::env::network::Link;
use ballast_sim::history::Taken;
use ballast_sim::machine::Crash;
use ballast_sim::scene::{Scene, ScriptHost, play};

use crate::pools::{small_pools, writer};
use crate::snapshots::{finds, holds, must_trim, write_blocks};

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);

/// Makes the logs too short for a replica that is behind.
pub async fn purge_logs(scene: &Scene) {
    for id in scene.nodes().into_iter().filter(|id| scene.machine(*id).is_running()) {
        scene.ballast.act(&scene.world, id, Act::PurgeLogs).await;
    }
    scene.world.sleep_ms(500).await;
}

/// Limits the links from the other nodes to `to`.
pub fn slow_down(scene: &Scene, to: NodeId, bytes_per_ms: u64) {
    for other in scene.nodes().into_iter().filter(|other| *other != to) {
        let slow = Link { bytes_per_ms, delay_min_ms: 10, delay_max_ms: 10, ..Link::default() };
        scene.world.net().set_link(&scene.world, other, to, slow);
    }
}

/// Gives a node an empty disk, and leaves it down.
pub async fn replace_disk(scene: &Scene, id: NodeId) {
    let pool = scene.node(id).pool().id();
    scene.machine(id).crash(Crash::PowerLoss);
    scene.replace_pool(id, ShardId(0), pool).await;
}

/// Two snapshots that all replicas have. Returns the older one.
async fn before(scene: &Scene) -> (ScriptHost, Rc<Taken>) {
    let writer = writer(scene, N2).await;
    write_blocks(&writer, 0..600).await;
    let first = scene.snapshot().await;
    write_blocks(&writer, 200..300).await;
    scene.snapshot().await;
    write_blocks(&writer, 280..320).await;
    scene.level().await;
    (writer, first)
}

/// What node 3 misses. Returns a snapshot that alone holds blocks 900 to 1000.
async fn meanwhile(scene: &Scene, writer: &ScriptHost, first: &Taken) -> Rc<Taken> {
    write_blocks(writer, 100..500).await;
    let brief = scene.snapshot().await;
    must_trim(writer, 240..400).await;
    write_blocks(writer, 450..800).await;
    scene.snapshot().await;
    let twin = scene.snapshot().await;
    scene.delete_snapshot(first).await;
    write_blocks(writer, 700..1000).await;
    let last = scene.snapshot().await;
    scene.delete_snapshot(&brief).await;
    scene.delete_snapshot(&twin).await;
    write_blocks(writer, 900..1024).await;
    must_trim(writer, 0..50).await;
    last
}

/// Node 3 is down, and needs a resync when it is started.
async fn far_behind(scene: &Scene) -> (ScriptHost, Rc<Taken>) {
    let (writer, first) = before(scene).await;
    scene.machine(N3).crash(Crash::PowerLoss);
    let last = meanwhile(scene, &writer, &first).await;
    purge_logs(scene).await;
    (writer, last)
}

/// Starts node 3 behind slow links, and waits for the first page of its resync.
pub async fn begins_to_pull(scene: &Scene) {
    scene.world.set_knobs([(Knob::ResyncPageBytes, 64 << 10)].into());
    slow_down(scene, N3, 1_000);
    scene.start_node(N3);
    let pulls = || scene.is_ready(N3) && scene.node(N3).admin().resyncs().received > 0;
    scene.until("it pulls", pulls).await;
}

/// Node 3 alone must show every snapshot.
async fn is_back(scene: Scene) {
    scene.heal();
    scene.level().await;
    for taken in scene.history().snapshots() {
        scene.read_replica(&taken, N3).await;
    }
    scene.end().await;
}

#[test]
fn a_replica_returns_through_snapshots_by_the_log() {
    holds(async |scene: Scene| {
        let (writer, first) = before(&scene).await;
        scene.machine(N3).crash(Crash::PowerLoss);
        meanwhile(&scene, &writer, &first).await;
        scene.start_node(N3);
        scene.level().await;
        assert_eq!(scene.node(N3).admin().resyncs().received, 0);
        is_back(scene).await;
    });
}

async fn returns_aside(scene: Scene) {
    far_behind(&scene).await;
    scene.start_node(N3);
    scene.level().await;
    scene.until_installed(N3).await;
    is_back(scene).await;
}

#[test]
fn a_replica_returns_through_snapshots_by_a_resync() {
    holds(returns_aside);
}

#[test]
fn a_page_is_pulled_while_the_one_before_is_written() {
    holds(async |scene: Scene| {
        far_behind(&scene).await;
        begins_to_pull(&scene).await;
        // A page takes about as long on the link as on the disk.
        let slow = DiskFaults { latency_min_ms: 85, latency_max_ms: 85, ..Default::default() };
        scene.world.disk(N3).set_faults(slow);
        let received = || scene.node(N3).admin().resyncs().received;
        let (before, began) = (received(), scene.world.now_ms());
        scene.until("it has 20 more pages", || received() >= before + 20 * (64 << 10)).await;
        let page_ms = (scene.world.now_ms() - began) / 20;
        assert!(page_ms < 130, "{page_ms} ms for a page");
        is_back(scene).await;
    });
}

#[test]
fn a_resync_of_only_the_newest_versions_is_found() {
    finds(PlantedBug::OnlyNewestVersions, "None was seen although", returns_aside);
}

#[test]
fn a_resync_that_learns_of_snapshots_after_their_versions_is_found() {
    finds(PlantedBug::SnapshotsAfterVersions, "None was seen although", returns_aside);
}

#[test]
fn a_new_disk_gets_every_snapshot() {
    holds(async |scene: Scene| {
        let (writer, first) = before(&scene).await;
        replace_disk(&scene, N3).await;
        meanwhile(&scene, &writer, &first).await;
        purge_logs(&scene).await;
        scene.start_node(N3);
        scene.level().await;
        scene.until_installed(N3).await;
        is_back(scene).await;
    });
}

/// The log that follows the resync has a cut, and then overwrites of what is still on its way.
async fn is_cut_during_the_transfer(scene: Scene) {
    let (writer, _) = far_behind(&scene).await;
    begins_to_pull(&scene).await;
    scene.snapshot().await;
    write_blocks(&writer, 1000..1024).await;
    assert_eq!(scene.node(N3).admin().resyncs().installed, 0);
    is_back(scene).await;
}

#[test]
fn a_snapshot_made_during_a_resync_has_what_it_must() {
    holds(is_cut_during_the_transfer);
}

#[test]
fn a_resync_with_versions_beyond_its_pin_is_found() {
    finds(PlantedBug::VersionsBeyondPin, "None was seen although", is_cut_during_the_transfer);
}

/// Until the log brings the deletion, the replica may serve a reader that has not heard of it.
async fn is_deleted_during_the_transfer(scene: Scene) {
    let (_writer, last) = far_behind(&scene).await;
    begins_to_pull(&scene).await;
    scene.delete_snapshot(&last).await;
    let has_it = |id| scene.member(id).group().replica().has_snapshot(last.id);
    scene.until("the leader deletes it", || !has_it(N2)).await;
    let pruned = scene.ask(N2, |node| async move { node.pool().quiesce_maps().await });
    pruned.await.expect("its disk is whole");
    scene.until("node 3 has it", || has_it(N3)).await;
    scene.set_isolated(N3, true);
    scene.read_replica(&last, N3).await;
    is_back(scene).await;
}

#[test]
fn a_snapshot_deleted_during_a_resync_arrives_whole() {
    holds(is_deleted_during_the_transfer);
}

#[test]
fn a_pin_that_does_not_hold_its_snapshots_is_found() {
    finds(
        PlantedBug::PinWithoutSnapshots,
        "None was seen although",
        is_deleted_during_the_transfer,
    );
}

/// Each new offer has other snapshots than the one before.
#[test]
fn a_broken_resync_goes_on_with_other_snapshots() {
    holds(async |scene: Scene| {
        let (writer, mut last) = far_behind(&scene).await;
        begins_to_pull(&scene).await;
        for round in 1..3 {
            let reached = || scene.node(N3).admin().resyncs().received > round << 20;
            scene.until("a part is there", reached).await;
            assert_eq!(scene.node(N3).admin().resyncs().installed, 0);
            scene.set_isolated(N3, true);
            for other in [N1, N2] {
                scene.world.net().reset_between(&scene.world, other, N3);
            }
            write_blocks(&writer, 40..120).await;
            scene.delete_snapshot(&last).await;
            last = scene.snapshot().await;
            write_blocks(&writer, 100..140).await;
            purge_logs(&scene).await;
            scene.set_isolated(N3, false);
        }
        is_back(scene).await;
    });
}

#[test]
fn a_replica_that_crashes_in_transfer_and_install_has_every_snapshot() {
    holds(async |scene: Scene| {
        far_behind(&scene).await;
        begins_to_pull(&scene).await;
        scene.machine(N3).crash(Crash::PowerLoss);
        scene.world.set_knobs([(Knob::InstallPauseMs, 100)].into());
        scene.heal();
        let replica = || scene.ballast.member(N3, 0).map(|it| it.group().replica().clone());
        scene.until("it installs", || replica().is_some_and(|it| it.is_draining())).await;
        scene.world.sleep_ms(scene.world.rng("crash", 0).below(300)).await;
        scene.ballast.act(&scene.world, N3, Act::CleanInInstall).await;
        scene.machine(N3).crash(Crash::PowerLoss);
        is_back(scene).await;
    });
}

/// The pool has no space for the resync beside the old data.
async fn returns_in_place(scene: Scene, crashes: bool) {
    let writer = writer(&scene, N2).await;
    let tenth = scene.node(N2).pool().space().capacity / 4096 / 10;
    write_blocks(&writer, 0..tenth).await;
    scene.snapshot().await;
    write_blocks(&writer, tenth..6 * tenth).await;
    scene.level().await;
    scene.machine(N3).crash(Crash::PowerLoss);
    write_blocks(&writer, 0..6 * tenth).await;
    scene.world.sleep_ms(5_000).await;
    scene.snapshot().await;
    write_blocks(&writer, 2 * tenth..3 * tenth).await;
    must_trim(&writer, 4 * tenth..5 * tenth).await;
    purge_logs(&scene).await;
    begins_to_pull(&scene).await;
    scene.until("it is in place", || scene.member(N3).group().replica().is_partly_resynced()).await;
    writer.must_write(BlockRange::new(5 * tenth, 8)).await;
    if crashes {
        scene.world.sleep_ms(scene.world.rng("crash", 0).below(3_000)).await;
        scene.machine(N3).crash(Crash::PowerLoss);
    }
    is_back(scene).await;
}

#[test]
fn a_replica_returns_through_snapshots_by_a_resync_in_place() {
    for (seed, crashes) in [(0, false), (1, true), (2, true)] {
        let sizes = Sizes { volume_blocks: 4096, ..small_pools() };
        play(seed, sizes.with_snapshots(true), None, |scene| returns_in_place(scene, crashes));
    }
}
