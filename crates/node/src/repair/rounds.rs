//! Copies a volume that moves in rounds, each with what hosts wrote during the one before.
//!
//! What is left after the last round follows from the log at full speed, which hosts notice. So the
//! sender ends a round before its last page, and the receiver resumes from a newer pin. Each
//! round must be clearly shorter than the one before, or the rest is not paced. So a move ends.

use std::collections::BTreeMap;
use std::time::Duration;

use ballast_block::ReplicaId;
use ballast_env::clock::Instant;

use crate::pace::Copying;

/// A later round may copy this many times as fast as hosts write, however slow it makes them.
const LEAD: f64 = 4.0;

/// The rate of hosts' writes is averaged over at least this time.
const AGE_MIN: Duration = Duration::from_millis(250);

/// A round that took this part of the time of the one before, or more, is the last.
const SHRINK: f64 = 2.0 / 3.0;

#[derive(Clone, Copy)]
pub(super) struct Round {
    transfer: u64,
    begun: Instant,
    /// How long the last one took that was ended for another.
    before: Option<Duration>,
    /// A round has not gained enough on the hosts.
    has_failed: bool,
    /// When the copy last began, and the bytes of all rounds since.
    pub(super) start: Instant,
    pub(super) sent: u64,
}

impl Round {
    /// How to pace a page, if hosts have `written` so many bytes since the round began. What they
    /// append is new to the receiver, so a later round may ask for it as for a first copy.
    pub(super) fn copying(
        &self,
        is_first_copy: bool,
        written: u64,
        now: Instant,
    ) -> Option<Copying> {
        if self.has_failed {
            return is_first_copy.then_some(Copying::Move);
        }
        if is_first_copy && self.before.is_none() {
            return Some(Copying::Move);
        }
        let age = now.since(self.begun).max(AGE_MIN);
        Some(Copying::Changes(LEAD * written as f64 / age.as_secs_f64()))
    }
}

#[derive(Default)]
pub(super) struct Rounds(BTreeMap<ReplicaId, Round>);

impl Rounds {
    pub(super) fn get(&self, to: ReplicaId) -> Option<Round> {
        self.0.get(&to).copied()
    }

    /// The round of `transfer`, which begins now if it is new.
    pub(super) fn enter(&mut self, to: ReplicaId, transfer: u64, now: Instant) -> Round {
        let first =
            Round { transfer, begun: now, before: None, has_failed: false, start: now, sent: 0 };
        let round = self.0.entry(to).or_insert(first);
        if round.transfer != transfer {
            (round.transfer, round.begun) = (transfer, now);
        }
        *round
    }

    /// The receiver has nothing, or has lost what it had.
    pub(super) fn note_start(&mut self, to: ReplicaId, now: Instant) {
        self.0.entry(to).and_modify(|round| (round.start, round.sent) = (now, 0));
    }

    pub(super) fn note_sent(&mut self, to: ReplicaId, bytes: u64) {
        self.0.entry(to).and_modify(|round| round.sent += bytes);
    }

    /// At a round's last page: whether another is to follow, if it `would_help`.
    pub(super) fn ends_early(&mut self, to: ReplicaId, would_help: bool, now: Instant) -> bool {
        let Some(round) = self.0.get_mut(&to) else { return false };
        let took = now.since(round.begun);
        round.has_failed |= round.before.is_some_and(|before| took >= before.mul_f64(SHRINK));
        let ends = would_help && !round.has_failed;
        if ends {
            round.before = Some(took);
        }
        ends
    }

    pub(super) fn retain(&mut self, is_filling: impl Fn(ReplicaId) -> bool) {
        self.0.retain(|to, _| is_filling(*to));
    }
}

/// Whether a round for so many `changed` bytes is of use. The log may bring less than a page. And
/// they need `room` beside the blocks that they replace, or the receiver drops all that it has.
pub(super) fn would_help(changed: u64, page_bytes: u64, room: u64) -> bool {
    (page_bytes..room / 2).contains(&changed)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TO: ReplicaId = ReplicaId(7);

    /// How many of the rounds of these lengths are followed by another.
    fn followed(seconds: &[u64]) -> usize {
        let (mut rounds, mut now) = (Rounds::default(), Instant(0));
        let is_followed = |&(transfer, &seconds): &(u64, &u64)| {
            rounds.enter(TO, transfer, now);
            now = now.after(Duration::from_secs(seconds));
            rounds.ends_early(TO, true, now)
        };
        (0..).zip(seconds).take_while(is_followed).count()
    }

    #[test]
    fn rounds_end_once_one_is_hardly_shorter() {
        assert_eq!([&[90, 30, 10, 3][..], &[90, 30, 25, 3], &[0, 0, 0]].map(followed), [4, 2, 1]);
    }

    #[test]
    fn a_round_helps_with_a_page_or_more_for_which_the_receiver_has_room() {
        assert_eq!(
            [9, 10, 49, 50].map(|changed| would_help(changed, 10, 100)),
            [false, true, true, false]
        );
    }

    #[test]
    fn later_rounds_outrun_hosts_that_append_and_are_not_paced_once_one_has_failed_to() {
        let (mut rounds, at) =
            (Rounds::default(), |seconds| Instant(0).after(Duration::from_secs(seconds)));
        assert_eq!(rounds.enter(TO, 1, at(0)).copying(true, 50, at(5)), Some(Copying::Move));
        assert!(rounds.ends_early(TO, true, at(10)));
        let second = rounds.enter(TO, 2, at(10));
        assert_eq!(second.copying(true, 50, at(15)), Some(Copying::Changes(40.0)));
        assert!(!rounds.ends_early(TO, true, at(19)));
        assert_eq!(rounds.enter(TO, 3, at(20)).copying(false, 50, at(25)), None);
    }
}
