//! What is still plain, and which certificates need care.

use std::collections::{BTreeMap, BTreeSet};

use ballast_api::v1 as api;
use ballast_block::NodeId;
use ballast_block::show::show_seconds;
use ballast_cluster::health::SecurityV1;
use ballast_cluster::security::{Distrust, Traffic, revoked_nodes};
use ballast_secure::NVME_KEY;

use super::{degraded, note, reason};
use crate::report::StatusReport;

/// What a node says, if it answers.
pub fn report_of(seen: &StatusReport, node: NodeId) -> Option<SecurityV1> {
    Some(seen.node_report(node)?.security.clone().unwrap_or_default())
}

fn reports(seen: &StatusReport) -> Vec<(&str, SecurityV1)> {
    seen.state.nodes().filter_map(|node| Some((&*node.name, report_of(seen, node.id)?))).collect()
}

fn without_certificate<'a>(reports: &[(&'a str, SecurityV1)]) -> Vec<&'a str> {
    reports
        .iter()
        .filter(|(_, report)| report.certificate.is_none())
        .map(|(name, _)| *name)
        .collect()
}

/// In words, the connections that requiring TLS would close.
fn plain_connections(reports: &[(&str, SecurityV1)], traffic: Traffic) -> Option<String> {
    let all = || reports.iter().filter_map(|(_, report)| report.plain.get(traffic.name()));
    let from = BTreeSet::from_iter(all().flat_map(|usage| &usage.from).map(String::as_str));
    all().next().map(|_| {
        format!("there are connections without TLS from {}", Vec::from_iter(from).join(", "))
    })
}

/// Why TLS can't be required now. No force cuts off a node that is known to have no certificate.
pub fn obstacles(seen: &StatusReport, traffic: Traffic, force: bool) -> Vec<String> {
    let (reports, mut found) = (reports(seen), Vec::new());
    let bare = without_certificate(&reports).join(", ");
    found
        .extend((!bare.is_empty()).then(|| {
            format!("first add a [tls] table to the configuration of {bare} and restart")
        }));
    if !force && found.is_empty() {
        let silent = seen.state.nodes().filter(|node| seen.node_report(node.id).is_none());
        found.extend(
            silent.map(|node| format!("{} is unreachable, and may lack a certificate", node.name)),
        );
        found.extend(plain_connections(&reports, traffic));
        let remedy = match traffic {
            Traffic::Peers => "wait until all nodes run with certificates",
            Traffic::Admin => "pass --tls-dir to those clients, including this command",
            Traffic::Hosts => {
                "issue certificates to those hosts (`ballastctl lease list` shows their volumes)"
            }
        };
        found.extend((!found.is_empty()).then(|| format!("{remedy}, or use --force")));
    }
    found
}

fn lacks_nvme_key(seen: &StatusReport, node: NodeId) -> bool {
    let mut keys = seen.node_report(node).into_iter().flat_map(|report| &report.keys);
    report_of(seen, node).is_some_and(|report| report.takes_secrets)
        && keys.all(|key| key.id().name != NVME_KEY)
}

pub fn nvme_key_missing(node: &str) -> String {
    format!(
        "{node} lacks the key nvme: copy the key file from another node into the `keys` directory \
         of {node}, and wait 10 seconds. If no node has the key yet, create it with `ballastctl \
         key new nvme --dir DIR`"
    )
}

/// The nodes that admit other machines without a certificate, each with whether its configuration
/// says so. Release 0.2.0 does not report its listeners or its keys, and counts as having both.
fn open_nodes(seen: &StatusReport) -> Vec<(&str, bool)> {
    let nodes = seen.state.nodes().filter_map(|node| {
        let report = seen.node_report(node.id)?.security.as_ref()?;
        let is_required = |traffic: &Traffic| {
            // A node without a certificate lets its peers in whatever the cluster requires.
            let follows_rule = report.certificate.is_some() || *traffic != Traffic::Peers;
            report.requires || follows_rule && seen.state.security().required.contains(traffic)
        };
        let exposure = report.exposure.as_ref();
        let is_reachable = |traffic: &Traffic| {
            exposure.is_none_or(|all| all.reachable.iter().any(|of| of == traffic.name()))
        };
        let is_open =
            Traffic::ALL.iter().any(|traffic| is_reachable(traffic) && !is_required(traffic));
        is_open.then(|| (&*node.name, exposure.is_none_or(|exposure| exposure.allows_plain)))
    });
    nodes.collect()
}

/// The reason for the health `open`, if any node is open, and whether all are open on purpose.
pub fn open(seen: &StatusReport) -> Option<(api::HealthReason, bool)> {
    let open = open_nodes(seen);
    let is_on_purpose = open.iter().all(|(_, says_so)| *says_so);
    let names = Vec::from_iter(open.iter().map(|(name, _)| *name)).join(", ");
    let accept = match is_on_purpose {
        true => "",
        false => ", or accept the risk with `insecure = true` in each node's configuration",
    };
    let message = format!(
        "other machines can connect to {names} without a certificate: require TLS \
         (docs/guide/security.md){accept}"
    );
    let reason = reason(api::ClusterHealth::Open, "nodes-open", "", message);
    (!open.is_empty()).then_some((reason, is_on_purpose))
}

/// The CAs that some node trusts although the cluster or another node does not, or should not.
pub fn authorities(seen: &StatusReport, reasons: &mut Vec<api::HealthReason>) {
    let (rules, mut reports) = (seen.state.security(), reports(seen));
    reports.retain(|(_, report)| !report.trusted.is_empty());
    let nodes = |ca: &String, trusts: bool| {
        let found = reports.iter().filter(|(_, report)| report.trusted.contains(ca) == trusts);
        Vec::from_iter(found.map(|(name, _)| *name)).join(", ")
    };
    for ca in BTreeSet::from_iter(reports.iter().flat_map(|(_, report)| &report.trusted)) {
        let (with, without) = (nodes(ca, true), nodes(ca, false));
        if rules.distrusts(ca, Distrust::Dropped) {
            let message = format!(
                "the dropped CA {ca} is still in ca.pem on {with}. The nodes refuse its \
                 certificates, but clients go by their own files: remove the CA from every ca.pem"
            );
            reasons.push(degraded("ca-dropped", ca, message));
        } else if !without.is_empty() {
            let message = format!(
                "the CA {ca} is trusted by {with}, but not by {without}. Give all nodes the same \
                 CAs, or finish the replacement of the CA (docs/guide/trouble.md)"
            );
            reasons.push(degraded("cas-differ", ca, message));
        }
    }
    for (ca, distrust) in &rules.distrusted {
        let message = match distrust {
            Distrust::Exposed => format!(
                "a revoked node has the key of the CA {ca}, and can sign itself any certificate: \
                 replace the CA (docs/guide/joining.md)"
            ),
            Distrust::Retired => format!(
                "the CA {ca} was to be dropped, and is still trusted: run `ballastctl cluster \
                 drop-ca {ca}` again"
            ),
            Distrust::LeftBehind | Distrust::Dropped => continue,
        };
        reasons.push(degraded("ca-exposed", ca, message));
    }
}

fn left_behind(seen: &StatusReport) -> impl Iterator<Item = api::HealthReason> {
    let all = seen.state.security().distrusted.iter();
    all.filter(|(_, distrust)| **distrust == Distrust::LeftBehind).map(|(ca, _)| {
        let message = format!(
            "a node that was removed while down has the key of the CA {ca} in /etc/ballast/ca: \
             destroy that disk, or replace the CA (docs/guide/joining.md)"
        );
        note("ca-left-behind", ca, message)
    })
}

/// The note for a node whose present or next certificate has not begun at the second `now`.
fn early(node: &str, report: &SecurityV1, now: u64) -> Option<api::HealthReason> {
    let present = report.certificate?.issued;
    let (begins, effect) = match report.next_begins {
        Some(next) => {
            (next, "the node uses its previous certificate until then or until it restarts")
        }
        None => (present, "QEMU and libnbd refuse the node until then"),
    };
    let message = format!(
        "the certificate of node {node} begins only in {}, and {effect}. Correct the clocks, and \
         issue the certificate again",
        show_seconds(begins.checked_sub(now).filter(|&left| left > 0)?)
    );
    Some(note("certificate-early", node, message))
}

pub fn notes(seen: &StatusReport) -> Vec<api::HealthReason> {
    if seen.node_report(seen.own).is_none_or(|own| own.security.is_none()) {
        return Vec::new();
    }
    let reports = reports(seen);
    let plain = plain_text(seen, &reports).into_iter();
    let mut notes = Vec::from_iter(plain.map(|(object, text)| note("plain-text", object, text)));
    for (name, report) in reports.iter().filter(|(_, report)| !report.problem.is_empty()) {
        let message = format!(
            "node {name} is still using its previous certificate, and would fail to restart: {}",
            report.problem
        );
        notes.push(note("certificate-unusable", name, message));
    }
    for node in seen.state.nodes().filter(|node| lacks_nvme_key(seen, node.id)) {
        notes.push(note("nvme-key-missing", &node.name, nvme_key_missing(&node.name)));
    }
    let now = seen.wall_ms() / 1000;
    notes.extend(reports.iter().filter_map(|(name, report)| early(name, report, now)));
    notes.extend(left_behind(seen));
    for (identity, &expires) in
        BTreeMap::from_iter(reports.iter().flat_map(|(_, report)| &report.due))
    {
        let when = match expires.checked_sub(now) {
            Some(left) => format!("expires in {}", show_seconds(left)),
            None => format!("expired {} ago", show_seconds(now - expires)),
        };
        let message = format!(
            "the certificate of {identity} {when}: renew the certificate with `ballastctl login \
             --renew` or `ballastctl cluster issue`, or on Kubernetes see the log of ballast-operator"
        );
        notes.push(note("certificate-expires", identity, message));
    }
    for node in revoked_nodes(&seen.state) {
        let message = format!(
            "node {0} is revoked: remove the node, or issue a new certificate and run `ballastctl \
             cluster readmit node/{0} --key KEY`. Both need a quorum; without one, see \
             docs/guide/security.md",
            node.name
        );
        notes.push(note("node-revoked", &node.name, message));
    }
    notes
}

/// Each way in without a certificate: its traffic, if it is only one, and a message.
fn plain_text(seen: &StatusReport, reports: &[(&str, SecurityV1)]) -> Vec<(&'static str, String)> {
    let bare = without_certificate(reports);
    if !bare.is_empty() {
        let nodes =
            if bare.len() == reports.len() { "any node".to_owned() } else { bare.join(", ") };
        let message = format!(
            "there is no TLS on {nodes}: anyone who can reach a port can read and delete every \
             volume (docs/guide/security.md)"
        );
        return vec![("", message)];
    }
    let is_open = |traffic: &Traffic| {
        !seen.state.security().required.contains(traffic)
            && reports.iter().any(|(_, report)| !report.requires)
    };
    let open = Traffic::ALL.into_iter().filter(is_open).map(|traffic| {
        let who = match traffic {
            Traffic::Peers => "anyone can act as a node",
            Traffic::Admin => "anyone can act as an administrator",
            Traffic::Hosts => "anyone can use volumes",
        };
        let now = plain_connections(reports, traffic)
            .unwrap_or_else(|| "all current connections use TLS".to_owned());
        (
            traffic.name(),
            format!("{who} until you run `ballastctl cluster tls require {traffic}`; {now}"),
        )
    });
    let excused =
        BTreeSet::from_iter(reports.iter().flat_map(|(_, report)| &report.plain_hosts).cloned());
    let excused = Some(Vec::from_iter(excused).join(", ")).filter(|hosts| !hosts.is_empty());
    let excused = excused
        .map(|hosts| ("plain_hosts", format!("anyone in {hosts} can use volumes without TLS")));
    let by_secret = reports.iter().any(|(_, report)| report.takes_secrets).then(|| {
        (
            "authenticated",
            "connections of NVMe hosts that authenticate with a secret are not encrypted"
                .to_owned(),
        )
    });
    open.chain(excused).chain(by_secret).collect()
}
