//! Takes a snapshot while the hosts' writes are held back: guarantee **one-cut**. The writes wait
//! in `crates/volume/src/write/holds.rs`.
//!
//! A hold is only in the leader's memory, and expires by itself. A hold never stops a read, or a
//! write in flight. Its timer decides only how long hosts wait: a snapshot is confirmed by the
//! order of events.

use std::time::Duration;

use ballast_block::SnapshotId;
use ballast_env::planted::PlantedBug;
use ballast_raft_store::entry::Command;

use crate::limits::HOLD_MS_MAX;
use crate::operation::ExecuteError;
use crate::raft::proposal::Proposal;
use crate::state::command::{SetSnapshotsV1, VolumeCommand};
use crate::state::snapshots::Cut;
use crate::volume_group::VolumeGroup;
use crate::write::holds::Hold;

/// How long a hold lasts if nobody ends it.
pub const HOLD_MAX: Duration = Duration::from_millis(HOLD_MS_MAX);

/// A cut that has no write which arrived after its hold began.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldCut {
    pub cut: Cut,
    pub held: Duration,
}

/// Holds the writes and trims that arrive from now on. Returns a ticket that no other hold has, so
/// a repeated request can't pass two holds off as one. Fails if this member does not lead, or has
/// too many holds.
pub fn begin(member: &VolumeGroup) -> Result<u64, ExecuteError> {
    let group = member.group();
    let term = group.leading_term().ok_or_else(|| member.context.redirect())?;
    member.writes.holds.open(group.env(), term, HOLD_MAX).ok_or(ExecuteError::NotAdmittedYet)
}

pub fn is_open(member: &VolumeGroup) -> bool {
    !member.writes.holds.is_empty()
}

pub fn end(member: &VolumeGroup, ticket: u64) {
    member.writes.holds.remove(ticket);
}

/// Proposes `command`, which cuts `snapshot`, and ends the hold as soon as the entry is queued.
/// Later writes follow it in the log, so hosts wait for no disk. The caller must know that no entry
/// of `term` has asked for that cut. `None` if the hold has ended before, or is of another term.
pub async fn cut(
    member: &VolumeGroup,
    (ticket, term): (u64, u64),
    snapshot: SnapshotId,
    command: SetSnapshotsV1,
) -> Option<HeldCut> {
    let (group, holds) = (member.group(), &member.writes.holds);
    let command = Command::control(VolumeCommand::SetSnapshots(command).to_log());
    let (proposal, answer) = Proposal::new(command, Some(term));
    proposal.send(group).await;
    // A hold that is still open has let no write get ahead of the entry.
    let hold = holds.remove(ticket).filter(|hold| hold.term == term)?;
    let held = group.env().now().since(hold.began);
    drop(hold);
    answer.wait().await.ok()?;
    Some(HeldCut { cut: member.state().snapshots().get(snapshot)?.clone(), held })
}

/// Below feature level 7: ends a hold as soon as `snapshot` is cut. `None` if a write may have got
/// past it before.
pub async fn end_at_cut(
    member: &VolumeGroup,
    ticket: u64,
    snapshot: SnapshotId,
) -> Option<HeldCut> {
    let (group, holds) = (member.group(), &member.writes.holds);
    let mut controlled = group.controlled();
    let mut ended = holds.subscribe(ticket)?;
    let cut = loop {
        if let Some(cut) = member.state().snapshots().get(snapshot) {
            break cut.clone();
        }
        tokio::select! {
            biased;
            changed = ended.changed() => changed.ok()?,
            changed = controlled.changed() => changed.ok()?,
        }
    };
    let Hold { term, began, .. } = holds.remove(ticket)?;
    // Another leader has held nothing. Without an entry of a later term, the cut is this one's.
    let is_own = group.applied_id().is_some_and(|(applied_term, _)| applied_term == term);
    (is_own || group.env().is_planted(PlantedBug::OtherTermConfirms))
        .then(|| HeldCut { cut, held: group.env().now().since(began) })
}
