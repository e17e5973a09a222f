//! When a member may campaign. Only [`Inner::update_elections`] switches openraft's elections.
//!
//! A member campaigns unless one of these holds:
//! - it is suspect, so its log may lack entries it acknowledged (hazard **lost-log-tail**);
//! - a leader lease that it granted before a restart may still run (hazard **stale-lease-read**);
//! - its map has lost blocks or its base is missing, and the others have not yet had time to elect
//!   one of them;
//! - an [`ElectionHold`] exists for it.

use std::rc::Rc;

use ballast_env::clock::Instant;
use ballast_raft_store::replica::Health;

use crate::group::Inner;

/// How many election timeouts a replica that can't read the whole volume leaves to the others
/// before it campaigns itself.
const LEADERLESS_ELECTIONS: u32 = 6;

/// Keeps a member from campaigning until it is dropped.
pub(crate) struct ElectionHold(Rc<Inner>);

impl ElectionHold {
    pub(crate) fn new(group: &Rc<Inner>) -> Self {
        group.election_holds.set(group.election_holds.get() + 1);
        group.update_elections();
        Self(group.clone())
    }
}

impl Drop for ElectionHold {
    fn drop(&mut self) {
        self.0.election_holds.set(self.0.election_holds.get() - 1);
        self.0.update_elections();
    }
}

impl Inner {
    /// Switches elections on or off according to all the rules above. Returns whether they are on.
    pub(crate) fn update_elections(&self) -> bool {
        let now = self.env.now();
        let may_campaign = self.replica.health() == Health::Good
            && now >= self.quiet_until
            && self.is_needed(now)
            && self.election_holds.get() == 0;
        self.raft.runtime_config().elect(may_campaign);
        may_campaign
    }

    /// Whether this replica should campaign. A replica that can't read the whole volume leads only
    /// as a last resort: its log may be the longest, and then the others must catch up from it.
    fn is_needed(&self, now: Instant) -> bool {
        let patience = self.settings.election_max * LEADERLESS_ELECTIONS;
        self.replica.can_read_all() || now.since(self.heard.get()) >= patience
    }
}

/// Periodically re-evaluates whether the replica may campaign: not in the first lease period after
/// it starts, and only while it is healthy.
pub(crate) async fn guard_elections(group: std::rc::Weak<Inner>) {
    loop {
        let (env, pause) = {
            let Some(group) = group.upgrade() else { return };
            let now = group.env.now();
            let may = group.update_elections();
            let left = group.quiet_until.since(now);
            let pause = match (left.is_zero(), may) {
                (false, _) => left,
                (true, false) => group.settings.election_max,
                (true, true) => group.settings.election_max * 4,
            };
            (group.env.clone(), pause)
        };
        // Keep checking even while elections are on: the map may lose a page at any time.
        env.sleep(pause).await;
    }
}
