//! Shows and changes the cluster's rules for callers. Refuses what would cut anybody off unasked.

use std::collections::BTreeSet;

use ballast_api::v1 as api;
use ballast_node::admin::security::{self, Subsystem};
use ballast_node::cluster::health::SecurityV1;
use ballast_node::cluster::security::{Revocation, Traffic};
use ballast_node::node::Node;
use ballast_node::security::Caller;
use ballast_secure::{AUDIT, Identity, Role};
use tonic::{Request, Status};

use super::{Service, hosts};
use crate::admin::errors;
use crate::admin::status::security::{nvme_key_missing, obstacles, report_of};
use crate::admin::visitor::Visitor;

pub(super) async fn get(
    service: &Service,
    visitor: &Visitor,
) -> Result<api::GetSecurityResponse, Status> {
    service.check_has_joined().await?;
    let seen = service.status_report().await?;
    let node = |node: &ballast_node::cluster::Node| {
        let SecurityV1 { certificate, requires, plain_hosts, plain, .. } =
            report_of(&seen, node.id).unwrap_or_default();
        api::NodeSecurity {
            node: node.name.clone(),
            answers: seen.node_report(node.id).is_some(),
            expires_at_ms: certificate.map(|certificate| certificate.expires.saturating_mul(1000)),
            requires,
            plain_hosts,
            plain: plain.into_iter().map(|(traffic, usage)| (traffic, usage.connections)).collect(),
        }
    };
    let revocation = |(identity, revocation): (&String, &Revocation)| api::Revocation {
        identity: identity.clone(),
        at_ms: revocation.at_ms,
        readmitted_from_ms: revocation.readmitted_from.map(|second| second.saturating_mul(1000)),
    };
    let rules = seen.state.security();
    Ok(api::GetSecurityResponse {
        required: rules.required.iter().map(Traffic::to_string).collect(),
        nodes: seen.state.nodes().map(node).collect(),
        revocations: rules.revoked.iter().map(revocation).collect(),
        caller: visitor.caller.to_string(),
    })
}

pub(super) async fn require(
    service: &Service,
    request: Request<api::RequireTlsRequest>,
) -> Result<api::RequireTlsResponse, Status> {
    let api::RequireTlsRequest { traffic, required, force } = request.get_ref().clone();
    let traffic: Traffic = traffic.parse().map_err(Status::invalid_argument)?;
    let what = match (required, force) {
        (true, true) => "require TLS by force",
        (true, false) => "require TLS",
        (false, _) => "allow plain text",
    };
    let change = service.event(&request, what, traffic.name());
    let done = async {
        if required {
            let found = obstacles(&service.fresh_status_report().await?, traffic, force);
            if !found.is_empty() {
                return Err(Status::failed_precondition(format!(
                    "can't require TLS for {traffic} yet: {}",
                    found.join("; ")
                )));
            }
        }
        let set = async move |node: Node| security::require(node.admin(), traffic, required).await;
        service.ask(set).await?.map_err(errors::status)
    };
    change.came_to(done.await).map(|()| api::RequireTlsResponse {})
}

fn identity(text: &str) -> Result<Identity, Status> {
    text.parse::<Identity>().map_err(|error| Status::invalid_argument(error.to_string()))
}

pub(super) async fn revoke(
    service: &Service,
    request: Request<api::RevokeRequest>,
) -> Result<api::RevokeResponse, Status> {
    let (identity, force) = (identity(&request.get_ref().identity)?, request.get_ref().force);
    let what = if force { "revoke by force" } else { "revoke" };
    let change = service.event(&request, what, &identity.to_string());
    let done = async {
        if identity.role() == Role::Node && !force {
            check_may_stop(service, identity.name()).await?;
        }
        let revoke = async move |node: Node| security::revoke(node.admin(), &identity).await;
        service.ask(revoke).await?.map_err(errors::status)
    };
    change.came_to(done.await).map(|()| api::RevokeResponse {})
}

async fn check_may_stop(service: &Service, name: &str) -> Result<(), Status> {
    let seen = service.fresh_status_report().await?;
    let nodes = BTreeSet::from_iter(
        seen.state.nodes().filter(|node| node.name == name).map(|node| node.id),
    );
    match nodes.is_empty() || seen.study(move |seen| seen.shortfalls(&nodes).is_empty()).await {
        true => Ok(()),
        false => Err(Status::failed_precondition(format!(
            "node/{name} is not revoked, because volumes or the cluster would stop without it: see \
             `ballastctl node ok-to-stop {name}`, or give --force"
        ))),
    }
}

pub(super) async fn readmit(
    service: &Service,
    request: Request<api::ReadmitRequest>,
) -> Result<api::ReadmitResponse, Status> {
    let identity = identity(&request.get_ref().identity)?;
    let since = request.get_ref().since_ms.map(|ms| ms / 1000);
    let change = service.event(&request, "readmit", &identity.to_string());
    let readmit = async move |node: Node| {
        security::readmit(node.admin(), &identity, since).await.map_err(errors::status)
    };
    let was_revoked =
        change.came_to_if(service.ask(readmit).await.flatten(), |was_revoked| *was_revoked)?;
    Ok(api::ReadmitResponse { was_revoked })
}

pub(super) async fn reveal(
    service: &Service,
    request: Request<api::RevealLeaseSecretsRequest>,
) -> Result<api::RevealLeaseSecretsResponse, Status> {
    let (visitor, asked) = (Visitor::of(&request), request.get_ref().clone());
    if !visitor.security.takes_secrets() {
        return Ok(Default::default());
    }
    if matches!(visitor.caller, Caller::Plain(_)) {
        return Err(Status::failed_precondition(
            "a lease's secrets are not sent in plain text: give --tls-dir, or ask as root on a node",
        ));
    }
    hosts::check_lease(service, visitor, &asked.volume, Some(asked.epoch)).await?;
    let subsystem = Subsystem::of_lease(&asked.volume, asked.epoch)
        .ok_or_else(|| Status::invalid_argument("give a volume's id and a lease's epoch"))?;
    let find = async move |node: Node| security::lease_secrets(node.admin(), subsystem);
    let secrets = service.ask(find).await?;
    let secrets =
        secrets.ok_or_else(|| Status::failed_precondition(nvme_key_missing("the asked node")))?;
    let caller = visitor.caller.to_string();
    tracing::info!(target: AUDIT, caller, %subsystem, "a lease's secrets are revealed");
    Ok(api::RevealLeaseSecretsResponse {
        host_secret: secrets.host.text(),
        controller_secret: secrets.controller.text(),
    })
}
