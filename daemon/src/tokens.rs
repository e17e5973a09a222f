//! `ballastctl cluster token`: signs a join token with this node's CA. Needs no running cluster.

use std::time::Duration;

use ballast_block::show::show_seconds;
use ballast_control::with_host_of;
use ballast_node::cluster::is_node_name;
use ballast_secure::{Grant, Identity, Role, Token, Trust};

use crate::cli::{Overrides, TokenArguments};
use crate::error::DaemonError;
use crate::logging::say;
use crate::own_ca::OwnCa;
use crate::process::{forbid_core_dumps, wall_ms};
use crate::settings::Settings;
use crate::shard::run_here;

pub const DEFAULT_LIFETIME: Duration = Duration::from_hours(1);
const LIFETIME_MAX: Duration = Duration::from_hours(7 * 24);

pub fn run(arguments: &TokenArguments) -> Result<(), DaemonError> {
    forbid_core_dumps();
    let &TokenArguments { role, ref name, uses, ttl, ref config } = arguments;
    let lifetime = ttl.map_or(DEFAULT_LIFETIME, Duration::from_secs);
    if let Some(problem) = mistake(role, name.as_deref(), uses, lifetime) {
        return Err(DaemonError::Usage(problem));
    }
    let settings = Settings::load(config, &Overrides::default())?;
    let token = new_token(&settings, role, name.clone(), uses, lifetime)?;
    let command = if role == Role::Node { "ballastd join" } else { "ballastctl login" };
    let (identity, time) = (token.grant().short_identity(), show_seconds(lifetime.as_secs()));
    eprintln!("Within {time}, run `{command}` with this token ({identity}):");
    say(&token.text());
    Ok(())
}

fn mistake(role: Role, name: Option<&str>, uses: u8, lifetime: Duration) -> Option<String> {
    let identity = name.map(|name| Identity::new(role, name));
    Some(match (role, identity) {
        _ if lifetime.is_zero() || lifetime > LIFETIME_MAX => "--ttl must be 1s to 7d".to_owned(),
        (Role::Token, _) => "no token can be made for the role token".to_owned(),
        (Role::Node, None) => return None,
        (_, None) => format!("a token for the role {role} needs a name"),
        (_, Some(Err(error))) => error.to_string(),
        _ if uses > 1 => "only a token for nodes without a name may have --uses".to_owned(),
        (Role::Node, _) if !name.is_some_and(is_node_name) => {
            "a node's name has only lowercase letters, digits, '-' and '.'".to_owned()
        }
        (_, Some(Ok(identity))) if identity.node_of_admin().is_some() => {
            format!("{identity} is reserved for root on a storage node: choose another name")
        }
        _ => return None,
    })
}

pub fn new_token(
    settings: &Settings,
    role: Role,
    name: Option<String>,
    uses: u8,
    lifetime: Duration,
) -> Result<Token, DaemonError> {
    let refusal = |why: &str| DaemonError::SetUp(format!("cannot create a token: {why}"));
    let own = OwnCa::of(settings);
    let authority = own.as_ref().map(OwnCa::authority).transpose()?.flatten();
    let Some((authority, files)) = authority.zip(own.and_then(|own| own.files())) else {
        return Err(refusal(
            "this machine has no CA. Run the command as root on a node that was set up with \
             `ballastctl cluster init` or `ballastd join`",
        ));
    };
    let own = settings.own_endpoint().ok_or_else(|| refusal("the node has no listen.grpc"))?;
    // The other nodes most likely use this node's port. They matter only if this node is down.
    let others =
        settings.first().join.iter().filter_map(|peer| with_host_of(&peer.to_string(), &own));
    let mut endpoints = vec![own.clone()];
    others.for_each(|other| endpoints.extend((!endpoints.contains(&other)).then_some(other)));
    let grant = Grant { role, name, uses, id: run_here(async |env| env.random_u64())? };
    let (trust, dates) = (Trust::from_pem(&files.trust)?, (wall_ms() / 1000, lifetime));
    Ok(Token::new(&authority, &trust, grant, endpoints, dates)?)
}
