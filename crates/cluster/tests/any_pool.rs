//! From feature level 6 on, any pools of different nodes can share a volume.

use std::collections::BTreeSet;

use ballast_block::{ClusterId, Level, NodeId, PoolId, ShardId, VolumeId};
use ballast_cluster::limits::POOL_PARTNERS_MAX;
use ballast_cluster::nodes::RosterCommand;
use ballast_cluster::planner::changes::{Wish, plan};
use ballast_cluster::pools::{DiskChange, PoolCommand};
use ballast_cluster::replicas::ReplicaCommand;
use ballast_cluster::volumes::VolumeCommand;
use ballast_cluster::{ClusterState, Command, CreateVolume, NodeBooted, PoolState, Reply};

use crate::changes::{all_well, begin, switch};
use crate::common::snapshots::{checked, refusal_of, rise, volume};
use crate::common::{MIB, booted, create, created, ready_volume, register};

pub fn id_of(node: u32, shard: u32) -> PoolId {
    PoolId::from_bytes(u128::from(node * 100 + shard).to_le_bytes())
}

pub fn start(node: u32, shard: u32, pool: PoolId, bytes: u64) -> Command {
    let Command::Pool(PoolCommand::Booted(it)) = booted(node, 1, 1, bytes) else { unreachable!() };
    Command::Pool(PoolCommand::Booted(NodeBooted {
        pool,
        shard: ShardId(shard),
        level: Level(6),
        ..it
    }))
}

/// Nodes with that many pools each.
pub fn cluster(pools: &[u32], bytes: u64, level: u32) -> ClusterState {
    let mut state = ClusterState::new(ClusterId::from_bytes([1; 16]));
    for (node, &count) in (1..).zip(pools) {
        assert_eq!(state.apply(register(node)), Reply::Done);
        for shard in 0..count {
            assert_eq!(state.apply(start(node, shard, id_of(node, shard), bytes)), Reply::Done);
        }
        if node == 1 {
            rise(&mut state, Level(level));
        }
    }
    state
}

fn add_volumes(state: &mut ClusterState, numbers: std::ops::Range<u128>) {
    for number in numbers {
        let Command::Volume(VolumeCommand::Create(it)) = create(&format!("v{number:062}"), 0, 3)
        else {
            unreachable!()
        };
        let volume = VolumeId::from_bytes((number + 1).to_le_bytes());
        created(state.apply(Command::Volume(VolumeCommand::Create(CreateVolume { volume, ..it }))));
    }
}

fn counts(state: &ClusterState) -> Vec<usize> {
    let on = |id| state.replicas().filter(|it| it.pool == id).count();
    state.pools().map(|pool| on(pool.id)).collect()
}

fn shards(state: &ClusterState, id: u8) -> Vec<u32> {
    let replicas = state.replicas_of(volume(state, id).part.group_id);
    let places = BTreeSet::from_iter(replicas.map(|it| state.place_of(it)));
    places.into_iter().map(|it| it.shard.0).collect()
}

#[test]
fn nodes_with_1_2_and_8_pools_use_them_all_but_only_from_level_6_on() {
    for (level, used) in [(5, 3), (6, 11)] {
        let mut state = cluster(&[1, 2, 8], 1 << 30, level);
        add_volumes(&mut state, 0..8);
        assert_eq!(counts(&state).iter().filter(|it| **it > 0).count(), used);
        for volume in state.volumes() {
            let nodes =
                BTreeSet::from_iter(state.replicas_of(volume.part.group_id).map(|it| it.node));
            assert_eq!(nodes.len(), 3);
        }
    }
}

#[test]
fn a_hundred_nodes_fill_evenly_with_few_partners() {
    let mut state = cluster(&[4; 100], 1 << 40, 6);
    add_volumes(&mut state, 0..2_000);
    let counts = counts(&state);
    assert!(counts.iter().all(|it| (12..=18).contains(it)), "{counts:?}");
    let most = state.pools().map(|it| state.partners_of(it.id).count()).max().unwrap();
    assert!(most <= POOL_PARTNERS_MAX + 2, "a pool has {most} partners");
}

#[test]
fn a_replica_moves_within_its_node_but_never_beside_another() {
    let mut state = cluster(&[2, 2, 2], 1 << 30, 6);
    let db = ready_volume(&mut state, "db", 1, 3);
    let to = |pool| Wish::Place { from: NodeId(3).first_shard(), to: pool };
    assert!(plan(&state, &db, to(id_of(2, 1)), &all_well()).is_err());
    begin(&mut state, 1, to(id_of(3, 1)));
    switch(&mut state, 1);
    assert_eq!(shards(&state, 1), [0, 0, 1]);
    assert_eq!(volume(&state, 1).part.shard, db.part.shard);
}

#[test]
fn a_new_disk_takes_the_place_of_a_retired_one_once_that_is_empty() {
    let mut state = cluster(&[1, 1, 2], 1 << 30, 6);
    ready_volume(&mut state, "db", 1, 3);
    let (old, new) = (id_of(3, 1), id_of(9, 9));
    let place = |from, to| Wish::Place { from: NodeId(3).at(ShardId(from)), to };
    begin(&mut state, 1, place(0, old));
    switch(&mut state, 1);
    checked(&mut state, Command::Pool(PoolCommand::Disk(old, DiskChange::Retired(true))));
    refusal_of(&mut state, start(3, 1, new, 1 << 30));

    for step in 0..2 {
        let replica = volume(&state, 1).part.changes.dropped[0];
        checked(&mut state, Command::Replica(ReplicaCommand::Removed { replica }));
        if step == 0 {
            begin(&mut state, 1, place(1, id_of(3, 0)));
            switch(&mut state, 1);
        }
    }
    assert_eq!(checked(&mut state, start(3, 1, new, 1 << 30)), Reply::Done);
    assert!(state.pool(old).is_none_or(|it| it.state == PoolState::Lost));
    assert!(!state.pool(new).unwrap().disk.is_retired);
}

#[test]
fn no_maintenance_waits_for_a_disk_that_was_retired_and_taken_out() {
    let mut state = cluster(&[2, 1, 1], 1 << 30, 6);
    checked(&mut state, Command::Pool(PoolCommand::Disk(id_of(1, 1), DiskChange::Retired(true))));
    let grant = crate::stops::grant(&state, &[1], 9);
    checked(&mut state, grant);
    let awaited = &state.node(NodeId(1)).unwrap().maintenance.as_ref().unwrap().awaited;
    assert!(awaited.keys().eq([&ShardId(0)]));
}

#[test]
fn each_stand_in_has_a_new_member_id_and_needs_a_further_pool() {
    let mut state = cluster(&[1, 2, 2], 1 << 30, 6);
    let ask = |node| Command::Roster(RosterCommand::StandIn(NodeId(node)));
    assert!(refusal_of(&mut state, ask(1)).contains("n1"));
    let ids = [0, 1].map(|_| match checked(&mut state, ask(2)) {
        Reply::Joined { member, .. } => member,
        other => panic!("{other:?}"),
    });
    assert!(ids[0] < ids[1]);
    assert_eq!(state.pool(id_of(2, 0)).unwrap().state, PoolState::Failed);
    ready_volume(&mut state, "db", 1, 3);
    assert_eq!(shards(&state, 1)[1], 1);
}

#[test]
fn the_state_may_grow_with_the_smallest_first_pool() {
    let limit = |bytes, level| cluster(&[2, 2, 2], bytes, level).length_limit() as u64 / MIB;
    assert_eq!([limit(96 * MIB, 6), limit(1 << 30, 6), limit(1 << 40, 6)], [3, 8, 32]);
    assert_eq!(limit(1 << 40, 5), 3);
}

#[test]
fn a_first_pool_that_can_not_hold_the_state_is_refused() {
    let mut state = cluster(&[8, 8, 8], 1 << 40, 6);
    for first in (0..).step_by(2_000) {
        add_volumes(&mut state, first..first + 2_000);
        if state.length_from(5 << 20).is_some() {
            break;
        }
    }
    assert_eq!(state.apply(register(4)), Reply::Done);
    let refusal = refusal_of(&mut state, start(4, 0, id_of(4, 0), 96 * MIB));
    assert!(refusal.contains("is too small to be a node's first pool"), "{refusal}");
    assert_eq!(state.apply(start(4, 0, id_of(4, 0), 1 << 30)), Reply::Done);
}
