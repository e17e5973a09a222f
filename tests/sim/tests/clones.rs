//! A clone rests on its source's replica beside it, through deletions, crashes, rot and new disks
//! (hazard **missing-base**).

use std::rc::Rc;

use ballast_block::{BlockRange, NodeId};
use ballast_env::knobs::Knob;
use ballast_env::planted::PlantedBug;
use ballast_node::limits::CLONE_TRIM_BLOCKS_MAX;
use ballast_sim::ballast::Sizes;
use ballast_sim::history::Taken;
use ballast_sim::host::nbd::{Command, NbdError};
use ballast_sim::machine::Crash;
use ballast_sim::scene::{Scene, ScriptHost, play};

use crate::away::{purge_logs, replace_disk, slow_down};
use crate::pools::writer;
use crate::snapshots::{finds, holds, must_trim, places_of, rot, sizes, write_blocks};

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);

/// A snapshot of `blocks` blocks, of which the source has overwritten some since.
async fn image(scene: &Scene, blocks: u64) -> Rc<Taken> {
    let writer = writer(scene, N2).await;
    write_blocks(&writer, 4..blocks).await;
    let taken = scene.snapshot().await;
    write_blocks(&writer, 8..16).await;
    taken
}

/// Makes a clone and selects it. Returns its host, which has written a little.
async fn used_clone(scene: &Scene, taken: &Rc<Taken>) -> ScriptHost {
    scene.clone_of(taken).await;
    let host = scene.host();
    host.attach(N2).await;
    write_blocks(&host, 12..20).await;
    host
}

async fn must_read(host: &ScriptHost, start: u64, count: u32) {
    let read = host.read(BlockRange::new(start, count)).within(60_000).await;
    assert!(read.flatten().is_some(), "read from block {start}");
}

/// Whether the current clone's replica runs on that node, and has its base or not.
fn has_base(scene: &Scene, id: NodeId) -> Option<bool> {
    Some(scene.ballast.member(id, scene.volume())?.group().replica().has_base())
}

async fn a_clone_is_trimmed(scene: Scene) {
    let host = used_clone(&scene, &image(&scene, 600).await).await;
    must_trim(&host, 16..300).await;
    must_read(&host, 0, 256).await;
    scene.check();
    scene.audit().await;
    scene.machine(N3).crash(Crash::PowerLoss);
    must_trim(&host, 500..550).await;
    purge_logs(&scene).await;
    scene.end().await;
}

#[test]
fn a_clones_trim_hides_its_base_on_every_replica() {
    holds(a_clone_is_trimmed);
}

#[test]
fn a_trim_that_shows_the_base_again_is_found() {
    finds(PlantedBug::TrimShowsBase, "the clone differs", a_clone_is_trimmed);
}

#[test]
fn a_wide_trim_of_a_clone_is_several_entries() {
    let volume_blocks = 3 * CLONE_TRIM_BLOCKS_MAX;
    play(0, Sizes { volume_blocks, ..sizes() }, None, async |scene: Scene| {
        let writer = writer(&scene, N2).await;
        write_blocks(&writer, volume_blocks - 4..volume_blocks).await;
        let host = used_clone(&scene, &scene.snapshot().await).await;
        scene.until("the leader follows its writer", || scene.leader() == Some(N2)).await;
        must_read(&host, 0, 4).await;
        let before = scene.last_index(N2);
        let length = (volume_blocks - 2) as u32 * 4096;
        host.ask(Command::Trim { offset: 4096, length }).await.expect("it is trimmed");
        assert_eq!(scene.last_index(N2) - before, 3);
        for (block, is_trimmed) in [(0, false), (1, true), (volume_blocks - 2, true)] {
            let read = host.ask(Command::Read { offset: block * 4096, length: 4096 }).await;
            assert_eq!(read.expect("it reads") == [0; 4096], is_trimmed, "block {block}");
        }
        scene.audit().await;
    });
}

async fn sources_go_first(scene: Scene) {
    let (source, taken) = (scene.source(), image(&scene, 64).await);
    let late = scene.host();
    late.attach_reader(N3).await;
    used_clone(&scene, &taken).await;
    let middle = scene.source();
    scene.delete_volume(&source).await;
    scene.read_snapshot(&taken, N3).await;
    let head = late.ask(Command::Read { offset: 0, length: 4096 }).await;
    assert_eq!(head, Err(NbdError::Lost), "a deleted volume is not read");
    assert!(late.open(N3, "vol-0@ro").await.is_err());
    let last = scene.in_time("a clone", scene.history().clone_volume(&middle, 1 << 20)).await;
    let last = last.expect("a clone is cloned");
    scene.delete_snapshot(&taken).await;
    scene.delete_volume(&middle).await;
    scene.use_volume(&last);
    scene.world.sleep_ms(5_000).await;
    scene.read_back(N1).await;
    scene.nodes().into_iter().for_each(|id| scene.machine(id).crash(Crash::PowerLoss));
    scene.heal();
    scene.read_back(N3).await;
    scene.audit().await;
    scene.delete_volume(&last).await;
    let is_empty = |id: &NodeId| {
        let node = scene.node(*id);
        node.pool().replicas().len() == 1 && node.admin().cluster_state().volumes().count() == 0
    };
    scene.until("only the cluster group is left", || scene.nodes().iter().all(is_empty)).await;
    scene.end().await;
}

#[test]
fn sources_are_deleted_before_their_clones_and_go_with_the_last() {
    holds(sources_go_first);
}

#[test]
fn a_base_that_is_deleted_under_its_clone_is_found() {
    finds(PlantedBug::BaseDeleted, "can't be read: blocks", sources_go_first);
}

/// Node 3 returns alone, and must have the base before it applies anything of its source's log.
async fn power_fails_after_the_birth(scene: Scene) {
    let (_writer, source) = (writer(&scene, N2).await, scene.member(N3).group().replica().clone());
    let (taken, cut) = (scene.snapshot().await, scene.last_index(N2));
    scene.clone_of(&taken).await;
    scene.until("node 3 has the clone", || has_base(&scene, N3) == Some(true)).await;
    let covered = source.checkpointed().map(|(id, _)| id.index);
    assert!(covered >= Some(cut), "the cut is entry {cut}, and a checkpoint has {covered:?}");
    scene.nodes().into_iter().for_each(|id| scene.machine(id).crash(Crash::PowerLoss));
    scene.start_node(N3);
    scene.until("its pool is open", || scene.ballast.running(N3).is_some()).await;
    let replicas = scene.node(N3).pool().replicas();
    let clone = replicas.iter().find(|it| it.descriptor().base.is_some());
    assert!(clone.expect("it was durable").has_base());
    scene.end().await;
}

#[test]
fn a_base_is_on_the_disk_before_its_clone() {
    holds(power_fails_after_the_birth);
}

#[test]
fn a_clone_that_is_made_before_the_checkpoint_is_found() {
    finds(PlantedBug::CloneBeforeCheckpoint, "and a checkpoint has", power_fails_after_the_birth);
}

#[test]
fn a_clone_is_made_while_any_one_node_is_down() {
    for down in [N1, N2, N3] {
        play(u64::from(down.0), sizes(), None, async |scene: Scene| {
            let (writer, up) = (scene.host(), NodeId(down.0 % 3 + 1));
            scene.history();
            scene.machine(down).crash(Crash::PowerLoss);
            writer.attach(up).await;
            write_blocks(&writer, 0..64).await;
            scene.clone_of(&scene.snapshot().await).await;
            let host = scene.host();
            host.attach(up).await;
            write_blocks(&host, 12..20).await;
            scene.start_node(down);
            scene.audit().await;
            scene.machine(up).crash(Crash::PowerLoss);
            scene.read_back(down).await;
            scene.end().await;
        });
    }
}

#[test]
fn rot_in_a_base_is_repaired_when_a_clone_reads_it() {
    holds(async |scene: Scene| {
        let taken = image(&scene, 64).await;
        scene.level().await;
        let places = places_of(&scene, 2);
        used_clone(&scene, &taken).await;
        rot(&scene, &places, &[N3]).await;
        let host = scene.host();
        host.attach(N3).await;
        scene.until("the leader follows its writer", || scene.leader() == Some(N3)).await;
        must_read(&host, 0, 64).await;
        assert_eq!(scene.node(N3).pool().stats().repaired_blocks, 1);
        scene.end().await;
    });
}

/// Replaces a disk behind links over which an image of 4 MiB takes most of a minute.
async fn replace_slowly(scene: &Scene, id: NodeId) {
    purge_logs(scene).await;
    scene.world.set_knobs([(Knob::ResyncPageBytes, 16 << 10)].into());
    replace_disk(scene, id).await;
    slow_down(scene, id, 100);
    scene.start_node(id);
    let pulls = || scene.is_ready(id) && scene.node(id).admin().resyncs().received > 0;
    scene.until("it pulls", pulls).await;
    scene.world.sleep_ms(4_000).await;
}

/// A host asks the new replica to lead, and reads, while the source's replica still fills.
async fn a_pool_is_replaced(scene: Scene) {
    let taken = image(&scene, 1024).await;
    used_clone(&scene, &taken).await;
    used_clone(&scene, &taken).await;
    replace_slowly(&scene, N3).await;
    let host = scene.host();
    host.attach(N3).await;
    for _ in 0..4 {
        scene.world.sleep_ms(500).await;
        must_read(&host, 1000, 4).await;
        scene.check();
    }
    scene.heal();
    scene.audit().await;
    let received = scene.node(N3).pool().space().live;
    assert!(received < 6 << 20, "the image came more than once: {received} bytes");
    scene.end().await;
}

#[test]
fn clones_on_a_new_disk_wait_for_their_base_and_share_it() {
    holds(a_pool_is_replaced);
}

#[test]
fn a_missing_base_that_is_taken_for_an_empty_one_is_found() {
    finds(PlantedBug::MissingBaseIsEmpty, "was seen although", a_pool_is_replaced);
}

/// A clone that is made while a new disk fills has a voter without its base. That one acknowledges
/// a write which the only other running replica lacks. So it must lead, bring that one up, and hand
/// over. Then the same happens with another disk.
#[test]
fn a_leader_without_its_base_soon_hands_over() {
    holds(async |scene: Scene| {
        let taken = image(&scene, 1024).await;
        for (new, behind) in [(N3, N1), (N1, N3)] {
            replace_slowly(&scene, new).await;
            let host = used_clone(&scene, &taken).await;
            scene.until("it has the clone", || has_base(&scene, new).is_some()).await;
            scene.until("it votes", || scene.voters().contains(&scene.replica(new))).await;
            scene.machine(behind).crash(Crash::PowerLoss);
            write_blocks(&host, 30..32).await;
            scene.machine(N2).crash(Crash::PowerLoss);
            scene.start_node(behind);
            let began = scene.world.now_ms();
            scene.until_within(15_000, "it hands over", || scene.leader() == Some(behind)).await;
            println!("handed over after {} ms", scene.world.now_ms() - began);
            assert_eq!(has_base(&scene, new), Some(false));
            host.attach(behind).await;
            must_read(&host, 0, 64).await;
            scene.heal();
            scene.audit().await;
            // `ballastctl pool replace` would refuse the next disk until then.
            scene.use_volume(&taken.source);
            scene.until("it votes", || scene.voters().contains(&scene.replica(new))).await;
        }
        scene.end().await;
    });
}
