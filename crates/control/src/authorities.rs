//! Withdraws the cluster's trust from a CA. Refuses a change that would lock a node out.

use std::collections::BTreeSet;
use std::time::Duration;

use ballast_api::{rpc, v1 as api};
use ballast_cluster::Coded;
use ballast_cluster::health::SecurityV1;
use ballast_cluster::security::{
    Distrust, FINGERPRINTS_LEVEL, RuleChange, Rules, identity_of_node,
};
use ballast_node::groups::Cover;
use ballast_node::security::Caller;
use ballast_secure::{Fingerprint, Role};

use crate::control::{Control, given};
use crate::error::{Result, invalid};
use crate::report::StatusReport;
use crate::server::{ADMINS, Audit, Context, Handler, Needs};
use crate::status::security::report_of;

/// How long the nodes get to switch their certificates. Each looks at the rules once a second.
const SWITCH_MAX: Duration = Duration::from_secs(15);
const SWITCH_POLL: Duration = Duration::from_millis(500);

#[derive(Debug, thiserror::Error, Coded)]
#[code(FailedPrecondition)]
pub enum DropCaError {
    #[error(
        "no node trusts a CA that is older than its newest one. Add a new CA first \
         (docs/guide/security.md), or give the fingerprint of the CA to drop"
    )]
    NoOlderCa,
    #[error("cannot drop the CA {0} yet: {1}")]
    CaStillNeeded(String, String),
    #[code(Aborted)]
    #[error(
        "the CA is not dropped yet, because these nodes have not switched their certificates: {0}. \
         See their logs, and run the command again"
    )]
    CertificatesNotSwitched(String),
}

pub(crate) fn dropped_cas(rules: &Rules) -> Vec<String> {
    let all = rules.distrusted.keys().filter(|ca| rules.distrusts(ca, Distrust::Dropped));
    all.cloned().collect()
}

/// The nodes that are not revoked, each with its report if it answers.
type Reports = Vec<(String, Option<SecurityV1>)>;

fn reports(seen: StatusReport) -> Reports {
    let nodes = seen.state.nodes();
    let nodes = nodes.filter(|node| !seen.state.security().bars(&identity_of_node(&node.name)));
    nodes.map(|node| (node.name.clone(), report_of(&seen, node.id))).collect()
}

/// The CA that a node's certificate will be from once older CAs are dropped.
fn newest(report: &SecurityV1) -> &String {
    if report.signer.is_empty() { &report.issuer } else { &report.signer }
}

/// The CAs that precede a node's newest one in the node's file.
fn older_cas(reports: &Reports) -> BTreeSet<String> {
    let older = |report: &SecurityV1| {
        let place = report.trusted.iter().position(|ca| ca == newest(report));
        report.trusted[..place.unwrap_or_default()].to_vec()
    };
    reports.iter().filter_map(|(_, report)| report.as_ref()).flat_map(older).collect()
}

/// In words, who would be locked out without `ca`.
fn obstacles(reports: &Reports, ca: &String, caller: &Caller, force: bool) -> Vec<String> {
    let answers = reports.iter().filter_map(|(_, report)| report.as_ref());
    let needed =
        BTreeSet::from_iter(answers.map(newest).filter(|new| *new != ca && !new.is_empty()));
    let of_node = |(node, report): &(String, Option<SecurityV1>)| match report {
        None if force => None,
        None => Some(format!(
            "{node} is unreachable, and may have a certificate from that CA (--force ignores this)"
        )),
        Some(report) if newest(report) == ca => Some(format!("{node} has no other CA")),
        Some(report) => {
            let lacking = needed.iter().find(|new| !report.trusted.contains(new));
            lacking.map(|new| format!("{node} does not trust the CA {new}"))
        }
    };
    let mut found = Vec::from_iter(reports.iter().filter_map(of_node));
    if matches!(caller, Caller::Certified(own) if own.issuer.to_string() == *ca) {
        found.push("the certificate of this request is from that CA".to_owned());
    }
    found
}

impl Handler for rpc::DropCa {
    const ROLES: &[Role] = ADMINS;
    const NEEDS: Needs = Needs::Accepted;

    fn audit(request: &Self::Request) -> Option<Audit> {
        Audit::event(if request.force { "drop CA by force" } else { "drop CA" }, &request.ca)
    }

    async fn run(cx: &Context, request: Self::Request) -> Result<Self::Response> {
        let named =
            given(&request.ca).map(str::parse::<Fingerprint>).transpose().map_err(invalid)?;
        cx.read_barrier().await?;
        let mut seen = cx.study(reports).await?;
        let cas = named.map_or_else(|| older_cas(&seen), |ca| [ca.to_string()].into());
        if cas.is_empty() {
            return Err(DropCaError::NoOlderCa.into());
        }
        for ca in &cas {
            let found = obstacles(&seen, ca, &cx.origin.caller, request.force);
            if !found.is_empty() {
                return Err(DropCaError::CaStillNeeded(ca.clone(), found.join("; ")).into());
            }
        }
        // A node must switch before the others refuse it, or it would never hear of the change.
        cx.distrust(&cas, Distrust::Retired).await?;
        let end = cx.env.now().after(cx.patience(SWITCH_MAX));
        loop {
            seen.retain(|(_, report)| {
                report.as_ref().map_or(!request.force, |report| cas.contains(&report.issuer))
            });
            if seen.is_empty() {
                break;
            }
            if cx.env.now() >= end {
                let nodes = Vec::from_iter(seen.into_iter().map(|(node, _)| node));
                return Err(DropCaError::CertificatesNotSwitched(nodes.join(", ")).into());
            }
            cx.env.sleep(SWITCH_POLL).await;
            seen = cx.study(reports).await?;
        }
        cx.distrust(&cas, Distrust::Dropped).await?;
        let dropped = Vec::from_iter(cas);
        cx.audit.set_subject(&dropped.join(", "));
        Ok(api::DropCaResponse { dropped })
    }
}

impl Control {
    async fn distrust(&self, cas: &BTreeSet<String>, degree: Distrust) -> Result<()> {
        for ca in cas.iter().cloned() {
            self.decide(RuleChange::Distrust { ca, degree }).await?;
        }
        Ok(())
    }

    /// Records that a machine outside the cluster's control has the keys of the CAs, if the nodes
    /// of this cluster hold those keys.
    pub(crate) async fn distrust_own_cas(&self, degree: Distrust) -> Result<()> {
        let own =
            self.config.security.certificates().map(|own| own.own()).filter(|own| own.is_renewable);
        let Some(own) = own.filter(|_| self.state().level() >= FINGERPRINTS_LEVEL) else {
            return Ok(());
        };
        // During a replacement, only some nodes know the new CA.
        let seen = self.observe(Cover::All).await;
        let reports =
            seen.state.nodes().filter_map(|node| seen.node_report(node.id)?.security.as_ref());
        let signers = reports.map(|report| report.signer.clone()).filter(|ca| !ca.is_empty());
        let cas = signers.chain([own.issuer.to_string()]).collect();
        self.distrust(&cas, degree).await
    }
}
