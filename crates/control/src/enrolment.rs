//! Gives certificates to the holders of join tokens, and renews those certificates.
//!
//! Both calls go by the caller's certificate alone. While a cluster admits plain text, a caller
//! without a certificate counts as an administrator, and must not get the CA's key for that.

use std::sync::Arc;

use ballast_api::{rpc, v1 as api};
use ballast_block::show::show_seconds;
use ballast_cluster::security::Distrust;
use ballast_cluster::tokens::{TokenUse, UseToken};
use ballast_cluster::{Coded, Node, is_node_name};
use ballast_env::network::Address;
use ballast_node::groups::Cover;
use ballast_node::security::{Caller, Signer};
use ballast_secure::{
    CLOCK_SKEW_SECONDS, Certified, Fingerprint, Grant, Identity, Key, Order, Role,
};

use crate::authorities::dropped_cas;
use crate::error::{Result, invalid};
use crate::server::{Audit, Context, Handler, Needs};

const SECRET_BYTES: usize = 32;

#[derive(Debug, thiserror::Error, Coded)]
#[code(FailedPrecondition)]
pub enum EnrolmentError {
    #[code(Unavailable)]
    #[error(
        "this node does not have the key of the CA {0}. If that CA is being replaced, get a new \
         token"
    )]
    NoCaKey(Fingerprint),
    #[error(
        "only a certificate from `ballastctl login` renews itself. Renew this one with `ballastctl \
         cluster issue`"
    )]
    NotRenewable,
    #[error("{0} was readmitted with the present key, and no other key counts. Enrol that key")]
    PresentKeyNeeded(String),
    #[error(
        "the clocks of this machine and of the cluster differ by {}. Correct the wrong clock, and \
         try again with the same token",
        show_seconds(*.0)
    )]
    ClocksDiffer(u64),
    #[error("the token is for node {granted}, but this machine has a pool of node {owner}")]
    PoolOfOtherNode { granted: String, owner: String },
    #[error(
        "the pool {0} belongs to no node of the cluster, because its node was removed. If its data \
         is not needed, free the disk with `ballastd wipe`"
    )]
    PoolOfNoNode(String),
}

/// The signer for the holder of `certified`. A certificate from one CA never yields anything of
/// another CA, or the thief of an old CA could follow a replacement.
fn signer_for(cx: &Context, certified: &Certified) -> Result<Arc<Signer>> {
    let signer = cx.config.security.signer();
    let signer = signer.filter(|signer| signer.authority.fingerprint() == certified.issuer);
    Ok(signer.ok_or(EnrolmentError::NoCaKey(certified.issuer))?)
}

/// Where others reach a listener of the node with that peer address.
pub fn reachable_endpoint(listener: &str, peer_address: &str) -> Option<String> {
    match Address::parse_tcp(listener)? {
        Address::Tcp(any) if any.ip().is_unspecified() => with_host_of(peer_address, listener),
        _ => Some(listener.to_owned()),
    }
}

/// The host of one address with the port of another.
pub fn with_host_of(host: &str, port: &str) -> Option<String> {
    Some(format!("{}:{}", host.rsplit_once(':')?.0, port.rsplit_once(':')?.1))
}

/// The gRPC endpoints of all nodes. A node that does not answer is taken to use this node's port.
async fn endpoints(cx: &Context) -> Vec<String> {
    let seen = cx.report(Cover::NODE).await;
    let own = cx.config.grpc_listen.as_ref().map_or_default(ToString::to_string);
    let endpoint = |node: &Node| match seen.node_report(node.id) {
        Some(report) => reachable_endpoint(&report.grpc_address, &node.peer_address),
        None => with_host_of(&node.peer_address, &own),
    };
    seen.state.nodes().filter_map(endpoint).collect()
}

/// The name of a node that enrols, and whether a present node may have that name.
fn name_of_node(
    cx: &Context,
    grant: &Grant,
    request: &api::EnrollRequest,
) -> Result<(String, bool)> {
    let apart = request.wall_ms.abs_diff(cx.env.wall_ms()) / 1000;
    if apart > CLOCK_SKEW_SECONDS {
        return Err(EnrolmentError::ClocksDiffer(apart).into());
    }
    let state = cx.state();
    let pool = state.pools().find(|pool| pool.id.to_string() == request.pool_id);
    let owner = pool.and_then(|pool| state.node(pool.node)).map(|node| node.name.clone());
    // A node that has formatted its pool and never started has no pool on record yet.
    let has_started = |node: &Node| state.pools_on(node.id).any(|pool| !pool.is_lost());
    let is_new = state.nodes().any(|node| node.name == request.name && !has_started(node));
    let (name, may_exist) = match (grant.name.clone(), owner) {
        (Some(granted), Some(owner)) if granted != owner => {
            return Err(EnrolmentError::PoolOfOtherNode { granted, owner }.into());
        }
        (_, None) if !request.pool_id.is_empty() && !is_new => {
            return Err(EnrolmentError::PoolOfNoNode(request.pool_id.clone()).into());
        }
        (Some(name), _) | (None, Some(name)) => (name, true),
        (None, None) => (request.name.clone(), !request.pool_id.is_empty()),
    };
    match is_node_name(&name) {
        true => Ok((name, may_exist)),
        false => Err(invalid(format!(
            "{name:?} is not a node's name: use lowercase letters, digits, '-' and '.'"
        ))),
    }
}

/// Whether a node's present certificate is from another CA which is not being dropped.
fn has_older_ca(cx: &Context, token: &Certified, request: &api::EnrollRequest) -> bool {
    let is_retired = cx.state().security().distrusts(&request.present_ca, Distrust::Retired);
    request.present_ca.parse::<Fingerprint>().is_ok_and(|ca| ca != token.issuer && !is_retired)
}

fn for_node(cx: &Context, signer: &Signer, keeps_certificate: bool) -> api::EnrolledNode {
    let tls = cx.config.security.tls().expect("the caller has connected with TLS");
    api::EnrolledNode {
        ca_certificate: signer.authority.certificate().to_vec(),
        ca_key: signer.authority.key().pem().to_vec(),
        peer_addresses: cx.state().nodes().map(|node| node.peer_address.clone()).collect(),
        plain_hosts: tls.plain_hosts.iter().map(ToString::to_string).collect(),
        hosts_authenticate: tls.takes_secrets,
        nvme_keys: signer.nvme_keys.clone(),
        keeps_certificate,
    }
}

impl Handler for rpc::Enroll {
    const ROLES: &[Role] = &[Role::Token];
    const NEEDS: Needs = Needs::Joined;

    fn audit(_: &Self::Request) -> Option<Audit> {
        Audit::event("enroll", "")
    }

    async fn run(cx: &Context, request: Self::Request) -> Result<Self::Response> {
        let Caller::Certified(token) = &cx.origin.caller else {
            unreachable!("only a certificate has the role")
        };
        let grant =
            Grant::of(&token.identity).ok_or_else(|| invalid("the token grants nothing"))?;
        let signer = signer_for(cx, token)?;
        let key = Key::fingerprint_in(&request.signing_request).map_err(invalid)?.to_string();
        if request.secret.len() != SECRET_BYTES {
            return Err(invalid(format!("the secret must have {SECRET_BYTES} bytes")));
        }
        cx.read_barrier().await?;
        // This node may have heard only now that the token is revoked, or its CA dropped.
        cx.server.admit(<Self as rpc::Rpc>::PATH, &cx.origin)?;
        let is_node = grant.role == Role::Node;
        let (name, may_exist) = match &grant.name {
            Some(name) if !is_node => (name.clone(), false),
            _ => name_of_node(cx, &grant, &request)?,
        };
        let (identity, at_ms) =
            (Identity::new(grant.role, &name).map_err(invalid)?, cx.env.wall_ms());
        let order = Order::renewable(identity, at_ms / 1000);
        let certificate =
            signer.authority.answer(&order, &request.signing_request).map_err(invalid)?;
        let identity = order.identity.to_string();
        let admitted =
            cx.state().security().admitted_keys.get(&identity).cloned().unwrap_or_default();
        if !is_node && key != request.present_key && admitted.contains(&request.present_key) {
            return Err(EnrolmentError::PresentKeyNeeded(identity).into());
        }
        cx.audit.set_subject(&format!("{identity} with the key {key}"));
        let used = TokenUse {
            token: grant.id,
            expires: token.expires,
            identity: identity.clone(),
            key: key.clone(),
            secret: Fingerprint::of(&request.secret).to_string(),
            at_ms,
            from: cx.origin.from.clone(),
        };
        let admits = |key: &String| cx.state().security().admits(&identity, key, order.issued);
        cx.decide(UseToken { used, uses: grant.uses.into(), is_node, may_exist }).await?;
        cx.read_barrier().await?;
        let needs_readmission = !admits(&key);
        let keeps = has_older_ca(cx, token, &request) && admits(&request.present_key);
        // A removed node may repeat its first enrolment, and must not get the CA's key back.
        let node = (is_node && !needs_readmission).then(|| for_node(cx, &signer, keeps));
        Ok(api::EnrollResponse {
            certificate,
            endpoints: endpoints(cx).await,
            needs_readmission,
            node,
        })
    }
}

impl Handler for rpc::Renew {
    const ROLES: &[Role] = &[Role::Host, Role::Reader, Role::Controller, Role::Backup, Role::Admin];
    const NEEDS: Needs = Needs::Joined;

    fn audit(_: &Self::Request) -> Option<Audit> {
        Audit::change("renew certificate", "")
    }

    async fn run(cx: &Context, request: Self::Request) -> Result<Self::Response> {
        let own = match &cx.origin.caller {
            Caller::Certified(own) if own.is_renewable => own,
            _ => return Err(EnrolmentError::NotRenewable.into()),
        };
        if Key::fingerprint_in(&request.signing_request).map_err(invalid)? != own.key {
            return Err(invalid("a renewal must keep the certificate's key"));
        }
        let order = Order::renewable(own.identity.clone(), cx.env.wall_ms() / 1000);
        let signed = signer_for(cx, own)?.authority.answer(&order, &request.signing_request);
        let (certificate, endpoints) = (signed.map_err(invalid)?, endpoints(cx).await);
        Ok(api::RenewResponse {
            certificate,
            endpoints,
            dropped_cas: dropped_cas(cx.state().security()),
        })
    }
}
