//! Keeps this process's copy of the cluster's rules for callers up to date.

use std::rc::Rc;

pub use ballast_nvme_tcp::names::Subsystem;
use ballast_secure::LeaseSecrets;

use super::Admin;
use crate::security::DATES_CHECKED_EVERY;

impl Admin {
    /// What new hosts of a lease connect with; `None` if this node lacks their key.
    pub fn lease_secrets(&self, subsystem: Subsystem) -> Option<LeaseSecrets> {
        LeaseSecrets::all(&self.config.keys, &subsystem.to_string()).into_iter().next()
    }
}

/// On shard 0: hands every change of the rules to the process's listeners.
pub(crate) async fn run_rules(admin: Rc<Admin>) {
    let mut changes = admin.cluster.changes();
    loop {
        admin.config.security.set_rules(admin.cluster_state().security());
        if !changes.next().await {
            return;
        }
    }
}

/// On shard 0: ends the hosts' connections that their certificates' dates no longer allow. It
/// polls, because the wall clock may jump.
pub(crate) async fn run_dates(admin: Rc<Admin>) {
    while admin.config.security.certificates().is_some() {
        admin.env.sleep(DATES_CHECKED_EVERY).await;
        admin.config.security.withdraw_outdated(&admin.cluster_state(), admin.env.wall_ms());
    }
}
