//! The trash: what it keeps, and that no repeated or late command shortens that.

use ballast_block::attributes::Attribute::KeepDeleted;
use ballast_cluster::leases::LeaseCommand;
use ballast_cluster::snapshots::SnapshotCommand;
use ballast_cluster::trash::{self, Elapsed, TrashCommand};
use ballast_cluster::volumes::{Modification, Trashed};
use ballast_cluster::{ClusterState, Command, LeaseMode, Source, VolumePhase};

use crate::attributes::{modify, set};
use crate::common::snapshots::{
    checked, clone_of, delete, delete_volume, ready_clone, ready_snapshot, refusal_of, snapshot_of,
    take, volume, with_rewrites,
};
use crate::common::{acquire, create, created, ready_volume, volume_id};

fn keeping(seconds: u64) -> ClusterState {
    let mut state = with_rewrites(3);
    checked(&mut state, Command::Trash(TrashCommand::KeepAll(seconds)));
    state
}

fn deleted(state: &mut ClusterState) -> Trashed {
    checked(state, delete_volume(1));
    volume(state, 1).trashed.expect("it is kept")
}

fn restore(it: Trashed, name: &str) -> Command {
    Command::Trash(TrashCommand::Restore {
        volume: volume_id(1),
        deleted_at: it.deleted_at,
        name: name.to_owned(),
    })
}

fn purge(it: Trashed) -> Command {
    Command::Trash(TrashCommand::Purge { volume: volume_id(1), deleted_at: it.deleted_at })
}

fn count(it: Trashed, seconds: u64) -> Command {
    Command::Trash(TrashCommand::Count(vec![Elapsed {
        volume: volume_id(1),
        counted_at: it.counted_at,
        seconds,
    }]))
}

#[test]
fn a_volume_in_the_trash_has_no_name_and_no_users() {
    let mut state = keeping(60);
    let kept = deleted(&mut state);
    assert_eq!(deleted(&mut state), kept);
    refusal_of(
        &mut state,
        Command::Lease(LeaseCommand::Acquire(acquire(1, "a", LeaseMode::Readers))),
    );
    refusal_of(&mut state, snapshot_of(volume_id(1), "late"));
    refusal_of(
        &mut state,
        Command::Snapshot(SnapshotCommand::CloneVolume(clone_of(Source::Volume(volume_id(1)), 3))),
    );
    ready_volume(&mut state, "data", 2, 3);
    assert!(refusal_of(&mut state, restore(kept, "data")).contains("--name"));
    checked(&mut state, delete_volume(2));
    assert!(trash::find(&state, "data").unwrap_err().to_string().contains("several"));
    assert!(created(checked(&mut state, restore(kept, "data"))).is_live());
}

#[test]
fn time_counts_once_and_only_for_the_deletion_that_it_was_measured_for() {
    let mut state = keeping(60);
    modify(&mut state, 1, set(KeepDeleted, Some(100)));
    let first = deleted(&mut state);
    checked(&mut state, restore(first, "data"));
    checked(&mut state, purge(first));
    let second = deleted(&mut state);
    for command in [purge(first), count(first, 100), count(second, 70), count(second, 70)] {
        checked(&mut state, command);
    }
    let now = volume(&state, 1).trashed.unwrap();
    assert_eq!(now.left_seconds, 30);
    checked(&mut state, count(now, 30));
    assert_eq!(volume(&state, 1).phase, VolumePhase::Deleting);
    refusal_of(&mut state, restore(now, "data"));
}

#[test]
fn snapshots_and_the_trash_outlive_each_other() {
    let mut state = keeping(60);
    let old = ready_snapshot(&mut state, 1, "old", 7);
    let kept = deleted(&mut state);
    let mut purged = state.clone();
    checked(&mut purged, purge(kept));
    ready_clone(&mut purged, old, 2);
    checked(&mut state, delete(old));
    take(&mut state, 1, 8);
    assert!(created(checked(&mut state, restore(kept, "data"))).is_live());
}

#[test]
fn a_volume_that_was_never_ready_is_not_kept() {
    let mut state = keeping(60);
    checked(&mut state, create("new", 2, 3));
    checked(&mut state, delete_volume(2));
    assert_eq!(volume(&state, 2).phase, VolumePhase::Deleting);
}

#[test]
fn a_deletion_ends_a_goal_of_fewer_replicas() {
    let mut state = keeping(60);
    modify(&mut state, 1, Modification { replicas: Some(1), ..Default::default() });
    deleted(&mut state);
    assert!(!volume(&state, 1).has_goal());
}
