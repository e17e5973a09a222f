//! Notices replicas that are behind and get no further, by comparing one status with the last.
//!
//! This covers those that catch up from the log. A leader reports on its resyncs itself.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use ballast_block::ReplicaId;
use ballast_env::clock::Instant;

use crate::report::StatusReport;

/// How long a replica must stand still to be reported: longer than an election and a reconnect.
const STILL_MIN: Duration = Duration::from_secs(15);

/// The last entry of each replica that is behind, and since when it has been that one.
#[derive(Default)]
pub struct Standstills(Mutex<BTreeMap<ReplicaId, (u64, Instant)>>);

impl Standstills {
    /// The replicas that have stood still for long, and for how long.
    pub fn watch(&self, seen: &StatusReport, now: Instant) -> BTreeMap<ReplicaId, Duration> {
        let mut known = self.0.lock().expect("a panic ends the process");
        let behind = seen.state.replicas().filter_map(|replica| {
            let (own, (_, leader)) = (seen.report(replica)?, seen.leader(replica.group_id)?);
            let lacks = own.last_index < leader.last_index && !seen.in_sync(replica);
            // Between two attempts of a resync the log has stood still, but the replica has not.
            let is_resynced = || seen.rebuild(replica).is_some();
            let same = known.get(&replica.id).filter(|(last, _)| *last == own.last_index);
            let mark = same.copied().unwrap_or((own.last_index, now));
            (lacks && !is_resynced()).then_some((replica.id, mark))
        });
        *known = behind.collect();
        let lasts = known.iter().map(|(&id, &(_, since))| (id, now.since(since)));
        lasts.filter(|(_, lasts)| *lasts >= STILL_MIN).collect()
    }
}
