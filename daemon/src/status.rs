//! Polls the status in the background, and keeps a summary for the metrics page.
//!
//! The poll also makes the server record when each problem began. A scrape only reads the summary,
//! so it neither surveys the cluster nor waits for a survey.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use ballast_api::v1::{ClusterHealth, GetStatusResponse};
use ballast_block::ReplicaId;
use ballast_control::Server;

use crate::process::wall_ms;

/// The resolution of "since when" times. Each poll asks all nodes about all their replicas.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// Each so many volumes add one interval to the time between two polls.
const VOLUMES_PER_INTERVAL: u32 = 1000;
/// How long the previous summary stands in for a running poll: longer than the node's own timeouts,
/// so only a hung shard 0 exceeds it.
const POLL_MAX: Duration = Duration::from_secs(45);

/// The reasons and notes of one status, by code and severity. The codes are a fixed set.
pub type Summary = BTreeMap<(String, &'static str), Tally>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    pub count: u32,
    /// How long the oldest reason had lasted at the poll. Constant until the next poll, so that a
    /// reason which was seen only once never looks old.
    pub lasted_seconds: u64,
}

/// What the last poll has found. Clones share it.
#[derive(Clone, Default)]
pub struct LastStatus {
    /// With the time at which the summary expires.
    summary: Arc<Mutex<Option<(Summary, Instant)>>>,
    without_key: Arc<Mutex<BTreeSet<ReplicaId>>>,
}

impl LastStatus {
    /// Polls until the process ends.
    pub async fn follow(self, server: Server) {
        let mut pause = POLL_INTERVAL;
        loop {
            tokio::time::sleep(pause).await;
            let asked_ms = wall_ms();
            let status = server.poll_status().await;
            if let Some(counts) = status.as_ref().and_then(|status| status.counts.as_ref()) {
                pause = POLL_INTERVAL * (1 + counts.volumes / VOLUMES_PER_INTERVAL);
            }
            let summary = status.map(|status| summarize(&status, asked_ms)).unwrap_or_default();
            self.keep(summary, Instant::now() + pause + POLL_MAX);
            *self.without_key.lock().expect("a panic ends the process") =
                server.replicas_without_key();
        }
    }

    pub fn replicas_without_key(&self) -> BTreeSet<ReplicaId> {
        self.without_key.lock().expect("a panic ends the process").clone()
    }

    /// Empty before the first poll, while the node starts or stops, and while a poll hangs.
    pub fn summary(&self, now: Instant) -> Summary {
        match &*self.kept() {
            Some((summary, expires)) if now < *expires => summary.clone(),
            _ => Summary::new(),
        }
    }

    fn keep(&self, summary: Summary, expires: Instant) {
        *self.kept() = Some((summary, expires));
    }

    fn kept(&self) -> MutexGuard<'_, Option<(Summary, Instant)>> {
        self.summary.lock().expect("a panic ends the process")
    }
}

/// Counts muted reasons too, because `ballastctl status mute` leaves alerts as they are.
fn summarize(status: &GetStatusResponse, asked_ms: u64) -> Summary {
    let mut summary = Summary::new();
    for reason in status.reasons.iter().chain(&status.notes) {
        let severity = match reason.severity() {
            ClusterHealth::Unavailable => "unavailable",
            ClusterHealth::Degraded => "degraded",
            ClusterHealth::Open => "open",
            ClusterHealth::Ok | ClusterHealth::Unspecified => "ok",
        };
        let lasted_seconds = asked_ms.saturating_sub(reason.since_ms) / 1000;
        let tally = summary.entry((reason.code.clone(), severity)).or_default();
        tally.count += 1;
        tally.lasted_seconds = tally.lasted_seconds.max(lasted_seconds);
    }
    summary
}

#[cfg(test)]
mod tests {
    use ballast_api::v1::HealthReason;

    use super::*;

    fn reason(code: &str, severity: ClusterHealth, since_ms: u64) -> HealthReason {
        let (code, severity) = (code.to_owned(), severity.into());
        HealthReason { code, severity, since_ms, ..Default::default() }
    }

    fn entry(code: &str, severity: &'static str, count: u32, lasted_seconds: u64) -> Summary {
        Summary::from([((code.to_owned(), severity), Tally { count, lasted_seconds })])
    }

    #[test]
    fn reasons_and_notes_are_counted_by_code_and_severity_even_if_muted() {
        let muted = reason("node-down", ClusterHealth::Degraded, 10_000);
        let status = GetStatusResponse {
            reasons: vec![
                // First seen by this poll, a moment after the poll began.
                reason("volume-unavailable", ClusterHealth::Unavailable, 100_020),
                HealthReason { muted_until_ms: Some(u64::MAX), ..muted },
                reason("node-down", ClusterHealth::Degraded, 70_000),
                reason("nodes-open", ClusterHealth::Open, 1000),
            ],
            notes: vec![reason("certificate-expires", ClusterHealth::Ok, 40_000)],
            ..Default::default()
        };
        let wanted = [
            entry("volume-unavailable", "unavailable", 1, 0),
            entry("node-down", "degraded", 2, 90),
            entry("nodes-open", "open", 1, 99),
            entry("certificate-expires", "ok", 1, 60),
        ];
        assert_eq!(summarize(&status, 100_000), Summary::from_iter(wanted.into_iter().flatten()));
    }

    #[test]
    fn a_reason_ends_with_the_next_poll_or_when_that_poll_is_overdue() {
        let (last, now) = (LastStatus::default(), Instant::now());
        let (down, expires) = (entry("node-down", "degraded", 1, 0), now + POLL_MAX);
        assert!(last.summary(now).is_empty());
        last.keep(down.clone(), expires);
        assert_eq!(last.summary(now), down);
        assert!(last.summary(expires).is_empty());
        last.keep(Summary::new(), expires);
        assert!(last.summary(now).is_empty());
    }
}
