//! Damage to the maps of every node at once, and of only copies (guarantee **recoverable**).

use std::path::Path;

use ballast_api::v1 as api;
use ballast_block::{BlockRange, ClusterId, GroupId, NodeId, ReplicaId, ShardId, VolumeId};
use ballast_env::Env;
use ballast_env::planted::PlantedBug;
use ballast_raft_store::format::PoolGeometry;
use ballast_raft_store::pool::{FormatOptions, Pool, PoolExpectation, ReplicaDescriptor};
use ballast_sim::admin::ByName;
use ballast_sim::ballast::{Exports, POOL, PageKind, Sizes, agree, pages_of, shows_no_less};
use ballast_sim::machine::{Crash, MachineOptions};
use ballast_sim::oracle::Outcome;
use ballast_sim::scene::{Scene, ScriptHost, fails, play};
use ballast_sim::world::run;
use ballast_volume::offline::replay_log;

use crate::away::purge_logs;
use crate::doubts::accept_loss;
use crate::snapshots::{sizes, write_blocks};

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);

pub fn only_copy() -> Sizes {
    Sizes { nodes: 1, replicas: 1, ..sizes() }
}

fn page(number: u64) -> BlockRange {
    BlockRange::new(number * 256, 256)
}

/// Writes the blocks of four pages of the map.
pub async fn written(scene: &Scene) -> ScriptHost {
    let writer = scene.host();
    writer.attach(N1).await;
    write_blocks(&writer, 0..1024).await;
    scene.level().await;
    writer
}

/// Merges a node's maps, and writes them.
pub async fn save(scene: &Scene, id: NodeId) {
    let saved = scene.ask(id, |node| async move {
        node.pool().quiesce_maps().await.expect("its pages are whole");
        node.pool().checkpoint().await.expect("a checkpoint is made");
    });
    saved.await;
}

/// Kills a node, and flips a bit in each of its pages of that kind whose number is `wanted`.
pub fn damage(scene: &Scene, id: NodeId, kind: PageKind, wanted: impl Fn(u32) -> bool) {
    scene.machine(id).crash(Crash::Kill);
    let (disk, pool) = (scene.world.disk(id), Path::new(POOL));
    let mut pages = pages_of(&disk, pool);
    pages.retain(|page| page.kind == kind && wanted(page.number));
    assert!(!pages.is_empty(), "{id} has no such page");
    pages.into_iter().for_each(|page| page.damage(&disk, pool));
}

/// Has a node's replica read each page by itself, so that it meets all damage.
pub async fn meet_damage(scene: &Scene, id: NodeId) {
    scene.until("it runs", || scene.ballast.member(id, 0).is_some()).await;
    let replica = scene.member(id).group().replica().clone();
    let read = scene.ask(id, |_| async move {
        for number in 0..4 {
            let _met = replica.allocation(page(number)).await;
        }
    });
    read.await;
}

fn lost(scene: &Scene, id: NodeId) -> u64 {
    scene.member(id).group().replica().lost().map_or(0, |lost| lost.count())
}

async fn export(scene: &Scene, id: NodeId) -> Exports {
    scene.ballast.export(&scene.world, &scene.world.disk(id).image(), POOL.into(), &[]).await
}

#[test]
fn two_nodes_that_have_lost_different_pages_repair_each_other() {
    play(0, sizes(), None, async |scene: Scene| {
        written(&scene).await;
        purge_logs(&scene).await;
        scene.machine(N3).crash(Crash::PowerLoss);
        for (id, numbers) in [(N1, &[0, 3][..]), (N2, &[1])] {
            save(&scene, id).await;
            damage(&scene, id, PageKind::Head, |number| numbers.contains(&number));
        }
        // Each finds its damage while the other is away.
        for (id, blocks) in [(N1, 512), (N2, 256)] {
            scene.start_node(id);
            meet_damage(&scene, id).await;
            assert_eq!(lost(&scene, id), blocks);
            scene.ask(id, |node| async move { node.pool().checkpoint().await.unwrap() }).await;
            scene.machine(id).crash(Crash::Kill);
        }
        for id in [N1, N2] {
            scene.start_node(id);
            scene.until("it runs", || scene.ballast.member(id, 0).is_some()).await;
        }
        scene.until("both are whole", || lost(&scene, N1) + lost(&scene, N2) == 0).await;
        scene.read_back(N2).await;
        scene.end().await;
    });
}

/// Node 1 must step over the page that node 2 has lost, and node 2 get that from node 3.
#[test]
fn a_cluster_with_damage_on_every_node_becomes_whole_and_leaks_nothing() {
    play(0, sizes(), None, async |scene: Scene| {
        let writer = written(&scene).await;
        for id in [N1, N2, N3] {
            save(&scene, id).await;
        }
        for number in 0..4 {
            writer.must_write(BlockRange::new(number * 256, 3)).await;
        }
        scene.level().await;
        save(&scene, N2).await;
        save(&scene, N3).await;
        purge_logs(&scene).await;
        damage(&scene, N1, PageKind::Changes, |_| true);
        damage(&scene, N2, PageKind::Head, |number| number == 1);
        damage(&scene, N3, PageKind::Head, |number| number == 2);
        scene.heal();
        for id in [N1, N2, N3] {
            meet_damage(&scene, id).await;
            assert!(scene.node(id).pool().stats().damaged_pages > 0, "{id}");
        }
        scene.until("all are whole", || [N1, N2, N3].iter().all(|id| lost(&scene, *id) == 0)).await;
        assert_eq!(scene.ballast.audit(&scene.world, None, 60_000).await, Ok(()));
        scene.end().await;
    });
}

#[test]
fn a_host_writes_over_what_an_only_copy_has_lost() {
    play(0, only_copy(), None, async |scene: Scene| {
        written(&scene).await;
        purge_logs(&scene).await;
        save(&scene, N1).await;
        damage(&scene, N1, PageKind::Head, |number| number == 0 || number == 3);
        scene.start_node(N1);
        meet_damage(&scene, N1).await;
        let host = scene.host();
        host.attach(N1).await;
        assert!(host.read(page(1)).within(1_000).await.flatten().is_some(), "it lies between");
        write_blocks(&host, 0..256).await;
        assert!(host.read(page(0)).within(1_000).await.flatten().is_some(), "it is rewritten");
        assert_eq!(host.trim(page(3)).within(1_000).await, Some(Outcome::Done));
        scene.until("the loss is over", || lost(&scene, N1) == 0).await;
        assert_eq!(scene.ballast.audit(&scene.world, None, 60_000).await, Ok(()));
        scene.end().await;
    });
}

#[test]
fn a_flatten_does_not_wait_for_a_page_that_the_only_copy_of_its_base_has_lost() {
    play(0, only_copy(), None, async |scene: Scene| {
        written(&scene).await;
        let clone = scene.clone_of(&scene.snapshot().await).await.id;
        save(&scene, N1).await;
        purge_logs(&scene).await;
        damage(&scene, N1, PageKind::Head, |number| number == 1);
        scene.start_node(N1);
        meet_damage(&scene, N1).await;
        scene.until("it serves", || scene.is_ready(N1) && scene.leader().is_some()).await;
        scene.flatten().await;
        let progress = || scene.member(N1).progress();
        scene.until("it is named", || progress().is_some_and(|it| it.damaged == Some(256))).await;
        let skipping =
            scene.ask(N1, |node| async move { node.control().flatten(clone, true).await });
        skipping.await.unwrap();
        let record = || scene.ballast.known_to(N1, clone);
        scene.until("it ends", || record().is_some_and(|it| it.rewrites.flattened.is_some())).await;
    });
}

#[test]
fn no_flatten_cuts_off_the_base_under_blocks_that_an_only_copy_has_lost() {
    play(0, only_copy(), None, async |scene: Scene| {
        written(&scene).await;
        let clone = scene.clone_of(&scene.snapshot().await).await.id;
        save(&scene, N1).await;
        let host = scene.host();
        host.attach(N1).await;
        write_blocks(&host, 0..8).await;
        purge_logs(&scene).await;
        damage(&scene, N1, PageKind::Changes, |_| true);
        scene.start_node(N1);
        meet_damage(&scene, N1).await;
        scene.until("it serves", || scene.is_ready(N1) && scene.leader().is_some()).await;
        let skipping =
            scene.ask(N1, |node| async move { node.control().flatten(clone, true).await });
        skipping.await.unwrap();
        let waits = || scene.member(N1).progress().is_some_and(|it| it.damaged.is_some());
        scene.until("it waits", waits).await;
        assert_eq!(scene.member(N1).state().rewrites().flattened(), None);
    });
}

async fn snapshots_are_verified_without_a_page_of_history(scene: Scene) {
    let writer = written(&scene).await;
    let older = scene.snapshot().await.name.clone();
    write_blocks(&writer, 0..64).await;
    let newer = scene.snapshot().await.name.clone();
    scene.level().await;
    for id in scene.nodes() {
        save(&scene, id).await;
    }
    purge_logs(&scene).await;
    scene.nodes().into_iter().for_each(|id| damage(&scene, id, PageKind::History, |_| true));
    scene.heal();
    let all_serve = || scene.nodes().into_iter().all(|id| scene.is_ready(id));
    scene.until("they serve", || all_serve() && scene.leader().is_some()).await;
    let verify = async |name: &String| {
        let name = name.clone();
        scene.ask(N1, |node| async move { node.control().verify_snapshot(&name, 0).await }).await
    };
    // The first run meets the page, and abandons it.
    for _ in 0..2 {
        let refusal = verify(&older).await.unwrap_err().to_string();
        assert!(refusal.contains("lost"), "{refusal}");
    }
    verify(&newer).await.unwrap();
}

#[test]
fn a_snapshot_that_has_lost_a_page_of_history_is_never_verified() {
    for sizes in [only_copy(), sizes()] {
        play(0, sizes, None, snapshots_are_verified_without_a_page_of_history);
    }
}

/// Has every node lose the second page of its maps.
async fn lose_one_page_everywhere(scene: &Scene) {
    scene.level().await;
    lose_second_page(scene, &[N1, N2, N3]).await;
}

pub async fn lose_second_page(scene: &Scene, nodes: &[NodeId]) {
    for &id in nodes {
        save(scene, id).await;
    }
    purge_logs(scene).await;
    for &id in nodes {
        damage(scene, id, PageKind::Head, |number| number == 1);
    }
    scene.heal();
    for &id in nodes {
        meet_damage(scene, id).await;
    }
    scene.until("it serves", || scene.is_ready(N1) && scene.leader().is_some()).await;
}

async fn until_damage_is_named(scene: &Scene, block: u64) {
    let names_it = |id| scene.member(id).progress().is_some_and(|it| it.damaged == Some(block));
    scene.until("the block is named", || scene.leader().is_some_and(names_it)).await;
}

/// For each block of the first four pages, whether the leader has data for it.
async fn allocation(scene: &Scene) -> Vec<bool> {
    let leader = scene.leader().expect("it has a leader");
    let replica = scene.member(leader).group().replica().clone();
    let runs = |_| async move { replica.allocation(BlockRange::new(0, 1024)).await };
    let runs = scene.ask(leader, runs).await.expect("nothing is lost any more");
    runs.into_iter().flat_map(|(is_data, count)| vec![is_data; count as usize]).collect()
}

#[test]
fn a_page_that_every_replica_has_lost_fails_reads_and_is_skipped_by_a_rollback() {
    play(0, sizes(), None, async |scene: Scene| {
        let writer = written(&scene).await;
        let taken = scene.snapshot().await;
        write_blocks(&writer, 0..8).await;
        lose_one_page_everywhere(&scene).await;
        let host = scene.host();
        host.attach(N1).await;
        assert_eq!(host.read(page(1)).within(5_000).await, Some(None), "it must fail, not wait");
        assert!(host.read(page(2)).within(5_000).await.flatten().is_some());
        let id = taken.source.id;
        let roll_back = async |skip_damaged| {
            let (snapshot, force) = (taken.name.clone(), true);
            let ask =
                api::RollbackVolumeRequest { snapshot, force, skip_damaged, ..Default::default() };
            let asked =
                scene.ask(N1, move |node| async move { node.control().roll_back(id, ask).await });
            asked.await.unwrap();
        };
        roll_back(false).await;
        until_damage_is_named(&scene, 256).await;
        roll_back(true).await;
        let has_ended =
            || scene.ballast.known_to(N1, id).is_some_and(|it| it.rewrites.open().is_none());
        scene.until("it ends", has_ended).await;
        assert!(allocation(&scene).await.into_iter().eq((0..1024).map(|block| block / 256 != 1)));
    });
}

#[test]
fn a_flatten_skips_a_page_that_every_replica_of_its_base_has_lost() {
    play(0, sizes(), None, async |scene: Scene| {
        written(&scene).await;
        let clone = scene.clone_of(&scene.snapshot().await).await.id;
        lose_one_page_everywhere(&scene).await;
        scene.flatten().await;
        until_damage_is_named(&scene, 256).await;
        let skipping =
            scene.ask(N1, |node| async move { node.control().flatten(clone, true).await });
        skipping.await.unwrap();
        let record = || scene.ballast.known_to(N1, clone);
        scene.until("it ends", || record().is_some_and(|it| it.rewrites.flattened.is_some())).await;
        assert!(allocation(&scene).await.into_iter().eq((0..1024).map(|block| block / 256 != 1)));
    });
}

#[test]
fn no_read_fails_while_one_node_lacks_a_page_of_the_base_and_the_others_that_of_the_clone() {
    play(0, sizes(), None, async |scene: Scene| {
        written(&scene).await;
        scene.clone_of(&scene.snapshot().await).await;
        let heads = async |id| {
            scene.level().await;
            save(&scene, id).await;
            let mut pages = pages_of(&scene.world.disk(id), Path::new(POOL));
            pages.retain(|page| page.kind == PageKind::Head && page.number == 1);
            pages
        };
        let of_base = [heads(N1).await, heads(N2).await, heads(N3).await];
        let host = scene.host();
        host.attach(N1).await;
        write_blocks(&host, 256..260).await;
        let mut damaged = Vec::new();
        for (id, of_base) in [N1, N2, N3].into_iter().zip(of_base) {
            let mut pages = heads(id).await;
            pages.retain(|page| of_base.iter().any(|it| it.offset == page.offset) == (id == N1));
            assert!(!pages.is_empty(), "{id} has no such page");
            damaged.push((id, pages));
        }
        purge_logs(&scene).await;
        for (id, pages) in damaged {
            scene.machine(id).crash(Crash::Kill);
            pages.into_iter().for_each(|page| page.damage(&scene.world.disk(id), Path::new(POOL)));
        }
        scene.heal();
        let reader = scene.host();
        reader.attach_reader(N1).await;
        let read = reader.read(BlockRange::new(300, 1)).within(30_000).await;
        assert!(read.flatten().is_some(), "each page has a copy");
    });
}

#[test]
fn a_replacement_that_cannot_be_filled_keeps_no_reader_waiting() {
    play(0, sizes(), None, async |scene: Scene| {
        written(&scene).await;
        lose_one_page_everywhere(&scene).await;
        let pool = scene.node(N3).pool().id();
        scene.machine(N3).crash(Crash::PowerLoss);
        // No replica is in sync, so it takes force.
        scene.abandon_pool(N3, ShardId(0), pool, true).await;
        scene.start_node(N3);
        scene.until("it has a member", || scene.ballast.member(N3, 0).is_some()).await;
        let host = scene.host();
        host.attach(N1).await;
        assert_eq!(host.read(page(1)).within(10_000).await, Some(None), "it must fail, not wait");
    });
}

/// Damages a page of an only copy that has snapshots, and exports it before and after its node ran.
async fn an_only_copy_is_exported(scene: Scene, kind: PageKind) {
    let writer = written(&scene).await;
    for _ in 0..3 {
        scene.snapshot().await;
        write_blocks(&writer, 0..64).await;
        save(&scene, N1).await;
    }
    write_blocks(&writer, 8..16).await;
    purge_logs(&scene).await;
    let whole = export(&scene, N1).await;
    damage(&scene, N1, kind, |_| true);
    let before = export(&scene, N1).await;
    scene.start_node(N1);
    meet_damage(&scene, N1).await;
    scene.world.sleep_ms(12_000).await;
    purge_logs(&scene).await;
    let after = export(&scene, N1).await;
    assert_eq!(agree(&whole, &before).and(agree(&whole, &after)), Ok(()));
    assert!(shows_no_less(&whole, &before).is_err(), "nothing was damaged");
    assert_eq!(shows_no_less(&before, &after), Ok(()));
}

#[test]
fn running_the_node_of_an_only_copy_makes_no_less_of_it_recoverable() {
    for kind in [PageKind::Changes, PageKind::History] {
        play(0, only_copy(), None, |scene| an_only_copy_is_exported(scene, kind));
    }
}

#[test]
fn an_export_that_takes_an_older_version_for_a_lost_one_is_found() {
    let script = |scene| an_only_copy_is_exported(scene, PageKind::Changes);
    fails(only_copy(), PlantedBug::OlderVersionForLost, "is certain of a wrong block", script);
}

/// Restarts a node whose map has pages of every kind. Those of `kind` give I/O errors.
async fn restart_with_failing(scene: &Scene, id: NodeId, kind: PageKind) {
    let writer = written(scene).await;
    save(scene, id).await;
    writer.must_write(BlockRange::new(256, 3)).await;
    scene.level().await;
    purge_logs(scene).await;
    scene.machine(id).crash(Crash::Kill);
    let (disk, pool) = (scene.world.disk(id), Path::new(POOL));
    let failing = pages_of(&disk, pool).into_iter().filter(|page| page.kind == kind);
    failing.for_each(|page| disk.fail_reads_of(pool, page.offset));
    scene.start_node(id);
    scene.until("the node serves", || scene.is_ready(id)).await;
}

async fn waits_for_its_map(scene: &Scene) -> bool {
    let reports = scene.reports(N1).await;
    scene.ballast.member(N1, 0).is_none() && reports.values().any(|it| it.unloaded.len() == 1)
}

#[test]
fn a_page_that_fails_for_a_while_costs_an_only_copy_nothing() {
    for kind in [PageKind::Head, PageKind::Leaf, PageKind::Changes] {
        play(0, only_copy(), None, async |scene: Scene| {
            restart_with_failing(&scene, N1, kind).await;
            scene.world.sleep_ms(90_000).await;
            if kind == PageKind::Head {
                meet_damage(&scene, N1).await;
                assert_eq!(lost(&scene, N1), 1024);
            } else {
                assert!(waits_for_its_map(&scene).await, "{kind:?}");
            }
            // As a full pool would.
            let collected = scene.ask(N1, async |node| {
                node.pool().reclaim().await.expect("its maps merge");
                node.pool().checkpoint().await.expect("a checkpoint is made");
            });
            collected.await;
            scene.machine(N1).crash(Crash::PowerLoss);
            scene.start_node(N1);
            scene.world.sleep_ms(5_000).await;
            scene.world.disk(N1).end_failed_reads(Path::new(POOL));
            let is_whole = || scene.ballast.member(N1, 0).is_some() && lost(&scene, N1) == 0;
            scene.until("it is whole", is_whole).await;
            scene.read_back(N1).await;
            scene.end().await;
        });
    }
}

#[test]
fn a_dead_page_of_the_directory_is_left_to_a_whole_peer() {
    play(0, sizes(), None, async |scene: Scene| {
        restart_with_failing(&scene, N3, PageKind::Leaf).await;
        let is_whole = || scene.ballast.member(N3, 0).is_some() && lost(&scene, N3) == 0;
        scene.until("it is whole", is_whole).await;
        assert!(scene.node(N3).pool().stats().damaged_pages > 0);
        scene.end().await;
    });
}

#[test]
fn an_only_copy_goes_on_without_a_dead_page_of_the_directory_once_that_is_accepted() {
    play(0, only_copy(), None, async |scene: Scene| {
        restart_with_failing(&scene, N1, PageKind::Leaf).await;
        assert!(waits_for_its_map(&scene).await);
        assert_eq!(accept_loss(&scene, N1, N1).await.len(), 1);
        scene.machine(N1).crash(Crash::PowerLoss);
        scene.start_node(N1);
        scene.until("it runs", || scene.ballast.member(N1, 0).is_some()).await;
        assert!(lost(&scene, N1) >= 1024);
    });
}

/// The collector runs while a write waits in the leader's log for a majority.
async fn blocks_are_collected_beside_a_write(scene: Scene) {
    let writer = written(&scene).await;
    scene.until("the leader follows its writer", || scene.leader() == Some(N1)).await;
    for id in [N2, N3] {
        scene.world.disk(id).stall_until(scene.world.now_ms() + 300);
    }
    let write = writer.write(BlockRange::new(0, 4));
    scene.world.sleep_ms(50).await;
    let freed = scene.ask(N1, |node| async move { node.pool().reclaim().await.unwrap() }).await;
    assert!(!write.is_answered() && freed == 0, "{freed} blocks in use were freed");
    assert_eq!(write.within(10_000).await, Some(Outcome::Done));
    scene.end().await;
}

#[test]
fn the_collector_spares_what_only_the_log_holds() {
    play(0, sizes(), None, blocks_are_collected_beside_a_write);
    let bug = PlantedBug::CollectorSkipsLog;
    fails(sizes(), bug, "blocks in use were freed", blocks_are_collected_beside_a_write);
}

/// As after damage to the header of its first entry, or a kill just after a pool was replaced.
#[test]
fn the_export_of_a_replica_without_entries_is_missing_and_not_zeroes() {
    run(1, |world| async move {
        world.add_machine(N1, MachineOptions::default());
        let machine = world.machine(N1).unwrap();
        machine.start(|env| async move {
            let (env, path) = (Env::boxed(env), Path::new(POOL));
            let (cluster, create) = (ClusterId::default(), Some(PoolGeometry::BYTES_MIN));
            let options = FormatOptions { cluster, node: N1, create, overwrite_foreign: false };
            Pool::format(&env, path, options).await.unwrap();
            let expected = PoolExpectation { cluster, node: N1, pool: None };
            let (pool, _) = Pool::open(env, path, expected).await.unwrap();
            let descriptor = ReplicaDescriptor {
                replica: ReplicaId(7),
                group_id: GroupId(7),
                volume: VolumeId::default(),
                // A `FoundingV1`: the name "db", and a size of 1 MiB.
                bytes: b"\x0a\x02db\x10\x80\x80\x40"[..].into(),
                base: None,
            };
            let replica = pool.create_replica(descriptor).await.unwrap();
            let volume = replay_log(&replica).await.unwrap();
            let parts = volume
                .salvage(
                    &replica,
                    &ballast_volume::offline::ciphers_of(&replica, Default::default()),
                    None,
                    page(0),
                )
                .await;
            assert_eq!((parts.len(), parts[0].count), (1, 256));
            assert!(parts[0].content.is_none() && parts[0].problem.is_some());
        });
        while !machine.has_exited() {
            assert!(world.now_ms() < 60_000, "its task has panicked or hangs");
            world.sleep_ms(1).await;
        }
    });
}
