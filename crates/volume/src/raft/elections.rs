//! When a member may campaign. Only `Inner::update_elections` switches openraft's elections.
//!
//! A member campaigns unless one of these holds:
//! - it sleeps;
//! - it is suspect, so its log may lack entries it acknowledged (hazard **lost-log-tail**);
//! - a leader lease that it granted before a restart may still run (hazard **stale-lease-read**);
//! - its map has lost blocks or its base is missing, and the others have not yet had time to elect
//!   one of them;
//! - it has just voted, on a disk so slow that the candidate cannot have taken the lead yet;
//! - an [`ElectionHold`] exists for it.

use std::rc::{Rc, Weak};
use std::time::Duration;

use ballast_env::clock::Instant;
use ballast_raft_store::replica::Health;

use super::Inner;
use super::quiesce::Sleep;

/// How many election timeouts a replica that is unfit to lead leaves to the others before
/// it campaigns itself.
const LEADERLESS_ELECTIONS: u32 = 6;

/// Keeps a member from campaigning until it is dropped.
pub struct ElectionHold(Rc<Inner>);

impl ElectionHold {
    pub(super) fn new(group: &Rc<Inner>) -> Self {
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
    pub(super) fn update_elections(&self) -> bool {
        let now = self.env.now();
        let may_campaign = self.sleep.get() == Sleep::Awake
            && self.replica.health() == Health::Good
            && now >= self.quiet_until
            && self.is_needed(now)
            && self.election_holds.get() == 0;
        let config = self.raft.runtime_config();
        // Each call of `elect` wakes the group's task.
        if config.is_elect_enabled() != may_campaign {
            config.elect(may_campaign);
        }
        may_campaign
    }

    pub(super) fn hold_elections_for(self: &Rc<Self>, duration: Duration) {
        let (hold, env) = (ElectionHold::new(self), self.env.clone());
        self.env.spawn(async move {
            env.sleep(duration).await;
            drop(hold);
        });
    }

    /// Leaves time to a candidate for whom this member took `saving` to store its vote. The winner
    /// stores its own vote once more before its first heartbeat. If all disks are that slow, voters
    /// would otherwise time out first, and depose every winner.
    pub(super) fn wait_for_candidate(self: &Rc<Self>, saving: Duration) {
        if saving * 3 >= self.settings.election_min {
            self.hold_elections_for(saving * 2);
            self.backs_candidate_until.set(self.env.now().after(saving * 2));
        }
    }

    /// How long the others may take to elect one of them.
    pub(super) fn patience(&self) -> Duration {
        self.settings.election_max * LEADERLESS_ELECTIONS
    }

    /// Whether this replica should campaign. A replica that can't read the whole volume leads only
    /// as a last resort: its log may be the longest, and then the others must catch up from it.
    fn is_needed(&self, now: Instant) -> bool {
        self.replica.can_read_all() || now.since(self.heard.get()) >= self.patience()
    }
}

/// Periodically re-evaluates whether the replica may campaign: not in the first lease period after
/// it starts, and only while it is healthy.
pub(super) async fn guard_elections(group: Weak<Inner>) {
    loop {
        let (env, pause) = {
            let Some(group) = group.upgrade() else { return };
            let is_held = !group.update_elections() && group.sleep.get() == Sleep::Awake;
            let left = group.quiet_until.since(group.env.now());
            let pause = match (left.is_zero(), is_held) {
                (false, _) => left,
                (true, true) => group.settings.election_max,
                (true, false) => group.settings.election_max * 4,
            };
            (group.env.clone(), pause)
        };
        // Keep checking even while elections are on: the map may lose a page at any time.
        env.sleep(pause).await;
    }
}
