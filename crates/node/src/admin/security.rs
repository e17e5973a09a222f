//! Changes the cluster's rules for callers, and keeps this process's copy of them up to date.

use std::rc::Rc;
use std::time::Duration;

use ballast_cluster::Command;
use ballast_cluster::security::{Revocation, RuleChange, Traffic};
pub use ballast_nvme_tcp::names::Subsystem;
use ballast_secure::{Identity, LeaseSecrets};

use super::{Admin, AdminError};
use crate::security::DATES_CHECKED_EVERY;

/// What new hosts of a lease connect with; `None` if this node lacks their key.
pub fn lease_secrets(admin: &Admin, subsystem: Subsystem) -> Option<LeaseSecrets> {
    LeaseSecrets::all(&admin.config.keys, &subsystem.to_string()).into_iter().next()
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

async fn change(admin: &Admin, change: RuleChange) -> Result<(), AdminError> {
    admin.decide(Command::Security(change)).await
}

/// Requires TLS for some traffic, which closes its plain connections; or ends that.
pub async fn require(admin: &Admin, traffic: Traffic, on: bool) -> Result<(), AdminError> {
    change(admin, if on { RuleChange::Require(traffic) } else { RuleChange::Allow(traffic) }).await
}

/// Bars an identity, and closes its connections. Certificates count in seconds, so it returns only
/// once a new one can be told from those before.
pub async fn revoke(admin: &Admin, identity: &Identity) -> Result<(), AdminError> {
    let revocation = Revocation { at_ms: admin.env.wall_ms(), readmitted_from: None };
    change(admin, RuleChange::Revoke { identity: identity.to_string(), revocation }).await?;
    let left_ms = (revocation.next_second() * 1000).saturating_sub(admin.env.wall_ms());
    admin.env.sleep(Duration::from_millis(left_ms.min(1000))).await;
    Ok(())
}

/// Lets the certificates of a revoked identity count that were issued from the second `since` on,
/// by default those after the revocation. Returns whether it was revoked.
pub async fn readmit(
    admin: &Admin,
    identity: &Identity,
    since: Option<u64>,
) -> Result<bool, AdminError> {
    admin.hear_all().await?;
    let identity = identity.to_string();
    let known = admin.cluster_state().security().revoked.get(&identity).copied();
    let Some(known) = known else { return Ok(false) };
    let from = since.or(known.readmitted_from).unwrap_or(known.next_second());
    change(admin, RuleChange::Readmit { identity, revoked_at_ms: known.at_ms, from }).await?;
    Ok(true)
}
