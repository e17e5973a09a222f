//! Keeps this process's copy of the cluster's rules for callers up to date.

use std::rc::Rc;

pub use ballast_nvme_tcp::names::Subsystem;
use ballast_secure::LeaseSecrets;

use super::Admin;
use crate::security::DATES_CHECKED_EVERY;

impl Admin {
    /// What new hosts of a lease connect with; `None` if this node lacks their key.
    pub fn lease_secrets(&self, subsystem: Subsystem) -> Option<LeaseSecrets> {
        LeaseSecrets::all(&self.context.config.keys, &subsystem.to_string()).into_iter().next()
    }
}

/// On shard 0: hands every change of the rules to the process's listeners.
pub(crate) async fn run_rules(admin: Rc<Admin>) {
    let mut changes = admin.cluster.changes();
    loop {
        admin.context.config.security.set_rules(admin.cluster_state().security());
        if !changes.next().await {
            return;
        }
    }
}

/// On shard 0: ends the hosts' connections that their certificates' dates no longer allow. It
/// polls, because the wall clock may jump.
pub(crate) async fn run_dates(admin: Rc<Admin>) {
    let (env, security) = (&admin.context.env, &admin.context.config.security);
    while security.certificates().is_some() {
        env.sleep(DATES_CHECKED_EVERY).await;
        security.withdraw_outdated(&admin.cluster_state(), env.wall_ms());
    }
}
