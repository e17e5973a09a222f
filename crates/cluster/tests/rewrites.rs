//! Rollbacks and flattens: refusals, repeated requests, and what their ends release.

use ballast_block::SnapshotId;
use ballast_cluster::leases::LeaseCommand;
use ballast_cluster::snapshots::SnapshotCommand;
use ballast_cluster::{
    ClusterState, Command, LeaseMode, RollbackPhase, RollbackVolume, SnapshotPhase,
    SnapshotsApplied, Source,
};

use crate::common::snapshots::*;
use crate::common::{acquire, created, ready_volume, volume_id};

fn roll_back(state: &mut ClusterState, command: RollbackVolume) {
    created(checked(state, Command::Snapshot(SnapshotCommand::RollbackVolume(command))));
}

fn last(state: &ClusterState, id: u8) -> (u64, SnapshotId, RollbackPhase) {
    volume(state, id).rewrites.rollback.map(|it| (it.count, it.to, it.phase)).expect("there is one")
}

#[test]
fn a_refused_rollback_changes_nothing() {
    let mut state = with_rewrites(3);
    ready_volume(&mut state, "other", 2, 3);
    let [blank, own, foreign] = [(1, "blank", 0), (1, "own", 7), (2, "foreign", 7)]
        .map(|(id, name, sequence)| ready_snapshot(&mut state, id, name, sequence));
    let uncut = asked(checked(&mut state, snapshot_of(volume_id(1), "uncut"))).id;
    checked(
        &mut state,
        Command::Lease(LeaseCommand::Acquire(acquire(1, "pod", LeaseMode::SingleNodeWriter))),
    );
    for (to, seen, words) in [
        (blank, 0, "\"blank\""),
        (foreign, 0, "\"other\""),
        (uncut, 0, "\"uncut\""),
        (SnapshotId::from_bytes([9; 16]), 0, "NotFound"),
        (own, 3, "Aborted"),
        (own, 0, "\"pod\""),
    ] {
        let refusal = refusal_of(
            &mut state,
            Command::Snapshot(SnapshotCommand::RollbackVolume(rollback(1, to, seen))),
        );
        assert!(refusal.contains(words), "{refusal}");
    }
    roll_back(&mut state, RollbackVolume { force: true, ..rollback(1, own, 0) });
    assert!(volume(&state, 1).leases.is_empty());
}

#[test]
fn a_volume_is_closed_until_its_rollback_ends_and_a_repeat_does_nothing() {
    let mut state = with_rewrites(3);
    let to = ready_snapshot(&mut state, 1, "s", 7);
    roll_back(&mut state, rollback(1, to, 0));
    take(&mut state, 1, 9);
    let lease =
        Command::Lease(LeaseCommand::Acquire(acquire(1, "pod", LeaseMode::SingleNodeWriter)));
    let clone =
        Command::Snapshot(SnapshotCommand::CloneVolume(clone_of(Source::Volume(volume_id(1)), 2)));
    for command in [lease.clone(), clone, delete(to), snapshot_of(volume_id(1), "mixed")] {
        assert!(refusal_of(&mut state, command).contains("rolled back"));
    }
    end_rewrite(&mut state, 1, 12);
    assert_eq!(last(&state, 1), (1, to, RollbackPhase::Done));
    checked(&mut state, delete(to));
    let kept = state.find_snapshot("data-before-rollback-1").expect("the present is kept").1;
    assert_eq!(kept.sequence.0, 9);

    checked(&mut state, lease);
    let before = state.clone();
    roll_back(&mut state, RollbackVolume { force: true, ..rollback(1, to, 0) });
    assert_eq!(state, before);
}

#[test]
fn a_rollback_takes_the_place_of_another_and_keeps_no_mixture() {
    let mut state = with_rewrites(3);
    let [one, two] = [("one", 7), ("two", 8)].map(|it| ready_snapshot(&mut state, 1, it.0, it.1));
    roll_back(&mut state, rollback(1, one, 0));
    let first = volume(&state, 1);
    roll_back(&mut state, rollback(1, two, 1));
    assert_eq!(volume(&state, 1).snapshots.len(), 3);
    let ended = first.rewrites.open().expect("it ran");
    let rewrites = Some(ballast_cluster::RewritesApplied { ended, flattened: None });
    let late = SnapshotsApplied { rewrites, ..all_taken(&first, 9) };
    checked(&mut state, Command::Snapshot(SnapshotCommand::Applied(late)));
    assert_eq!(last(&state, 1), (2, two, RollbackPhase::Running));
    checked(&mut state, delete_volume(1));
    assert_eq!(last(&state, 1), (2, two, RollbackPhase::Abandoned));
}

#[test]
fn a_base_goes_when_the_clone_is_flattened_and_its_older_snapshots_are_deleted() {
    let mut state = with_rewrites(3);
    let base = ready_snapshot(&mut state, 1, "base", 7);
    ready_clone(&mut state, base, 2);
    checked(&mut state, delete(base));
    let older = ready_snapshot(&mut state, 2, "older", 3);
    checked(&mut state, flatten(2));
    end_rewrite(&mut state, 2, 9);
    let newer = ready_snapshot(&mut state, 2, "newer", 9);
    let depths = [(older, 3), (newer, 4)].map(|(of, id)| ready_clone(&mut state, of, id).depth());
    assert_eq!(depths, [2, 1]);
    checked(&mut state, delete(older));
    checked(&mut state, delete_volume(3));
    assert_eq!(phase(&state, base), Some(SnapshotPhase::Ready), "the group still has `older`");
    take(&mut state, 2, 9);
    assert_eq!(phase(&state, base), Some(SnapshotPhase::Deleting));

    let before = state.clone();
    checked(&mut state, flatten(2));
    checked(&mut state, flatten(1));
    assert_eq!(state, before, "neither reads a base");
}

#[test]
fn a_flatten_waits_for_a_rollback_and_begins_again_under_a_new_number() {
    let mut state = with_rewrites(3);
    let base = ready_snapshot(&mut state, 1, "base", 7);
    ready_clone(&mut state, base, 2);
    let to = ready_snapshot(&mut state, 2, "s", 3);
    checked(&mut state, flatten(2));
    roll_back(&mut state, rollback(2, to, 0));
    let number = volume(&state, 2).rewrites.open();
    end_rewrite(&mut state, 2, 9);
    let rewrites = volume(&state, 2).rewrites;
    assert!(rewrites.flattened.is_none() && rewrites.open() > number, "{rewrites:?}");
}
