//! Keeps hosts' writes out of the log until a snapshot is cut: guarantee **one-cut**. Before step 3
//! of a write.
//!
//! A hold is only in the leader's memory, and ends by itself. It never stops a read, or a write
//! that is under way. Its timer decides only how long hosts wait: a cut is confirmed by what has
//! happened in which order.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ballast_block::SnapshotId;
use ballast_env::clock::Instant;
use ballast_env::planted::PlantedBug;
use ballast_raft_store::entry::Command;
use tokio::sync::watch;

use crate::command::{SetSnapshotsV1, VolumeCommand};
use crate::limits::{HOLD_MS_MAX, HOLDS_MAX};
use crate::proposal::Proposal;
use crate::snapshots::Cut;
use crate::split::Operation;
use crate::volume_group::{ExecuteError, VolumeGroup};

/// How long a hold lasts if nobody ends it.
pub const HOLD_MAX: Duration = Duration::from_millis(HOLD_MS_MAX);

/// The open holds of one member, by their tickets.
#[derive(Default)]
pub(crate) struct Holds(Rc<RefCell<BTreeMap<u64, Hold>>>);

struct Hold {
    term: u64,
    began: Instant,
    /// Dropping it lets the writes go, too.
    has_expired: watch::Sender<bool>,
}

/// A cut that has no write which arrived after its hold began.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldCut {
    pub cut: Cut,
    /// How long the hold has lasted.
    pub held: Duration,
}

impl Holds {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.borrow().is_empty()
    }
}

/// Waits for the holds that are open now. For a later one the operation is under way, so holds that
/// overlap keep nobody waiting for longer than one does.
pub(crate) async fn pass(member: &VolumeGroup, operation: &Operation) {
    let waits = match operation {
        Operation::Read(_) | Operation::Status(_) => false,
        Operation::Write { .. } | Operation::Zero(_) => true,
        Operation::Trim { .. } => !member.group().env().is_planted(PlantedBug::TrimsPassHold),
    };
    if !waits {
        return;
    }
    let open = &member.inner.holds.0;
    let all = Vec::from_iter(open.borrow().values().map(|it| it.has_expired.subscribe()));
    for mut hold in all {
        let _ = hold.wait_for(|&has_expired| has_expired).await;
    }
}

/// Has the writes and trims wait that arrive from now on. Returns a ticket that no other hold has,
/// so a request that is repeated can't pass two holds off as one.
///
/// # Errors
/// [`ExecuteError`] if this member does not lead, or has too many holds.
pub fn begin(member: &VolumeGroup) -> Result<u64, ExecuteError> {
    let (group, open) = (member.group(), member.inner.holds.0.clone());
    let term = group.leading_term().ok_or(ExecuteError::NotLeader { hint: group.leader() })?;
    let (env, ticket) = (group.env().clone(), group.env().random_u64());
    if open.borrow().len() >= HOLDS_MAX || open.borrow().contains_key(&ticket) {
        return Err(ExecuteError::NotAdmittedYet);
    }
    let hold = Hold { term, began: env.now(), has_expired: watch::Sender::new(false) };
    open.borrow_mut().insert(ticket, hold);
    group.env().spawn(async move {
        env.sleep(HOLD_MAX).await;
        if !env.is_planted(PlantedBug::ExpiredHoldConfirms) {
            open.borrow_mut().remove(&ticket);
        } else if let Some(hold) = open.borrow().get(&ticket) {
            hold.has_expired.send_replace(true);
        }
    });
    Ok(ticket)
}

/// Whether the member holds writes now.
pub fn is_open(member: &VolumeGroup) -> bool {
    !member.inner.holds.is_empty()
}

/// Ends a hold at once.
pub fn end(member: &VolumeGroup, ticket: u64) {
    member.inner.holds.0.borrow_mut().remove(&ticket);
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
    let (group, open) = (member.group(), &member.inner.holds.0);
    let command = Command::control(VolumeCommand::SetSnapshots(command).to_log());
    let (proposal, answer) = Proposal::new(command, Some(term));
    proposal.send(group).await;
    // A hold that is still open has let no write get ahead of the entry.
    let hold = open.borrow_mut().remove(&ticket).filter(|it| it.term == term)?;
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
    let (group, open) = (member.group(), &member.inner.holds.0);
    let mut controlled = group.controlled();
    let mut ended = open.borrow().get(&ticket)?.has_expired.subscribe();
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
    let Hold { term, began, .. } = open.borrow_mut().remove(&ticket)?;
    // Another leader has held nothing. Without an entry of a later term, the cut is this one's.
    let is_own = group.applied_id().is_some_and(|(applied_term, _)| applied_term == term);
    (is_own || group.env().is_planted(PlantedBug::OtherTermConfirms))
        .then(|| HeldCut { cut, held: group.env().now().since(began) })
}
