//! Guarantee **restorable** in the cluster's state: no dead node, full pool or depth stands against
//! a clone of a ready snapshot, or against freeing space. Below level 6 the older rules hold.

use ballast_block::limits::BASES_MAX;
use ballast_block::{Level, NodeId};
use ballast_cluster::leases::LeaseCommand;
use ballast_cluster::replicas::ReplicaCommand;
use ballast_cluster::snapshots::SnapshotCommand;
use ballast_cluster::{
    ClusterState, Command, CreateSnapshot, CutReport, LeaseMode, PoolState, Reply, SnapshotPhase,
    SnapshotsApplied, Source, VolumePhase,
};

use crate::common::snapshots::*;
use crate::common::{CREATED_AT_MS, MIB, acquire, created, report, volume_id};

/// Deletes volume `id`. Node 3 is dead, and confirms nothing.
fn delete_without_node_3(state: &mut ClusterState, id: u8) {
    checked(state, delete_volume(id));
    let replicas = state.replicas_of(volume(state, id).part.group_id);
    let living: Vec<_> = replicas.filter(|it| it.node != NodeId(3)).map(|it| it.id).collect();
    for replica in living {
        assert_eq!(
            checked(state, Command::Replica(ReplicaCommand::Removed { replica })),
            Reply::Done
        );
    }
}

#[test]
fn a_chain_is_deleted_while_a_node_is_dead() {
    for level in [5, 6] {
        let mut state = if level == 6 { with_rewrites(3) } else { with_volume(3) };
        for id in 1..3 {
            let snapshot = ready_snapshot(&mut state, id, "s", 7);
            ready_clone(&mut state, snapshot, id + 1);
            checked(&mut state, delete(snapshot));
            checked(&mut state, delete_volume(id));
        }
        delete_without_node_3(&mut state, 3);
        if level == 5 {
            assert_eq!(volume(&state, 2).phase, VolumePhase::Ready, "as older programs decide");
            rise(&mut state, Level(6));
        }
        assert!(state.volumes().all(|it| it.phase == VolumePhase::Deleting), "level {level}");
        [1, 2, 3].into_iter().for_each(|id| remove(&mut state, id));
        assert_eq!((state.volumes().count(), state.snapshots().count()), (0, 0));
    }
}

#[test]
fn the_hidden_snapshot_of_a_deleted_clone_goes_while_a_node_is_dead() {
    let mut state = with_rewrites(3);
    checked(
        &mut state,
        Command::Snapshot(SnapshotCommand::CloneVolume(clone_of(Source::Volume(volume_id(1)), 2))),
    );
    take(&mut state, 1, 7);
    form(&mut state, 2);
    delete_without_node_3(&mut state, 2);
    take(&mut state, 1, 7);
    assert!(volume(&state, 1).snapshots.is_empty());
}

#[test]
fn the_last_report_of_an_absent_node_refuses_no_snapshot() {
    let mut state = with_rewrites(3);
    state.apply(report(3, PoolState::Ok, 100, 90));
    let Command::Snapshot(SnapshotCommand::Create(plain)) = snapshot_of(volume_id(1), "s") else {
        unreachable!()
    };
    let without = |node| {
        Command::Snapshot(SnapshotCommand::Create(CreateSnapshot {
            absent: vec![NodeId(node)],
            ..plain.clone()
        }))
    };
    assert!(refusal_of(&mut state, without(2)).contains("90% full"));
    asked(checked(&mut state, without(3)));
}

#[test]
fn a_ready_snapshot_is_cloned_on_full_pools() {
    let mut state = with_rewrites(3);
    let snapshot = ready_snapshot(&mut state, 1, "s", 7);
    for pool in 1..=3 {
        state.apply(report(pool, PoolState::Ok, 100, 90));
    }
    assert_eq!(ready_clone(&mut state, snapshot, 2).part.replicas.len(), 3);
    let with_a_cut =
        Command::Snapshot(SnapshotCommand::CloneVolume(clone_of(Source::Volume(volume_id(1)), 3)));
    assert!(refusal_of(&mut state, with_a_cut.clone()).contains("90% full"));
    checked(
        &mut state,
        Command::Lease(LeaseCommand::Acquire(acquire(1, "reader", LeaseMode::Readers))),
    );
    created(checked(&mut state, with_a_cut));
}

#[test]
fn the_deepest_clone_gets_no_snapshot_until_it_is_flattened() {
    let mut state = with_rewrites(3);
    let last = BASES_MAX as u8 + 1;
    for id in 1..last {
        let snapshot = ready_snapshot(&mut state, id, "s", 7);
        ready_clone(&mut state, snapshot, id + 1);
        checked(&mut state, delete(snapshot));
        checked(&mut state, delete_volume(id));
    }
    let refusal = refusal_of(&mut state, snapshot_of(volume_id(last), "s"));
    assert!(refusal.contains("volume flatten"), "{refusal}");
    checked(&mut state, flatten(last));
    end_rewrite(&mut state, last, 9);
    assert_eq!(state.volumes().filter(|it| it.phase == VolumePhase::Ready).count(), 1);
    let snapshot = ready_snapshot(&mut state, last, "s", 10);
    assert_eq!(ready_clone(&mut state, snapshot, last + 1).depth(), 1);
}

#[test]
fn a_late_request_does_not_bring_back_a_readers_lease() {
    let mut state = with_rewrites(3);
    let snapshot = ready_snapshot(&mut state, 1, "s", 7);
    let (host, seen_revision) = ("backup".to_owned(), Some(state.revision()));
    let acquire =
        Command::Lease(LeaseCommand::AcquireSnapshot { snapshot, host, at_ms: 1, seen_revision });
    asked(checked(&mut state, acquire.clone()));
    let (host, seen_revision) = ("backup".to_owned(), Some(state.revision()));
    let release = Command::Lease(LeaseCommand::ReleaseSnapshot {
        snapshot,
        host,
        epoch: None,
        seen_revision,
    });
    checked(&mut state, release.clone());
    assert!(refusal_of(&mut state, acquire).starts_with("Aborted"));

    asked(checked(&mut state, read(snapshot, "backup")));
    state.apply(release);
    assert_eq!(state.snapshot(snapshot).map(|(_, it)| it.leases.len()), Some(1));
}

#[test]
fn a_snapshot_has_the_time_of_its_cut() {
    let mut state = with_rewrites(3);
    let id = asked(checked(&mut state, snapshot_of(volume_id(1), "s"))).id;
    let cuts = vec![CutReport { at_ms: Some(CREATED_AT_MS + 9), ..cut(id, 7, 16 * MIB) }];
    let report = SnapshotsApplied { cuts, ..all_taken(&volume(&state, 1), 7) };
    checked(&mut state, Command::Snapshot(SnapshotCommand::Applied(report)));
    let (_, snapshot) = state.snapshot(id).expect("it is there");
    assert_eq!((snapshot.phase, snapshot.created_at_ms), (SnapshotPhase::Ready, CREATED_AT_MS + 9));
    created(checked(
        &mut state,
        Command::Snapshot(SnapshotCommand::CloneVolume(clone_of(Source::Snapshot(id), 2))),
    ));
}
