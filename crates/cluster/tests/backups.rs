//! Jobs and schedules: late and repeated commands, full pools, the calendar, and what is stored.

use ballast_block::{Epoch, NodeId};
use ballast_cluster::backups::calendar::{Calendar, Due};
use ballast_cluster::backups::{
    self, Ask, BackupCommand, BackupId, BackupWork, CheckWork, Edit, EditWork, End, Finish, Found,
    Holder, Id, Job, Keep, Outcome, Progress, Report, Repository, RestoreVolume, RestoreWork, Run,
    Schedule, SetSchedule, Take, Work,
};
use ballast_cluster::leases::LeaseCommand;
use ballast_cluster::snapshots::SnapshotCommand;
use ballast_cluster::volumes::VolumeCommand;
use ballast_cluster::{
    ClusterCommand, ClusterState, Command, LeaseMode, PoolState, SnapshotContent, SnapshotPhase,
    SnapshotsApplied,
};

use crate::common::snapshots::{
    all_taken, checked, cut, delete, delete_volume, form, phase, ready_snapshot, refusal_of,
    snapshot_of, take, volume, with_rewrites,
};
use crate::common::{acquire, create, report, volume_id};
use crate::golden::compare_both;

pub const BACKUP: BackupId = BackupId { number: 1, generation: 2, generation_id: 3 };
const HOUR_MS: u64 = 3_600_000;

/// 2027-01-01, 00:00 in UTC.
const NEW_YEAR_MS: u64 = 1_798_761_600_000;

pub fn id(number: u8) -> Id {
    volume_id(number).0.into()
}

pub fn offsite(number: u8) -> Repository {
    Repository { name: "offsite".to_owned(), id: id(number) }
}

pub fn with_repository() -> ClusterState {
    let mut state = with_rewrites(3);
    checked(&mut state, BackupCommand::Register(offsite(50)).into());
    state
}

pub fn job(request: u8, work: Work) -> Job {
    let job = Job::new(id(request), "offsite".to_owned(), work, 5);
    Job { series: id(1), volume: Some(volume_id(1)), ..job }
}

pub fn ask(request: u8, work: Work) -> Command {
    BackupCommand::Ask(Ask { job: job(request, work), absent: vec![NodeId(7)], begins_anew: false })
        .into()
}

pub fn back_up(request: u8) -> Command {
    ask(request, Work::Backup(BackupWork::default()))
}

pub fn taking(job: u64, heard_at: Option<u64>) -> Command {
    let holder = Holder { worker: "w".to_owned(), epoch: 0, ticket: 9 };
    BackupCommand::Take(Take { job, heard_at, holder, at_ms: 6, absent: Vec::new() }).into()
}

/// Gives the job to a new worker, and returns its epoch.
pub fn hand_out(state: &mut ClusterState, job: u64) -> u64 {
    checked(state, taking(job, state.backups().job(job).unwrap().heard_at));
    assert!(state.backups().job(job).unwrap().is_held_under(state.revision()));
    state.revision()
}

pub fn finish(job: u64, epoch: u64, outcome: Outcome) -> Command {
    let end = End { outcome, at_ms: Some(8), backup: Some(BACKUP) };
    let found = Some(Found { good_ms: Some(5), damaged: 1, ..Found::default() });
    BackupCommand::Finish(Finish { job, epoch: Some(epoch), end, found, ..Finish::default() })
        .into()
}

pub fn restore(request: u8) -> Command {
    let Command::Volume(VolumeCommand::Create(create)) = create("again", 2, 3) else {
        unreachable!()
    };
    let content = SnapshotContent::Filesystem("xfs".to_owned());
    let work =
        RestoreWork { backup: BACKUP, content, skips_damaged: true, ..RestoreWork::default() };
    let (job, asked) = (job(request, Work::Restore(work)), "offsite/data@1".to_owned());
    Command::RestoreVolume(Box::new(RestoreVolume {
        create,
        job,
        asked,
        max_age_seconds: 0,
        request: None,
    }))
}

fn due(state: &ClusterState) -> Vec<u64> {
    backups::due(state).map(|it| it.number).collect()
}

#[test]
fn a_name_stands_for_one_repository_until_it_is_forgotten() {
    let mut state = with_repository();
    assert!(refusal_of(&mut state, BackupCommand::Register(offsite(51)).into()).contains("forget"));
    checked(&mut state, back_up(60));
    checked(&mut state, BackupCommand::Forget(offsite(50)).into());
    assert_eq!((state.backups().open().count(), volume(&state, 1).series().len()), (0, 0));
    checked(&mut state, BackupCommand::Register(offsite(51)).into());
    // A late copy of the command is for the old one.
    checked(&mut state, BackupCommand::Forget(offsite(50)).into());
    assert_eq!(state.backups().repository("offsite"), Ok(id(51)));
}

#[test]
fn only_the_newest_worker_ends_a_job_and_jobs_of_a_series_take_turns() {
    let mut state = with_repository();
    for request in [60, 60, 61] {
        checked(&mut state, back_up(request));
    }
    assert_eq!((state.backups().open().count(), due(&state)), (2, vec![]), "none is cut");
    take(&mut state, 1, 10);
    assert_eq!(due(&state), [1]);
    let (first, second) = (hand_out(&mut state, 1), hand_out(&mut state, 1));
    for late in
        [taking(1, None), taking(1, Some(first)), taking(2, None), finish(1, first, Outcome::Done)]
    {
        checked(&mut state, late);
        assert_eq!(state.revision(), second);
    }
    checked(&mut state, finish(1, second, Outcome::Done));
    let last = volume(&state, 1).series()[0].last.unwrap();
    assert_eq!(phase(&state, last.snapshot.snapshot()), Some(SnapshotPhase::Deleting));
    assert_eq!((last.backup, due(&state)), (BACKUP, vec![2]));
}

#[test]
fn a_job_keeps_its_snapshot_and_its_volumes_data_unless_a_pool_fills() {
    let mut state = with_repository();
    let snapshot = ready_snapshot(&mut state, 1, "mine", 10);
    let work = BackupWork { snapshot: Some(snapshot), ..BackupWork::default() };
    checked(&mut state, ask(60, Work::Backup(work)));
    checked(&mut state, report(1, PoolState::Ok, 1 << 40, 91 << 34));
    checked(&mut state, delete(snapshot));
    checked(&mut state, report(1, PoolState::Ok, 100 << 30, 89 << 30));
    checked(&mut state, back_up(61));
    checked(&mut state, delete_volume(1));
    assert_eq!(
        (state.backups().open().count(), phase(&state, snapshot)),
        (2, Some(SnapshotPhase::Ready))
    );
    checked(&mut state, report(1, PoolState::Ok, 100 << 30, 90 << 30));
    assert!(state.backups().jobs().all(|it| it.end.is_some() && it.problem.contains("90% full")));
}

#[test]
fn a_volume_that_is_being_restored_is_its_jobs_alone() {
    let mut state = with_repository();
    checked(&mut state, restore(60));
    assert_eq!(due(&state), [0; 0]);
    form(&mut state, 2);
    let epoch = hand_out(&mut state, 1);
    assert_eq!(volume(&state, 2).leases[0].epoch, Epoch::new(epoch).unwrap());
    let edit = EditWork { backups: vec![BACKUP], edit: Edit::Delete, snapshots: Vec::new() };
    for command in [
        Command::Lease(LeaseCommand::Acquire(acquire(2, "a", LeaseMode::Readers))),
        snapshot_of(volume_id(2), "early"),
        ask(61, Work::Edit(edit)),
    ] {
        assert!(refusal_of(&mut state, command).contains("job"));
    }
    checked(&mut state, finish(1, epoch, Outcome::Failed));
    assert!(state.volume_by_name("again").is_none());
    assert!(refusal_of(&mut state, restore(60)).contains("ended without producing a volume"));
}

#[test]
fn a_restore_in_doubt_keeps_its_volume_until_that_has_spoken_or_is_lost() {
    let mut state = with_repository();
    checked(&mut state, restore(60));
    form(&mut state, 2);
    let generation = state.generation() + 1;
    checked(
        &mut state,
        Command::Cluster(ClusterCommand::Recover { generation, lost: Default::default() }),
    );
    assert!(
        due(&state).is_empty()
            && refusal_of(&mut state, delete_volume(2)).contains("cluster was recovered")
    );
    // The lost log had deleted it, and left a snapshot.
    let mut said = all_taken(&volume(&state, 2), 9);
    said.cuts.push(cut(id(99).snapshot(), 9, 1 << 20));
    checked(
        &mut state,
        Command::Snapshot(SnapshotCommand::Applied(SnapshotsApplied { ended: true, ..said })),
    );
    assert!(volume(&state, 2).is_live() && volume(&state, 2).snapshots.is_empty());
    for pool in 1..=3 {
        assert_eq!(state.backups().open().count(), 1);
        checked(&mut state, report(pool, PoolState::Lost, 0, 0));
    }
    assert!(
        state.backups().job(1).unwrap().problem.contains("lost")
            && state.volume(volume_id(2)).is_none()
    );
}

#[test]
fn a_backup_that_is_being_deleted_is_not_restored() {
    let mut state = with_repository();
    let edit = EditWork { backups: vec![BACKUP], edit: Edit::DeleteAtOnce, snapshots: Vec::new() };
    checked(&mut state, ask(61, Work::Edit(edit)));
    assert!(refusal_of(&mut state, restore(60)).contains("job 1 is deleting"));
}

/// Looks at the clock every ten minutes, and returns the times at which it ran.
fn runs(cron: &str, zone: &str, clock: impl Iterator<Item = u64>) -> Vec<u64> {
    let (calendar, mut done_ms) = (Calendar::new(cron, zone).unwrap(), NEW_YEAR_MS);
    let runs = |&now_ms: &u64| {
        let due = calendar.due(done_ms, now_ms);
        done_ms = if matches!(due, Due::Later(_)) { done_ms } else { now_ms };
        due == Due::Now
    };
    clock.filter(runs).collect()
}

#[test]
fn a_nightly_schedule_runs_once_a_night_for_two_years() {
    let ticks = || (1..730 * 144).map(|tick| NEW_YEAR_MS + tick * HOUR_MS / 6);
    // Half past two is missing on one night of Rome's year, and comes twice on another.
    let steady = runs("30 2 * * *", "Europe/Rome", ticks());
    assert_eq!(steady.len(), 730);
    assert!(steady.array_windows().all(|[a, b]| (23 * HOUR_MS..=25 * HOUR_MS).contains(&(b - a))));
    // Leaders whose clocks are hours apart take turns.
    let jumping = ticks().enumerate().map(|(nth, it)| it - (nth as u64 / 7 % 2) * 5 * HOUR_MS);
    assert_eq!(runs("30 2 * * *", "Europe/Rome", jumping).len(), 730);

    let (keep, mut kept): (Keep, _) = ("daily=7,weekly=4,monthly=12".parse().unwrap(), Vec::new());
    for &time_ms in &steady {
        kept.push(time_ms);
        for nth in keep.expired("Europe/Rome", &kept).into_iter().rev() {
            kept.remove(nth);
        }
    }
    let days = Vec::from_iter(kept.iter().map(|it| (steady[729] - it + HOUR_MS) / (24 * HOUR_MS)));
    // The last night is Saturday, 30 December 2028: months' last days, then Sundays, then a week.
    assert_eq!(
        days,
        [334, 305, 274, 244, 213, 183, 152, 121, 91, 60, 30, 20, 13, 6, 5, 4, 3, 2, 1, 0]
    );
}

#[test]
fn wrong_times_and_counts_are_refused_with_an_example() {
    for cron in
        ["", "daily", "0 2 * *", "0 0 2 * * *", "61 * * * *", "0 0 30 2 *", &"1,".repeat(200)]
    {
        assert!(
            Calendar::new(cron, "UTC").unwrap_err().to_string().contains("'0 2 * * *'"),
            "{cron}"
        );
    }
    // Release 0.2.0 would not run a schedule whose zone is spelled otherwise.
    assert!(Calendar::new("@daily", "europe/rome").is_err());
    assert!(Calendar::new("@daily", "Rome").unwrap_err().to_string().contains("Europe/Rome"));
    for keep in ["", "7", "daily=0", "daily=1,daily=2", "days=7", "last=3001", "last=-1"] {
        assert!(keep.parse::<Keep>().unwrap_err().to_string().contains("daily=7"), "{keep}");
    }
    assert_eq!(" Weekly = 4, last=2".parse::<Keep>().unwrap().to_string(), "last=2,weekly=4");
}

#[test]
fn backups_v11() {
    let (mut state, mut commands) = (with_rewrites(3), Vec::new());
    let mut apply = |state: &mut ClusterState, command: Command| {
        assert_eq!(command.min_reader(), 11);
        commands.push(command.clone());
        checked(state, command);
    };
    apply(&mut state, BackupCommand::Register(offsite(50)).into());
    let schedule = Schedule {
        name: "nightly".to_owned(),
        cron: "0 2 * * *".to_owned(),
        zone: "Europe/Rome".to_owned(),
        repository: Some("offsite".to_owned()),
        keep: Keep { last: 1, hourly: 2, daily: 3, weekly: 4, monthly: 5, yearly: 6 },
        test_seconds: Some(60),
        created_ms: 1,
        done_ms: 2,
        ..Schedule::default()
    };
    let set = SetSchedule { schedule, joining: vec![volume_id(1)], leaving: vec![volume_id(9)] };
    apply(&mut state, BackupCommand::SetSchedule(set).into());
    let seen = state.backups().schedules()["nightly"].seen();
    let run = Run {
        schedule: seen.clone(),
        done_ms: 3,
        at_ms: Some(4),
        random: id(70),
        ..Run::default()
    };
    // The second is late, and fires nothing.
    (0..2).for_each(|_| apply(&mut state, BackupCommand::Run(run.clone()).into()));
    apply(&mut state, taking(1, None));
    let epoch = state.revision();
    take(&mut state, 1, 10);
    let progress = Progress {
        position: 1,
        blocks: 2,
        copied: 3,
        lost: 4,
        bytes_per_second: 5,
        seconds_left: Some(6),
        note: "note".to_owned(),
        ..Progress::default()
    };
    apply(
        &mut state,
        BackupCommand::Report(Report { job: 1, epoch, progress, gives_up: None }).into(),
    );
    apply(&mut state, finish(1, epoch, Outcome::Done));
    apply(&mut state, restore(60));
    apply(
        &mut state,
        ask(
            61,
            Work::Edit(EditWork {
                backups: vec![BACKUP],
                edit: Edit::Undelete,
                snapshots: Vec::new(),
            }),
        ),
    );
    apply(&mut state, ask(62, Work::Check(CheckWork { is_whole: true, doubts: false })));
    apply(
        &mut state,
        BackupCommand::DeleteSchedule(backups::Seen { name: "old".to_owned(), ..seen }).into(),
    );
    apply(&mut state, BackupCommand::Forget(offsite(51)).into());
    assert_eq!(Vec::from_iter(state.backups().open().map(|it| it.number)), [2, 3, 4, 5]);
    compare_both(include_str!("golden/backups-v11.txt"), commands, state);
}

#[test]
fn a_series_from_a_repository_is_recorded_until_its_volume_continues_it() {
    let mut state = with_repository();
    let repository = offsite(50).name;
    let series = backups::Series { repository, id: id(1), ..Default::default() };
    let orphan = backups::Orphan { volume: volume_id(1), name: "data".to_owned(), series };
    let adopt = Command::from(BackupCommand::Adopt(orphan));
    compare_both(include_str!("golden/adopted-v12.txt"), vec![adopt.clone()], state.clone());
    assert!(state.check_level(&adopt).is_err());
    crate::common::snapshots::rise(&mut state, ballast_block::Level(7));
    let mut left_after = |command| {
        checked(&mut state, command);
        backups::orphans::of_no_live_volume(&state).count()
    };
    assert_eq!([adopt.clone(), back_up(60), adopt].map(&mut left_after), [1, 0, 0]);
}

#[test]
fn a_series_that_is_replaced_stays_on_record_until_it_is_over() {
    let left = |state: &ClusterState| {
        Vec::from_iter(backups::orphans::of_no_live_volume(state).map(|it| it.2.id))
    };
    let anew = Ask {
        job: job(61, Work::Backup(BackupWork::default())),
        absent: vec![],
        begins_anew: true,
    };
    let (mut state, anew) = (with_repository(), Command::from(BackupCommand::Ask(anew)));
    checked(&mut state, back_up(60));
    take(&mut state, 1, 5);
    let epoch = hand_out(&mut state, 1);
    checked(&mut state, finish(1, epoch, Outcome::Done));
    let mut older = state.clone();
    checked(&mut older, anew.clone());
    assert_eq!(left(&older), [], "a node of the last release would drop the record");

    crate::common::snapshots::rise(&mut state, ballast_block::Level(7));
    checked(&mut state, anew);
    assert_eq!(left(&state), [id(1)]);
    let mut forgotten = state.clone();
    checked(&mut forgotten, BackupCommand::Forget(offsite(50)).into());
    assert_eq!(left(&forgotten), []);
    checked(&mut state, ask(62, Work::Check(CheckWork::default())));
    let epoch = Some(hand_out(&mut state, 3));
    let over = Finish { job: 3, epoch, is_series_over: true, ..Finish::default() };
    let over = Command::from(BackupCommand::Finish(over));
    compare_both(include_str!("golden/orphans-v12.txt"), vec![over.clone()], state.clone());
    checked(&mut state, over);
    assert_eq!(left(&state), []);
}
