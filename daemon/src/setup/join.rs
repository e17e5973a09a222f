//! `ballastd join`: gets the CA's key with a token or from a folder, and makes this machine a node.

use std::time::{Duration, Instant};

use ballast_api::enrolment::enroll;
use ballast_api::v1;
use ballast_env::network::Address;
use ballast_node::cluster::is_node_name;
use ballast_node::wipe::Holds;
use ballast_secure::{Authority, Certified, Files, Folder, Key, Role, Token, Trust};

use super::{Draft, check_machine, has_pool, own_ca, own_name, service};
use crate::cli::JoinArguments;
use crate::error::DaemonError;
use crate::joining::{self, disks};
use crate::logging::say;
use crate::pool;
use crate::process::{forbid_core_dumps, wall_ms};
use crate::run::block_on;
use crate::settings::Settings;

/// How long the token's nodes together may take to answer.
const ENROLMENT_MAX: Duration = Duration::from_secs(30);

pub fn join(arguments: &JoinArguments) -> Result<(), DaemonError> {
    forbid_core_dumps();
    let mut draft = Draft::open(&arguments.setup)?;
    match &arguments.ca {
        Some(folder) => with_ca(&mut draft, &Authority::read(folder)?, arguments)?,
        None => with_token(&mut draft, &Token::read()?)?,
    }
    let mut settings = draft.settings()?;
    if !has_pool(&settings) {
        settings.read_certificate()?;
        disks::format_missing(&settings, &joining::ask(&settings)?)?;
    }
    let state = service::start(&arguments.setup, &settings)?;
    say(&format!("Node {} of cluster {} {state}.", own_name(&settings), settings.file.cluster));
    Ok(())
}

/// The certificate of a node that exists.
fn present_certificate(settings: &Settings) -> Option<(Files, Certified)> {
    let files = own_ca(settings).files().filter(|_| disks::any_owner(settings).is_some())?;
    let certified = files.certified().ok().filter(|own| own.cluster == settings.file.cluster)?;
    Some((files, certified))
}

fn with_ca(
    draft: &mut Draft<'_>,
    authority: &Authority,
    arguments: &JoinArguments,
) -> Result<(), DaemonError> {
    let peers = Vec::from_iter(arguments.join.iter().map(|address| address.0.clone()));
    draft.complete(authority.cluster(), &peers)?;
    let peers = Vec::from_iter(peers.iter().map(Address::to_string));
    draft.set_peers(&peers);
    let settings = draft.settings()?;
    check_machine(draft, &settings)?;
    draft.set_name(own_name(&settings));
    let known =
        block_on(async { Ok(service::client(&settings)?.get_security(Default::default()).await?) });
    if known.is_ok_and(|known| known.dropped_cas.contains(&authority.fingerprint().to_string())) {
        return Err(refusal("the cluster has dropped that CA: copy the present one from a node"));
    }
    // A present key stays, because the cluster may admit no other.
    let key = present_certificate(&settings).map(|(files, _)| Key::from_pem(files.key()));
    let (own, key) = (own_ca(&settings), key.unwrap_or_else(Key::generate)?);
    say(&format!("The key of node/{} is {}.", own_name(&settings), key.fingerprint()));
    own.write_peers(&peers)?;
    own.switch_to(authority, &Trust::default(), &key)?;
    draft.write()
}

fn with_token(draft: &mut Draft<'_>, token: &Token) -> Result<(), DaemonError> {
    let grant = token.grant();
    if grant.role != Role::Node {
        let role = grant.role;
        return Err(DaemonError::Usage(format!(
            "the token is for the role {role}: use it with `ballastctl login`, or create a token \
             with `ballastctl cluster token node`"
        )));
    }
    let endpoints =
        Vec::from_iter(token.endpoints().iter().filter_map(|text| Address::parse_tcp(text)));
    draft.complete(token.certified().cluster, &endpoints)?;
    grant.name.iter().filter(|name| is_node_name(name)).for_each(|name| draft.set_name(name));
    let settings = draft.settings()?;
    check_machine(draft, &settings)?;
    if grant.name.as_ref().is_some_and(|name| name != own_name(&settings)) {
        let name = own_name(&settings);
        return Err(DaemonError::Usage(format!("the token is not for this node, which is {name}")));
    }
    let (name, key, node) = enrol(token, &settings)?;
    let authority = Authority::from_pem(node.ca_certificate, &node.ca_key);
    let authority = authority.filter(|ca| ca.fingerprint() == token.certified().issuer);
    let authority =
        authority.ok_or_else(|| refusal("the answer lacks the key of the token's CA"))?;
    draft.set_name(&name);
    draft.set_peers(&node.peer_addresses);
    if present_certificate(&settings).is_none() {
        draft.allow_hosts(&node.plain_hosts, node.hosts_authenticate);
    }
    let settings = draft.settings()?;
    if own_name(&settings) != name {
        return Err(refusal(format!(
            "the pool belongs to {name}: correct `name` in the configuration"
        )));
    }
    for (file, text) in node.nvme_keys.iter().filter(|(file, _)| !file.contains('/')) {
        let keys = Folder::lock(&settings.file.keys.dir)?;
        if keys.read(file)?.is_none() {
            keys.write(file, text)?;
        }
    }
    let own = own_ca(&settings);
    // First, so that `cluster init` never takes the CA for that of a cluster still to be created.
    own.write_peers(&node.peer_addresses)?;
    match node.keeps_certificate {
        true => own.prepare(&authority, Some(&key))?,
        false => own.switch_to(&authority, &token.trust(), &key)?,
    }
    draft.write()
}

fn refusal(why: impl Into<String>) -> DaemonError {
    DaemonError::SetUp(why.into())
}

/// Uses the token for a new key. Returns the node's name, that key, and what else a node needs.
pub fn enrol(
    token: &Token,
    settings: &Settings,
) -> Result<(String, Key, v1::EnrolledNode), DaemonError> {
    let key = Key::for_token(&own_ca(settings).lock()?, token.grant().id)?;
    let present =
        present_certificate(settings).map(|(_, own)| (own.key.to_string(), own.issuer.to_string()));
    let (present_key, present_ca) = present.unwrap_or_default();
    let pool_id = settings.configs().find_map(|config| match pool::look(&config.pool) {
        Ok(Holds::Pool { pool, cluster, .. }) if cluster == config.cluster => {
            Some(pool.to_string())
        }
        _ => None,
    });
    let (name, pool_id) = (own_name(settings).to_owned(), pool_id.unwrap_or_default());
    let request = v1::EnrollRequest {
        name,
        pool_id,
        wall_ms: wall_ms(),
        present_key,
        present_ca,
        ..Default::default()
    };
    let (files, answer) = block_on(async {
        Ok(enroll(token, &key, request, Instant::now() + ENROLMENT_MAX).await?)
    })?;
    let identity = files.certified()?.identity;
    if answer.needs_readmission {
        return Err(refusal(format!(
            "{identity} is revoked. Run `ballastctl cluster readmit {identity} --key {}` on \
             another node, and then this command again with the same token",
            key.fingerprint()
        )));
    }
    Ok((identity.name().to_owned(), key, answer.node.unwrap_or_default()))
}
