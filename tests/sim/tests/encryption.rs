//! Encrypted volumes: no disk has a host's data, every kind of read works across keys, and a
//! missing key costs time and never data.

use ballast_block::{BlockRange, NodeId, NodeShard};
use ballast_control::Node;
use ballast_control::keys;
use ballast_env::planted::PlantedBug;
use ballast_sim::ballast::{Exported, POOL, Sizes, volume_name};
use ballast_sim::machine::Crash;
use ballast_sim::oracle::Outcome;
use ballast_sim::scene::{Scene, fails, play};

use crate::away::{begins_to_pull, purge_logs, replace_disk, slow_down};
use crate::pools::{small_pools, writer};
use crate::snapshots::{self, must_trim, write_blocks};
use crate::tier::seeds;

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);

fn sizes() -> Sizes {
    Sizes { encrypted: true, ..snapshots::sizes() }
}

fn holds<F: Future<Output = ()>>(script: impl Fn(Scene) -> F) {
    seeds(2).for_each(|seed| play(seed, sizes(), None, &script));
}

/// The volume's next start has nothing unwrapped.
fn restart_with(scene: &Scene, id: NodeId, versions: &[u32]) {
    scene.machine(id).crash(Crash::PowerLoss);
    scene.ballast.keys().give(id, versions.iter().copied());
    scene.start_node(id);
}

async fn rekey(scene: &Scene) {
    scene.in_time("a rekey begins", scene.history().rekey(&scene.source())).await.unwrap();
}

/// Waits until all replicas have so many data keys, and no old block in their heads.
async fn until_keys(scene: &Scene, count: usize) {
    let has = |id| {
        let member = scene.member(id);
        let state = member.state();
        state.keys().count() == count && !state.keys().has_old_blocks()
    };
    let all = || scene.nodes().into_iter().all(|id| !scene.is_ready(id) || has(id));
    scene.until("the rekey ends", all).await;
}

async fn a_life(scene: Scene) {
    let host = writer(&scene, N2).await;
    write_blocks(&host, 0..600).await;
    must_trim(&host, 50..60).await;
    let taken = scene.snapshot().await;
    replace_disk(&scene, N3).await;
    write_blocks(&host, 40..300).await;
    purge_logs(&scene).await;
    scene.start_node(N3);
    scene.until("it is back", || scene.is_ready(N3)).await;
    scene.level().await;
    scene.read_replica(&taken, N3).await;
    scene.roll_back(&taken).await;
    scene.read_back(N1).await;
    scene.clone_of(&taken).await;
    write_blocks(&writer(&scene, N2).await, 250..270).await;
    scene.read_back(N3).await;
    scene.flatten().await;
    scene.until("it is flat", || scene.member(N2).state().rewrites().flattened().is_some()).await;
    scene.end().await;
}

#[test]
fn snapshots_resyncs_rollbacks_and_clones_store_no_plain_block() {
    holds(a_life);
}

#[test]
fn a_plain_block_on_a_disk_is_noticed() {
    fails(sizes(), PlantedBug::WrittenPlain, "in plain text", a_life);
}

#[test]
fn writes_of_single_sectors_are_merged_before_they_are_encrypted() {
    holds(async |scene: Scene| {
        scene.use_sectors();
        let host = scene.host();
        host.attach(N1).await;
        for (start, count) in [(0, 24), (3, 1), (7, 2), (21, 30), (100, 1)] {
            host.must_write(BlockRange::new(start, count)).await;
        }
        scene.end().await;
    });
}

/// The writes are built under the old key, and wait in the log behind the entry of the new one.
async fn writes_cross_a_new_key(scene: Scene) {
    let host = writer(&scene, N2).await;
    [N1, N3].into_iter().for_each(|id| slow_down(&scene, id, 2_000));
    let (member, key) = (scene.member(N2), scene.member(N2).state().keys().wrapper().unwrap());
    let before = scene.last_index(N2);
    scene.machine(N2).inject(async move { member.set_keys(&key, Some(1 << 30)).await.unwrap() });
    let writes = Vec::from_iter((0..20).map(|nth| host.write(BlockRange::new(100 + nth, 1))));
    for write in writes {
        assert_eq!(write.within(10_000).await, Some(Outcome::Done));
    }
    assert!(scene.last_index(N2) > before + 1);
    scene.read_back(N2).await;
    scene.end().await;
}

#[test]
fn a_write_that_a_new_key_overtakes_is_encrypted_again() {
    holds(writes_cross_a_new_key);
    fails(sizes(), PlantedBug::StaleKeyTaken, "no write", writes_cross_a_new_key);
}

#[test]
fn a_plain_volume_is_encrypted_under_load_although_its_leader_dies() {
    snapshots::holds(async |scene: Scene| {
        let host = writer(&scene, N2).await;
        write_blocks(&host, 0..1000).await;
        let plain = scene.snapshot().await;
        scene.nodes().into_iter().for_each(|id| slow_down(&scene, id, 1_000));
        rekey(&scene).await;
        scene.until("it has a key", || !scene.member(N2).state().keys().is_empty()).await;
        write_blocks(&host, 990..1010).await;
        let mixed = scene.snapshot().await;
        scene.machine(N2).crash(Crash::PowerLoss);
        host.attach(N1).await;
        write_blocks(&host, 500..520).await;
        until_keys(&scene, 1).await;
        scene.heal();
        scene.level().await;
        rekey(&scene).await;
        until_keys(&scene, 2).await;
        for taken in [&plain, &mixed] {
            scene.read_snapshot(taken, N3).await;
        }
        scene.delete_snapshot(&mixed).await;
        until_keys(&scene, 1).await;
        scene.world.keyring().forbid_plain_blocks(true);
        scene.roll_back(&plain).await;
        scene.read_back(N1).await;
        scene.world.keyring().forbid_plain_blocks(false);
        scene.end().await;
    });
}

#[test]
fn a_rekey_goes_on_after_a_rollback_has_interrupted_it() {
    holds(async |scene: Scene| {
        let host = writer(&scene, N2).await;
        write_blocks(&host, 0..1000).await;
        let taken = scene.snapshot().await;
        write_blocks(&host, 0..10).await;
        scene.read_snapshot(&taken, N1).await;
        scene.nodes().into_iter().for_each(|id| slow_down(&scene, id, 1_000));
        rekey(&scene).await;
        scene.roll_back(&taken).await;
        until_keys(&scene, 2).await;
        scene.heal();
        scene.read_back(N1).await;
        scene.end().await;
    });
}

/// The digest of each block in an export of a node's replica; `None` where it is missing.
async fn exported(scene: &Scene, id: NodeId) -> Vec<Option<u64>> {
    scene.ask(id, async |node| node.pool().checkpoint().await.unwrap()).await;
    let image = scene.world.disk(id).image();
    let mut exports = scene.ballast.export(&scene.world, &image, POOL.into(), &[]).await;
    let digest = |block| match block {
        Exported::Certain(digest) | Exported::Doubtful(digest) => Some(digest),
        Exported::Missing => None,
    };
    exports.pop_first().expect("it has the volume").1.blocks.into_iter().map(digest).collect()
}

/// A rekey changes no block's content, so every mixture of moments must show the same.
#[test]
fn a_replica_that_missed_a_rekey_and_is_resynced_in_place_exports_every_block() {
    for encrypted in [true, false] {
        let sizes = Sizes { encrypted, volume_blocks: 4096, ..small_pools() };
        play(0, sizes, None, async |scene: Scene| {
            let tenth = scene.node(N2).pool().space().capacity / 4096 / 10;
            write_blocks(&writer(&scene, N2).await, 0..6 * tenth).await;
            scene.level().await;
            let right = exported(&scene, N3).await;
            assert!(right.iter().all(Option::is_some));
            scene.machine(N3).crash(Crash::PowerLoss);
            scene.world.sleep_ms(5_000).await;
            let asked = || scene.member(N2).state().keys().asked();
            let before = asked();
            let ask = async |node: Node| keys::rekey(node.control(), &volume_name(0), None).await;
            scene.ask(N2, ask).await.expect("two nodes are enough");
            scene.until("it has a new key", || asked() > before).await;
            until_keys(&scene, 1).await;
            scene.world.sleep_ms(5_000).await;
            purge_logs(&scene).await;
            begins_to_pull(&scene).await;
            let replica = scene.member(N3).group().replica().clone();
            scene.until("it is in place", || replica.is_partly_resynced()).await;
            scene.world.sleep_ms(2_000).await;
            scene.set_isolated(N3, true);
            assert!(replica.is_partly_resynced());
            assert!(exported(&scene, N3).await == right, "encrypted before: {encrypted}");
        });
    }
}

#[test]
fn after_a_rewrap_nothing_needs_the_old_version() {
    holds(async |scene: Scene| {
        let source = scene.source();
        write_blocks(&writer(&scene, N2).await, 0..300).await;
        let taken = scene.snapshot().await;
        scene.clone_of(&taken).await;
        write_blocks(&writer(&scene, N2).await, 10..20).await;
        scene.read_back(N1).await;
        scene.delete_volume(&source).await;
        scene.nodes().into_iter().for_each(|id| scene.ballast.keys().give(id, [1, 2]));
        scene.in_time("a rewrap", scene.history().rewrap()).await.unwrap();
        scene.nodes().into_iter().for_each(|id| scene.ballast.keys().give(id, [2]));
        scene.read_back(N1).await;
        scene.nodes().into_iter().for_each(|id| restart_with(&scene, id, &[2]));
        scene.until("they are back", || scene.nodes().iter().all(|&id| scene.is_ready(id))).await;
        scene.end().await;
    });
}

#[test]
fn the_only_replica_with_the_key_gets_the_lead() {
    holds(async |scene: Scene| {
        write_blocks(&writer(&scene, N2).await, 0..100).await;
        for id in [N1, N2] {
            restart_with(&scene, id, &[]);
            scene.until("it is back", || scene.is_ready(id)).await;
        }
        let host = scene.host();
        host.attach(N1).await;
        write_blocks(&host, 50..150).await;
        scene.read_back(N2).await;
        assert_eq!(scene.leader(), Some(N3));
        [N1, N2].into_iter().for_each(|id| scene.ballast.keys().give(id, [1]));
        scene.end().await;
    });
}

/// Asks a shard's readiness probe every five seconds, until it passes or `seconds` are over.
async fn probe(scene: &Scene, place: NodeShard, seconds: u64) -> Result<(), String> {
    let end = scene.world.now_ms() + seconds * 1000;
    loop {
        let shard = scene.shard(place.node, place.shard);
        let check = move |_| async move { shard.upkeep().check_caught_up().await };
        let answer = scene.ask(place.node, check).await;
        if answer.is_ok() || scene.world.now_ms() >= end {
            return answer.map_err(|why| why.to_string());
        }
        scene.world.sleep_ms(5_000).await;
    }
}

#[test]
fn a_node_that_restarts_without_its_key_stays_unready_and_the_volume_serves() {
    holds(async |scene: Scene| {
        write_blocks(&writer(&scene, N2).await, 0..100).await;
        restart_with(&scene, N1, &[]);
        scene.until("it is back", || scene.is_ready(N1)).await;
        let why = probe(&scene, N1.first_shard(), 330).await.unwrap_err();
        assert!(why.contains("lacks the key"), "{why}");
        assert!(!crate::stops::seen(&scene).shortfalls(&[N2].into()).is_empty());
        scene.read_back(N2).await;
        scene.ballast.keys().give(N1, [1]);
        probe(&scene, N1.first_shard(), 30).await.unwrap();
        scene.end().await;
    });
}

/// The shard shares no volume with another node, and must still learn that others have the key.
#[test]
fn a_node_stays_unready_without_the_key_of_an_only_replica_on_its_second_pool() {
    let sizes = Sizes { shards: 2, replicas: 1, volumes: 6, ..sizes() };
    play(0, sizes, None, async |scene: Scene| {
        let state = crate::nodes::state(&scene);
        let mut places = state.replicas().map(|replica| state.place_of(replica));
        let place = places.find(|place| place.shard.0 == 1).expect("both pools are used");
        restart_with(&scene, place.node, &[]);
        scene.until("it is back", || scene.serves(place.node, place.shard)).await;
        let why = probe(&scene, place, 330).await.unwrap_err();
        assert!(why.contains("lacks the key"), "{why}");
    });
}

#[test]
fn a_key_that_no_node_has_delays_readiness_by_five_minutes() {
    holds(async |scene: Scene| {
        write_blocks(&writer(&scene, N2).await, 0..100).await;
        scene.nodes().into_iter().for_each(|id| restart_with(&scene, id, &[]));
        scene.until("they are back", || scene.nodes().iter().all(|&id| scene.is_ready(id))).await;
        probe(&scene, N1.first_shard(), 280).await.unwrap_err();
        probe(&scene, N1.first_shard(), 60).await.unwrap();
        scene.nodes().into_iter().for_each(|id| scene.ballast.keys().give(id, [1]));
        scene.end().await;
    });
}

#[test]
fn without_the_key_hosts_wait_and_snapshots_go_on_and_with_it_all_is_there() {
    holds(async |scene: Scene| {
        write_blocks(&writer(&scene, N2).await, 0..100).await;
        scene.nodes().into_iter().for_each(|id| restart_with(&scene, id, &[2]));
        scene.until("they are back", || scene.nodes().iter().all(|&id| scene.is_ready(id))).await;
        let host = scene.host();
        host.attach(N1).await;
        let (write, read) = (host.write(BlockRange::new(200, 4)), host.read(BlockRange::new(0, 4)));
        let taken = scene.snapshot().await;
        scene.world.sleep_ms(10_000).await;
        assert!(!write.is_answered() && !read.is_answered());
        let reports = scene.reports(N1).await.into_values().flat_map(|it| it.replicas);
        assert_eq!(reports.filter_map(|it| it.key).filter(|it| it.is_locked).count(), 3);
        scene.nodes().into_iter().for_each(|id| scene.ballast.keys().give(id, [1]));
        assert_eq!(write.within(10_000).await, Some(Outcome::Done));
        assert!(read.within(10_000).await.flatten().is_some());
        scene.read_snapshot(&taken, N2).await;
        scene.end().await;
    });
}

#[test]
fn a_leader_serves_on_when_the_key_is_lost_right_after_a_rewrap() {
    holds(async |scene: Scene| {
        write_blocks(&writer(&scene, N2).await, 0..100).await;
        scene.nodes().into_iter().for_each(|id| scene.ballast.keys().give(id, [1, 2]));
        scene.in_time("a rewrap", scene.history().rewrap()).await.unwrap();
        scene.nodes().into_iter().for_each(|id| scene.ballast.keys().give(id, []));
        scene.read_back(N2).await;
        scene.nodes().into_iter().for_each(|id| scene.ballast.keys().give(id, [2]));
        scene.end().await;
    });
}
