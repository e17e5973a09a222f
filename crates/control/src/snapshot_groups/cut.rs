//! One attempt to cut several volumes at one moment: guarantee **one-cut**.
//!
//! Leaders cut only when all of them hold, and each holds until its own cut is in its log. So every
//! write in a member was sent before that moment, and every write that was acknowledged by then is
//! in one. Never names a group, and never tries again.

use std::time::Duration;

use ballast_block::Feature;
use ballast_cluster::Volume;
use ballast_cluster::backups::Id;
use ballast_cluster::snapshot_groups::{self, Begin, ConfirmedCut, Member, SnapshotGroupCommand};
use ballast_env::planted::PlantedBug;
use ballast_node::groups::{Held, Leader};
use ballast_volume::hold::HOLD_MAX;
use futures_util::future::{join_all, try_join_all};

use super::Wanted;
use crate::control::Control;
use crate::error::{RequestError, Result};

pub(crate) enum Attempt {
    /// The group is pending, and its members are ready.
    Cut {
        cuts: Vec<ConfirmedCut>,
        /// The longest of the holds.
        held: Duration,
    },
    /// The volume of this name did not hold until its cut.
    Missed(String),
}

/// Makes the pending group `id`. Unless it is cut, the caller must abandon it.
pub(crate) async fn attempt(control: &Control, id: Id, wanted: Wanted<'_>) -> Result<Attempt> {
    let (begin, volumes) = checked(control, id, wanted).await?;
    let level = control.state().level();
    let outcome = match level.has(Feature::QueuedCuts) {
        true => begin_then_hold(control, begin, &volumes, wanted).await?,
        false => hold_then_begin(control, begin, &volumes).await?,
    };
    let (members, answers) = match outcome {
        Ok(cut) => cut,
        Err(nth) => return Ok(Attempt::Missed(volumes[nth].name.clone())),
    };

    for (member, volume) in members.iter().zip(&volumes) {
        let left = wanted.end.since(control.env.now());
        if !control.until(left, |state| !state.is_cutting(member.snapshot)).await {
            return Err(RequestError::NotHeard(volume.name.clone()).into());
        }
    }
    let (cuts, held): (Vec<_>, Vec<_>) = answers.into_iter().unzip();
    Ok(Attempt::Cut { cuts, held: held.into_iter().max().unwrap_or_default() })
}

/// The members, each with its cut and the length of its hold; or the number of a volume that
/// missed.
type Cuts = Result<(Vec<Member>, Vec<(ConfirmedCut, Duration)>), usize>;

/// Commits the group while no volume holds, so that no hold waits for a disk.
async fn begin_then_hold(
    control: &Control,
    begin: Begin,
    volumes: &[Volume],
    wanted: Wanted<'_>,
) -> Result<Cuts> {
    let (groups, mut leaders) = (&*control.groups, Vec::new());
    let outcome = async {
        // One by one in the order of their ids, so that groups which share volumes can't deadlock.
        for volume in volumes {
            leaders.push(Leader::prepare(groups, volume, Some(begin.id)).await?);
        }
        let members =
            ask_for_cuts(control, begin.clone(), wanted.end.since(control.env.now())).await?;
        let caught_up = join_all(leaders.iter().map(|leader| leader.catch_up(groups))).await;
        if let Some(nth) = caught_up.iter().position(|&has_caught_up| !has_caught_up) {
            return Ok(Err(nth));
        }
        if control.env.is_planted(PlantedBug::CutBeforeAllHold) {
            let alone = async |(leader, member): (&Leader, &Member)| {
                leader.hold(groups).await?.end_at_cut(groups, member.snapshot).await
            };
            let answers = join_all(leaders.iter().zip(&members).map(alone)).await;
            return Ok(answers
                .into_iter()
                .collect::<Option<_>>()
                .map(|cuts| (members, cuts))
                .ok_or(0));
        }
        match hold_all(control, &leaders).await {
            Ok(holds) => Ok(cut_all(control, &holds, members).await),
            Err(nth) => Ok(Err(nth)),
        }
    };
    let outcome = outcome.await;
    if !matches!(outcome, Ok(Ok(_))) {
        join_all(leaders.iter().map(|leader| leader.release(groups))).await;
    }
    outcome
}

/// Below feature level 7, where a leader cuts as soon as it hears of the group. The holds must then
/// outlast two commits.
async fn hold_then_begin(control: &Control, begin: Begin, volumes: &[Volume]) -> Result<Cuts> {
    let groups = &*control.groups;
    let leaders =
        try_join_all(volumes.iter().map(|volume| Leader::prepare(groups, volume, None))).await?;
    if control.env.is_planted(PlantedBug::CutBeforeAllHold) {
        ask_for_cuts(control, begin.clone(), HOLD_MAX).await?;
    }
    let holds = match hold_all(control, &leaders).await {
        Ok(holds) => holds,
        Err(nth) => return Ok(Err(nth)),
    };
    match ask_for_cuts(control, begin, HOLD_MAX).await {
        Ok(members) => Ok(cut_all(control, &holds, members).await),
        Err(error) => {
            join_all(holds.iter().map(|hold| hold.end(groups))).await;
            Err(error)
        }
    }
}

/// Has all leaders hold. If one does not, ends the holds of the others and returns its number.
async fn hold_all(control: &Control, leaders: &[Leader]) -> Result<Vec<Held>, usize> {
    let holds = join_all(leaders.iter().map(|leader| leader.hold(&control.groups))).await;
    let Some(missing) = holds.iter().position(Option::is_none) else {
        return Ok(holds.into_iter().flatten().collect());
    };
    join_all(holds.iter().flatten().map(|hold| hold.end(&control.groups))).await;
    Err(missing)
}

async fn cut_all(control: &Control, holds: &[Held], members: Vec<Member>) -> Cuts {
    let cut = |(hold, member): (&Held, &Member)| hold.end_at_cut(&control.groups, member.snapshot);
    let answers = join_all(holds.iter().zip(&members).map(cut)).await;
    let answer = |nth: usize| answers.get(nth).copied().flatten().ok_or(nth);
    Ok((members, (0..holds.len()).map(answer).collect::<Result<_, _>>()?))
}

/// The command, and the volumes in the order of its members. No host waits for a request that the
/// cluster would refuse.
async fn checked(
    control: &Control,
    id: Id,
    Wanted { volumes, schedule, end, .. }: Wanted<'_>,
) -> Result<(Begin, Vec<Volume>)> {
    control.check_state_room()?;
    if let Some(name) = schedule.and_then(|schedule| schedule.repository.as_ref()) {
        // Or hosts would be held each minute, for a group that is then refused.
        control.state().backups().repository(name)?;
    }
    let limit = end.since(control.env.now()) / 2;
    let absent =
        join_all(volumes.iter().map(|&volume| control.before_snapshot(volume, limit))).await;
    let mut absent = Vec::from_iter(absent.into_iter().flatten());
    absent.sort_unstable();
    absent.dedup();

    let is_for_backups = schedule.is_some_and(|schedule| schedule.repository.is_some());
    let begin = Begin { id, volumes: volumes.to_vec(), at_ms: 0, absent, is_for_backups };
    let state = control.state();
    let members = snapshot_groups::draft(&state, &begin)?;
    Ok((begin, members.iter().filter_map(|member| state.volume(member.volume).cloned()).collect()))
}

/// Returns the members; none if this node has not heard of them within `limit`.
async fn ask_for_cuts(control: &Control, begin: Begin, limit: Duration) -> Result<Vec<Member>> {
    let (id, at_ms) = (begin.id, control.env.wall_ms());
    control.decide(SnapshotGroupCommand::Begin(Begin { at_ms, ..begin }).into()).await?;
    control.until(limit, |state| state.snapshot_groups().get(id).is_some()).await;
    let state = control.state();
    Ok(state.snapshot_groups().get(id).map_or_default(|group| group.members.clone()))
}
