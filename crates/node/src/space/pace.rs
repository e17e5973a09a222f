//! Each volume's share of the pace at which pools renew their credit.
//!
//! When writers are slowed, `crates/node/src/space/table.rs` serves them in order of arrival, which
//! favours a deep queue. A volume that stays within an equal share of the pace does not queue.

use std::collections::BTreeMap;
use std::time::Duration;

use ballast_block::GroupId;
use ballast_env::clock::Instant;

use crate::limits::{SPACE_AHEAD_MS, SPACE_SPREAD_MS_MAX};

const AHEAD: Duration = Duration::from_millis(SPACE_AHEAD_MS);

/// For each volume that is writing, when its next write is due if it keeps to its share.
#[derive(Default)]
pub(super) struct Paces {
    next: BTreeMap<GroupId, Instant>,
    pruned: Instant,
}

impl Paces {
    pub(super) fn is_within_share(&self, group_id: GroupId, now: Instant) -> bool {
        self.next.get(&group_id).is_none_or(|next| next.since(now) <= AHEAD)
    }

    /// Notes a write after which the slowest of its pools pauses for `pause`.
    pub(super) fn take(&mut self, group_id: GroupId, pause: Duration, now: Instant) {
        if now.since(self.pruned) >= AHEAD {
            self.next.retain(|_, next| *next > now);
            self.pruned = now;
        }
        // Even the only writer has just a half, so that a newcomer finds its own half free.
        let volumes = u32::try_from(self.next.len().max(2)).unwrap_or(u32::MAX);
        let latest = now.after(Duration::from_millis(SPACE_SPREAD_MS_MAX));
        let next = self.next.entry(group_id).or_insert(now);
        *next = (*next).max(now).after(pause.saturating_mul(volumes)).min(latest);
    }
}
