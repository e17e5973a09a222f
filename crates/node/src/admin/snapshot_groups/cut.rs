//! One attempt to cut several volumes at one moment: guarantee **one-cut**.
//!
//! Leaders cut only when all of them hold, and each holds until its own cut is in its log. So every
//! write in a member was sent before that moment, and every write that was acknowledged by then is
//! in one. Never names a group, and never tries again.

use std::time::Duration;

use ballast_block::Feature;

use ballast_cluster::backups::Id;
use ballast_cluster::snapshot_groups::{self, Begin, ConfirmedCut, Member, SnapshotGroupCommand};
use ballast_cluster::{ClusterState, SnapshotPhase, Volume};
use ballast_env::planted::PlantedBug;
use ballast_volume::hold::HOLD_MAX;
use futures_util::future::{join_all, try_join_all};

use super::Wanted;
use crate::admin::{Admin, AdminError};
use crate::groups::{Held, Leader};

/// How an attempt has ended.
pub(super) enum Attempt {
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
pub(super) async fn attempt(
    admin: &Admin,
    id: Id,
    wanted: Wanted<'_>,
) -> Result<Attempt, AdminError> {
    let (begin, volumes) = checked(admin, id, wanted).await?;
    let level = admin.cluster_state().level();
    let outcome = match level.has(Feature::QueuedCuts) {
        true => begin_then_hold(admin, begin, &volumes, wanted).await?,
        false => hold_then_begin(admin, begin, &volumes).await?,
    };
    let (members, answers) = match outcome {
        Ok(cut) => cut,
        Err(nth) => return Ok(Attempt::Missed(volumes[nth].name.clone())),
    };
    let is_cutting = |state: &ClusterState, member: &Member| {
        let known = state.snapshot(member.snapshot.snapshot());
        known.is_some_and(|(_, snapshot)| snapshot.phase == SnapshotPhase::Cutting)
    };
    for (member, volume) in members.iter().zip(&volumes) {
        let (left, is_over) =
            (wanted.end.since(admin.env.now()), |state: &_| !is_cutting(state, member));
        if !admin.cluster.until(&admin.env, left, is_over).await {
            return Err(AdminError::NotHeard(volume.name.clone()));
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
    admin: &Admin,
    begin: Begin,
    volumes: &[Volume],
    wanted: Wanted<'_>,
) -> Result<Cuts, AdminError> {
    let (groups, mut leaders) = (&*admin.groups, Vec::new());
    let outcome = async {
        // One by one in the order of their ids, so that groups which share volumes can't deadlock.
        for volume in volumes {
            leaders.push(Leader::prepare(groups, volume, Some(begin.id)).await?);
        }
        let members = ask_for_cuts(admin, begin.clone(), wanted.end.since(admin.env.now())).await?;
        let caught_up = join_all(leaders.iter().map(|leader| leader.catch_up(groups))).await;
        if let Some(nth) = caught_up.iter().position(|&has_caught_up| !has_caught_up) {
            return Ok(Err(nth));
        }
        if admin.env.is_planted(PlantedBug::CutBeforeAllHold) {
            let alone = async |(leader, member): (&Leader, &Member)| {
                leader.hold(groups).await?.end_at_cut(groups, member.snapshot.snapshot()).await
            };
            let answers = join_all(leaders.iter().zip(&members).map(alone)).await;
            return Ok(answers
                .into_iter()
                .collect::<Option<_>>()
                .map(|cuts| (members, cuts))
                .ok_or(0));
        }
        match hold_all(admin, &leaders).await {
            Ok(holds) => Ok(cut_all(admin, &holds, members).await),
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
async fn hold_then_begin(
    admin: &Admin,
    begin: Begin,
    volumes: &[Volume],
) -> Result<Cuts, AdminError> {
    let groups = &*admin.groups;
    let leaders =
        try_join_all(volumes.iter().map(|volume| Leader::prepare(groups, volume, None))).await?;
    if admin.env.is_planted(PlantedBug::CutBeforeAllHold) {
        ask_for_cuts(admin, begin.clone(), HOLD_MAX).await?;
    }
    let holds = match hold_all(admin, &leaders).await {
        Ok(holds) => holds,
        Err(nth) => return Ok(Err(nth)),
    };
    match ask_for_cuts(admin, begin, HOLD_MAX).await {
        Ok(members) => Ok(cut_all(admin, &holds, members).await),
        Err(error) => {
            join_all(holds.iter().map(|hold| hold.end(groups))).await;
            Err(error)
        }
    }
}

/// Has all leaders hold. If one does not, ends the holds of the others and returns its number.
async fn hold_all(admin: &Admin, leaders: &[Leader]) -> Result<Vec<Held>, usize> {
    let holds = join_all(leaders.iter().map(|leader| leader.hold(&admin.groups))).await;
    let Some(missing) = holds.iter().position(Option::is_none) else {
        return Ok(holds.into_iter().flatten().collect());
    };
    join_all(holds.iter().flatten().map(|hold| hold.end(&admin.groups))).await;
    Err(missing)
}

async fn cut_all(admin: &Admin, holds: &[Held], members: Vec<Member>) -> Cuts {
    let cut = |(hold, member): (&Held, &Member)| {
        hold.end_at_cut(&admin.groups, member.snapshot.snapshot())
    };
    let answers = join_all(holds.iter().zip(&members).map(cut)).await;
    let answer = |nth: usize| answers.get(nth).copied().flatten().ok_or(nth);
    Ok((members, (0..holds.len()).map(answer).collect::<Result<_, _>>()?))
}

/// The command, and the volumes in the order of its members. No host waits for a request that the
/// cluster would refuse.
async fn checked(
    admin: &Admin,
    id: Id,
    Wanted { volumes, schedule, end, .. }: Wanted<'_>,
) -> Result<(Begin, Vec<Volume>), AdminError> {
    admin.state_room.check(&admin.cluster_state())?;
    if let Some(name) = schedule.and_then(|schedule| schedule.repository.as_ref()) {
        // Or hosts would be held each minute, for a group that is then refused.
        admin.cluster_state().backups().repository(name)?;
    }
    let limit = end.since(admin.env.now()) / 2;
    let absent = join_all(volumes.iter().map(|&volume| admin.before_snapshot(volume, limit))).await;
    let mut absent = Vec::from_iter(absent.into_iter().flatten().map(|node| node.0));
    absent.sort_unstable();
    absent.dedup();
    let volumes = volumes.iter().map(|volume| volume.0.into()).collect();
    let is_for_backups = schedule.is_some_and(|schedule| schedule.repository.is_some());
    let begin = Begin { id, volumes, at_ms: 0, absent, is_for_backups };
    let state = admin.cluster_state();
    let members = snapshot_groups::draft(&state, &begin)?;
    Ok((begin, members.iter().filter_map(|member| state.volume(member.volume).cloned()).collect()))
}

/// Returns the members; none if this node has not heard of them within `limit`.
async fn ask_for_cuts(
    admin: &Admin,
    begin: Begin,
    limit: Duration,
) -> Result<Vec<Member>, AdminError> {
    let (id, at_ms) = (begin.id, admin.env.wall_ms());
    admin.decide(SnapshotGroupCommand::Begin(Begin { at_ms, ..begin }).into()).await?;
    admin.cluster.until(&admin.env, limit, |state| state.snapshot_groups().get(id).is_some()).await;
    let state = admin.cluster_state();
    Ok(state.snapshot_groups().get(id).map_or_default(|group| group.members.clone()))
}
