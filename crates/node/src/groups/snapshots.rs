//! Has each volume's group cut and delete the snapshots that the cluster group asks for, roll back,
//! flatten and change its keys.
//!
//! The volume's leader proposes all that is open in one entry, under the cluster's snapshot
//! revision, and reports the result to the cluster group. Both are idempotent, so the next leader
//! goes on where one has stopped. Each group has its own task: one without a majority delays no
//! other. Never decides which snapshots there are to be.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ballast_block::{GroupId, SnapshotId};
use ballast_cluster::{
    Command, CutReport, Listing, RewritesApplied, Snapshot, SnapshotContent, SnapshotPhase,
    SnapshotsApplied, Volume, VolumePhase,
};
use ballast_env::clock::{Instant, timeout};
use ballast_env::planted::PlantedBug;
use ballast_volume::bookmarks::SetBookmarksV1;
use ballast_volume::command::{RewriteV1, SetSnapshotsV1, VolumeCommand};
use ballast_volume::content::Content;
use ballast_volume::snapshots::Cut;
use ballast_volume::state::VolumeState;
use ballast_volume::volume_group::VolumeGroup;

use super::{Groups, keys, leases};
use crate::peers::redirect::Redirect;

/// How long a round waits for an event. It then visits only what is on the agenda.
const ROUND_MAX: Duration = Duration::from_secs(1);

/// The same while a volume here has open snapshots: this node may become its leader at any time.
const BUSY_ROUND_MAX: Duration = Duration::from_millis(100);

/// Longest wait for a volume's entry and the report of it. A later round begins again.
const STEP_MAX: Duration = Duration::from_secs(15);

/// Time between a follower's probes of a leader that reports nothing. That leader may be cut off
/// from the cluster group, and then hands over.
const PROBE_AFTER: Duration = Duration::from_secs(5);

impl Groups {
    pub(crate) async fn run_snapshots(self: Rc<Self>) {
        let mut changes = self.cluster.changes();
        let mut open = BTreeMap::new();
        loop {
            changes.seen();
            open = round(&self, &open);
            let pause = if open.is_empty() { ROUND_MAX } else { BUSY_ROUND_MAX };
            tokio::select! {
                biased;
                going_on = changes.next() => if !going_on { return },
                () = self.snapshot_agenda.until_added() => {}
                () = self.env.sleep(pause) => {}
            }
        }
    }
}

/// Starts a task for each group led here that has open snapshots. Returns all groups here that have
/// some, each with its next probe; `before` is the last round's result.
fn round(groups: &Rc<Groups>, before: &BTreeMap<GroupId, Instant>) -> BTreeMap<GroupId, Instant> {
    let due = groups.take_due(&groups.snapshot_agenda);
    let (now, state) = (groups.env.now(), groups.cluster.state());
    let mut open = BTreeMap::new();
    for member in due {
        let id = member.group().replica().group_id();
        let Some(volume) = state.volume_of_group(id) else { continue };
        if member.state().rewrites().running().is_some() {
            groups.snapshot_agenda.keep(id);
            if member.progress().is_none() && member.group().leading_term().is_some() {
                groups.env.spawn(rewrite(groups.clone(), member.clone()));
            }
        }
        if !is_due(volume, &member.state()) && !has_key_work(groups, volume, &member) {
            continue;
        }
        groups.snapshot_agenda.keep(id);
        let mut probe = before.get(&id).copied().unwrap_or(now.after(PROBE_AFTER));
        if member.group().leading_term().is_some() {
            if groups.committing_snapshots.borrow_mut().insert(id) {
                groups.env.spawn(take_all(groups.clone(), member));
            }
        } else if volume.snapshots_reported == volume.snapshot_revision {
            // This follower only lags.
            continue;
        } else if let Some(leader) = member.group().leader_place().filter(|_| now >= probe) {
            probe = now.after(PROBE_AFTER);
            let asker = groups.clone();
            groups.env.spawn(async move { asker.probe_leader(leader, id).await });
        }
        open.insert(id, probe);
    }
    open
}

/// Whether the group has not taken the cluster's revision, or the cluster does not know what it has
/// done.
fn is_due(volume: &Volume, applied: &VolumeState) -> bool {
    let (known, done) = (&volume.rewrites, applied.rewrites());
    let has_news = known.open().is_some_and(|number| number <= done.ended())
        || known.flattened.is_none() && done.flattened().is_some();
    let revision = volume.snapshots_reported.min(applied.snapshots().revision());
    volume.phase == VolumePhase::Ready && (revision < volume.snapshot_revision || has_news)
}

/// Whether the group lacks a key that the cluster asks for, or the reverse.
fn has_key_work(groups: &Groups, volume: &Volume, member: &VolumeGroup) -> bool {
    let applied = member.state();
    volume.phase == VolumePhase::Ready
        && (keys::awaited(volume, &applied).is_some()
            || keys::forgotten(groups, volume, &applied).is_some())
}

/// The volume's log says what is to be written, so this needs no cluster group.
async fn rewrite(groups: Rc<Groups>, member: VolumeGroup) {
    let mut stopping = groups.stopping.subscribe();
    tokio::select! {
        biased;
        _ = stopping.wait_for(|&stop| stop) => {}
        () = member.run_rewrites() => {}
    }
}

/// Takes steps until the cluster asks for nothing newer, or one fails.
async fn take_all(groups: Rc<Groups>, member: VolumeGroup) {
    let id = member.group().replica().group_id();
    let mut stopping = groups.stopping.subscribe();
    let steps = async {
        let mut done = 0;
        loop {
            // No await may come between this and the copy, which could then have a reserved cut.
            groups.reservations.until_free(id).await;
            let known = groups.cluster.state().volume_of_group(id).cloned();
            let Some(volume) = known.filter(|it| it.snapshot_revision > done) else { return };
            match timeout(&groups.env, STEP_MAX, step(&groups, &member, &volume)).await {
                Some(Ok(())) => done = volume.snapshot_revision,
                outcome => {
                    tracing::debug!(
                        volume = volume.name,
                        ?outcome,
                        "snapshot changes are not committed yet"
                    );
                    // Keeps a change of the cluster's state from starting the next attempt at once.
                    return groups.env.sleep(BUSY_ROUND_MAX).await;
                }
            }
        }
    };
    tokio::select! {
        biased;
        _ = stopping.wait_for(|&stop| stop) => {}
        () = steps => {}
    }
    groups.committing_snapshots.borrow_mut().remove(&id);
}

/// Commits what is open in `volume`, a copy of the cluster's record.
async fn step(groups: &Groups, member: &VolumeGroup, volume: &Volume) -> Result<(), Redirect> {
    let has_snapshots = is_due(volume, &member.state());
    if !has_snapshots && !has_key_work(groups, volume, member) {
        return Ok(());
    }
    // From here on this replica has applied all that earlier leaders have committed.
    member.group().wake_and_pass_gate().await?;
    // Before the report of the snapshots, which lets clones be made again after a recovery.
    let forgotten = keys::forgotten(groups, volume, &member.state());
    if let Some(restore) = forgotten {
        tell(groups, &restore).await?;
    }
    // First, so that a flatten writes under the new key. A missing key holds up no snapshot.
    let keyed = keys::commit(groups, member, volume).await;
    if has_snapshots {
        commit_snapshots(groups, member, volume).await?;
    }
    keyed
}

/// Commits the open snapshots, and reports the result.
async fn commit_snapshots(
    groups: &Groups,
    member: &VolumeGroup,
    volume: &Volume,
) -> Result<(), Redirect> {
    let taken = member.state().snapshots().revision();
    if is_undone(volume, taken) {
        // The next entry would hide this, so the cluster must know it first.
        tracing::warn!(volume = volume.name, taken, "a recovery has undone changes of snapshots");
        return tell(groups, &Command::DoubtSnapshots { volume: volume.id }).await;
    }
    // A holder whose lease has ended must not attach again once the rollback is over, and no host
    // may write after the cut of a volume that is demoted or begins to follow.
    let must_fence = volume.rewrites.rolling_back().is_some() || volume.standby().is_some();
    if member.state().size() < volume.size_bytes || must_fence {
        leases::commit_leases_and_size(groups, member).await?;
    }
    // Before the entry, which frees the data of a headless volume.
    let data_bytes = member.group().replica().used_bytes_max();
    if taken < volume.snapshot_revision || groups.env.is_planted(PlantedBug::StaleCut) {
        member.control(VolumeCommand::SetSnapshots(open_snapshots(groups, volume))).await?;
    }
    let report = report(volume, &member.state(), data_bytes, groups.env.wall_ms());
    // Without a report, the group is ahead of this node's copy of the cluster's state.
    tell(groups, &Command::SnapshotsApplied(report.ok_or(Redirect::Unavailable)?)).await
}

/// Whether a recovery has taken the group back to the revision `taken`, unknown to the cluster.
fn is_undone(volume: &Volume, taken: u64) -> bool {
    taken < volume.snapshots_reported && !volume.has_snapshots_in_doubt()
}

/// The command that cuts `snapshot`, unless [`step`] would have to commit something before it.
pub(super) fn cut_at_once(
    groups: &Groups,
    member: &VolumeGroup,
    snapshot: SnapshotId,
) -> Option<SetSnapshotsV1> {
    let (state, applied) = (groups.cluster.state(), member.state());
    let (volume, record) = state.snapshot(snapshot)?;
    let is_ready = volume.group_id == member.group().replica().group_id()
        && record.phase == SnapshotPhase::Cutting
        && applied.snapshots().get(snapshot).is_none()
        && !is_undone(volume, applied.snapshots().revision())
        && !volume.headless
        && applied.size() >= volume.size_bytes
        && applied.leases().revision() >= volume.lease_revision
        && (volume.rewrites.flatten.is_none() || !has_key_work(groups, volume, member));
    is_ready.then(|| open_snapshots(groups, volume))
}

async fn tell(groups: &Groups, command: &Command) -> Result<(), Redirect> {
    groups.cluster.propose(command).await.map(drop).map_err(|_| Redirect::Unavailable)
}

fn open_snapshots(groups: &Groups, volume: &Volume) -> SetSnapshotsV1 {
    let ids = |phase| -> Vec<SnapshotId> {
        volume.snapshots.open().filter(|it| it.phase == phase).map(|it| it.id).collect()
    };
    let (cut, mut delete) = (ids(SnapshotPhase::Cutting), ids(SnapshotPhase::Deleting));
    if groups.env.is_planted(PlantedBug::BaseDeleted) {
        let deleted = volume.snapshots.iter().filter(|it| it.listing == Listing::Deleted);
        delete.extend(deleted.map(|it| it.id));
    }
    let mut command = SetSnapshotsV1::new(volume.snapshot_revision, &cut, &delete, volume.headless);
    command.at_ms = Some(groups.env.wall_ms());
    command.bookmarks = Some(bookmarks(groups, volume));
    command.rewrite = match (volume.rewrites.rolling_back(), volume.rewrites.flatten) {
        (Some(it), _) => {
            let back_to = Some(it.to.as_bytes().into());
            Some(RewriteV1 { number: it.number, back_to, skip_damaged: it.skip_damaged })
        }
        (None, Some(it)) => {
            Some(RewriteV1 { number: it.number, back_to: None, skip_damaged: it.skip_damaged })
        }
        (None, None) => None,
    };
    command
}

fn bookmarks(groups: &Groups, volume: &Volume) -> SetBookmarksV1 {
    let of_users = volume.snapshots.open().filter(|it| it.listing == Listing::Deleted);
    let of_users = Vec::from_iter(of_users.map(|it| it.id));
    let may_cut_again =
        volume.has_snapshots_in_doubt() && !groups.env.is_planted(PlantedBug::SecondCutTrusted);
    let lasts = volume.series().iter().filter_map(|it| it.last);
    let of_backups = Vec::from_iter(lasts.map(|it| it.snapshot.snapshot()));
    SetBookmarksV1::new(&of_users, &of_backups, may_cut_again)
}

/// How the group's snapshots differ from `volume`; `None` unless both are of one revision. Only
/// after a recovery can more than the open snapshots differ.
fn report(
    volume: &Volume,
    state: &VolumeState,
    data_bytes: u64,
    at_ms: u64,
) -> Option<SnapshotsApplied> {
    let (applied, done) = (state.snapshots(), state.rewrites());
    if applied.revision() != volume.snapshot_revision {
        return None;
    }
    let cut = |(snapshot, cut): (SnapshotId, &Cut)| CutReport {
        snapshot,
        sequence: cut.sequence,
        size_bytes: cut.size,
        content: content_at_cut(&cut.content),
        data_bytes,
        at_ms: cut.at_ms,
    };
    let cutting = volume.snapshots.open().filter(|it| it.phase == SnapshotPhase::Cutting);
    let mut cuts: Vec<CutReport> =
        cutting.filter_map(|it| Some((it.id, applied.get(it.id)?))).map(cut).collect();
    let absent = |it: &Snapshot| applied.get(it.id).is_none().then_some(it.id);
    let absent = if volume.has_snapshots_in_doubt() {
        cuts.extend(applied.iter().filter(|(id, _)| volume.snapshots.get(*id).is_none()).map(cut));
        volume.snapshots.iter().filter_map(absent).collect()
    } else {
        volume.snapshots.open().filter_map(absent).collect()
    };
    let (revision, ended) = (applied.revision(), applied.has_ended());
    let rewrites = Some(RewritesApplied { ended: done.ended(), flattened: done.flattened() });
    Some(SnapshotsApplied { volume: volume.id, revision, cuts, absent, ended, at_ms, rewrites })
}

/// Nobody can finish a format that a cut has interrupted, so that is data of an unknown kind.
fn content_at_cut(content: &Content) -> SnapshotContent {
    match content {
        Content::Blank => SnapshotContent::Blank,
        Content::Filesystem(fs_type) => SnapshotContent::Filesystem(fs_type.clone()),
        Content::Formatting(_) | Content::Raw => SnapshotContent::Raw,
    }
}
