//! Bounds what is kept only for peers that are behind: log entries and pins.

use std::rc::Rc;
use std::time::Duration;

use ballast_env::clock::timeout;

use super::Repair;
use crate::groups::Rota;

/// How often logs are checked against their retention bound.
const RETENTION_INTERVAL: Duration = Duration::from_secs(1);

impl Repair {
    /// Bounds what is kept only for peers that are behind: log entries, and pins.
    pub(crate) async fn run_retention(self: Rc<Self>) {
        let (mut rota, mut is_wanted) = (Rota::default(), false);
        loop {
            let env = &self.env;
            let keep = self.config.retention_bytes;
            self.transfers.evict();
            self.lent_pins.evict(env.now());
            self.rounds.borrow_mut().retain(|to| self.motive_of(to).is_some());
            let groups = if is_wanted { self.groups.all() } else { rota.groups(&self.groups) };
            let all = self.pool.retained_bytes();
            let wanted = self.pool.purge_wanted();
            // Concurrently, so that a hung group does not keep the others from trimming their logs.
            let due =
                groups.iter().filter(|it| it.replica().purge_target_among(keep, all).is_some());
            futures_util::future::join_all(due.map(|one| one.trim_log(keep, all))).await;
            is_wanted = timeout(env, RETENTION_INTERVAL, wanted).await.is_some();
        }
    }
}
