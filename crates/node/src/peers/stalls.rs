//! Tells resyncs that get nowhere from those that advance, across all their attempts. For display
//! only.
//!
//! The leader offers a resync again whenever one fails, and each attempt looks healthy by itself.
//! So only getting further than every earlier attempt counts as progress.

use std::collections::BTreeMap;
use std::time::Duration;

use ballast_block::{GroupId, ReplicaId};
use ballast_cluster::health::StallV1;
use ballast_env::clock::Instant;

use super::connection::PeerError;

/// Time without progress after which a resync is stalled. Longer than a reconnect and an election.
const STALLED_AFTER: Duration = Duration::from_secs(15);

/// Failed attempts without progress that stall a resync even while the next one copies. After one,
/// it may just be starting over.
const FAILURES_MIN: u32 = 2;

/// How long after its last attempt a resync is forgotten: its replica is away, or needs none.
const FORGOTTEN_AFTER: Duration = Duration::from_mins(1);

struct Attempts {
    /// The transfer of the latest.
    transfer: u64,
    /// The highest block that the replica has asked for. It had those before it.
    furthest: u64,
    furthest_at: Instant,
    /// When an attempt last began, failed or was given a page.
    active_at: Instant,
    /// The last page was given, and the replica installs, which may take long.
    is_sent: bool,
    /// The attempts that have failed since `furthest_at`.
    failures: u32,
    failed_at: Option<Instant>,
    last_error: Option<PeerError>,
}

/// The unfinished resyncs of the groups that a shard leads: at most one per replica.
#[derive(Default)]
pub(crate) struct Stalls(BTreeMap<(GroupId, ReplicaId), Attempts>);

impl Stalls {
    pub(super) fn offered(&mut self, to: (GroupId, ReplicaId), transfer: u64, now: Instant) {
        let attempts = self.0.entry(to).or_insert(Attempts {
            transfer,
            furthest: 0,
            furthest_at: now,
            active_at: now,
            is_sent: false,
            failures: 0,
            failed_at: None,
            last_error: None,
        });
        (attempts.transfer, attempts.active_at, attempts.is_sent) = (transfer, now, false);
    }

    /// The replica was given the page that begins at `block`.
    pub(crate) fn gave(
        &mut self,
        to: (GroupId, ReplicaId),
        block: u64,
        is_last: bool,
        now: Instant,
    ) {
        let Some(attempts) = self.0.get_mut(&to) else { return };
        (attempts.active_at, attempts.is_sent) = (now, is_last);
        if block > attempts.furthest {
            (attempts.furthest, attempts.furthest_at, attempts.failures) = (block, now, 0);
        }
    }

    pub(super) fn ended(
        &mut self,
        to: (GroupId, ReplicaId),
        error: Option<&PeerError>,
        now: Instant,
    ) {
        let Some(attempts) = self.0.get_mut(&to) else { return };
        let is_away =
            |error| matches!(error, &PeerError::NotConnected | &PeerError::ReplicaNotHere);
        match error {
            None => drop(self.0.remove(&to)),
            // The time for which a node is down is no stall.
            Some(error) if is_away(error) && attempts.is_unheard(now) => drop(self.0.remove(&to)),
            Some(error) if is_away(error) => {}
            Some(error) => {
                (attempts.active_at, attempts.is_sent) = (now, false);
                attempts.failures = attempts.failures.saturating_add(1);
                (attempts.failed_at, attempts.last_error) = (Some(now), Some(error.clone()));
            }
        }
    }

    /// The replica has all of one round of a move, and the next begins at its first block again.
    pub(crate) fn ended_round(&mut self, to: (GroupId, ReplicaId)) {
        self.0.remove(&to);
    }

    /// Forgets the resyncs that nobody attempts any more.
    pub(super) fn forget(&mut self, runs: impl Fn(u64) -> bool, now: Instant) {
        self.0.retain(|_, attempts| {
            runs(attempts.transfer) || now.since(attempts.active_at) < FORGOTTEN_AFTER
        });
    }

    pub(super) fn of(
        &self,
        group: GroupId,
        runs: impl Fn(u64) -> bool,
        now: Instant,
    ) -> Vec<StallV1> {
        let of_group = self.0.range((group, ReplicaId(0))..=(group, ReplicaId(u64::MAX)));
        let stalls = of_group.filter_map(|(&(_, replica), attempts)| {
            let (lasts, idle) = (now.since(attempts.furthest_at), now.since(attempts.active_at));
            let repeats = attempts.failures >= FAILURES_MIN && lasts >= STALLED_AFTER;
            let hangs = runs(attempts.transfer) && idle >= STALLED_AFTER && !attempts.is_sent;
            let is_current = runs(attempts.transfer) || idle < FORGOTTEN_AFTER;
            (repeats && is_current || hangs).then(|| StallV1 {
                replica: replica.0,
                seconds: lasts.as_secs(),
                failures: attempts.failures,
                last_error: attempts.last_error.as_ref().map_or_default(PeerError::to_string),
            })
        });
        stalls.collect()
    }
}

impl Attempts {
    /// Whether no attempt has reached the replica lately.
    fn is_unheard(&self, now: Instant) -> bool {
        self.failed_at.is_none_or(|at| now.since(at) >= FORGOTTEN_AFTER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TO: (GroupId, ReplicaId) = (GroupId(1), ReplicaId(7));

    fn at(seconds: u64) -> Instant {
        Instant(0).after(Duration::from_secs(seconds))
    }

    fn stall(stalls: &Stalls, seconds: u64) -> Option<(u64, u32)> {
        stalls.of(TO.0, |_| true, at(seconds)).pop().map(|stall| (stall.seconds, stall.failures))
    }

    #[test]
    fn attempts_that_fail_at_the_same_block_are_a_stall_until_one_gets_further() {
        let mut stalls = Stalls::default();
        for attempt in 0..7 {
            stalls.offered(TO, attempt, at(3 * attempt));
            stalls.gave(TO, 256, false, at(3 * attempt));
            stalls.ended(TO, Some(&PeerError::ConnectionEnded), at(3 * attempt + 2));
            stalls.ended(TO, Some(&PeerError::NotConnected), at(3 * attempt + 2));
        }
        assert_eq!(stall(&stalls, 21), Some((21, 7)));
        stalls.gave(TO, 512, false, at(22));
        assert_eq!(stall(&stalls, 23), None);
        assert_eq!(stall(&stalls, 40), Some((18, 0)), "it asks for no more");
        stalls.gave(TO, 768, true, at(41));
        assert_eq!(stall(&stalls, 90), None, "it installs");
    }

    #[test]
    fn a_node_that_is_away_or_starts_over_once_is_no_stall() {
        let mut stalls = Stalls::default();
        stalls.offered(TO, 1, at(0));
        stalls.gave(TO, 9000, false, at(1));
        stalls.ended(TO, Some(&PeerError::ConnectionEnded), at(2));
        stalls.offered(TO, 2, at(3));
        stalls.gave(TO, 256, false, at(30));
        assert_eq!(stall(&stalls, 31), None);
        stalls.ended(TO, Some(&PeerError::ConnectionEnded), at(32));
        stalls.offered(TO, 3, at(100));
        stalls.ended(TO, Some(&PeerError::NotConnected), at(100));
        assert_eq!(stall(&stalls, 101), None);
    }
}
