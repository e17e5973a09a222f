//! The cluster's rules for callers, and the secrets of leases. Refuses a change that would cut
//! anybody off unasked.

use std::collections::BTreeSet;
use std::time::Duration;

use ballast_api::{rpc, v1 as api};
use ballast_cluster::Coded;
use ballast_cluster::health::SecurityV1;
use ballast_cluster::security::{Distrust, FINGERPRINTS_LEVEL, Revocation, RuleChange, Traffic};
use ballast_node::admin::security::Subsystem;
use ballast_node::security::Caller;
use ballast_secure::{AUDIT, Fingerprint, Grant, Identity, Role};

use crate::authorities::dropped_cas;
use crate::control::{Control, given};
use crate::error::{Result, invalid};
use crate::report::StatusReport;
use crate::server::{ADMINS, Audit, Context, HOSTS, Handler, Needs, READERS};
use crate::status::security::nvme_key_missing;
use crate::status::security::{obstacles, report_of};

#[derive(Debug, thiserror::Error, Coded)]
#[code(FailedPrecondition)]
pub enum SecurityCallError {
    #[error("cannot require TLS for {0} yet: {1}")]
    NotReadyForTls(Traffic, String),
    #[error(
        "cannot revoke node/{0}: volumes or the cluster would become unavailable without the \
         node. See `ballastctl node ok-to-stop {0}`, or use --force"
    )]
    NodeNeeded(String),
    #[error(
        "cannot readmit {0} without its new key: give the fingerprint that `ballastctl cluster \
         issue` or `ballastctl login` has printed, with --key. A date would readmit a stolen \
         certificate whose issuer's clock was ahead"
    )]
    ReadmissionNeedsKey(Identity),
    #[error(
        "lease secrets are not sent without TLS: use --tls-dir, or run the command as root on a \
         node"
    )]
    SecretsNeedTls,
    #[error("{}", nvme_key_missing("the queried node"))]
    NvmeKeyMissing,
}

impl Handler for rpc::GetSecurity {
    const ROLES: &[Role] = READERS;
    const NEEDS: Needs = Needs::Joined;

    async fn run(cx: &Context, _: Self::Request) -> Result<Self::Response> {
        let caller = cx.origin.caller.to_string();
        cx.study(|report| rules(&report, caller)).await
    }
}

fn rules(seen: &StatusReport, caller: String) -> api::GetSecurityResponse {
    let node = |node: &ballast_cluster::Node| {
        let SecurityV1 {
            certificate, requires, plain_hosts, plain, trusted, issuer, signer, ..
        } = report_of(seen, node.id).unwrap_or_default();
        api::NodeSecurity {
            node: node.name.clone(),
            answers: seen.node_report(node.id).is_some(),
            expires_at_ms: certificate.map(|certificate| certificate.expires.saturating_mul(1000)),
            begins_at_ms: certificate.map(|certificate| certificate.issued.saturating_mul(1000)),
            trusted_cas: trusted,
            issuer,
            signer,
            requires,
            plain_hosts,
            plain: plain.into_iter().map(|(traffic, usage)| (traffic, usage.connections)).collect(),
        }
    };
    let rules = seen.state.security();
    let revocation = |(identity, revocation): (&String, &Revocation)| api::Revocation {
        identity: identity.clone(),
        at_ms: revocation.at_ms,
        readmitted_from_ms: revocation.readmitted_from.map(|second| second.saturating_mul(1000)),
        readmitted_keys: rules.admitted_keys.get(identity).into_iter().flatten().cloned().collect(),
    };
    api::GetSecurityResponse {
        required: rules.required.iter().map(Traffic::to_string).collect(),
        nodes: seen.state.nodes().map(node).collect(),
        revocations: rules.revoked.iter().map(revocation).collect(),
        caller,
        dropped_cas: dropped_cas(rules),
    }
}

impl Handler for rpc::RequireTls {
    const ROLES: &[Role] = ADMINS;

    fn audit(request: &Self::Request) -> Option<Audit> {
        let action = match (request.required, request.force) {
            (true, true) => "require TLS by force",
            (true, false) => "require TLS",
            (false, _) => "allow plain text",
        };
        Audit::event(action, request.traffic.parse::<Traffic>().ok()?.name())
    }

    async fn run(cx: &Context, request: Self::Request) -> Result<Self::Response> {
        let traffic: Traffic = request.traffic.parse().map_err(invalid)?;
        if request.required {
            cx.check(Needs::Accepted)?;
            cx.read_barrier().await?;
            let found = cx.study(move |report| obstacles(&report, traffic, request.force)).await?;
            if !found.is_empty() {
                return Err(SecurityCallError::NotReadyForTls(traffic, found.join("; ")).into());
            }
        }
        cx.require_tls(traffic, request.required).await?;
        Ok(api::RequireTlsResponse {})
    }
}

impl Handler for rpc::Revoke {
    const ROLES: &[Role] = ADMINS;

    fn audit(request: &Self::Request) -> Option<Audit> {
        let action = if request.force { "revoke by force" } else { "revoke" };
        Audit::event(action, request.identity.parse::<Identity>().ok()?.to_string())
    }

    async fn run(cx: &Context, request: Self::Request) -> Result<Self::Response> {
        let identity = revocable(request.identity.parse().map_err(invalid)?)?;
        if identity.role() == Role::Node && !request.force {
            cx.check(Needs::Accepted)?;
            cx.read_barrier().await?;
            let name = identity.name().to_owned();
            let is_needed = move |report: StatusReport| {
                let named = report.state.nodes().filter(|node| node.name == name);
                let nodes = BTreeSet::from_iter(named.map(|node| node.id));
                !nodes.is_empty() && !report.lost_majorities(&nodes).is_empty()
            };
            if cx.study(is_needed).await? {
                return Err(SecurityCallError::NodeNeeded(identity.name().to_owned()).into());
            }
        }
        cx.revoke(&identity).await?;
        if identity.role() == Role::Node {
            let is_member = cx.state().nodes().any(|node| node.name == identity.name());
            if is_member || cx.state().has_enrolled(&identity.to_string()) {
                cx.distrust_own_cas(Distrust::Exposed).await?;
            }
        }
        Ok(api::RevokeResponse {})
    }
}

/// A token is revoked by its id. A mistyped id must not look like a success.
fn revocable(identity: Identity) -> Result<Identity> {
    let is_id =
        |id: &str| id.len() == 16 && id.bytes().all(|digit| b"0123456789abcdef".contains(&digit));
    match Grant::of(&identity) {
        Some(grant) => Ok(grant.short_identity()),
        None if identity.role() != Role::Token || is_id(identity.name()) => Ok(identity),
        None => Err(invalid(format!("{identity} is no token: an id has 16 hexadecimal digits"))),
    }
}

impl Handler for rpc::Readmit {
    const ROLES: &[Role] = ADMINS;

    fn audit(request: &Self::Request) -> Option<Audit> {
        Audit::event("readmit", request.identity.parse::<Identity>().ok()?.to_string())
    }

    async fn run(cx: &Context, request: Self::Request) -> Result<Self::Response> {
        let identity = request.identity.parse().map_err(invalid)?;
        let admitted = match (given(&request.key), request.since_ms) {
            (Some(_), Some(_)) => return Err(invalid("give either a key or a date")),
            (Some(key), None) => Some(Admitted::Key(key.parse().map_err(invalid)?)),
            (None, since_ms) => since_ms.map(|ms| Admitted::Since(ms / 1000)),
        };
        let was_revoked = cx.readmit(&identity, admitted).await?;
        cx.audit.set_changed(was_revoked);
        Ok(api::ReadmitResponse { was_revoked })
    }
}

impl Handler for rpc::RevealLeaseSecrets {
    const ROLES: &[Role] = HOSTS;
    const NEEDS: Needs = Needs::Serving;

    async fn run(cx: &Context, request: Self::Request) -> Result<Self::Response> {
        if !cx.config.security.takes_secrets() {
            return Ok(Default::default());
        }
        cx.check(Needs::Migrated)?;
        if matches!(cx.origin.caller, Caller::Plain(_)) {
            return Err(SecurityCallError::SecretsNeedTls.into());
        }
        cx.check_holds_lease(&request.volume, Some(request.epoch)).await?;
        let subsystem = Subsystem::of_lease(&request.volume, request.epoch);
        let subsystem =
            subsystem.ok_or_else(|| invalid("specify a volume id and a lease epoch"))?;
        let secrets = cx.admin.lease_secrets(subsystem).ok_or(SecurityCallError::NvmeKeyMissing)?;
        let caller = cx.origin.caller.to_string();
        tracing::info!(target: AUDIT, caller, %subsystem, "a lease's secrets are revealed");
        Ok(api::RevealLeaseSecretsResponse {
            host_secret: secrets.host.text(),
            controller_secret: secrets.controller.text(),
        })
    }
}

impl Control {
    /// Requires TLS for some traffic, which closes its plain connections; or ends that.
    pub async fn require_tls(&self, traffic: Traffic, on: bool) -> Result<()> {
        let change = if on { RuleChange::Require(traffic) } else { RuleChange::Allow(traffic) };
        self.decide(change).await
    }

    /// Bars an identity, and closes its connections. Certificates count in seconds, so it returns
    /// only once a new one can be told from those before.
    pub async fn revoke(&self, identity: &Identity) -> Result<()> {
        let revocation = Revocation { at_ms: self.env.wall_ms(), readmitted_from: None };
        let revoke = RuleChange::Revoke { identity: identity.to_string(), revocation };
        self.decide(revoke).await?;
        let left_ms = (revocation.next_second() * 1000).saturating_sub(self.env.wall_ms());
        self.env.sleep(Duration::from_millis(left_ms.min(1000))).await;
        Ok(())
    }

    /// Lets some certificates of a revoked identity count. Returns whether it was revoked.
    pub async fn readmit(&self, identity: &Identity, admitted: Option<Admitted>) -> Result<bool> {
        self.read_barrier().await?;
        let name = identity.to_string();
        let known = self.state().security().revoked.get(&name).copied();
        let Some(known) = known else { return Ok(false) };
        let revoked_at_ms = known.at_ms;
        let since = |from| RuleChange::Readmit { identity: name.clone(), revoked_at_ms, from };
        let change = match admitted {
            Some(Admitted::Key(key)) => {
                RuleChange::ReadmitKey { identity: name, revoked_at_ms, key: key.to_string() }
            }
            Some(Admitted::Since(second)) => since(second),
            None if !self.state().security().bars(&name) => return Ok(true),
            None if self.state().level() < FINGERPRINTS_LEVEL => since(known.next_second()),
            None => return Err(SecurityCallError::ReadmissionNeedsKey(identity.clone()).into()),
        };
        self.decide(change).await?;
        Ok(true)
    }
}

/// Which certificates of a revoked identity count again.
#[derive(Clone, Copy, Debug)]
pub enum Admitted {
    Key(Fingerprint),
    /// Those issued from this second on, counted from 1970.
    Since(u64),
}
