//! Disks lose the end of their log unnoticed, and a group goes on without entries that one of its
//! replicas has applied (hazard **forked-log**).

use std::assert_matches;

use ballast_block::{BlockRange, ByteRange, NodeId, ReplicaId};
use ballast_env::planted::PlantedBug;
use ballast_node::offline::recover::RecoverError;
use ballast_sim::ballast::{Exported, POOL, Sizes};
use ballast_sim::machine::Crash;
use ballast_sim::scene::{Scene, ScriptHost, fails, play};
use openraft::storage::RaftLogStorage;

use crate::away::purge_logs;
use crate::forgotten::{holds, writer_at_2};
use crate::last_copy::lose_second_page;
use crate::last_write::{LAST, tear_a_write};
use crate::snapshots::write_blocks;
use crate::tier::seeds;

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);
const N4: NodeId = NodeId(4);
const N5: NodeId = NodeId(5);

const SEEDS: u64 = 3;

const BLOCKS: BlockRange = BlockRange { start: 0, count: 4 };

/// The block whose writes are lost. It is written again before anybody reads it.
const LOST: BlockRange = BlockRange { start: 64, count: 1 };

fn has_diverged(scene: &Scene, replica: ReplicaId) -> bool {
    let stored = scene.ballast.running(N2).and_then(|node| node.pool().replica(replica));
    stored.is_some_and(|it| it.has_diverged())
}

/// More elections than the latest and the oldest terms of a history together.
const MANY: usize = 110;

/// Hands the lead back and forth between nodes 1 and 3, with a write in each term.
async fn elect_often(scene: &Scene, writer: &ScriptHost, elections: usize) {
    for _ in 0..elections {
        scene.move_leader(if scene.leader() == Some(N1) { N3 } else { N1 }).await;
        writer.must_write(BLOCKS).await;
    }
}

async fn node_2_diverges(scene: &Scene, later: u64) -> (ScriptHost, u64) {
    node_2_diverges_after(scene, later, 0).await
}

/// Node 1 (and 4) loses writes unnoticed, and goes on with node 3 (and 5), which never had them.
/// Node 2 has applied them, and returns after `later` more writes and some `elections`. Returns the
/// writer, and where the log of node 2 ended.
async fn node_2_diverges_after(scene: &Scene, later: u64, elections: usize) -> (ScriptHost, u64) {
    let writer = writer_at_2(scene).await;
    let minority = scene.nodes().len() / 2;
    let (forgetful, away) = (&[N1, N4][..minority], &[N3, N5][..minority]);
    away.iter().for_each(|id| scene.machine(*id).crash(Crash::Kill));
    scene.world.sleep_ms(500).await;
    let images = Vec::from_iter(forgetful.iter().map(|id| scene.world.disk(*id).image()));
    for _ in 0..20 {
        writer.must_write(LOST).await;
    }
    scene.world.sleep_ms(500).await;
    let (replica, last) = (scene.replica(N2), scene.last_index(N2));
    scene.machine(N2).crash(Crash::PowerLoss);
    for (id, image) in forgetful.iter().zip(&images) {
        scene.machine(*id).crash(Crash::PowerLoss);
        scene.world.disk(*id).restore(Some(image));
    }
    forgetful.iter().chain(away).for_each(|id| scene.start_node(*id));
    let writer = scene.host();
    writer.attach(N1).await;
    for round in 0..later {
        writer.must_write(BlockRange::new(0, 32)).await;
        scene.world.sleep_ms(100).await;
        if round % 10 == 0 {
            scene.ballast.checkpoint(&scene.world, N1, || {});
        }
    }
    if elections > 0 {
        elect_often(scene, &writer, elections).await;
        purge_logs(scene).await;
    }
    scene.start_node(N2);
    scene.until("node 2 notices", || has_diverged(scene, replica)).await;
    (writer, last)
}

async fn a_group_goes_on_without_committed_writes(scene: Scene, later: u64) {
    let replica = scene.replica(N2);
    let (writer, last) = node_2_diverges(&scene, later).await;
    for _ in 0..40 {
        writer.must_write(BLOCKS).await;
    }
    scene.world.sleep_ms(10_000).await;
    assert!(!scene.member(scene.leader().unwrap()).group().caught_up().contains(&replica));
    assert_eq!(scene.replica(N2), replica, "it is kept for an export");
    assert!(scene.last_index(N2) <= last, "it takes nothing of the other log");

    scene.machine(N2).crash(Crash::PowerLoss);
    scene.set_isolated(N2, true);
    scene.start_node(N2);
    scene.until("node 2 remembers", || has_diverged(&scene, replica)).await;
    scene.set_isolated(N2, false);
    assert!(scene.ballast.replace_disk(&scene.world, N2, 0).await);
    writer.must_write(LOST).await;
    scene.end().await;
}

#[test]
fn a_replica_with_writes_that_its_group_has_lost_stays_out() {
    for later in [0, 40] {
        let script = move |scene| a_group_goes_on_without_committed_writes(scene, later);
        holds(script);
        // An assertion of openraft, which release builds lack.
        fails(Sizes::default(), PlantedBug::ForkUnnoticed, "<= self.committed()", script);
    }
}

#[test]
fn a_replica_with_writes_that_its_group_has_lost_takes_no_resync() {
    let sizes = Sizes { retention_bytes: 1 << 20, ..Sizes::default() };
    let script = |scene| a_group_goes_on_without_committed_writes(scene, 80);
    for seed in seeds(SEEDS) {
        play(seed, sizes, None, script);
    }
    fails(sizes, PlantedBug::OfferWithoutTerms, "node 2 notices", script);
}

#[test]
fn a_fork_is_noticed_after_many_elections() {
    holds(async |scene| _ = node_2_diverges_after(&scene, 40, MANY).await);
}

/// Starts a node that needs a resync. Returns whether the leader's history shows its last entry,
/// and the blocks that it pulls.
async fn resync(scene: &Scene, id: NodeId) -> (bool, u64) {
    scene.set_isolated(id, true);
    scene.start_node(id);
    scene.until("it runs", || scene.ballast.member(id, scene.volume()).is_some()).await;
    let replica = |id| scene.member(id).group().replica().clone();
    let (history, last) = (replica(N1).term_history(), replica(N1).applied().unwrap());
    let is_shown = replica(id).is_continued_by(&history, last);
    scene.set_isolated(id, false);
    scene.until("it serves", || scene.is_ready(id)).await;
    scene.until_installed(id).await;
    (is_shown, scene.node(id).admin().resyncs().received / 4096)
}

#[test]
fn a_replica_that_missed_many_elections_pulls_only_the_changes() {
    holds(async |scene| {
        let writer = scene.host();
        writer.attach(N1).await;
        write_blocks(&writer, 0..600).await;
        elect_often(&scene, &writer, MANY).await;
        let terms = |id| scene.member(id).group().replica().term_history().ids.len();
        assert!(scene.nodes().into_iter().all(|id| terms(id) < 40), "no member needs more");
        scene.machine(N2).crash(Crash::PowerLoss);
        elect_often(&scene, &writer, MANY).await;
        purge_logs(&scene).await;
        assert!(terms(N1) < 100 && terms(N3) < 100, "the history is bounded");
        assert_eq!(resync(&scene, N2).await, (true, BLOCKS.count.into()));
        scene.end().await;
    });
}

/// Node 5 holds the oldest terms in the history, so those in which node 4 left are forgotten.
#[test]
fn a_replica_whose_last_term_is_forgotten_gets_a_full_copy() {
    play(0, Sizes { nodes: 5, replicas: 5, ..Sizes::default() }, None, async |scene| {
        let writer = writer_at_2(&scene).await;
        write_blocks(&writer, 0..600).await;
        elect_often(&scene, &writer, 4).await;
        scene.level().await;
        scene.machine(N5).crash(Crash::PowerLoss);
        elect_often(&scene, &writer, 70).await;
        // A replica whose last write is torn would wait for its peers, from which it is isolated.
        scene.world.sleep_ms(500).await;
        scene.machine(N4).crash(Crash::PowerLoss);
        elect_often(&scene, &writer, 40).await;
        purge_logs(&scene).await;
        assert_matches!(resync(&scene, N5).await, (true, ..100));
        assert_matches!(resync(&scene, N4).await, (false, 600..));
        scene.end().await;
    });
}

/// Node 1 elects node 2, is put back to a copy from before that vote, and votes again in the same
/// term. The second log is the longer one, so no term and index show the fork.
async fn two_leaders_share_a_term(scene: Scene, elections: usize) {
    let term = || scene.member(scene.leader().unwrap()).group().leading_term().unwrap();
    scene.move_leader(N1).await;
    scene.level().await;
    scene.world.sleep_ms(500).await;
    scene.machine(N3).crash(Crash::Kill);
    let (copy, replica) = (scene.world.disk(N1).image(), scene.replica(N2));
    scene.move_leader(N2).await;
    let first = scene.host();
    first.attach(N2).await;
    first.must_write(LOST).await;
    let shared = term();
    [N1, N2].into_iter().for_each(|id| scene.machine(id).crash(Crash::PowerLoss));
    scene.world.disk(N1).restore(Some(&copy));
    [N1, N3].into_iter().for_each(|id| scene.start_node(id));
    scene.until("they elect a leader", || scene.leader().is_some()).await;
    assert_eq!(term(), shared);
    let writer = scene.host();
    writer.attach(scene.leader().unwrap()).await;
    for _ in 0..5 {
        writer.must_write(BLOCKS).await;
    }
    elect_often(&scene, &writer, elections).await;
    scene.start_node(N2);
    scene.until("node 2 notices", || has_diverged(&scene, replica)).await;
    writer.must_write(LOST).await;
    assert!(scene.ballast.replace_disk(&scene.world, N2, 0).await);
    scene.end().await;
}

#[test]
fn a_replica_whose_term_had_another_leader_stays_out() {
    let script = |scene| two_leaders_share_a_term(scene, 0);
    holds(script);
    fails(Sizes::default(), PlantedBug::TermIdsIgnored, "node 2 notices", script);
}

#[test]
fn a_term_with_two_leaders_is_noticed_after_many_elections() {
    holds(|scene| two_leaders_share_a_term(scene, MANY));
}

/// Node 2 has the later term, so it would win an election by its log.
#[test]
fn a_replica_of_a_lost_fork_is_not_elected() {
    holds(async |scene| {
        scene.move_leader(N1).await;
        scene.level().await;
        scene.world.sleep_ms(500).await;
        scene.machine(N3).crash(Crash::Kill);
        let (copy, replica) = (scene.world.disk(N1).image(), scene.replica(N2));
        for leader in [N2, N1, N2, N1] {
            scene.move_leader(leader).await;
        }
        let first = writer_at_2(&scene).await;
        for _ in 0..20 {
            first.must_write(BLOCKS).await;
        }
        [N1, N2].into_iter().for_each(|id| scene.machine(id).crash(Crash::PowerLoss));
        scene.world.disk(N1).restore(Some(&copy));
        [N1, N3].into_iter().for_each(|id| scene.start_node(id));
        let writer = scene.host();
        writer.attach(N1).await;
        writer.must_write(BLOCKS).await;
        scene.world.sleep_ms(500).await;
        let holds = [N1, N3].map(|id| scene.member(id).group().hold_elections());
        scene.start_node(N2);
        scene.world.sleep_ms(10_000).await;
        assert_ne!(scene.leader(), Some(N2));
        drop(holds);
        scene.until("node 2 notices", || has_diverged(&scene, replica)).await;
        writer.must_write(BLOCKS).await;
    });
}

#[test]
fn a_node_with_changes_that_the_cluster_has_lost_is_refused() {
    holds(async |scene| {
        scene.machine(N3).crash(Crash::Kill);
        scene.world.sleep_ms(3_000).await;
        let before = scene.world.disk(N1).image();
        for _ in 0..5 {
            let (host, mode) = (scene.host(), ballast_cluster::LeaseMode::SingleNodeWriter);
            assert!(host.take_lease(N2, mode, true, 30_000).await);
        }
        scene.world.sleep_ms(500).await;
        scene.machine(N1).crash(Crash::PowerLoss);
        scene.machine(N2).crash(Crash::PowerLoss);
        scene.world.disk(N1).restore(Some(&before));
        scene.start_node(N1);
        scene.start_node(N3);
        scene.until("they go on", || scene.is_ready(N1) && scene.is_ready(N3)).await;
        scene.start_node(N2);
        let refusal = || scene.ballast.running(N2)?.admin().refused();
        scene.until("node 2 is refused", || refusal().is_some()).await;
        assert!(refusal().unwrap().contains("diverged"), "{:?}", refusal());
    });
}

/// The first of these blocks, in an export from node 2.
async fn exported_from_2(scene: &Scene, blocks: BlockRange) -> Exported {
    let image = scene.world.disk(N2).image();
    let exports = scene.ballast.export(&scene.world, &image, POOL.into(), &[]).await;
    exports[&(scene.replica(N2), None)].blocks[blocks.start as usize]
}

#[test]
fn the_export_of_a_diverged_replica_has_the_lost_writes_and_is_in_doubt() {
    holds(async |scene| {
        node_2_diverges(&scene, 0).await;
        scene.world.sleep_ms(500).await;
        let block = exported_from_2(&scene, LOST).await;
        assert_matches!(block, Exported::Doubtful(1..));
    });
}

#[test]
fn a_clone_is_served_without_its_diverged_base() {
    crate::snapshots::holds(async |scene| {
        writer_at_2(&scene).await;
        let source = scene.source();
        let clone = scene.clone_of(&scene.snapshot().await).await;
        let of_clone = scene.snapshot().await;
        scene.use_volume(&source);
        node_2_diverges(&scene, 0).await;
        scene.use_volume(&clone);
        let reader = scene.host();
        reader.attach(N2).await;
        scene.world.sleep_ms(10_000).await;
        assert!(reader.read(BLOCKS).within(30_000).await.flatten().is_some());
        assert_ne!(scene.leader(), Some(N2));
        let (member, id) = (scene.member(N2), of_clone.id);
        let read = async move |_| member.read_snapshot(id, ByteRange::new(0, 4096)).await.is_ok();
        assert!(!scene.ask(N2, read).await, "node 2 reads through its diverged replica");
        scene.read_snapshot(&of_clone, N2).await;
        assert_matches!(exported_from_2(&scene, BLOCKS).await, Exported::Doubtful(_));
    });
}

/// It gives its map to nobody, so a reader must not wait for it.
#[test]
fn a_page_that_only_a_diverged_replica_has_fails_reads() {
    crate::snapshots::holds(async |scene| {
        write_blocks(&writer_at_2(&scene).await, 256..512).await;
        node_2_diverges(&scene, 0).await;
        lose_second_page(&scene, &[N1, N3]).await;
        let host = scene.host();
        host.attach(N1).await;
        let read = host.read(BlockRange::new(300, 1)).within(10_000).await;
        assert_eq!(read, Some(None), "it must fail, not wait");
    });
}

/// Node 2 has applied another entry at the index of the torn one, and purged it.
#[test]
fn a_diverged_replica_calls_no_torn_write_committed() {
    holds(async |scene| {
        let id = scene.replica(N2);
        let (writer, _) = node_2_diverges(&scene, 0).await;
        let purged = scene.ask(N2, move |node| async move {
            let replica = node.pool().replica(id).expect("it is kept");
            let applied = replica.applied().expect("it has applied writes");
            node.pool().checkpoint().await.unwrap();
            replica.log().purge(applied).await.unwrap();
            applied.index
        });
        let purged = purged.await;
        scene.until("the leader follows its writer", || scene.leader() == Some(N1)).await;
        scene.world.sleep_ms(300).await;
        assert!(scene.last_index(N1) < purged);
        tear_a_write(&scene, &writer, &[N1, N3]).await;
        scene.start_node(N1);
        scene.start_node(N3);
        let host = scene.host();
        host.attach(N1).await;
        assert!(host.read(LAST).within(10_000).await.flatten().is_some());
    });
}

#[test]
fn a_recovery_leaves_a_diverged_replica_out() {
    let script = async |scene: Scene| {
        node_2_diverges(&scene, 0).await.0.must_write(LOST).await;
        scene.world.sleep_ms(500).await;
        scene.nodes().into_iter().for_each(|id| scene.machine(id).crash(Crash::PowerLoss));
        let refused = scene.recover(N2, &[N3, N4, N5]).await;
        assert_matches!(refused, Err(RecoverError::Diverged(_)));
        let lost = [N2, N3, N4, N5];
        let plan = scene.recover(N1, &lost).await.expect("it is left");
        lost.iter().for_each(|&id| scene.give_new_disks(id, &plan));
        scene.start_node(N1);
        scene.read_back(N1).await;
    };
    for seed in seeds(SEEDS) {
        play(seed, Sizes { nodes: 5, replicas: 5, ..Sizes::default() }, None, script);
    }
}
