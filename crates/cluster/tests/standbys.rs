//! Standbys and named backups: random histories with late commands, and what is stored.

use ballast_block::attributes::Attribute;
use ballast_cluster::backups::standby::{self, Behind, Followed, Forced, StandbyCommand, Step};
use ballast_cluster::backups::{
    self, Ask, BackupCommand, BackupId, BackupWork, FollowWork, Job, Outcome, Release,
    RestoreVolume, Work,
};
use ballast_cluster::leases::LeaseCommand;
use ballast_cluster::snapshots::SnapshotCommand;
use ballast_cluster::trash::{self, TrashCommand};
use ballast_cluster::volumes::{ModifyVolume, VolumeCommand};
use ballast_cluster::{
    ClusterCommand, ClusterState, Command, LeaseMode, Reply, SnapshotContent, SnapshotsApplied,
    Source, VolumePhase,
};
use proptest::prelude::*;
use proptest::sample::Index;

use crate::attributes::set;
use crate::backups::{BACKUP, ask, back_up, finish, hand_out, id, job, taking, with_repository};
use crate::common::snapshots::{
    all_taken, checked, clone_of, delete, delete_volume, end_rewrite, form, ready_snapshot,
    refusal_of, rollback, snapshot_of, take, volume,
};
use crate::common::{MIB, acquire, create, volume_id};
use crate::golden::compare_both;

fn work(number: u8) -> FollowWork {
    FollowWork {
        backup: BackupId { number: number.into(), ..BACKUP },
        time_ms: 4,
        size_bytes: u64::from(number) * 64 * MIB,
        content: SnapshotContent::Raw,
        recoveries: 3,
        ..FollowWork::default()
    }
}

fn new_standby(request: u8) -> Command {
    let Command::Volume(VolumeCommand::Create(create)) = create("standby", 2, 3) else {
        unreachable!()
    };
    let (job, asked) = (job(request, Work::Follow(work(1))), "offsite/data".to_owned());
    Command::RestoreVolume(Box::new(RestoreVolume {
        create,
        job,
        asked,
        max_age_seconds: 60,
        request: None,
    }))
}

fn step(state: &ClusterState, volume: u8, request: u8, step: Step) -> Command {
    let lease_revision = state.volume(volume_id(volume)).map_or(0, |it| it.lease_revision);
    let (volume, random) = (volume_id(volume), id(request));
    let absent = Vec::new();
    BackupCommand::Standby(StandbyCommand {
        volume,
        lease_revision,
        random,
        at_ms: 7,
        absent,
        step,
    })
    .into()
}

fn follow(series: u8) -> Step {
    Step::Follow(Followed {
        repository: "offsite".to_owned(),
        series: id(series),
        max_age_seconds: 9,
        is_half_written: series > 1,
    })
}

fn named(request: u8, name: &str) -> Command {
    ask(request, Work::Backup(BackupWork { name: Some(name.to_owned()), ..Default::default() }))
}

fn release(state: &ClusterState, name: &str, request: u8) -> Option<Command> {
    let handle = state.backups().named(name)?.handle;
    Some(BackupCommand::Release(Release { handle, job: id(request), at_ms: 9 }).into())
}

/// Volume 2 is a standby that has its first backup.
fn with_standby() -> ClusterState {
    let mut state = with_repository();
    checked(&mut state, new_standby(60));
    form(&mut state, 2);
    let epoch = hand_out(&mut state, 1);
    let cut = step(&state, 2, 61, Step::Cut(epoch));
    checked(&mut state, cut);
    take(&mut state, 2, 10);
    checked(&mut state, finish(1, epoch, Outcome::Done));
    state
}

#[test]
fn a_standby_is_for_no_host_and_keeps_the_snapshot_that_it_would_be_promoted_to() {
    let mut state = with_standby();
    let whole = volume(&state, 2).whole_snapshot().unwrap().clone();
    assert_eq!(whole.name, "standby-standby-1");
    for command in [
        Command::Lease(LeaseCommand::Acquire(acquire(2, "host", LeaseMode::SingleNodeWriter))),
        snapshot_of(volume_id(2), "now"),
        Command::Snapshot(SnapshotCommand::RollbackVolume(rollback(2, whole.id, 0))),
        delete(whole.id),
        step(&state, 2, 62, Step::Demote("offsite".to_owned())),
        BackupCommand::Forget(crate::backups::offsite(50)).into(),
    ] {
        assert!(refusal_of(&mut state, command).contains("standby"));
    }
    assert_eq!(standby::behind(&state, 60_000), []);
    assert_eq!(standby::behind(&state, 62_000)[0].1, Behind::Old(61));
    checked(&mut state, delete_volume(2));
    assert_eq!(volume(&state, 2).phase, VolumePhase::Deleting, "its snapshot would keep it");
}

#[test]
fn a_named_backup_is_never_cut_twice() {
    let mut state = with_repository();
    checked(&mut state, named(60, "snapshot-1"));
    take(&mut state, 1, 10);
    let (first, epoch) =
        (state.backups().named("snapshot-1").unwrap().handle, hand_out(&mut state, 1));
    checked(&mut state, finish(1, epoch, Outcome::Cancelled));
    checked(&mut state, named(61, "snapshot-1"));
    let known = state.backups().named("snapshot-1").unwrap();
    assert_eq!(
        (known.handle, known.outcome, state.backups().open().count()),
        (first, Some(Outcome::Cancelled), 0)
    );

    // Its worker may have committed it all the same.
    let command = release(&state, "snapshot-1", 62).unwrap();
    checked(&mut state, command);
    let deletes = |it: &Job| matches!(&it.work, Work::Edit(it) if it.snapshots == [first.snapshot]);
    assert!(state.backups().named("snapshot-1").is_none() && state.backups().open().any(deletes));
}

/// Volume 1 is demoted, and has made its final backup.
fn demote(state: &mut ClusterState) {
    let command = step(state, 1, 63, Step::Demote("offsite".to_owned()));
    checked(state, command);
    take(state, 1, 20);
    let job = state.backups().open().next().unwrap().number;
    let epoch = hand_out(state, job);
    checked(state, finish(job, epoch, Outcome::Done));
}

#[test]
fn a_final_backup_and_a_promotion_go_before_older_jobs_of_other_series() {
    let mut state = with_repository();
    let check = Job { series: id(9), volume: None, ..job(60, Work::Check(Default::default())) };
    let ask = Ask { job: check, absent: Vec::new(), begins_anew: false };
    checked(&mut state, BackupCommand::Ask(ask).into());
    let due_and_urgent = |state: &ClusterState| {
        let number = |it: &Job| it.number;
        let urgent = Vec::from_iter(backups::urgent(state).map(number));
        (Vec::from_iter(backups::due(state).map(number)), urgent)
    };
    let command = step(&state, 1, 63, Step::Demote("offsite".to_owned()));
    checked(&mut state, command);
    take(&mut state, 1, 20);
    assert_eq!(due_and_urgent(&state), (vec![2, 1], vec![2]));
    let epoch = hand_out(&mut state, 2);
    checked(&mut state, finish(2, epoch, Outcome::Done));
    let command = step(&state, 1, 64, Step::Promote);
    checked(&mut state, command);
    assert_eq!(due_and_urgent(&state), (vec![3, 1], vec![3]));
}

#[test]
fn a_job_ends_with_a_volume_whose_deletion_a_recovery_had_lost() {
    let mut state = with_repository();
    ready_snapshot(&mut state, 1, "keeps-it", 5);
    demote(&mut state);
    let promote = step(&state, 1, 64, Step::Promote);
    checked(&mut state, promote);
    let epoch = hand_out(&mut state, 2);
    let report = SnapshotsApplied { ended: true, ..all_taken(&volume(&state, 1), 20) };
    checked(&mut state, Command::Snapshot(SnapshotCommand::Applied(report)));
    checked(&mut state, finish(2, epoch, Outcome::Done));
    assert_eq!(state.backups().job(2).unwrap().end.unwrap().outcome, Outcome::Cancelled);
}

#[test]
fn the_founder_of_a_series_can_leave_it() {
    let mut state = with_repository();
    demote(&mut state);
    let apart = step(&state, 1, 64, Step::Force(Forced { keeps_head: false, leaves_series: true }));
    checked(&mut state, apart);
    checked(&mut state, back_up(65));
    assert_ne!(state.backups().job(2).unwrap().series, state.backups().job(1).unwrap().series);
}

#[test]
fn a_recovery_spares_the_snapshot_that_a_standby_was_about_to_take() {
    let mut state = with_standby();
    let update = step(&state, 2, 62, Step::Update(work(2)));
    checked(&mut state, update);
    let epoch = hand_out(&mut state, 2);
    let cut = step(&state, 2, 63, Step::Cut(epoch));
    checked(&mut state, cut);
    take(&mut state, 2, 20);
    checked(
        &mut state,
        Command::Cluster(ClusterCommand::Recover { generation: 2, lost: [].into() }),
    );
    assert!(state.snapshot_by_name("standby-standby-2").is_some());
}

#[test]
fn a_site_deletes_no_backup_of_a_series_that_it_has_given_up() {
    let mut state = with_repository();
    checked(&mut state, named(60, "snapshot-1"));
    take(&mut state, 1, 10);
    let epoch = hand_out(&mut state, 1);
    checked(&mut state, finish(1, epoch, Outcome::Done));
    demote(&mut state);
    let command = release(&state, "snapshot-1", 64).unwrap();
    checked(&mut state, command);
    assert!(state.backups().named("snapshot-1").is_none());
    assert_eq!(state.backups().open().count(), 0);
}

/// Also checks that a refusal and a repetition change nothing.
fn apply(state: &mut ClusterState, command: Command) {
    assert_eq!(Command::decode(&command.encode()).as_ref(), Ok(&command));
    let before = state.clone();
    let reply = checked(state, command.clone());
    assert!(!matches!(reply, Reply::Refused(_)) || *state == before, "{command:?}");
    assert_eq!(state.revision() > before.revision(), *state != before, "{command:?}");
    let mut twice = state.clone();
    twice.apply(command.clone());
    assert_eq!(twice, *state, "a repetition of {command:?} changed something");
    assert_eq!(state.length_from(state.encode().len()), Some(state.encode().len()));
    for volume in state.volumes().filter(|it| it.is_live() && it.standby().is_some()) {
        assert_eq!(volume.leases.len(), 1, "nothing fences {} after {command:?}", volume.name);
        assert!(volume.leases[0].read_only || volume.filling_lease().is_some());
    }
}

fn command(state: &ClusterState, (kind, pick): (u8, Index), request: u8) -> Option<Command> {
    let (one, open) = (1 + pick.index(2) as u8, Vec::from_iter(state.backups().open()));
    let job = (!open.is_empty()).then(|| *pick.get(&open));
    let epoch = job.and_then(|it| it.holder.as_ref()).map_or(0, |it| it.epoch);
    let snapshots = Vec::from_iter(state.snapshots().map(|(_, it)| it.id));
    let of = |it| step(state, one, request, it);
    Some(match kind {
        0 => of(Step::Demote("offsite".to_owned())),
        1 => of(follow(1 + request % 5 / 4)),
        2 | 3 => of(Step::Update(work(request % 4 + 1))),
        4 | 5 => step(state, job?.volume?.as_bytes()[0], request, Step::Cut(epoch)),
        6 => of(Step::Promote),
        7 => of(Step::Force(Forced {
            keeps_head: request.is_multiple_of(3),
            leaves_series: request.is_multiple_of(4),
        })),
        8 => of(Step::Note("away".repeat(usize::from(request % 2)))),
        9..12 => taking(job?.number, job?.heard_at),
        12 | 13 => finish(job?.number, epoch, Outcome::Done),
        14 => finish(job?.number, epoch, Outcome::Failed),
        15 => back_up(request),
        16 => named(request, "name"),
        17 => release(state, "name", request)?,
        18 => delete(*(!snapshots.is_empty()).then(|| pick.get(&snapshots))?),
        19 => Command::Snapshot(SnapshotCommand::CloneVolume(clone_of(
            Source::Volume(volume_id(one)),
            request,
        ))),
        20 if request.is_multiple_of(3) => delete_volume(one),
        21 if request.is_multiple_of(3) => Command::Cluster(ClusterCommand::Recover {
            generation: request.into(),
            lost: [].into(),
        }),
        22 => {
            let (volume, kept) = trash::contents(state).next()?;
            let (name, volume, deleted_at) = (volume.name.clone(), volume.id, kept.deleted_at);
            Command::Trash(match request % 4 {
                0 => TrashCommand::Purge { volume, deleted_at },
                _ => TrashCommand::Restore { volume, deleted_at, name },
            })
        }
        _ => return None,
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..Default::default() })]

    #[test]
    fn a_standby_is_fenced_whatever_comes_in_whatever_order(
        steps in prop::collection::vec((0..30_u8, any::<Index>()), 1..150),
    ) {
        let (mut state, mut sent) = (with_standby(), Vec::new());
        let (to, seen_revision) = (set(Attribute::KeepDeleted, Some(60)), state.revision());
        apply(&mut state, Command::Volume(VolumeCommand::Modify(ModifyVolume { volume: volume_id(2), seen_revision, to })));
        for (request, (kind, pick)) in (70..).zip(steps) {
            let one = 1 + pick.index(2) as u8;
            let rewrite = state.volume(volume_id(one)).map(|it| it.rewrites.open());
            match (kind, rewrite) {
                (23 | 24, Some(Some(_))) => end_rewrite(&mut state, one, request.into()),
                (23..29, Some(_)) => take(&mut state, one, request.into()),
                (29, _) if !sent.is_empty() => apply(&mut state, Command::clone(pick.get(&sent))),
                _ => {
                    let Some(command) = command(&state, (kind, pick), request) else { continue };
                    sent.push(command.clone());
                    apply(&mut state, command);
                }
            }
        }
    }
}

#[test]
fn standbys_v11() {
    let (mut state, mut commands) = (with_repository(), Vec::new());
    let mut apply = |state: &mut ClusterState, make: &dyn Fn(&ClusterState) -> Command| {
        commands.push(make(state));
        assert_eq!(make(state).min_reader(), 11);
        let command = make(state);
        assert!(!matches!(checked(state, command), Reply::Refused(_)));
    };
    apply(&mut state, &|_| new_standby(60));
    form(&mut state, 2);
    let epoch = hand_out(&mut state, 1);
    apply(&mut state, &|it| step(it, 2, 61, Step::Cut(epoch)));
    take(&mut state, 2, 10);
    apply(&mut state, &|_| finish(1, epoch, Outcome::Done));
    apply(&mut state, &|it| step(it, 2, 62, Step::Promote));
    apply(&mut state, &|it| step(it, 2, 63, Step::Force(Forced::default())));
    apply(&mut state, &|_| named(64, "one"));
    apply(&mut state, &|_| named(65, "two"));
    apply(&mut state, &|it| release(it, "two", 66).unwrap());
    apply(&mut state, &|it| step(it, 1, 67, Step::Demote("offsite".to_owned())));
    apply(&mut state, &|it| step(it, 1, 68, follow(1)));
    take(&mut state, 1, 10);
    apply(&mut state, &|it| step(it, 1, 69, Step::Update(work(2))));
    apply(&mut state, &|it| step(it, 1, 70, Step::Note("away".to_owned())));
    compare_both(include_str!("golden/standbys-v11.txt"), commands, state);
}
