//! What the cluster group's leader does about backups as time passes: it runs schedules, deletes
//! their old snapshots, has idle series checked, and ends the restores that a recovery left in
//! doubt.
//!
//! Each is a command that names what it has seen, so a new leader repeats nothing.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use ballast_cluster::backups::calendar::Due;
use ballast_cluster::backups::{
    Ask, BackupCommand, BackupWork, CheckWork, Finish, Job, Outcome, Work, orphans, schedules,
    standby, together,
};
use ballast_cluster::snapshot_groups::{Delete, SnapshotGroupCommand};
use ballast_cluster::snapshots::SnapshotCommand;
use ballast_cluster::{ClusterState, Command, Volume};
use ballast_env::clock::timeout;
use ballast_env::planted::PlantedBug;
use ballast_node::controller::{Controller, Requeue, Schedule};

use super::backup_job;
use crate::control::Control;

/// A series without a job for so long gets one, which checks it and frees deleted backups. The job
/// comes sooner if deleted backups expire sooner.
const IDLE_MS: u64 = 24 * 3_600_000;

/// How much later such a job is asked for, so that a nightly or hourly backup comes first.
const IDLE_GRACE_MS: u64 = 3_600_000;

/// Rounds between two looks for those, and for takeovers that have failed.
const IDLE_ROUNDS: u64 = 60;

/// Longest wait for a volume's leader. The next round asks again.
const LEADER_MAX: Duration = Duration::from_secs(2);

/// Old snapshots that one round of a second deletes, and idle series that it has checked.
const BACKUP_UPKEEP_COMMANDS_MAX: usize = 32;

const ROUND: Duration = Duration::from_secs(1);

pub(crate) struct Housekeeping(pub(crate) Rc<Control>);

/// What one round leaves for the next.
#[derive(Default)]
pub(crate) struct Rounds {
    count: u64,
    /// The revision of the state in which no snapshot had expired.
    tidy_at: Option<u64>,
}

impl Controller for Housekeeping {
    type Key = ();
    type Memory = Rounds;
    const SCHEDULE: Schedule = Schedule::poll(ROUND);

    fn all(&self, _: &ClusterState) -> Vec<()> {
        vec![()]
    }

    async fn reconcile(&self, (): (), rounds: &mut Rounds) -> Requeue {
        let control = &*self.0;
        let is_unused = *control.state().backups() == Default::default();
        if is_unused || !control.is_in_charge() {
            return Requeue::After(ROUND);
        }
        rounds.count += 1;
        run_schedules(control).await;
        let mut commands = expired_snapshots(control, rounds);
        if rounds.count.is_multiple_of(IDLE_ROUNDS) {
            commands.extend(idle_series(control));
            commands.extend(failed_takeovers(control));
        }
        commands.extend(settled_doubt(control, rounds.count).await);
        for command in commands {
            if control.decide(command).await.is_err() {
                break;
            }
        }
        Requeue::After(ROUND)
    }
}

async fn run_schedules(control: &Control) {
    let all = Vec::from_iter(control.state().backups().schedules().values().cloned());
    for schedule in all {
        let now_ms = control.env.wall_ms();
        let (done_ms, at_ms) =
            match schedule.calendar().map(|calendar| calendar.due(schedule.done_ms, now_ms)) {
                // Only the time that was due is done, so each that was missed fires too.
                Some(Due::Now) if control.env.is_planted(PlantedBug::MissedTimesAllFire) => {
                    let due_ms =
                        schedule.calendar().and_then(|calendar| calendar.after(schedule.done_ms));
                    (due_ms.unwrap_or(now_ms), Some(now_ms))
                }
                Some(Due::Now) => (now_ms, Some(now_ms)),
                Some(Due::Rewind) => (now_ms, None),
                Some(Due::Later(_)) | None => continue,
            };
        if super::schedules::run(control, &schedule, done_ms, at_ms).await.is_err() {
            return;
        }
    }
}

fn expired_snapshots(control: &Control, rounds: &mut Rounds) -> Vec<Command> {
    let state = control.state();
    let has_some = state.backups().snapshot_schedules().next().is_some();
    if !has_some || rounds.tidy_at == Some(state.revision()) {
        return Vec::new();
    }
    let volumes = state.volumes().filter(|volume| volume.is_live() && !volume.snapshots.is_empty());
    let single = volumes.flat_map(|volume| schedules::expired(&state, volume));
    let single = single
        .map(|snapshot| Command::Snapshot(SnapshotCommand::Delete { snapshot, force: false }));
    let of_snapshots = state.backups().snapshot_schedules();
    let groups = of_snapshots.flat_map(|schedule| together::expired(&state, schedule));
    let groups = groups.map(|id| SnapshotGroupCommand::Delete(Delete { id, force: false }).into());
    let commands = Vec::from_iter(single.chain(groups).take(BACKUP_UPKEEP_COMMANDS_MAX));
    rounds.tidy_at = commands.is_empty().then(|| state.revision());
    commands
}

fn idle_series(control: &Control) -> Vec<Command> {
    let (state, now_ms) = (control.state(), control.env.wall_ms());
    let busy = BTreeSet::from_iter(state.backups().open().map(|job| (&job.repository, job.series)));
    let idle = orphans::checked(&state).filter(|(_, _, series)| {
        let due_ms = series.found.frees_after_ms.unwrap_or(IDLE_MS).min(IDLE_MS);
        series.visited_ms.abs_diff(now_ms) >= due_ms + IDLE_GRACE_MS
            && !busy.contains(&(&series.repository, series.id))
    });
    let ask = idle.take(BACKUP_UPKEEP_COMMANDS_MAX).map(|(volume, name, series)| {
        let work = Work::Check(CheckWork { is_whole: false, doubts: false });
        let job = Job::new(control.new_id(), series.repository.clone(), work, now_ms);
        let job = Job { series: series.id, volume: Some(volume), name: name.to_owned(), ..job };
        Ask { job, absent: Vec::new(), begins_anew: false }
    });
    ask.map(|ask| BackupCommand::Ask(ask).into()).collect()
}

/// The other site goes on until one of these backups has succeeded, so none waits for a schedule.
fn failed_takeovers(control: &Control) -> Vec<Command> {
    let state = control.state();
    let is_busy = |series| state.backups().open().any(|job| job.is_for(series));
    let idle = standby::takeovers(&state).filter(|(_, series)| !is_busy(*series));
    let ask = idle.take(BACKUP_UPKEEP_COMMANDS_MAX).map(|(volume, series)| {
        let to = series.repository.clone();
        let job = backup_job(control, control.new_id(), volume.id, to, BackupWork::default());
        Ask { job, absent: control.absent(), begins_anew: false }
    });
    ask.map(|ask| BackupCommand::Ask(ask).into()).collect()
}

/// Ends one restore that is in doubt, as its volume's log says. They take turns.
async fn settled_doubt(control: &Control, turn: u64) -> Option<Command> {
    let (job, volume): (Job, Volume) = {
        let state = control.state();
        let all = Vec::from_iter(state.backups().open().filter(|job| job.is_in_doubt()));
        let job = all[(turn as usize).checked_rem(all.len())?];
        (job.clone(), state.volume(job.volume?)?.clone())
    };
    let asked = timeout(&control.env, LEADER_MAX, control.groups.restore_state(&volume));
    let (outcome, problem) = match asked.await?.ok()?.is_restored {
        false => (
            Outcome::Failed,
            "the cluster was recovered before the restore finished: restore again",
        ),
        true if job.restore().is_some_and(|restore| restore.skips_damaged) => (
            Outcome::Damaged,
            "the cluster was recovered, and no longer knows which blocks were lost",
        ),
        true => (Outcome::Done, ""),
    };
    let finish = Finish::new(job.number, outcome, Some(control.env.wall_ms()), problem);
    Some(BackupCommand::Finish(finish).into())
}
