//! What a pool's recent reads and writes say about its disk. Only counts: the node judges.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use ballast_env::clock::Instant;

use crate::format::SegmentNumber;

/// How long the times of writes are kept, in seconds: long enough that one stall does not show.
const WRITE_TIMES_KEPT_SECONDS: u64 = 60;

/// The fewest of those seconds that must have had a write, for their times to say anything.
const WRITE_TIMES_BUSY_SECONDS_MIN: usize = 10;

/// How long a failed read is held against its disk, in seconds. A sound disk loses a sector now and
/// then.
const READ_ERRORS_KEPT_SECONDS: u64 = 86_400;

/// Segments with failed reads that are remembered: more than it takes to call a disk failing.
const READ_ERRORS_KEPT_MAX: usize = 64;

/// The state of a disk, as far as its pool has seen it since it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Symptoms {
    /// How long a write of the hot stream took in the median second of the last minute. `None` if
    /// too few of those seconds had one.
    pub write_time: Option<Duration>,
    /// The segments in which a read has failed within the last day.
    pub unreadable_segments: usize,
}

/// The writes that ended within one second.
struct Second {
    began: Instant,
    writes: u32,
    took: Duration,
}

#[derive(Default)]
pub(super) struct SymptomLog {
    seconds: VecDeque<Second>,
    /// When a read last failed in each segment. One bad spot fails many reads, and counts once.
    read_errors: BTreeMap<SegmentNumber, Instant>,
}

impl SymptomLog {
    pub(super) fn note_write(&mut self, now: Instant, took: Duration) {
        match self.seconds.back_mut().filter(|second| now.since(second.began).as_secs() == 0) {
            Some(second) => (second.writes, second.took) = (second.writes + 1, second.took + took),
            None => {
                self.expire(now);
                self.seconds.push_back(Second { began: now, writes: 1, took });
            }
        }
    }

    pub(super) fn note_read_error(&mut self, now: Instant, segment: SegmentNumber) {
        self.expire(now);
        if self.read_errors.len() < READ_ERRORS_KEPT_MAX {
            self.read_errors.insert(segment, now);
        }
    }

    pub(super) fn forget_read_errors(&mut self) {
        self.read_errors.clear();
    }

    pub(super) fn at(&mut self, now: Instant) -> Symptoms {
        self.expire(now);
        let mut means =
            Vec::from_iter(self.seconds.iter().map(|second| second.took / second.writes));
        means.sort_unstable();
        let write_time =
            (means.len() >= WRITE_TIMES_BUSY_SECONDS_MIN).then(|| means[means.len() / 2]);
        Symptoms { write_time, unreadable_segments: self.read_errors.len() }
    }

    fn expire(&mut self, now: Instant) {
        self.seconds.retain(|second| now.since(second.began).as_secs() < WRITE_TIMES_KEPT_SECONDS);
        self.read_errors.retain(|_, at| now.since(*at).as_secs() < READ_ERRORS_KEPT_SECONDS);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::default().after(Duration::from_secs(seconds))
    }

    #[test]
    fn a_stall_does_not_change_the_write_time_and_a_lasting_delay_does() {
        let (mut log, ms) = (SymptomLog::default(), Duration::from_millis);
        (0..9).for_each(|second| log.note_write(at(second), ms(1)));
        assert_eq!(log.at(at(9)).write_time, None);
        (9..60).for_each(|second| log.note_write(at(second), ms(1)));
        (60..85).for_each(|second| log.note_write(at(second), ms(900)));
        assert_eq!(log.at(at(84)).write_time, Some(ms(1)));
        (85..95).for_each(|second| log.note_write(at(second), ms(900)));
        assert_eq!(log.at(at(94)).write_time, Some(ms(900)));
        assert_eq!(log.at(at(200)).write_time, None);
    }

    #[test]
    fn read_errors_count_once_for_each_segment_and_for_a_day() {
        let mut log = SymptomLog::default();
        for (second, segment) in [(0, 7), (1, 7), (2, 7), (50_000, 8)] {
            log.note_read_error(at(second), SegmentNumber(segment));
        }
        let counts =
            [50_000, 86_402, 136_400].map(|seconds| log.at(at(seconds)).unreadable_segments);
        assert_eq!(counts, [2, 1, 0]);
    }
}
