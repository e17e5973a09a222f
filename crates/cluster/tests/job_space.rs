//! Jobs that fill pools, and the records of space that is to be freed later.

use ballast_block::{Level, NodeId};
use ballast_cluster::backups::{
    Ask, BackupCommand, BackupWork, Edit, EditWork, Finish, Found, Job, Outcome, Progress, Report,
    Repository, Run, Schedule, SetSchedule, Space, Work, orphans,
};
use ballast_cluster::{ClusterState, Command, PoolState};

use crate::backups::{ask, back_up, hand_out, id, job, offsite, restore, with_repository};
use crate::common::snapshots::{checked, form, refusal_of, rise, take, volume, with_rewrites};
use crate::common::{created, report, volume_id};
use crate::golden::compare_both;

const GIB: u64 = 1 << 30;

/// A cluster at level 7 whose pools of 100 GiB are used by so many.
fn with_pools(used_gib: &[u64]) -> ClusterState {
    let mut state = with_rewrites(used_gib.len() as u32);
    checked(&mut state, BackupCommand::Register(offsite(50)).into());
    rise(&mut state, Level(7));
    for (pool, used) in (1..).zip(used_gib) {
        checked(&mut state, report(pool, PoolState::Ok, 100 * GIB, used * GIB));
    }
    state
}

/// Restores so many GiB as the volume with that id.
fn restore_as(volume: u8, replicas: u32, gib: u64, fills_pools: bool) -> Command {
    let Command::RestoreVolume(mut command) = restore(100 + volume) else { unreachable!() };
    let create = &mut command.create;
    (create.volume, create.name, create.replicas) =
        (volume_id(volume), format!("v{volume}"), replicas);
    let Work::Restore(work) = &mut command.job.work else { unreachable!() };
    work.space = Space { bytes: gib * GIB, fills_pools };
    Command::RestoreVolume(command)
}

#[test]
fn a_restore_leaves_room_in_each_pool_unless_it_is_told_to_fill_pools() {
    let mut state = with_pools(&[10, 10, 50]);
    let refusal = refusal_of(&mut state, restore_as(2, 3, 36, false));
    assert!(refusal.starts_with("ResourceExhausted") && refusal.contains("36 GiB"), "{refusal}");
    assert!(refusal.contains("--fill-pools"), "{refusal}");
    assert!(refusal_of(&mut state, restore_as(2, 3, 49, true)).contains("under 98%"));
    created(checked(&mut state.clone(), restore_as(2, 3, 48, true)));
    checked(&mut state, restore_as(2, 3, 35, false));
    assert_eq!(volume(&state, 2).part.replicas.len(), 3);
}

#[test]
fn restores_that_run_together_count_each_others_data_and_go_where_they_fit() {
    let mut state = with_pools(&[5, 25, 45]);
    let mut node_of = |id, gib| {
        checked(&mut state, restore_as(id, 1, gib, false));
        state.pools_under(&volume(&state, id).part).next().unwrap().node.0
    };
    assert_eq!([node_of(2, 50), node_of(3, 50), node_of(4, 35), node_of(5, 30)], [1, 2, 3, 1]);
    assert!(refusal_of(&mut state, restore_as(6, 1, 11, false)).contains("running restores"));
    let mut in_trouble = state.clone();
    form(&mut in_trouble, 3);
    let (epoch, gives_up) = (hand_out(&mut in_trouble, 2), Some("the store is away".to_owned()));
    let waits = Report { job: 2, epoch, gives_up, ..Report::default() };
    checked(&mut in_trouble, BackupCommand::Report(waits).into());
    created(checked(&mut in_trouble, restore_as(6, 1, 11, false)));
    let cancel = Finish::new(2, Outcome::Cancelled, None, "");
    checked(&mut state, BackupCommand::Finish(cancel).into());
    checked(&mut state, restore_as(6, 1, 11, false));
    assert_eq!(state.backups().open().count(), 4);
}

#[test]
fn a_job_stops_writing_at_the_limit_unless_the_full_pools_node_is_absent() {
    let state = with_pools(&[10, 88, 10]);
    let check = |fills_pools, absent: &[NodeId]| {
        Space { bytes: 0, fills_pools }.check_write(&state, &volume(&state, 1), absent)
    };
    assert!(check(false, &[]).unwrap_err().to_string().contains("of node 2 over 88%"));
    assert_eq!([check(true, &[]), check(false, &[NodeId(2)])], [Ok(()), Ok(())]);
}

#[test]
fn the_jobs_of_a_repository_in_trouble_give_up_their_snapshots_first() {
    let mut state = with_pools(&[10, 10, 10]);
    let other = Repository { name: "other".to_owned(), id: id(51) };
    checked(&mut state, BackupCommand::Register(other.clone()).into());
    checked(&mut state, back_up(60));
    let job = Job { repository: other.name, ..job(61, Work::Backup(BackupWork::default())) };
    checked(&mut state, BackupCommand::Ask(Ask { job, absent: vec![], begins_anew: false }).into());
    take(&mut state, 1, 10);
    let (epoch, gives_up) = (hand_out(&mut state, 1), Some("the store is away".to_owned()));
    let waits = Report { job: 1, epoch, gives_up, ..Report::default() };
    checked(&mut state, BackupCommand::Report(waits).into());
    let open_at = |percent: u64| {
        checked(&mut state, report(1, PoolState::Ok, 100 * GIB, percent * GIB));
        Vec::from_iter(state.backups().open().map(|job| job.number))
    };
    assert_eq!([90, 80, 90].map(open_at), [vec![2], vec![2], vec![]]);
}

#[test]
fn a_schedule_that_leaves_a_repository_does_not_wait_for_its_jobs_there() {
    let mut state = with_pools(&[10, 10, 10]);
    let other = Repository { name: "other".to_owned(), id: id(51) };
    checked(&mut state, BackupCommand::Register(other).into());
    let open_after_run = |(request, repository): (u8, &str)| {
        let seen = |state: &ClusterState| state.backups().schedules().get("s").map(Schedule::seen);
        let revision = seen(&state).map_or(0, |seen| seen.revision);
        let (name, repository) = ("s".to_owned(), Some(repository.to_owned()));
        let schedule =
            Schedule { name, repository, revision, is_for_all: true, ..Schedule::default() };
        let set = SetSchedule { schedule, ..SetSchedule::default() };
        checked(&mut state, BackupCommand::SetSchedule(set).into());
        let (schedule, random) = (seen(&state).unwrap(), id(request));
        let run = Run { schedule, at_ms: Some(5), random, ..Run::default() };
        checked(&mut state, BackupCommand::Run(run).into());
        state.backups().open().count()
    };
    assert_eq!([(60, "offsite"), (61, "offsite"), (62, "other")].map(open_after_run), [1, 1, 2]);
}

#[test]
fn a_series_in_which_space_is_to_be_freed_gets_a_record_from_level_7_on() {
    let mut state = with_pools(&[10, 10, 10]);
    checked(&mut state, ask(60, Work::Edit(EditWork { edit: Edit::Delete, ..Default::default() })));
    let epoch = hand_out(&mut state, 1);
    let progress = Progress { stall: "it hangs".to_owned(), ..Progress::default() };
    let stalled = Report { job: 1, epoch, progress, gives_up: None };
    let found = Found { cause: "why".to_owned(), frees_after_ms: Some(9), ..Found::default() };
    let finish = Finish { job: 1, epoch: Some(epoch), found: Some(found), ..Finish::default() };
    let commands: Vec<Command> = vec![
        BackupCommand::Report(stalled.clone()).into(),
        BackupCommand::Finish(finish.clone()).into(),
        restore_as(2, 3, 5, true),
    ];
    let older = with_repository();
    for command in &commands {
        assert!(older.check_level(command).is_err(), "{command:?}");
        checked(&mut state, command.clone());
    }
    let due = orphans::of_no_live_volume(&state).map(|(.., series)| series.found.frees_after_ms);
    assert_eq!(Vec::from_iter(due), [Some(9)]);
    let (stalled, finish) = (stalled.at(Level(6)), finish.at(Level(6)));
    for command in [BackupCommand::Report(stalled), BackupCommand::Finish(finish)] {
        assert_eq!(older.check_level(&command.into()), Ok(()));
    }
    compare_both(include_str!("golden/job-space-v12.txt"), commands, state);
}
