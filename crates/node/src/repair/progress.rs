//! Estimates the progress of the resyncs that peers pull from this shard. For display only.
//!
//! The map gives only an upper bound for a resync's size: it counts whole ranges, in which few
//! blocks may have changed. So the remaining bound is scaled by the ratio of payload to bound so
//! far. For a full copy that ratio is 1.

use std::cell::RefCell;
use std::collections::BTreeMap;

use ballast_block::{GroupId, ReplicaId, Sequence};
use ballast_env::clock::Instant;
use ballast_raft_store::replica::{DiffPage, Pin};

use super::Repair;
use super::messages::ResyncPageAskV1;
use super::pages::{changed, page_bytes};
use crate::groups::{RebuildV1, StallV1};

struct Progress {
    group_id: GroupId,
    to: ReplicaId,
    begun: Instant,
    sent: u64,
    /// What hosts have changed, for the next round of a move.
    later: u64,
    pass: Pass,
}

/// The pages requested with one `since` sequence. A resumed resync has several passes: new changes
/// in the finished part, then the rest.
#[derive(Default)]
struct Pass {
    since: Option<Sequence>,
    sent: u64,
    bound_sent: u64,
    bound_left: u64,
}

impl Progress {
    fn report(&self, now: Instant) -> RebuildV1 {
        let Pass { sent, bound_sent, bound_left, .. } = self.pass;
        let share = if bound_sent > sent { sent as f64 / bound_sent as f64 } else { 1.0 };
        let milliseconds = now.since(self.begun).as_millis() as u64;
        RebuildV1 {
            replica: self.to.0,
            done_bytes: self.sent,
            left_bytes: (bound_left as f64 * share) as u64 + self.later,
            // Average over at least a second: the first page alone gives no useful rate.
            bytes_per_second: self.sent * 1000 / milliseconds.max(1000),
        }
    }
}

/// The running resyncs, by transfer id.
#[derive(Default)]
pub(crate) struct Rebuilds(RefCell<BTreeMap<u64, Progress>>);

/// Notes a page of `pin` that was given to the replica `to`.
pub(crate) fn note(
    repair: &Repair,
    pin: &Pin,
    to: ReplicaId,
    ask: ResyncPageAskV1,
    page: &DiffPage,
) {
    let (bytes, next) = (page_bytes(page), page.next);
    let mut all = repair.rebuilds.0.borrow_mut();
    all.retain(|&transfer, _| repair.transfers.get(transfer).is_some());
    if ask.holes || repair.transfers.get(ask.transfer).is_none() {
        return;
    }
    let (group_id, begun) = (pin.replica().group_id(), repair.env.now());
    repair.transfers.stalls().gave((group_id, to), ask.from_block, next.is_none(), begun);
    let round = repair.rounds.borrow().get(to);
    let (begun, sent) = round.map_or((begun, 0), |round| (round.start, round.sent));
    let new = Progress { group_id, to, begun, sent, later: 0, pass: Pass::default() };
    let Progress { sent, later, pass, .. } = all.entry(ask.transfer).or_insert(new);
    *later = round.map_or(0, |_| changed(pin));
    let since = Sequence(ask.since);
    if pass.since != Some(since) {
        let bound_left = pin.resync_bound(since, ask.from_block..u64::MAX);
        *pass = Pass { since: Some(since), bound_left, ..Pass::default() };
    }
    let bound = pin.resync_bound(since, ask.from_block..next.unwrap_or(u64::MAX));
    *sent += bytes;
    pass.sent += bytes;
    pass.bound_sent += bound;
    pass.bound_left = pass.bound_left.saturating_sub(bound);
}

impl Repair {
    /// The progress of each replica of a volume that is resyncing from here.
    pub(crate) fn rebuilds_of(&self, group_id: GroupId) -> Vec<RebuildV1> {
        let all = self.rebuilds.0.borrow();
        let of_group = all.iter().filter(|(_, progress)| progress.group_id == group_id);
        let running = of_group.filter(|(transfer, _)| self.transfers.get(**transfer).is_some());
        running.map(|(_, progress)| progress.report(self.env.now())).collect()
    }

    /// The replicas of a volume whose resync from here gets nowhere.
    pub(crate) fn stalls_of(&self, group_id: GroupId) -> Vec<StallV1> {
        self.transfers.stalled(group_id, self.env.now())
    }
}
