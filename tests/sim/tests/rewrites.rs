//! Rollbacks and flattens while leaders die, hosts write and nodes are away, and restores that no
//! dead node or depth stands against (guarantee **restorable**).

use std::rc::Rc;
use std::time::Duration;

use ballast_api::v1 as api;
use ballast_block::{BlockRange, NodeId};
use ballast_cluster::Error;
use ballast_cluster::LeaseOwner;
use ballast_cluster::{ClusterState, ReplicaState, Volume};
use ballast_control::snapshots::SnapshotCallError;
use ballast_env::planted::PlantedBug;
use ballast_raft_store::replica::HeldBase;
use ballast_sim::admin::ByName;
use ballast_sim::admin::CloneSource;
use ballast_sim::admin::clone_request;
use ballast_sim::admin::lease_request;
use ballast_sim::history::Taken;
use ballast_sim::machine::Crash;
use ballast_sim::oracle::Outcome;
use ballast_sim::scene::{Scene, ScriptHost};

use crate::away::{purge_logs, replace_disk, slow_down};
use crate::pools::writer;
use crate::snapshots::{finds, holds, must_trim, places_of, rot, write_blocks};

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);

/// Waits until all nodes that serve have such a state.
async fn until_all(scene: &Scene, what: &str, holds: impl Fn(&ClusterState) -> bool) {
    let holds_on =
        |id: NodeId| !scene.is_ready(id) || holds(&scene.node(id).admin().cluster_state());
    scene.until(what, || scene.nodes().into_iter().all(holds_on)).await;
}

async fn until_volume(scene: &Scene, what: &str, holds: impl Fn(&Volume) -> bool) {
    let id = scene.source().id;
    until_all(scene, what, |state| state.volume(id).is_some_and(&holds)).await;
}

pub async fn until_rolled_back(scene: &Scene, count: u64) {
    let is_done = |it: &Volume| it.rewrites.rollbacks() == count && it.rewrites.open().is_none();
    until_volume(scene, "the rollback ends", is_done).await;
}

pub async fn until_flattened(scene: &Scene) {
    until_volume(scene, "the flatten ends", |it| it.rewrites.flattened.is_some()).await;
}

/// Lets a MiB take half a second, so that a rewrite can be caught half way.
fn slow_all(scene: &Scene) {
    scene.nodes().into_iter().for_each(|id| slow_down(scene, id, 2_000));
}

/// Waits until the leader has written a part, and returns it.
async fn half_way(scene: &Scene) -> NodeId {
    let has_written = |id| scene.member(id).progress().is_some_and(|it| it.written_bytes > 0);
    scene.until("it is half way", || scene.leader().is_some_and(has_written)).await;
    scene.leader().expect("it leads")
}

/// A snapshot, after which blocks were overwritten, trimmed and first written.
async fn changed_since(scene: &Scene) -> (ScriptHost, Rc<Taken>) {
    let writer = writer(scene, N2).await;
    write_blocks(&writer, 0..600).await;
    must_trim(&writer, 50..60).await;
    let taken = scene.snapshot().await;
    write_blocks(&writer, 40..560).await;
    must_trim(&writer, 0..20).await;
    write_blocks(&writer, 800..810).await;
    (writer, taken)
}

async fn a_rollback_loses_its_leader(scene: Scene) {
    let (writer, taken) = changed_since(&scene).await;
    slow_all(&scene);
    scene.roll_back(&taken).await;
    let leader = half_way(&scene).await;
    scene.machine(leader).crash(Crash::PowerLoss);
    until_rolled_back(&scene, 1).await;
    scene.heal();
    scene.read_back(N1).await;
    writer.attach(N3).await;
    write_blocks(&writer, 100..110).await;
    scene.end().await;
}

#[test]
fn a_rollback_outlives_its_leader() {
    holds(a_rollback_loses_its_leader);
}

/// A clone with a host, which has overwritten and trimmed some of its base.
async fn written_clone(scene: &Scene) -> (ScriptHost, Rc<Taken>) {
    write_blocks(&writer(scene, N2).await, 0..600).await;
    let base = scene.snapshot().await;
    scene.clone_of(&base).await;
    let writer = writer(scene, N2).await;
    write_blocks(&writer, 250..270).await;
    must_trim(&writer, 300..310).await;
    (writer, base)
}

async fn a_flatten_loses_its_leader(scene: Scene) {
    let (writer, base) = written_clone(&scene).await;
    let older = scene.snapshot().await;
    slow_all(&scene);
    scene.flatten().await;
    let leader = half_way(&scene).await;
    scene.machine(leader).crash(Crash::PowerLoss);
    writer.attach(if leader == N1 { N3 } else { N1 }).await;
    write_blocks(&writer, 590..610).await;
    until_flattened(&scene).await;
    scene.heal();
    scene.delete_snapshot(&base).await;
    scene.delete_volume(&base.source).await;
    scene.read_snapshot(&older, N1).await;
    scene.delete_snapshot(&older).await;
    until_all(&scene, "the source goes", |state| state.volume(base.source.id).is_none()).await;
    scene.end().await;
}

#[test]
fn a_flatten_outlives_its_leader_and_frees_the_source() {
    holds(a_flatten_loses_its_leader);
}

#[test]
fn a_recovery_names_a_clone_that_missed_its_flatten_and_has_lost_its_base() {
    holds(async |scene: Scene| {
        let source = scene.member(N3).group().replica().clone();
        let (_, base) = written_clone(&scene).await;
        scene.audit().await;
        let member = scene.member(N3);
        scene.ask(N3, async move |_| member.stop().await).await;
        scene.flatten().await;
        until_flattened(&scene).await;
        scene.delete_snapshot(&base).await;
        scene.until("the base is held", || !HeldBase::all_in(&source).is_empty()).await;
        let given_up = scene.ask(N3, move |node| async move {
            HeldBase::all_in(&source)[0].give_up();
            node.pool().checkpoint().await.is_ok()
        });
        assert!(given_up.await);
        scene.nodes().into_iter().for_each(|id| scene.machine(id).crash(Crash::PowerLoss));
        for (left, lost, expected) in [(N3, [N1, N2], true), (N2, [N1, N3], false)] {
            let plan = scene.recover(left, &lost).await.expect("it is left");
            let lacks = Vec::from_iter(plan.groups.iter().map(|it| it.lacks_base));
            assert_eq!(lacks, [false, false, expected], "on {left}");
        }
    });
}

#[test]
fn the_plan_of_a_recovery_tells_a_deleted_volume_from_its_restore() {
    holds(async |scene: Scene| {
        write_blocks(&writer(&scene, N2).await, 0..8).await;
        let base = scene.snapshot().await;
        scene.clone_of(&base).await;
        scene.delete_volume(&base.source).await;
        let is_headless = |state: &ClusterState| state.volumes().any(|it| it.headless);
        until_all(&scene, "all know", is_headless).await;
        scene.nodes().into_iter().for_each(|id| scene.machine(id).crash(Crash::PowerLoss));
        let plan = scene.recover(N1, &[N2, N3]).await.expect("it is left");
        let marked = Vec::from_iter(plan.groups.iter().map(|it| it.name.ends_with(" (deleted)")));
        assert_eq!(marked, [false, true, false]);
    });
}

#[test]
fn a_clone_of_a_volume_is_not_called_made_before_its_cut() {
    holds(async |scene: Scene| {
        let source = CloneSource::Volume(scene.source().id.to_string());
        for id in scene.nodes() {
            let member = scene.member(id);
            scene.ask(id, |_| async move { member.stop().await }).await;
        }
        let ask = clone_request("copy", source);
        let patience = Duration::from_secs(1);
        let made =
            scene.ask(N1, |node| async move { node.control().create_volume(&ask, patience).await });
        let made = made.await;
        assert_eq!(made.unwrap_err().reason, SnapshotCallError::CLONE_SOURCE_NOT_TAKEN_YET);
    });
}

mod long {
    use ballast_block::limits::CLONE_DEPTH_MAX;
    use ballast_cluster::{LeaseMode, Pool};
    use ballast_control::Node;
    use ballast_sim::ballast::{Exported, POOL, Sizes};
    use ballast_sim::scene::play;

    use super::*;
    use crate::neighbours::host_of;
    use crate::pools::small_pools;

    #[test]
    fn finds_blocks_that_stay_after_a_rollback() {
        finds(PlantedBug::NewBlocksStay, "was seen although", a_rollback_loses_its_leader);
    }

    #[test]
    fn finds_a_volume_that_is_served_half_way() {
        finds(PlantedBug::ServedHalfWay, "a mixture is served", async |scene: Scene| {
            let (_, taken) = changed_since(&scene).await;
            a_reader_gets_nothing(&scene, &taken).await;
        });
    }

    async fn a_reader_gets_nothing(scene: &Scene, taken: &Rc<Taken>) {
        let reader = scene.host();
        reader.attach_reader(N2).await;
        slow_all(scene);
        scene.roll_back(taken).await;
        let leader = half_way(scene).await;
        let read = reader.read(BlockRange::new(555, 1)).within(10_000).await.flatten();
        let is_over = scene.member(leader).progress().is_none();
        assert!(read.is_none() || is_over, "a mixture is served: {read:?}");
    }

    #[test]
    fn a_rollback_shuts_out_readers_and_gives_way_to_another() {
        holds(async |scene: Scene| {
            let (_, first) = changed_since(&scene).await;
            let second = scene.snapshot().await;
            a_reader_gets_nothing(&scene, &first).await;
            scene.roll_back(&second).await;
            until_rolled_back(&scene, 2).await;
            scene.end().await;
        });
    }

    #[test]
    fn finds_older_snapshots_that_lose_their_base() {
        finds(PlantedBug::OlderSnapshotsFlattened, "snapshot 1 of", a_flatten_loses_its_leader);
    }

    async fn a_host_races_a_flatten(scene: Scene) {
        let (writer, _) = written_clone(&scene).await;
        slow_all(&scene);
        let mut writes = Vec::new();
        let racing = async {
            for nth in 0..300 {
                writes.push(writer.write(BlockRange::new(nth * 67 % 600, 1)));
                scene.world.sleep_ms(2).await;
            }
        };
        tokio::join!(scene.flatten(), racing);
        for write in writes {
            assert_eq!(write.within(20_000).await, Some(Outcome::Done));
        }
        until_flattened(&scene).await;
        scene.end().await;
    }

    #[test]
    fn a_flatten_never_overwrites_a_host() {
        holds(a_host_races_a_flatten);
    }

    #[test]
    fn finds_a_copy_over_a_hosts_write() {
        finds(PlantedBug::CopyOverHost, "was seen although", a_host_races_a_flatten);
    }

    #[test]
    fn a_clone_is_rolled_back_before_and_after_it_is_flattened() {
        holds(async |scene: Scene| {
            let (writer, _) = written_clone(&scene).await;
            let taken = scene.snapshot().await;
            for count in 1..=2 {
                writer.attach(N2).await;
                must_trim(&writer, 100..280).await;
                write_blocks(&writer, 290..330).await;
                write_blocks(&writer, 700..710).await;
                scene.roll_back(&taken).await;
                until_rolled_back(&scene, count).await;
                scene.read_back(N1).await;
                scene.flatten().await;
                until_flattened(&scene).await;
            }
            scene.end().await;
        });
    }

    #[test]
    fn a_rollback_brings_back_whole_mibs_of_the_base_that_were_trimmed() {
        holds(async |scene: Scene| {
            write_blocks(&writer(&scene, N2).await, 0..800).await;
            scene.clone_of(&scene.snapshot().await).await;
            let writer = writer(&scene, N2).await;
            write_blocks(&writer, 900..901).await;
            let taken = scene.snapshot().await;
            for (count, trimmed) in [(1, 0..256), (2, 512..768)] {
                writer.attach(N2).await;
                must_trim(&writer, trimmed).await;
                scene.roll_back(&taken).await;
                until_rolled_back(&scene, count).await;
                scene.read_back(N1).await;
                scene.flatten().await;
                until_flattened(&scene).await;
            }
            scene.end().await;
        });
    }

    #[test]
    fn replicas_that_missed_a_flatten_catch_up_without_the_base() {
        holds(async |scene: Scene| {
            let (_, base) = written_clone(&scene).await;
            scene.audit().await;
            scene.machine(N3).crash(Crash::PowerLoss);
            scene.flatten().await;
            until_flattened(&scene).await;
            scene.delete_snapshot(&base).await;
            scene.delete_volume(&base.source).await;
            purge_logs(&scene).await;
            scene.start_node(N3);
            until_all(&scene, "it goes", |state| state.volume(base.source.id).is_none()).await;
            scene.until("it serves", || scene.is_ready(N3)).await;
            scene.audit().await;
            replace_disk(&scene, N1).await;
            scene.start_node(N1);
            scene.until("it serves", || scene.is_ready(N1)).await;
            scene.audit().await;
            for id in [N3, N1] {
                scene.move_leader(id).await;
                scene.read_back(id).await;
            }
            scene.end().await;
        });
    }

    #[test]
    fn a_rollback_fetches_a_block_that_has_rotted_on_two_replicas() {
        holds(async |scene: Scene| {
            let (_, taken) = changed_since(&scene).await;
            let places = places_of(&scene, 10);
            scene.read_snapshot(&taken, N3).await;
            rot(&scene, &places, &[N1, N2]).await;
            scene.roll_back(&taken).await;
            until_rolled_back(&scene, 1).await;
            scene.read_back(N1).await;
        });
    }

    /// Asks without the history, whose oracle would have to read all of the snapshot.
    async fn ask(
        scene: &Scene,
        taken: &Taken,
        ask: api::RollbackVolumeRequest,
    ) -> Result<Volume, Error> {
        let (id, snapshot) = (taken.source.id, taken.name.clone());
        let ask = api::RollbackVolumeRequest { snapshot, force: true, ..ask };
        scene.ask(N1, move |node| async move { node.control().roll_back(id, ask).await }).await
    }

    #[test]
    fn a_block_that_no_replica_can_read_holds_a_rollback_until_it_is_skipped() {
        holds(async |scene: Scene| {
            let (_, taken) = changed_since(&scene).await;
            rot(&scene, &places_of(&scene, 10), &[N1, N2, N3]).await;
            ask(&scene, &taken, Default::default()).await.unwrap();
            let names_it =
                |id| scene.member(id).progress().is_some_and(|it| it.damaged == Some(10));
            scene.until("the block is named", || scene.leader().is_some_and(names_it)).await;
            let skipping = api::RollbackVolumeRequest { skip_damaged: true, ..Default::default() };
            ask(&scene, &taken, skipping).await.unwrap();
            until_rolled_back(&scene, 2).await;
            scene.level().await;
            let replica = scene.member(N1).group().replica().clone();
            let read = |_| async move { replica.allocation(BlockRange::new(0, 20)).await };
            let runs = scene.ask(N1, read).await.unwrap();
            let holes = runs.iter().flat_map(|&(is_data, count)| vec![!is_data; count as usize]);
            assert!(holes.eq((0..20).map(|block| block == 10)), "{runs:?}");
        });
    }

    #[test]
    fn an_export_is_certain_of_no_block_half_way_through_a_rollback() {
        holds(async |scene: Scene| {
            let (_, taken) = changed_since(&scene).await;
            slow_all(&scene);
            scene.roll_back(&taken).await;
            let image = scene.world.disk(half_way(&scene).await).image();
            let exports = scene.ballast.export(&scene.world, &image, POOL.into(), &[]).await;
            assert_eq!(exports.len(), 3, "the head and two snapshots");
            for ((_, snapshot), export) in exports {
                let is_certain = |block: &Exported| matches!(block, Exported::Certain(_));
                assert_eq!(export.blocks.iter().any(is_certain), snapshot.is_some());
            }
        });
    }

    #[test]
    fn a_rollback_that_does_not_fit_is_refused_and_changes_nothing() {
        play(0, small_pools().with_snapshots(true), None, async |scene: Scene| {
            let writer = writer(&scene, N1).await;
            let end = scene.node(N1).pool().space().capacity * 6 / 10 / 4096;
            write_blocks(&writer, 0..end).await;
            let taken = scene.snapshot().await;
            must_trim(&writer, 0..end).await;
            let is_half_full = |it: &Pool| it.space.used_bytes > it.space.capacity_bytes / 2;
            until_all(&scene, "the pools report", |state| state.pools().all(is_half_full)).await;
            let record = || scene.ballast.known_to(N1, taken.source.id).unwrap();
            let before = record().snapshot_revision;
            let refusal = ask(&scene, &taken, Default::default()).await.unwrap_err();
            assert!(refusal.to_string().contains("--from-snapshot"), "{refusal}");
            assert_eq!((record().snapshot_revision, record().rewrites.rollbacks()), (before, 0));
            write_blocks(&writer, 0..8).await;
            scene.clone_of(&taken).await;
            scene.end().await;
        });
    }

    #[test]
    fn a_rollback_is_refused_if_it_fits_only_without_one_that_runs() {
        let sizes = Sizes { volumes: 2, ..small_pools().with_snapshots(true) };
        play(0, sizes, None, async |scene: Scene| {
            let end = scene.node(N1).pool().space().capacity * 28 / 100 / 4096;
            let mut taken = Vec::new();
            for volume in 0..2 {
                let writer = host_of(&scene, volume).await;
                write_blocks(&writer, 0..end).await;
                taken.push(scene.snapshot().await);
                must_trim(&writer, 0..end).await;
            }
            let is_half_full = |it: &Pool| it.space.used_bytes > it.space.capacity_bytes / 2;
            until_all(&scene, "the pools report", |state| state.pools().all(is_half_full)).await;
            slow_all(&scene);
            ask(&scene, &taken[0], Default::default()).await.unwrap();
            let refusal = ask(&scene, &taken[1], Default::default()).await.unwrap_err();
            assert!(refusal.to_string().contains("of other volumes"), "{refusal}");
        });
    }

    #[test]
    fn the_last_report_of_a_dead_node_refuses_no_snapshot() {
        play(0, small_pools().with_snapshots(true), None, async |scene: Scene| {
            let writer = writer(&scene, N1).await;
            let end = scene.node(N1).pool().space().capacity * 90 / 100 / 4096;
            write_blocks(&writer, 0..end).await;
            let is_tight = |it: &Pool| it.space.used_bytes > it.space.capacity_bytes * 86 / 100;
            until_all(&scene, "the pools report", |state| state.pools().all(is_tight)).await;
            scene.machine(N3).crash(Crash::PowerLoss);
            must_trim(&writer, 0..end / 2).await;
            let only_3 =
                |state: &ClusterState| state.pools().all(|it| is_tight(it) == (it.node == N3));
            until_all(&scene, "the living pools report", only_3).await;
            scene.snapshot().await;
        });
    }

    #[test]
    fn deleted_clones_and_their_source_leave_the_living_pools_while_a_node_is_dead() {
        holds(async |scene: Scene| {
            let (_, base) = written_clone(&scene).await;
            scene.machine(N3).crash(Crash::PowerLoss);
            scene.delete_snapshot(&base).await;
            scene.delete_volume(&base.source).await;
            scene.delete_volume(&scene.source()).await;
            let is_left = |state: &ClusterState| {
                state.replicas().all(|it| it.node == N3 || it.state == ReplicaState::Removed)
            };
            until_all(&scene, "the living pools drop both", is_left).await;
            scene.start_node(N3);
            until_all(&scene, "all go", |state| state.volumes().count() == 0).await;
        });
    }

    /// Whether a flatten of the current volume is asked for within many rounds.
    async fn is_flattened_unasked(scene: &Scene) -> bool {
        scene.world.sleep_ms(20_000).await;
        let volume = scene.ballast.known_to(N1, scene.source().id).expect("it is not deleted");
        volume.rewrites.flatten.is_some() || volume.rewrites.flattened.is_some()
    }

    /// A host mounts a file system with an open journal through such a copy.
    #[test]
    fn a_deep_copy_of_a_volume_that_is_only_read_is_not_flattened() {
        play(0, crate::snapshots::sizes(), None, async |scene: Scene| {
            write_blocks(&writer(&scene, N2).await, 0..8).await;
            for _ in 1..CLONE_DEPTH_MAX {
                scene.clone_of(&scene.snapshot().await).await;
                // A clone without writes adds no depth.
                write_blocks(&writer(&scene, N2).await, 0..1).await;
            }
            let (source, host) = (scene.source(), "reader");
            let (id, mode) = (source.id, LeaseMode::Readers);
            let ask =
                api::AcquireLeaseRequest { read_only: true, ..lease_request(host, mode, false) };
            let lease = move |node: Node| async move {
                node.control().acquire_lease(id, LeaseOwner::Nobody, &ask).await
            };
            scene.ask(N1, lease).await.unwrap();
            let copy =
                scene.in_time("it is copied", scene.history().clone_volume(&source, 0)).await;
            scene.use_volume(&copy.expect("nothing stands against a copy"));
            assert!(!is_flattened_unasked(&scene).await);
            let release = move |node: Node| async move {
                node.control().release_named(&id.to_string(), host, None, None).await
            };
            assert_eq!(scene.ask(N1, release).await, Ok(true));
            assert!(is_flattened_unasked(&scene).await);
        });
    }

    /// The copy would take the pools from 77% to 91%, and the other clone keeps the base.
    #[test]
    fn only_the_last_clone_of_a_deleted_base_is_flattened_on_tight_pools() {
        let sizes = Sizes { pool_bytes: 160 << 20, ..small_pools().with_snapshots(true) };
        play(0, sizes, None, async |scene: Scene| {
            let end = scene.node(N1).pool().space().capacity * 35 / 100 / 4096;
            write_blocks(&writer(&scene, N1).await, 0..end).await;
            let (base, mut clones) = (scene.snapshot().await, Vec::new());
            for _ in 0..2 {
                clones.push(scene.clone_of(&base).await);
                write_blocks(&writer(&scene, N1).await, 0..end * 6 / 10).await;
            }
            let is_tight = |it: &Pool| it.space.used_bytes > it.space.capacity_bytes * 3 / 4;
            until_all(&scene, "the pools report", |state| state.pools().all(is_tight)).await;
            scene.delete_snapshot(&base).await;
            scene.delete_volume(&base.source).await;
            for clone in &clones {
                scene.use_volume(clone);
                assert!(!is_flattened_unasked(&scene).await);
            }
            scene.delete_volume(&clones[0]).await;
            until_all(&scene, "the source goes", |state| state.volume(base.source.id).is_none())
                .await;
            scene.end().await;
        });
    }

    #[test]
    fn a_restore_of_a_restore_works_for_ever() {
        holds(async |scene: Scene| {
            for round in 0..20 {
                let writer = scene.host();
                writer.attach(N1).await;
                write_blocks(&writer, round * 3..round * 3 + 5).await;
                let taken = scene.snapshot().await;
                scene.clone_of(&taken).await;
                scene.delete_snapshot(&taken).await;
                scene.delete_volume(&taken.source).await;
            }
            scene.end().await;
        });
    }
}
