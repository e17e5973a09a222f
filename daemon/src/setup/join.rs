//! `ballastd join`: gets the CA's key with a token or from a folder, and makes this machine a node.

use std::time::{Duration, Instant};

use ballast_api::enrolment::enroll;
use ballast_api::v1;
use ballast_env::network::Address;
use ballast_node::cluster::is_node_name;
use ballast_node::wipe::Holds;
use ballast_secure::{Authority, Folder, Key, Role, Token, Trust};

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

/// The key of a node that exists. It stays, because the cluster may admit no other.
fn present_key(settings: &Settings) -> Result<Option<Key>, DaemonError> {
    let files = own_ca(settings).files().filter(|_| disks::any_owner(settings).is_some());
    let is_own = |files: &ballast_secure::Files| {
        files.certified().is_ok_and(|own| own.cluster == settings.file.cluster)
    };
    Ok(files.filter(is_own).map(|files| Key::from_pem(files.key())).transpose()?)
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
    let (own, key) = (own_ca(&settings), present_key(&settings)?.map_or_else(Key::generate, Ok)?);
    say(&format!("The key of node/{} is {}.", own_name(&settings), key.fingerprint()));
    own.write_peers(&peers)?;
    own.adopt(authority, &Trust::default(), Some(key))?;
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
    let present = present_key(&settings)?;
    let is_present = present.is_some();
    let key = present.map_or_else(|| Key::for_token(&own_ca(&settings).lock()?, grant.id), Ok)?;
    let (name, node) = ask(token, &key, &settings)?;
    let authority = Authority::from_pem(node.ca_certificate, &node.ca_key);
    let authority = authority.filter(|ca| ca.fingerprint() == token.certified().issuer);
    let authority =
        authority.ok_or_else(|| refusal("the answer lacks the key of the token's CA"))?;
    draft.set_name(&name);
    draft.set_peers(&node.peer_addresses);
    if !is_present {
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
    own.adopt(&authority, &token.trust(), (!is_present).then_some(key))?;
    draft.write()
}

fn refusal(why: impl Into<String>) -> DaemonError {
    DaemonError::SetUp(why.into())
}

/// Uses the token, and returns the node's name and what a node needs.
fn ask(
    token: &Token,
    key: &Key,
    settings: &Settings,
) -> Result<(String, v1::EnrolledNode), DaemonError> {
    let pool_id = settings.configs().find_map(|config| match pool::look(&config.pool) {
        Ok(Holds::Pool { pool, cluster, .. }) if cluster == config.cluster => {
            Some(pool.to_string())
        }
        _ => None,
    });
    let (name, pool_id) = (own_name(settings).to_owned(), pool_id.unwrap_or_default());
    let request = v1::EnrollRequest { name, pool_id, wall_ms: wall_ms(), ..Default::default() };
    let (files, answer) =
        block_on(async { Ok(enroll(token, key, request, Instant::now() + ENROLMENT_MAX).await?) })?;
    let identity = files.certified()?.identity;
    if answer.needs_readmission {
        return Err(refusal(format!(
            "{identity} is revoked. Run `ballastctl cluster readmit {identity} --key {}` on \
             another node, and then this command again with the same token",
            key.fingerprint()
        )));
    }
    Ok((identity.name().to_owned(), answer.node.unwrap_or_default()))
}
