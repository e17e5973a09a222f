//! `ballastctl cluster init`: makes a CA, and a new cluster unless this machine is a node already.

use ballast_api::v1;
use ballast_block::ClusterId;
use ballast_node::cluster::security::{FINGERPRINTS_LEVEL, identity_of_node};
use ballast_node::offline::join;
use ballast_secure::at_rest::{read_key_folder, write_new_key};
use ballast_secure::{Authority, Key, NVME_KEY, Role, Trust};

use super::{Draft, check_machine, has_pool, own_ca, own_name, service};
use crate::cli::InitArguments;
use crate::config::HostsNeed;
use crate::error::DaemonError;
use crate::joining::disks;
use crate::logging::say;
use crate::process::{forbid_core_dumps, wall_ms};
use crate::run::block_on;
use crate::settings::Settings;
use crate::shard::run_here;
use crate::tokens::{DEFAULT_LIFETIME, new_token};

fn refusal<T>(why: impl Into<String>) -> Result<T, DaemonError> {
    Err(DaemonError::SetUp(why.into()))
}

pub fn init(arguments: &InitArguments) -> Result<(), DaemonError> {
    forbid_core_dumps();
    let mut draft = Draft::open(&arguments.setup)?;
    let cluster = draft.old.as_ref().map_or_else(new_cluster_id, |old| Ok(old.cluster))?;
    draft.complete(cluster, &[])?;
    let takes_secrets = arguments.nvme_hosts == HostsNeed::Authenticated;
    draft.allow_hosts(&[], takes_secrets);
    let settings = draft.settings()?;
    check_machine(&draft, &settings)?;
    draft.set_name(own_name(&settings));
    let is_new = !has_pool(&settings);
    if is_new {
        check_is_no_member(&draft, &settings)?;
    }
    if is_new && !arguments.new_ca {
        // Before the CA, which a repeat could not tell from a copy of another cluster's.
        draft.write()?;
    }
    let members = match arguments.new_ca {
        true => Some(add_ca(&settings)?),
        false => make_first_ca(&settings, is_new)?,
    };
    if takes_secrets {
        make_nvme_key(&settings)?;
    }
    draft.write()?;
    if is_new {
        let grant = run_here(async |env| join::create(&env, settings.first()).await)??;
        disks::format_missing(&settings, &grant)?;
    }
    let state = service::start(&arguments.setup, &settings)?;
    if arguments.new_ca {
        enrol_next_key(&settings)?;
    }
    // A repeat finds the nodes that have joined since.
    let joined = settings.first().join.len().max(settings.first().listed.len()) as u8;
    let (done, others, command) = match members {
        Some(members) => ("Created a CA for cluster", members.saturating_sub(1), "ballastd join"),
        None => (
            if is_new { "Created cluster" } else { "Found cluster" },
            arguments.nodes.saturating_sub(joined),
            "ballastd join --disk DISK",
        ),
    };
    say(&format!("{done} {cluster}. Node {} {state}.", own_name(&settings)));
    if others > 0 {
        let token = new_token(&settings, Role::Node, None, others, DEFAULT_LIFETIME)?;
        let (nodes, id) =
            (if others == 1 { "node" } else { "nodes" }, token.grant().short_identity());
        say(&format!(
            "Within 1 h, run `{command}` on {others} more {nodes}, with this token ({id}):"
        ));
        say(&token.text());
    }
    Ok(())
}

/// Refuses to create a cluster on a machine that shows signs of an existing one.
fn check_is_no_member(draft: &Draft<'_>, settings: &Settings) -> Result<(), DaemonError> {
    // Only this command or `join` writes tls.ca, and `join` writes the peers before that.
    let is_resumed = draft.old.as_ref().and_then(|old| old.tls.as_ref()?.ca.as_ref()).is_some();
    if own_ca(settings).has_peers() {
        return Err(DaemonError::HasPeers);
    }
    if !is_resumed && disks::any_owner(settings).is_some() {
        return refusal(
            "this node has lost its first pool, and has further pools of its cluster: see \
             docs/guide/pools.md. If that cluster never had a volume, run `ballastd wipe` on them",
        );
    }
    if !is_resumed && own_ca(settings).authority()?.is_some() {
        return refusal(
            "this machine has the CA of an existing cluster. To join that cluster, run `ballastd \
             join --ca`. For a new cluster, move the directory `ca` away",
        );
    }
    Ok(())
}

fn new_cluster_id() -> Result<ClusterId, DaemonError> {
    let number =
        run_here(async |env| u128::from(env.random_u64()) << 64 | u128::from(env.random_u64()))?;
    Ok(ClusterId(uuid::Builder::from_random_bytes(number.to_le_bytes()).into_uuid()))
}

fn new_authority(settings: &Settings) -> Result<Authority, DaemonError> {
    Ok(Authority::new(settings.file.cluster, Key::generate()?, wall_ms() / 1000)?)
}

/// The nodes of the running cluster that are not revoked. The cluster must support tokens.
fn members(settings: &Settings) -> Result<Vec<v1::NodeSecurity>, DaemonError> {
    block_on(async {
        let client = service::client(settings)?;
        let level = client.cluster_level(Default::default()).await?.level;
        if level < FINGERPRINTS_LEVEL.0 {
            return refusal(format!(
                "join tokens need feature {FINGERPRINTS_LEVEL}, and the cluster is at level \
                 {level}: update all nodes, and run `ballastctl cluster level --raise`"
            ));
        }
        let v1::GetSecurityResponse { mut nodes, mut revocations, .. } =
            client.get_security(Default::default()).await?;
        revocations
            .retain(|one| one.readmitted_keys.is_empty() && one.readmitted_from_ms.is_none());
        nodes.retain(|node| {
            revocations.iter().all(|one| one.identity != identity_of_node(&node.node))
        });
        Ok(nodes)
    })
}

/// Makes the CA of a new cluster or of an open one, unless an earlier run has. Returns the number
/// of nodes if the cluster is an open one.
fn make_first_ca(settings: &Settings, is_new: bool) -> Result<Option<u8>, DaemonError> {
    let own = own_ca(settings);
    let earlier = own.authority()?;
    let is_open = !is_new
        && (earlier.is_none() || settings.file.tls.as_ref().is_some_and(|tls| !tls.require));
    let members = is_open.then(|| members(settings)).transpose()?;
    // A second CA would split the cluster.
    for node in members.iter().flatten().filter(|_| earlier.is_none()) {
        let name = &node.node;
        if !node.answers {
            return refusal(format!(
                "{name} does not answer, and may have a CA already: start {name}"
            ));
        }
        if node.expires_at_ms.is_some() {
            return refusal(format!(
                "{name} has a certificate, so the cluster has a CA already. Run `ballastd join` \
                 here, with a token from {name}. To replace the CA, add --new-ca"
            ));
        }
    }
    let authority = earlier.map_or_else(|| new_authority(settings), Ok)?;
    match own.files() {
        Some(_) => own.prepare(&authority, None)?,
        None => own.switch_to(&authority, &Trust::default(), &Key::generate()?)?,
    }
    Ok(members.map(|members| members.len() as u8))
}

/// Adds a CA beside the one of the node's certificate, unless an earlier run has. Returns the
/// number of nodes.
fn add_ca(settings: &Settings) -> Result<u8, DaemonError> {
    let own = own_ca(settings);
    let Some(files) = own.files().filter(|_| has_pool(settings)) else {
        return refusal("this machine is not a node with a certificate: omit --new-ca");
    };
    let (issuer, members) = (files.certified()?.issuer, members(settings)?);
    let earlier = own.authority()?.filter(|ca| ca.fingerprint() != issuer);
    let is_newer = |node: &&v1::NodeSecurity| !node.signer.is_empty() && node.signer != node.issuer;
    if let Some(other) = members.iter().find(is_newer).filter(|_| earlier.is_none()) {
        return refusal(format!(
            "{0} has a new CA already. Run `ballastd join` here, with a token from {0}",
            other.node
        ));
    }
    own.prepare(&earlier.map_or_else(|| new_authority(settings), Ok)?, None)?;
    Ok(members.len() as u8)
}

/// Gets this node a new key for the new CA, as `join` does for the others.
fn enrol_next_key(settings: &Settings) -> Result<(), DaemonError> {
    let (own, name) = (own_ca(settings), own_name(settings).to_owned());
    let token = new_token(settings, Role::Node, Some(name), 1, DEFAULT_LIFETIME)?;
    let (_, key, _) = super::join::enrol(&token, settings)?;
    let authority = own.authority()?.expect("it has signed the token");
    Ok(own.prepare(&authority, Some(&key))?)
}

fn make_nvme_key(settings: &Settings) -> Result<(), DaemonError> {
    let folder = &settings.file.keys.dir;
    let made = read_key_folder(folder).and_then(|files| {
        let exists = files.iter().flatten().any(|file| file.name == NVME_KEY);
        (!exists).then(|| write_new_key(folder, NVME_KEY)).transpose()
    });
    made.map(drop).or_else(|error| refusal(error.to_string()))
}
