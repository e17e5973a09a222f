//! The replicas of a new volume get other pools only when they can never have formed a group.

use ballast_block::{Level, NodeId, ReplicaId};
use ballast_cluster::replicas::{ReplicaCommand, Step};
use ballast_cluster::{ClusterState, Command, PoolState, ReplicaState};

use crate::common::snapshots::{checked, rise, volume};
use crate::common::{cluster_of, create, created, preferring, report};

/// A new volume on the nodes 1 to 3, of which the first has made its replica.
fn begun(nodes: u32) -> (ClusterState, Vec<ReplicaId>) {
    let mut state = cluster_of(nodes);
    rise(&mut state, Level(7));
    let ids =
        created(checked(&mut state, preferring(&[1, 2, 3], create("db", 1, 3)))).part.replicas;
    checked(&mut state, Command::Replica(ReplicaCommand::Ready { replica: ids[0] }));
    (state, ids)
}

/// Returns whether that has changed anything.
fn fail(state: &mut ClusterState, replica: ReplicaId, absent: &[u32]) -> bool {
    let absent = absent.iter().copied().map(NodeId).collect();
    let command = volume(state, 1).change_command(Step::NotCreated { replica, absent });
    assert_eq!(command.min_reader(), Level(7).reader_version());
    assert_eq!(Command::decode(&command.encode()).as_ref(), Ok(&command));
    let before = state.clone();
    checked(state, command);
    *state != before
}

fn nodes(state: &ClusterState) -> Vec<u32> {
    let all = state.replicas_of(volume(state, 1).part.group_id);
    let mut nodes = Vec::from_iter(all.map(|it| it.node.0));
    nodes.sort_unstable();
    nodes
}

#[test]
fn all_get_new_ids_once_most_were_never_created() {
    for (absent, after) in [(&[][..], [1, 4, 5]), (&[4], [1, 3, 5])] {
        let (mut state, ids) = begun(5);
        assert!(fail(&mut state, ids[1], absent));
        assert_eq!(volume(&state, 1).part.replicas, ids, "the other two may form the group");
        assert_eq!(state.replica(ids[1]).unwrap().state, ReplicaState::Lost);
        assert!(fail(&mut state, ids[2], absent));
        assert_eq!(nodes(&state), after);
        let mut new = state.replicas_of(volume(&state, 1).part.group_id);
        assert!(new.all(|it| it.id > ids[2] && it.state == ReplicaState::Creating));
    }
}

#[test]
fn a_replica_stays_if_it_has_no_other_place_or_the_group_may_have_formed() {
    let (mut state, ids) = begun(3);
    assert!(!fail(&mut state, ids[1], &[]));
    let (mut state, ids) = begun(5);
    assert!(!fail(&mut state, ids[1], &[4, 5]));
    assert!(!fail(&mut state, ids[0], &[]), "it was created");
    checked(&mut state, Command::Replica(ReplicaCommand::Ready { replica: ids[1] }));
    assert!(!fail(&mut state, ids[2], &[]));
    checked(&mut state, report(2, PoolState::Lost, 1 << 30, 0));
    assert!(!fail(&mut state, ids[2], &[]), "the first may have entries");
}

#[test]
fn the_report_of_a_failed_creation_keeps_its_bytes() {
    let (mut state, ids) = begun(5);
    let step = Step::NotCreated { replica: ids[1], absent: vec![NodeId(4)] };
    let command = volume(&state, 1).change_command(step);
    checked(&mut state, command.clone());
    crate::golden::compare_both(include_str!("golden/not-created-v12.txt"), vec![command], state);
}
