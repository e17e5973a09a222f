//! Only an absent node can tell whether a damaged last write was acknowledged. No timer decides:
//! the volume waits for that node or for an administrator, and says so.

use std::path::Path;

use ballast_block::{BlockRange, GroupId, NodeId, ShardId};
use ballast_cluster::LeaseMode;
use ballast_cluster::health::Doubt;
use ballast_control::Node;
use ballast_env::planted::PlantedBug;
use ballast_raft_store::format::batch::may_be_header;
use ballast_raft_store::replica::Health;
use ballast_sim::ballast::{Act, POOL, Sizes};
use ballast_sim::env::disk::DiskImage;
use ballast_sim::machine::Crash;
use ballast_sim::scene::{Scene, ScriptHost, fails, play};

use crate::away::replace_disk;
use crate::forgotten::holds;
use crate::last_write::{
    BLOCK, LAST, image, lose_power, payload, rot, tear_a_write, tear_with, writer_at_2,
};
use crate::moves::{move_replica, watched};

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);
const N4: NodeId = NodeId(4);
const N5: NodeId = NodeId(5);

const OTHER: BlockRange = BlockRange { start: 0, count: 4 };

/// Far longer than any time-out of a node, in milliseconds.
const LATE_MS: u64 = 120_000;

#[derive(Clone, Copy, Debug)]
enum Damage {
    Payload,
    /// A bit among so many first bytes of the header.
    Header(u64),
    UnreadableHeader,
}

const MAGIC_NUMBER: Damage = Damage::Header(4);
const FIELDS: Damage = Damage::Header(96);

fn damage(scene: &Scene, node: NodeId, before: &DiskImage, how: Damage) {
    let (disk, pool) = (scene.world.disk(node), Path::new(POOL));
    let header = payload(scene, node, before)[0] - BLOCK as u64;
    match how {
        Damage::Payload => rot(scene, node, before),
        Damage::Header(bytes) => assert!(disk.rot_among(pool, header, bytes)),
        Damage::UnreadableHeader => disk.fail_reads_of(pool, header),
    }
}

fn group_of(scene: &Scene) -> GroupId {
    scene.member(N2).group().replica().group_id()
}

fn doubt(scene: &Scene, through: NodeId, group_id: GroupId) -> Option<Doubt> {
    scene.ballast.observation(&scene.world, through)?.doubt(group_id)
}

fn waits(damaged: &[NodeId], absent: NodeId) -> Option<Doubt> {
    Some(Doubt { damaged: damaged.iter().copied().collect(), absent: [absent].into() })
}

async fn until_event(scene: &Scene, node: NodeId, text: &str) {
    let is_there = || {
        let node = scene.ballast.running(node);
        let state = node.map(|it| it.admin().cluster_state().clone());
        state.is_some_and(|it| it.notices().events().any(|(_, event)| event.text.contains(text)))
    };
    scene.until(&format!("the event `{text}` is recorded"), is_there).await;
}

pub async fn accept_loss(scene: &Scene, through: NodeId, on: NodeId) -> Vec<GroupId> {
    let seen = scene.ballast.observation(&scene.world, through).expect("it runs");
    let accept = async move |node: Node| node.admin().accept_loss(&seen, on, "it has burnt").await;
    scene.ask(through, accept).await.expect("the node answers")
}

/// Nodes 1 and 2 acknowledge a write that node 3 lacks, and lose power. Node 2's copy is damaged.
async fn only_node_1_has_the_write(scene: &Scene, how: Damage) -> GroupId {
    let writer = writer_at_2(scene).await;
    scene.machine(N3).crash(Crash::Kill);
    let (before, group_id) = (image(scene, N2), group_of(scene));
    writer.must_write(LAST).await;
    lose_power(scene, &[N1, N2]);
    damage(scene, N2, &before, how);
    scene.start_node(N2);
    scene.start_node(N3);
    group_id
}

async fn the_intact_copy_comes_late(scene: Scene, how: Damage) {
    let group_id = only_node_1_has_the_write(&scene, how).await;
    scene.world.sleep_ms(LATE_MS).await;
    assert_eq!(scene.leader(), None, "the volume goes on without its last write");
    assert_eq!(doubt(&scene, N3, group_id), waits(&[N2], N1));
    scene.start_node(N1);
    scene.until("nothing waits", || doubt(&scene, N3, group_id).is_none()).await;
    until_event(&scene, N3, "of n2 has started after a crash: its log ends at batch").await;
    scene.end().await;
}

#[test]
fn a_damaged_payload_waits_for_the_intact_copy_however_late_it_comes() {
    let script = |scene| the_intact_copy_comes_late(scene, Damage::Payload);
    holds(script);
    fails(Sizes::default(), PlantedBug::MajorityEndsDoubt, "without its last write", script);
}

#[test]
fn a_damaged_header_waits_for_the_intact_copy_however_late_it_comes() {
    for how in [MAGIC_NUMBER, FIELDS, Damage::UnreadableHeader] {
        holds(|scene| the_intact_copy_comes_late(scene, how));
    }
}

#[test]
fn a_node_that_starts_without_the_disk_proves_nothing() {
    let sizes = Sizes { shards: 2, volumes: 2, ..Sizes::default() };
    play(0, sizes, None, async |scene: Scene| {
        scene.use_shard(ShardId(0));
        let group_id = only_node_1_has_the_write(&scene, Damage::Payload).await;
        let disk = image(&scene, N1);
        scene.world.disk(N1).restore_file(Path::new(POOL), None);
        let stands_in = || {
            scene.start_node(N1);
            scene.ballast.stand_in(N1).is_some() && scene.serves(N1, ShardId(1))
        };
        scene.until("node 1 runs without its first disk", stands_in).await;
        scene.world.sleep_ms(10_000).await;
        assert_eq!(doubt(&scene, N3, group_id), waits(&[N2], N1));
        scene.machine(N1).crash(Crash::Kill);
        scene.world.disk(N1).restore_file(Path::new(POOL), Some(&disk));
        scene.end().await;
    });
}

/// Node 3 returns with a damaged last header, and with a log and a cluster state that name only
/// replicas which are gone. Their answers say nothing about the write.
#[test]
fn a_damaged_header_waits_for_the_members_that_joined_meanwhile() {
    let script = async |scene: Scene| {
        let writer = writer_at_2(&scene).await;
        let (before, group_id) = (image(&scene, N3), group_of(&scene));
        writer.must_write(LAST).await;
        scene.world.sleep_ms(30).await;
        lose_power(&scene, &[N3]);
        damage(&scene, N3, &before, FIELDS);
        let replica_on = |node| {
            let replicas = scene.ballast.running(node)?.pool().replicas();
            replicas.into_iter().find(|replica| replica.group_id() == group_id)
        };
        for (old, new) in [(N1, N4), (N2, N5)] {
            move_replica(&scene, old, new).await;
            scene.until("the old replica is freed", || replica_on(old).is_none()).await;
        }
        // Without a leader of the cluster group, node 3 keeps its old state.
        lose_power(&scene, &[N4, N5]);
        scene.set_cut(&[(1, 2)], true);
        scene.world.sleep_ms(5_000).await;
        scene.start_node(N3);
        scene.world.sleep_ms(10_000).await;
        assert_ne!(replica_on(N3).expect("it is kept").health(), Health::Good);
        scene.end().await;
    };
    play(0, Sizes { nodes: 5, ..Sizes::default() }, None, move |scene| watched(scene, script));
}

/// The same for the cluster group: all other nodes get new disks while node 5 is away.
#[test]
fn a_damaged_header_in_the_cluster_group_is_compared_with_the_successors() {
    let script = async |scene: Scene| {
        scene.world.sleep_ms(5_000).await;
        lose_power(&scene, &[N5]);
        let disk = scene.world.disk(N5);
        assert!(disk.rot_last(Path::new(POOL), 96, may_be_header).is_some());
        let others = [N1, N2, N3, N4];
        for node in others {
            replace_disk(&scene, node).await;
            scene.start_node(node);
            scene.world.sleep_ms(20_000).await;
        }
        // Node 5 admits an unknown pool only after that pool's second start. The cuts prevent a
        // leader, so node 5 keeps its old log and its old state.
        others.iter().for_each(|&node| scene.machine(node).crash(Crash::Kill));
        for (at, &node) in others.iter().enumerate() {
            for &other in &others[at + 1..] {
                scene.world.net().set_cut(&scene.world, node, other, true);
            }
            scene.start_node(node);
        }
        scene.world.sleep_ms(5_000).await;
        scene.start_node(N5);
        scene.world.sleep_ms(10_000).await;
        let replicas = scene.node(N5).pool().replicas();
        let member = replicas.iter().find(|replica| replica.group_id() == GroupId::CLUSTER);
        assert_ne!(member.expect("it is kept").tail_doubt(), Health::Good);
        scene.end().await;
    };
    play(0, Sizes { nodes: 5, ..Sizes::default() }, None, move |scene| watched(scene, script));
}

async fn write_through(scene: &Scene, node: NodeId) -> ScriptHost {
    let host = scene.host();
    host.attach(node).await;
    host.must_write(OTHER).await;
    host
}

#[test]
fn a_write_that_was_torn_everywhere_is_dropped_when_all_nodes_return() {
    for how in [Damage::Payload, FIELDS] {
        holds(async |scene| {
            let writer = writer_at_2(&scene).await;
            let tear = |node, before: &DiskImage| damage(&scene, node, before, how);
            tear_with(&scene, &writer, &[N1, N2, N3], tear).await;
            scene.heal();
            write_through(&scene, N1).await;
            let event = match how {
                Damage::Payload => "dropped a damaged last write",
                _ => "damaged write at byte",
            };
            until_event(&scene, N1, event).await;
            scene.end().await;
        });
    }
}

#[test]
fn a_later_leader_that_lacks_the_write_ends_the_doubt() {
    for how in [Damage::Payload, FIELDS] {
        holds(async |scene| {
            let writer = writer_at_2(&scene).await;
            scene.set_cut(&[(2, 1), (2, 3)], true);
            tear_with(&scene, &writer, &[N2], |node, before| damage(&scene, node, before, how))
                .await;
            scene.set_cut(&[(2, 1), (2, 3)], false);
            write_through(&scene, N1).await;
            lose_power(&scene, &[N3]);
            scene.start_node(N2);
            write_through(&scene, N1).await;
            scene.end().await;
        });
    }
}

#[test]
fn one_member_that_knows_the_write_as_committed_ends_the_doubt() {
    holds(async |scene| {
        let writer = writer_at_2(&scene).await;
        tear_a_write(&scene, &writer, &[N3]).await;
        scene.world.sleep_ms(500).await;
        scene.ballast.act(&scene.world, N2, Act::PurgeLogs).await;
        lose_power(&scene, &[N1]);
        scene.start_node(N3);
        write_through(&scene, N2).await;
        scene.end().await;
    });
}

#[test]
fn no_volume_waits_for_a_pool_that_is_abandoned() {
    holds(async |scene| {
        let (writer, pool) = (writer_at_2(&scene).await, scene.node(N3).pool().id());
        let group_id = group_of(&scene);
        tear_a_write(&scene, &writer, &[N1, N2, N3]).await;
        [N1, N2].into_iter().for_each(|id| scene.start_node(id));
        scene.until("both wait", || doubt(&scene, N1, group_id) == waits(&[N1, N2], N3)).await;
        scene.until("the cluster group serves", || scene.is_ready(N1)).await;
        scene.abandon_pool(N3, ShardId(0), pool, true).await;
        write_through(&scene, N1).await;
        scene.end().await;
    });
}

async fn an_administrator_accepts_the_loss(scene: Scene, how: Damage) {
    let (writer, group_id) = (scene.host(), group_of(&scene));
    assert!(writer.take_lease(N2, LeaseMode::SingleNodeWriter, false, 10_000).await);
    writer.attach(N2).await;
    scene.until("the leader follows its writer", || scene.leader() == Some(N2)).await;
    writer.must_write(OTHER).await;
    scene.world.sleep_ms(300).await;
    let lease = writer.epoch().expect("it has one");
    tear_with(&scene, &writer, &[N1, N2, N3], |node, before| damage(&scene, node, before, how))
        .await;
    [N1, N2].into_iter().for_each(|id| scene.start_node(id));
    scene.world.sleep_ms(LATE_MS).await;
    assert_eq!(doubt(&scene, N1, group_id), waits(&[N1, N2], N3));
    let waits_too = doubt(&scene, N1, GroupId::CLUSTER).is_some();
    assert_eq!(waits_too, !matches!(how, Damage::Payload), "the cluster group");
    for node in [N1, N2] {
        assert!(accept_loss(&scene, N1, node).await.contains(&group_id));
    }
    scene.until("the volume has a leader", || scene.leader().is_some()).await;
    scene.world.sleep_ms(5_000).await;
    assert!(!scene.host().can_attach_under(N1, lease).await, "the lease is still in force");
    write_through(&scene, N1).await;
    until_event(&scene, N1, "accepted the loss of a last write (it has burnt)").await;
    let generation = scene.node(N1).admin().cluster_state().generation();
    assert_eq!(generation, 1 + u64::from(waits_too), "ids that the lost write gave out");
    assert_eq!(accept_loss(&scene, N2, N1).await, []);
    scene.end().await;
}

#[test]
fn an_accepted_loss_ends_the_wait_and_the_leases() {
    for how in [Damage::Payload, FIELDS] {
        holds(|scene| an_administrator_accepts_the_loss(scene, how));
    }
    let script = |scene| an_administrator_accepts_the_loss(scene, Damage::Payload);
    fails(Sizes::default(), PlantedBug::LeasesOutliveRewind, "still in force", script);
}
