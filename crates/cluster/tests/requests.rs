//! A name that one request has taken is refused to another, and returned to the same.

use ballast_block::Level;
use ballast_cluster::backups::{BackupCommand, Id};
use ballast_cluster::snapshot_groups::{Confirm, SnapshotGroupCommand};
use ballast_cluster::snapshots::SnapshotCommand;
use ballast_cluster::{CloneVolume, ClusterState, Command, Reply, Source, requests};

use crate::backups::{id, offsite, restore, with_repository};
use crate::common::snapshots::{checked, clone_of, refusal_of, rise, snapshot_of};
use crate::common::volume_id;
use crate::golden::compare_both;
use crate::snapshot_groups::{confirmation, cut_both, with_two};

fn under(request: Option<Id>, mut command: Command) -> Command {
    match &mut command {
        Command::Snapshot(SnapshotCommand::Create(it)) => it.request = request,
        Command::Snapshot(SnapshotCommand::CloneVolume(it)) => it.request = request,
        Command::RestoreVolume(it) => it.request = request,
        other => panic!("{other} has no request id"),
    }
    command
}

fn copies() -> [Command; 3] {
    let clone: CloneVolume = clone_of(Source::Volume(volume_id(1)), 3);
    [
        snapshot_of(volume_id(1), "monday"),
        Command::Snapshot(SnapshotCommand::CloneVolume(clone)),
        restore(60),
    ]
}

fn with_ids() -> ClusterState {
    let mut state = with_repository();
    rise(&mut state, Level(7));
    state
}

#[test]
fn only_a_repetition_or_a_request_without_an_id_gets_an_existing_copy() {
    for command in copies() {
        let mut state = with_ids();
        let made = checked(&mut state, under(Some(id(1)), command.clone()));
        assert!(matches!(made, Reply::Snapshot(_) | Reply::Volume(_)), "{made:?}");
        let revision = state.revision();
        for request in [Some(id(1)), None] {
            assert_eq!(checked(&mut state, under(request, command.clone())), made);
        }
        let refusal = refusal_of(&mut state, under(Some(id(2)), command));
        assert!(
            refusal.starts_with("AlreadyExists") && refusal.contains("--if-absent"),
            "{refusal}"
        );
        assert_eq!(state.revision(), revision);
    }
}

#[test]
fn a_copy_from_before_the_level_is_no_later_requests_work() {
    for command in copies() {
        let mut state = with_repository();
        assert_eq!(requests::storable(&state, Some(id(1))), None);
        assert!(state.check_level(&under(Some(id(1)), command.clone())).is_err());
        checked(&mut state, command.clone());
        rise(&mut state, Level(7));
        assert!(refusal_of(&mut state, under(Some(id(1)), command)).starts_with("AlreadyExists"));
    }
}

#[test]
fn request_ids_keep_their_stored_form() {
    let mut state = with_two();
    rise(&mut state, Level(7));
    checked(&mut state, BackupCommand::Register(offsite(50)).into());
    cut_both(&mut state, 9);
    let confirm = Confirm { request: Some(id(7)), ..confirmation(&state, 9, "both") };
    let mut commands = vec![SnapshotGroupCommand::Confirm(confirm).into()];
    commands.extend(copies().map(|it| under(Some(id(8)), it)));
    if let Some(Command::RestoreVolume(it)) = commands.last_mut() {
        it.create.volume = volume_id(4);
    }
    for command in &commands {
        assert!(!matches!(checked(&mut state, command.clone()), Reply::Refused(_)), "{command}");
    }
    assert_eq!(state.snapshot_groups().by_name("both").unwrap().request, Some(id(7)));
    compare_both(include_str!("golden/requests-v12.txt"), commands, state);
}
