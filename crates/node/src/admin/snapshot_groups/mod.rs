//! Creates, finds and deletes groups of snapshots. For any shard.
//!
//! A pending group has no name, so requests for one name never wait for each other: the first to be
//! confirmed gets it, and the others return that group or, if they have an id, are refused.

mod cut;

use std::time::Duration;

use ballast_block::VolumeId;
use ballast_cluster::backups::{Id, Schedule, calendar};
use ballast_cluster::snapshot_groups::{
    self, Confirm, Delete, NoteProblem, SnapshotGroup, SnapshotGroupCommand, SnapshotGroupError,
};
use ballast_cluster::{ClusterState, Code, Error, SnapshotPhase, check_snapshot_name, requests};
use ballast_env::clock::Instant;
use ballast_volume::hold::HOLD_MAX;

use self::cut::Attempt;
use super::snapshots::{DELETE_MAX, names};
use super::{Admin, AdminError, READY_MAX};

/// Attempts to cut a group of snapshots. Each may keep its hosts waiting for a whole hold.
const GROUP_ATTEMPTS_MAX: u32 = 5;

/// A group that was asked for.
#[derive(Clone, Debug)]
pub struct Created {
    /// Its members are ready.
    pub group: SnapshotGroup,
    /// `None` if an earlier request has made it.
    pub effort: Option<Effort>,
}

/// What it took to cut a group.
#[derive(Clone, Copy, Debug)]
pub struct Effort {
    /// How often its volumes were asked to hold.
    pub attempts: u32,
    /// The longest that one of them held, the last time.
    pub held: Duration,
}

/// Cuts volumes, given by name or id, at one moment, and waits until their snapshots are ready. The
/// same name and volumes give the same group, also once volumes or members are deleted.
///
/// # Errors
/// [`AdminError`]. No attempt begins after `ready_max`.
pub async fn create(
    admin: &Admin,
    name: &str,
    volumes: &[String],
    ready_max: Duration,
) -> Result<Created, AdminError> {
    create_for(admin, None, name, volumes, ready_max).await
}

/// Like [`create`], but refuses a group that another `request` has made.
///
/// # Errors
/// The same as that function.
pub async fn create_for(
    admin: &Admin,
    request: Option<Id>,
    name: &str,
    volumes: &[String],
    ready_max: Duration,
) -> Result<Created, AdminError> {
    let end = admin.env.now().after(ready_max);
    check_snapshot_name(name)?;
    snapshot_groups::check_count(volumes.len())?;
    // An old copy may still have a group that is deleted. This also wakes the cluster group.
    admin.hear_all().await?;
    let find = |asked: &String| volume_to_cut(&admin.cluster_state(), asked, name);
    let volumes = volumes.iter().map(find).collect::<Result<Vec<_>, _>>()?;
    let request = requests::storable(&admin.cluster_state(), request);
    loop {
        if let Some(group) = admin.cluster_state().snapshot_groups().by_name(name) {
            if !group.is_of(&volumes) {
                return Err(
                    Error::from(SnapshotGroupError::SnapshotGroupNameTaken(name.into())).into()
                );
            }
            requests::check_repeat("snapshot group", name, group.request, request)?;
            return Ok(Created { group: group.clone(), effort: None });
        }
        match take(admin, Wanted { name, volumes: &volumes, schedule: None, end, request }).await {
            Err(AdminError::Refused(refusal)) if refusal.code == Code::AlreadyExists => {
                admin.hear_all().await?;
            }
            taken => {
                let (id, effort) = taken?;
                let group = admin.cluster_state().snapshot_groups().get(id).cloned();
                return Ok(Created {
                    group: group.ok_or_else(|| unknown(name))?,
                    effort: Some(effort),
                });
            }
        }
    }
}

/// Takes the group that a schedule owes, or notes why it can't. Returns whether it has.
pub(crate) async fn take_owed(admin: &Admin, schedule: &Schedule) -> bool {
    let (name, volumes) = {
        let state = admin.cluster_state();
        let plain = format!("{}-{}", schedule.name, calendar::stamp(admin.env.wall_ms()));
        let numbered = (2_u64..).map(|number| format!("{plain}-{number}"));
        let mut names = [plain.clone()].into_iter().chain(numbered);
        let name = names.find(|candidate| state.snapshot_groups().by_name(candidate).is_none());
        let volumes =
            state.volumes().filter(|volume| schedule.is_for(volume)).map(|volume| volume.id);
        (name.expect("the names never end"), Vec::from_iter(volumes))
    };
    let end = admin.env.now().after(READY_MAX);
    let wanted =
        Wanted { name: &name, volumes: &volumes, schedule: Some(schedule), end, request: None };
    let Err(error) = take(admin, wanted).await else { return true };
    let note = NoteProblem { schedule: schedule.seen(), problem: error.to_string() };
    // The next attempt says it again.
    let _ = admin.decide(SnapshotGroupCommand::NoteProblem(note).into()).await;
    false
}

/// A group that is to be taken.
#[derive(Clone, Copy)]
struct Wanted<'a> {
    name: &'a str,
    volumes: &'a [VolumeId],
    /// The schedule that owes it.
    schedule: Option<&'a Schedule>,
    /// No attempt begins later.
    end: Instant,
    request: Option<Id>,
}

async fn take(admin: &Admin, wanted: Wanted<'_>) -> Result<(Id, Effort), AdminError> {
    let (name, mut attempts) = (wanted.name, 0);
    loop {
        attempts += 1;
        let id = super::backups::new_id(admin);
        let outcome = cut_and_confirm(admin, id, wanted).await;
        if admin.cluster_state().snapshot_groups().pending().any(|group| group.id == id) {
            // If this fails, the cluster group's leader does it later.
            let _ = admin.decide(SnapshotGroupCommand::Abandon(id).into()).await;
        }
        let volume = match outcome? {
            Attempt::Cut { held, .. } => {
                let held_micros = held.as_micros();
                tracing::info!(name, attempts, held_micros, "cut a group of snapshots");
                return Ok((id, Effort { attempts, held }));
            }
            Attempt::Missed(volume) => volume,
        };
        tracing::warn!(name, attempts, volume, "a volume did not hold its writes until its cut");
        if attempts >= GROUP_ATTEMPTS_MAX || admin.env.now() >= wanted.end {
            return Err(AdminError::NotHeld { group: name.to_owned(), volume, attempts });
        }
        // Hosts get at least as much time as they may have lost.
        admin.env.sleep(HOLD_MAX * attempts).await;
    }
}

async fn cut_and_confirm(admin: &Admin, id: Id, wanted: Wanted<'_>) -> Result<Attempt, AdminError> {
    let Wanted { name, volumes, schedule, end, request } = wanted;
    let attempt = cut::attempt(admin, id, wanted).await?;
    if let Attempt::Cut { cuts, .. } = &attempt {
        let (is_owed, schedule) = (schedule.is_some(), schedule.map(Schedule::seen));
        let confirm = Confirm { id, name: name.to_owned(), cuts: cuts.clone(), schedule, request };
        match admin.decide(SnapshotGroupCommand::Confirm(confirm).into()).await {
            // Another backup was cut in between, so these must be cut again.
            Err(AdminError::Refused(it)) if is_owed && it.code == Code::Aborted => {
                let state = admin.cluster_state();
                let name = state.volume(volumes[0]).map(|volume| volume.name.clone());
                return Ok(Attempt::Missed(name.unwrap_or_default()));
            }
            confirmed => confirmed?,
        }
        // The reply may be ahead of this node's state.
        let is_heard =
            |state: &ClusterState| state.snapshot_groups().pending().all(|group| group.id != id);
        if !admin.cluster.until(&admin.env, end.since(admin.env.now()), is_heard).await {
            return Err(AdminError::NotHeard(volumes[0].to_string()));
        }
    }
    Ok(attempt)
}

/// The volume that a request for the group `name` means. A deleted one counts only if that group
/// has it.
fn volume_to_cut(state: &ClusterState, asked: &str, name: &str) -> Result<VolumeId, AdminError> {
    let members =
        state.snapshot_groups().by_name(name).into_iter().flat_map(|group| &group.members);
    let is_meant = |id: &VolumeId| match state.volume(*id) {
        Some(volume) => names(asked, &volume.name, id),
        None => asked.eq_ignore_ascii_case(&id.to_string()),
    };
    let found = state.find_volume(asked).map(|volume| volume.id);
    let found = found.or_else(|| members.map(|member| member.volume.volume()).find(is_meant));
    found.ok_or_else(|| AdminError::VolumeUnknown(asked.to_owned()))
}

fn unknown(name_or_id: &str) -> AdminError {
    Error::from(SnapshotGroupError::UnknownSnapshotGroup(name_or_id.to_owned())).into()
}

/// The listed group of that name or id. Catches up with the cluster group before it reports it as
/// unknown.
pub async fn find(admin: &Admin, name_or_id: &str) -> Result<SnapshotGroup, AdminError> {
    let find = |state: &ClusterState| state.snapshot_groups().find(name_or_id).cloned();
    admin.surely(|state| find(state).ok_or_else(|| unknown(name_or_id))).await
}

/// Deletes all members of a group, and returns it if it existed. `force` ends their readers'
/// leases.
///
/// # Errors
/// [`AdminError`]. It is no error if a volume's group does not delete its member in time.
pub async fn delete(
    admin: &Admin,
    name_or_id: &str,
    force: bool,
) -> Result<Option<SnapshotGroup>, AdminError> {
    // In an old copy the name may be that of an earlier group.
    admin.hear_all().await?;
    let Some(group) = admin.cluster_state().snapshot_groups().find(name_or_id).cloned() else {
        return Ok(None);
    };
    admin.decide(SnapshotGroupCommand::Delete(Delete { id: group.id, force }).into()).await?;
    // Until then they count against their volumes' limits.
    let is_over = |state: &ClusterState| {
        let mut left =
            group.members.iter().filter_map(|member| state.snapshot(member.snapshot.snapshot()));
        left.all(|(_, snapshot)| {
            snapshot.group.is_none() && snapshot.phase != SnapshotPhase::Deleting
        })
    };
    admin.cluster.until(&admin.env, DELETE_MAX, is_over).await;
    Ok(Some(group))
}
