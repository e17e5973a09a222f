//! Recovery of a cluster that lost its majority, and of its volumes' replicas.

use std::collections::BTreeSet;

use crate::common::{acquire, booted_with, cluster_of, create, pool_id, ready_volume};
use ballast_block::{GroupId, Level, NodeId, ReplicaId};
use ballast_cluster::leases::LeaseCommand;
use ballast_cluster::pools::PoolCommand;
use ballast_cluster::replicas::ReplicaCommand;
use ballast_cluster::{
    ClusterCommand, ClusterState, Command, LeaseMode, NodeBooted, PoolState, ReplicaState, Reply,
};

/// Three nodes that share a leased volume, recovered after the first two lost their disks.
fn recovered() -> ClusterState {
    let mut state = cluster_of(3);
    let volume = ready_volume(&mut state, "db", 1, 3);
    state.apply(Command::Lease(LeaseCommand::Acquire(acquire(
        1,
        "n3",
        LeaseMode::SingleNodeWriter,
    ))));
    let before = state.clone();
    let recover = Command::Cluster(ClusterCommand::Recover {
        generation: 2,
        lost: [pool_id(1), pool_id(2)].into(),
    });
    assert_eq!(state.apply(recover.clone()), Reply::Done);
    let now = state.volume(volume.id).unwrap();
    assert_eq!(
        (state.generation(), state.level(), &now.leases),
        (2, Level(2), { &before.volume(volume.id).unwrap().leases })
    );
    // No number that the lost tail of the log may have issued is issued again.
    assert!(state.revision() > before.revision() + 1_000_000);
    assert!(now.lease_revision > 1_000_000);
    let once = state.clone();
    state.apply(recover);
    assert_eq!(state, once, "another copy of the log says the same");
    state
}

fn left(members: &[u64]) -> Command {
    let members = members.iter().copied().map(ReplicaId).collect();
    Command::Replica(ReplicaCommand::Left { group_id: GroupId(1), members })
}

/// Starts the node with a replacement pool that has the member id assigned to it.
fn replace(state: &mut ClusterState, node: u32, pool: u8) {
    let member = state.node(NodeId(node)).unwrap().member;
    assert!(member.is_some_and(|member| member.0 > 1_000_000), "{member:?}");
    let Command::Pool(PoolCommand::Booted(it)) = booted_with(node, pool, 1, 5, 1 << 30) else {
        unreachable!()
    };
    let booted = Command::Pool(PoolCommand::Booted(NodeBooted { member, level: Level(2), ..it }));
    assert_eq!(state.apply(booted), Reply::Done);
}

#[test]
fn volumes_regain_replicas_as_pools_are_replaced() {
    let mut state = recovered();
    let nodes = |state: &ClusterState| -> Vec<(u32, ReplicaState)> {
        state.replicas_of(GroupId(1)).map(|it| (it.node.0, it.state)).collect()
    };
    use ReplicaState::{Creating, Lost, Ready};
    assert_eq!(nodes(&state), [(1, Lost), (2, Lost), (3, Ready)]);
    let survivor: BTreeSet<ReplicaId> = [ReplicaId(1002)].into();
    assert!(state.lacks_replicas(GroupId(1), &survivor));
    assert!(state.lacks_replicas(GroupId(1), &[ReplicaId(1000), ReplicaId(1002)].into()));
    state.apply(left(&[1002]));
    assert_eq!(nodes(&state), [(3, Ready)]);
    assert!(!state.lacks_replicas(GroupId(1), &survivor), "there is no place");

    replace(&mut state, 2, 12);
    assert!(state.lacks_replicas(GroupId(1), &survivor));
    state.apply(left(&[1002]));
    assert_eq!(nodes(&state), [(3, Ready), (2, Creating)]);
    replace(&mut state, 1, 11);
    state.apply(left(&[1002]));
    assert_eq!(nodes(&state), [(3, Ready), (2, Creating), (1, Creating)]);
    assert_eq!(state.check(), Ok(()));
    assert_eq!(ClusterState::decode(&state.encode()), Ok(state));
}

#[test]
fn only_lost_replicas_that_left_the_group_are_deleted() {
    let mut state = recovered();
    let before = state.clone();
    // The lost replicas are still members; no member is known; there are no members.
    for members in [&[1000, 1001, 1002][..], &[7], &[]] {
        state.apply(left(members));
        assert_eq!(state, before);
    }
    state.apply(create("next", 2, 1));
    let unformed = state.clone();
    let group_id = state.find_volume("next").unwrap().part.group_id;
    state.apply(Command::Replica(ReplicaCommand::Left {
        group_id,
        members: [ReplicaId(1000)].into(),
    }));
    assert_eq!(state, unformed);
    assert!(state.pools().filter(|it| it.state == PoolState::Lost).count() == 2);
}
