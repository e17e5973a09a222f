//! One attempt to cut several volumes at one moment: guarantee **one-cut**.
//!
//! The cuts are asked for only when all leaders hold, and each leader holds until its own cut. So
//! every write in a member was sent before that moment, and every write that was acknowledged by
//! then is in one. Never names a group, and never tries again.

use std::time::Duration;

use ballast_cluster::backups::Id;
use ballast_cluster::snapshot_groups::{self, Begin, ConfirmedCut, Member, SnapshotGroupCommand};
use ballast_cluster::{ClusterState, SnapshotPhase, Volume};
use ballast_env::planted::PlantedBug;
use ballast_volume::hold::HOLD_MAX;
use futures_util::future::{join_all, try_join_all};

use super::Wanted;
use crate::admin::{Admin, AdminError};
use crate::groups::holds::{Held, Leader};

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
    let groups = &*admin.groups;
    let leaders = try_join_all(volumes.iter().map(|it| Leader::prepare(groups, it))).await?;
    if admin.env.is_planted(PlantedBug::CutBeforeAllHold) {
        ask_for_cuts(admin, begin.clone()).await?;
    }
    let holds = join_all(leaders.iter().map(|it| it.hold(groups))).await;
    let missed = |nth: usize| Ok(Attempt::Missed(volumes[nth].name.clone()));
    let (first_missing, holds) = (holds.iter().position(Option::is_none), holds.iter().flatten());
    let end_all = async || _ = join_all(holds.clone().map(|it| it.end(groups))).await;
    if let Some(nth) = first_missing {
        end_all().await;
        return missed(nth);
    }
    let members = match ask_for_cuts(admin, Begin { at_ms: admin.env.wall_ms(), ..begin }).await {
        Ok(members) => members,
        Err(error) => {
            end_all().await;
            return Err(error);
        }
    };
    let confirm = |(hold, it): (&Held, &Member)| hold.end_at_cut(groups, it.snapshot.snapshot());
    let answers = join_all(holds.zip(&members).map(confirm)).await;
    if let Some(nth) = (0..volumes.len()).find(|&nth| answers.get(nth).is_none_or(Option::is_none))
    {
        return missed(nth);
    }
    let is_cutting = |state: &ClusterState, member: &Member| {
        let known = state.snapshot(member.snapshot.snapshot());
        known.is_some_and(|(_, it)| it.phase == SnapshotPhase::Cutting)
    };
    for (member, volume) in members.iter().zip(&volumes) {
        let (left, is_over) = (wanted.end.since(admin.env.now()), |it: &_| !is_cutting(it, member));
        if !admin.cluster.until(&admin.env, left, is_over).await {
            return Err(AdminError::NotHeard(volume.name.clone()));
        }
    }
    let (cuts, held): (Vec<_>, Vec<_>) = answers.into_iter().flatten().unzip();
    Ok(Attempt::Cut { cuts, held: held.into_iter().max().unwrap_or_default() })
}

/// The command, and the volumes in the order of its members. No host waits for a request that the
/// cluster would refuse.
async fn checked(
    admin: &Admin,
    id: Id,
    Wanted { volumes, schedule, end, .. }: Wanted<'_>,
) -> Result<(Begin, Vec<Volume>), AdminError> {
    admin.state_room.check(&admin.cluster_state())?;
    if let Some(name) = schedule.and_then(|it| it.repository.as_ref()) {
        // Or hosts would be held each minute, for a group that is then refused.
        admin.cluster_state().backups().repository(name).map_err(ballast_cluster::Refusal::from)?;
    }
    let limit = end.since(admin.env.now()) / 2;
    let absent = join_all(volumes.iter().map(|&it| admin.before_snapshot(it, limit))).await;
    let mut absent = Vec::from_iter(absent.into_iter().flatten().map(|node| node.0));
    absent.sort_unstable();
    absent.dedup();
    let volumes = volumes.iter().map(|it| it.0.into()).collect();
    let is_for_backups = schedule.is_some_and(|it| it.repository.is_some());
    let begin = Begin { id, volumes, at_ms: 0, absent, is_for_backups };
    let state = admin.cluster_state();
    let members = snapshot_groups::draft(&state, &begin)?;
    Ok((begin, members.iter().filter_map(|it| state.volume(it.volume).cloned()).collect()))
}

/// Returns the members; none if this node has not heard of them while the holds lasted.
async fn ask_for_cuts(admin: &Admin, begin: Begin) -> Result<Vec<Member>, AdminError> {
    let id = begin.id;
    admin.decide(SnapshotGroupCommand::Begin(begin).into()).await?;
    admin.cluster.until(&admin.env, HOLD_MAX, |it| it.snapshot_groups().get(id).is_some()).await;
    let state = admin.cluster_state();
    Ok(state.snapshot_groups().get(id).map_or_default(|it| it.members.clone()))
}
