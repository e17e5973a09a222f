//! Groups of snapshots: pending and listed, their members' names, deletions, recoveries, and what
//! is stored.

use ballast_cluster::backups::Id;
use ballast_cluster::snapshot_groups::{
    Begin, Confirm, ConfirmedCut, Delete, SnapshotGroupCommand,
};
use ballast_cluster::trash::TrashCommand;
use ballast_cluster::{ClusterState, Command, PoolState, Snapshot, SnapshotPhase, VolumePhase};

use crate::common::snapshots::*;
use crate::common::{ready_volume, report, volume_id};
use crate::golden::compare_both;

pub fn id(number: u8) -> Id {
    volume_id(number).0.into()
}

/// With the volumes 1, `data`, and 2, `log`.
pub fn with_two() -> ClusterState {
    let mut state = with_rewrites(3);
    ready_volume(&mut state, "log", 2, 3);
    state
}

pub fn begin(group: u8, volumes: &[u8]) -> Command {
    let volumes = volumes.iter().copied().map(id).collect();
    SnapshotGroupCommand::Begin(Begin { id: id(group), volumes, at_ms: 77, absent: vec![7] }).into()
}

fn members(state: &ClusterState, group: u8) -> Vec<Snapshot> {
    let group = state.snapshot_groups().get(id(group)).expect("it is on record");
    group.snapshots(state).map(|(_, it)| it.clone()).collect()
}

/// As leaders that have cut at sequence 5 confirm it.
pub fn confirmation(state: &ClusterState, group: u8, name: &str) -> Confirm {
    let cut = |it: Snapshot| ConfirmedCut { snapshot: it.id.0.into(), sequence: 5, at_ms: 77 };
    let cuts = members(state, group).into_iter().map(cut).collect();
    Confirm { id: id(group), name: name.to_owned(), cuts }
}

fn confirm(confirmation: Confirm) -> Command {
    SnapshotGroupCommand::Confirm(confirmation).into()
}

fn abandon(group: u8) -> Command {
    SnapshotGroupCommand::Abandon(id(group)).into()
}

fn delete_group(group: u8, force: bool) -> Command {
    SnapshotGroupCommand::Delete(Delete { id: id(group), force }).into()
}

/// Makes a pending group of both volumes whose members are ready.
pub fn cut_both(state: &mut ClusterState, group: u8) {
    checked(state, begin(group, &[2, 1]));
    (1..=2).for_each(|volume| take(state, volume, 5));
}

fn listed(state: &mut ClusterState, group: u8, name: &str) -> Vec<Snapshot> {
    cut_both(state, group);
    checked(state, confirm(confirmation(state, group, name)));
    members(state, group)
}

#[test]
fn nobody_sees_a_group_until_the_reported_cuts_are_confirmed() {
    let mut state = with_two();
    (0..2).for_each(|_| _ = checked(&mut state, begin(9, &[2, 1])));
    assert_eq!(state.snapshots().count(), 2);
    let right = confirmation(&state, 9, "g");
    take(&mut state, 1, 5);
    assert!(refusal_of(&mut state, confirm(right.clone())).starts_with("Aborted"));
    take(&mut state, 2, 5);
    assert!(state.snapshots().all(|(_, it)| !it.is_listed()));
    assert_eq!(state.snapshot_groups().find(&id(9).uuid().to_string()), None);
    let changes: [fn(&mut Confirm); 4] = [
        |it| it.cuts[1].sequence += 1,
        |it| it.cuts[1].at_ms += 1,
        |it| it.cuts[1].snapshot = id(3),
        |it| it.cuts.truncate(1),
    ];
    for change in changes {
        let mut wrong = right.clone();
        change(&mut wrong);
        assert!(refusal_of(&mut state, confirm(wrong)).starts_with("Aborted"));
    }
    // The second is repeated, and the abandonment comes late.
    for command in [confirm(right.clone()), confirm(right), abandon(9)] {
        checked(&mut state, command);
        assert!(members(&state, 9).iter().map(|it| &it.name).eq(["g-data", "g-log"]));
    }
    assert!(members(&state, 9).iter().all(Snapshot::is_readable));
    assert_eq!(state.snapshot_groups().find(&id(9).uuid().to_string()).unwrap().name, "g");
    assert_eq!(state.length_from(0), Some(state.encode().len()));
    assert!(state.length_at_most() >= state.encode().len());
}

#[test]
fn a_refusal_for_one_volume_cuts_none() {
    let mut state = with_two();
    for (volumes, words) in [
        (&[][..], "can't have 0 volumes"),
        (&[1; 33], "can't have 33 volumes"),
        (&[1, 2, 1], "\"data\" is named twice"),
        (&[1, 3], "does not exist"),
    ] {
        let refusal = refusal_of(&mut state, begin(9, volumes));
        assert!(refusal.contains(words), "{refusal}");
    }
    let mut full = state.clone();
    checked(&mut full, report(1, PoolState::Ok, 100 << 30, 90 << 30));
    assert!(refusal_of(&mut full, begin(9, &[1, 2])).starts_with("ResourceExhausted"));
    let mut trashed = state.clone();
    checked(&mut trashed, Command::Trash(TrashCommand::KeepAll(60)));
    checked(&mut trashed, delete_volume(2));
    assert!(refusal_of(&mut trashed, begin(9, &[1, 2])).starts_with("NotFound"));

    let target = listed(&mut state, 8, "g")[1].id;
    checked(&mut state, Command::RollbackVolume(rollback(2, target, 0)));
    for command in [begin(9, &[1, 2]), delete_group(8, true)] {
        assert!(refusal_of(&mut state, command).contains("is being rolled back"));
    }
    assert!(with_volume(3).check_level(&begin(9, &[1])).is_err());
}

#[test]
fn an_abandoned_group_is_never_listed_and_lets_its_deleted_volume_go() {
    let mut state = with_two();
    cut_both(&mut state, 9);
    let late = confirm(confirmation(&state, 9, "g"));
    checked(&mut state, delete_volume(2));
    checked(&mut state, delete_group(9, true));
    assert_eq!(volume(&state, 2).phase, VolumePhase::Ready);
    checked(&mut state, abandon(9));
    assert_eq!(volume(&state, 2).phase, VolumePhase::Deleting);
    assert!(state.snapshots().map(|(_, it)| it.phase).eq([SnapshotPhase::Deleting]));
    assert!(refusal_of(&mut state, late).starts_with("Aborted"));
}

#[test]
fn members_get_other_names_if_theirs_are_taken_or_too_long() {
    let mut state = with_two();
    ready_snapshot(&mut state, 1, "g-log", 1);
    let log = listed(&mut state, 7, "g").remove(1);
    assert_eq!(log.name, format!("g-log-{}", &log.id.to_string()[..8]));
    for member in listed(&mut state, 8, &"x".repeat(63)) {
        assert_eq!(member.name, format!("{}-{}", "x".repeat(54), &member.id.to_string()[..8]));
    }
    cut_both(&mut state, 9);
    for (name, code) in [("g", "AlreadyExists"), ("", "InvalidArgument")] {
        let command = confirm(confirmation(&state, 9, name));
        assert!(refusal_of(&mut state, command).starts_with(code));
    }
}

#[test]
fn a_group_goes_with_its_last_member_or_with_all_at_once() {
    let mut state = with_two();
    let [data, log] = [0, 1].map({
        let both = listed(&mut state, 8, "g");
        move |nth| both[nth].id
    });
    ready_clone(&mut state, data, 3);
    checked(&mut state, delete(data));
    assert!(members(&state, 8).iter().map(|it| it.id).eq([log]));
    assert!(state.snapshot_groups().by_name("g").unwrap().is_of(&[volume_id(2), volume_id(1)]));
    checked(&mut state, delete(log));
    assert_eq!(state.snapshot_groups().listed().count(), 0);

    let log = listed(&mut state, 9, "g")[1].id;
    checked(&mut state, read(log, "reader"));
    assert!(refusal_of(&mut state, delete_group(9, false)).contains("is leased to host"));
    checked(&mut state, delete_group(9, true));
    assert_eq!(state.snapshot_groups().listed().count(), 0);
    assert!(state.snapshots().all(|(_, it)| !it.is_listed()));
}

#[test]
fn a_recovery_keeps_pending_members_as_snapshots_of_their_own() {
    let mut state = with_two();
    listed(&mut state, 8, "g");
    cut_both(&mut state, 9);
    let (pending, late) = (members(&state, 9), confirm(confirmation(&state, 9, "h")));
    checked(&mut state, Command::Recover { generation: 2, lost: [].into() });
    for member in pending {
        let (_, kept) = state.snapshot_by_name(&format!("recovered-{}", member.id)).unwrap();
        assert_eq!(kept.group, None);
    }
    assert!(refusal_of(&mut state, late).starts_with("Aborted"));
    assert_eq!(members(&state, 8).len(), 2);
}

#[test]
fn snapshot_groups_v11() {
    let mut state = with_two();
    cut_both(&mut state, 8);
    let listing = confirm(confirmation(&state, 8, "g"));
    let commands = vec![listing, begin(9, &[1, 2]), abandon(7), delete_group(7, true)];
    for command in &commands {
        assert_eq!(command.min_reader(), 11);
        checked(&mut state, command.clone());
    }
    compare_both(include_str!("golden/snapshot-groups-v11.txt"), commands, state);
}
