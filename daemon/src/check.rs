//! `ballastd check`: checks a node's prerequisites, before its first start or when it fails to
//! start. Changes nothing on the machine.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io;
use std::os::unix::net::UnixStream;
use std::path::Path;

use ballast_block::show::{show_seconds, show_size};
use ballast_block::{NodeId, ShardId};
use ballast_env::Env;
use ballast_env::linux::{LinuxShard, check_socket_path, lock_memory, mark_io_flusher};
use ballast_env::network::Address;
use ballast_node::config::{Contact, NodeConfig};
use ballast_node::offline::trial::{Trial, try_start};
use ballast_node::peers::inquiry::InquiryV1;
use ballast_node::wipe::Holds;
use ballast_secure::TlsError;

use crate::address::{peer_listener, resolve};
use crate::cli::CheckArguments;
use crate::config::ConfigFile;
use crate::descriptors::Shares;
use crate::disk::Medium;
use crate::error::DaemonError;
use crate::joining::{self, disks};
use crate::logging::say;
use crate::settings::{Disk, Settings};
use crate::shell::quoted;
use crate::{pool, process, shard};

const NO_POOL: &str =
    "no pool yet; one is created only if the cluster has no pool for this node name";

enum Found {
    Good(String),
    /// Nothing that keeps the node from starting.
    Note(String),
    Bad(String),
}

/// Prints findings as they come and counts the bad ones.
#[derive(Default)]
struct Report {
    bad: usize,
}

impl Report {
    fn add(&mut self, what: impl Display, found: Found) {
        let (word, text) = match found {
            Found::Good(text) => ("ok", text),
            Found::Note(text) => ("note", text),
            Found::Bad(text) => {
                self.bad += 1;
                ("wrong", text)
            }
        };
        say(&format!("{word:<6} {what}: {text}"));
    }
}

pub fn run(arguments: &CheckArguments) -> Result<(), DaemonError> {
    let mut settings = joining::load(&arguments.config, &arguments.overrides)?;
    joining::identify(&mut settings);
    settings.read_certificate()?;
    settings.check_machine(process::machine_memory())?;
    settings.name_nodes();
    let first = settings.first();
    let Contact { node, name, peer_address } = first.own().expect("the settings are checked");
    let mut report = Report::default();
    let own = match first.lists_nodes() {
        true => format!("valid; this is {name}, number {} of {} nodes", node.0, first.listed.len()),
        false => format!("valid; this is {name}, at {peer_address}"),
    };
    let joins = !first.lists_nodes() && disks::owner(first).is_none();
    report.add(arguments.config.display(), Found::Good(own));
    if disks::any_owner(&settings).is_none()
        && let Err(error) = settings.check_is_secured()
    {
        report.add("a new node", Found::Bad(error.to_string()));
    }
    let own = first.security.certificates().map(|own| own.own());
    if let Some(left) = own.and_then(|own| own.issued.checked_sub(process::wall_ms() / 1000 + 1)) {
        let text = format!(
            "begins only in {} by this machine's clock, and QEMU and libnbd refuse it until then",
            show_seconds(left + 1)
        );
        report.add("the node's certificate", Found::Note(text));
    }
    let mut runs = false;
    for disk @ Disk { shard, config, .. } in &settings.disks {
        let found = match joins && disks::owner(config).is_none() {
            true => {
                disks::check_is_empty(&settings, disk).map(|()| Found::Note(NO_POOL.to_owned()))
            }
            false => disks::check_is_matched(disk)
                .map(|()| pool(config, *shard, &arguments.config, &mut runs)),
        };
        let found = found.unwrap_or_else(|error| Found::Bad(error.to_string()));
        report.add(config.pool.display(), found);
        let is_new = !joins && matches!(pool::look(&config.pool), Ok(Holds::Nothing));
        if is_new && let Err(error) = pool::check_is_durable(&settings, &config.pool) {
            report.add(config.pool.display(), Found::Bad(error.to_string()));
        } else if let Some(warning) = Medium::of(&config.pool).warning() {
            report.add(config.pool.display(), Found::Note(warning.to_owned()));
        }
    }
    try_listeners(&settings, runs, &mut report)?;
    if let (_, Some(warning)) = Shares::of(&settings, process::allow_many_files()) {
        report.add("open files", Found::Note(warning));
    }
    for Contact { node, name, peer_address } in
        first.listed.iter().filter(|contact| contact.node != *node)
    {
        report
            .add(format!("node {name} at {peer_address}"), peer(first, Some(*node), peer_address));
    }
    for address in &first.join {
        report.add(format!("join {address}"), peer(first, None, address));
    }
    if let Some(problem) = listens_unseen(first) {
        report.add("listen.peer", Found::Bad(problem));
    }
    rights(settings.file.memory.lock, &mut report);
    others(arguments, &mut report)?;
    match report.bad {
        0 => Ok(()),
        bad => Err(DaemonError::Unready(bad)),
    }
}

/// Sets `runs` if a process has the pool open.
fn pool(config: &NodeConfig, shard: ShardId, file: &Path, runs: &mut bool) -> Found {
    let only = if shard == ShardId(0) { String::new() } else { format!(" --shard {}", shard.0) };
    if !config.pool.exists() {
        let missing = DaemonError::PoolMissing(config.pool.clone()).to_string();
        return Found::Bad(missing.replacen("FILE", &format!("{}{only}", quoted(file)), 1));
    }
    let holds = match pool::look(&config.pool) {
        Ok(holds) => holds,
        Err(error) => return Found::Bad(error.to_string()),
    };
    let what = pool::describe(&holds);
    match holds {
        Holds::Nothing if pool::foreign(&config.pool).is_none() => Found::Note(format!(
            "blank: run `ballastd format --config {}{only}` to create the pool. If this node had \
             a pool before, run `ballastctl pool replace` on another node and follow its \
             instructions",
            quoted(file)
        )),
        Holds::Pool { cluster, node, .. } if (cluster, node) == (config.cluster, config.node) => {
            match LinuxShard::run(async |env| try_start(&env, config, shard).await) {
                Ok(Ok(Trial::Opens { migrates: true, .. })) => Found::Note(format!(
                    "{what}; the next start migrates the pool, after which the release that wrote \
                     the pool cannot open it (docs/guide/install.md)"
                )),
                Ok(Ok(Trial::Opens { gains: 0, .. })) => Found::Good(what),
                Ok(Ok(Trial::Opens { gains, .. })) => Found::Note(format!(
                    "{what}; the disk has grown by {}, and the pool grows at the next start",
                    show_size(gains)
                )),
                Ok(Ok(Trial::InUse)) => {
                    *runs = true;
                    Found::Good(format!("{what}; in use, so it was not opened"))
                }
                Ok(Err(error)) => Found::Bad(error.to_string()),
                Err(error) => Found::Bad(error.to_string()),
            }
        }
        Holds::Pool { cluster, .. } if cluster == config.cluster && !config.lists_nodes() => {
            Found::Bad(format!("{what}, which belongs to another node: use the right disk"))
        }
        Holds::Pool { cluster, .. } => {
            let setting = if cluster == config.cluster { "node" } else { "cluster" };
            Found::Bad(format!(
                "{what}, which is not this node's pool: `{setting}` in this file does not match. \
                 Correct the setting, or use the right disk"
            ))
        }
        Holds::Remains => Found::Bad(what),
        Holds::Foreign | Holds::Nothing => Found::Bad(format!(
            "{what}: check that this is the right disk. `ballastd format --overwrite-foreign` \
             destroys its contents",
            what = pool::foreign(&config.pool).unwrap_or(what)
        )),
    }
}

/// The node's listen addresses, each with the name of its setting.
pub fn listeners(settings: &Settings) -> Vec<(&'static str, &Address)> {
    let (first, listen) = (settings.first(), &settings.file.listen);
    let mut all = Vec::from_iter(peer_listener(first).map(|address| ("listen.peer", address)));
    all.extend(first.nbd_listen.iter().map(|address| ("listen.nbd", address)));
    all.extend(first.nvme_listen.as_ref().map(|address| ("listen.nvme", address)));
    all.extend(listen.grpc.as_ref().map(|address| ("listen.grpc", &address.0)));
    all.extend(listen.metrics.as_ref().map(|address| ("listen.metrics", &address.0)));
    all
}

/// Detects a peer listener that other machines can't reach: Debian's /etc/hosts maps a machine's
/// own name to 127.0.1.1.
pub fn listens_unseen(config: &NodeConfig) -> Option<String> {
    let is_loopback = |address| Some(resolve(address).ok()?.first()?.ip().is_loopback());
    let own = &config.own()?.peer_address;
    let mut all = config
        .listed
        .iter()
        .map(|contact| &contact.peer_address)
        .chain(&config.join)
        .map(is_loopback);
    let is_unseen = config.peer_listen.is_none()
        && is_loopback(own)?
        && all.any(|loopback| loopback == Some(false));
    is_unseen.then(|| {
        format!(
            "{own} is a loopback address on this machine, which other nodes cannot reach: set \
             listen.peer"
        )
    })
}

/// Tries each address alone, and then all together as a start does. `runs`: the node does.
fn try_listeners(settings: &Settings, runs: bool, report: &mut Report) -> Result<(), DaemonError> {
    let all = listeners(settings);
    shard::run_here(async |env| {
        let mut alone = Vec::new();
        for (_, address) in &all {
            alone.push(listener(&env, address, runs).await);
        }
        let mut held = Vec::new();
        for (nth, (mut found, &(setting, address))) in alone.into_iter().zip(&all).enumerate() {
            let is_twice = match address {
                Address::Tcp(_) | Address::Host(..) if matches!(found, Found::Good(_)) => {
                    env.listen(address).await.map(|listener| held.push(listener)).is_err()
                }
                _ => all[..nth].iter().any(|(_, other)| *other == address),
            };
            if is_twice {
                found = Found::Bad(
                    "overlaps with an address above: give each listener its own address".to_owned(),
                );
            }
            report.add(format!("{setting} {address}"), found);
        }
    })
}

async fn listener(env: &Env, address: &Address, runs: bool) -> Found {
    // Listening at a path would replace what is there.
    if let Address::Unix(path) = address
        && let Err(error) = check_socket_path(path)
    {
        return match error.kind() {
            io::ErrorKind::NotFound => Found::Note(format!(
                "{error}, unless the service manager creates the directory at startup"
            )),
            _ => Found::Bad(error.to_string()),
        };
    }
    let listened = match address {
        Address::Unix(path) if UnixStream::connect(path).is_ok() => {
            Err(io::ErrorKind::AddrInUse.into())
        }
        Address::Unix(_) => Ok(()),
        _ => env.listen(address).await.map(drop),
    };
    let Err(error) = listened else { return Found::Good("free".to_owned()) };
    match error.kind() {
        io::ErrorKind::AddrInUse if runs => {
            Found::Note("in use by this node, which is running".to_owned())
        }
        io::ErrorKind::AddrInUse => {
            Found::Bad("in use by another program (`ss -lp` names it)".to_owned())
        }
        io::ErrorKind::AddrNotAvailable => {
            Found::Bad("is not an address of this machine (`ip address` lists them)".to_owned())
        }
        _ => Found::Bad(format!("cannot listen on this address: {error}")),
    }
}

fn peer(own: &NodeConfig, expected: Option<NodeId>, address: &Address) -> Found {
    if let Err(error) = resolve(address) {
        return Found::Bad(format!(
            "{error}: correct the name, or make it resolvable on this machine"
        ));
    }
    let (cluster, inquiry) = (own.cluster, InquiryV1::about(own.cluster));
    let answered = LinuxShard::run(async |env| inquiry.ask(&env, &own.security, address).await);
    match answered.flatten() {
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::InvalidData | io::ErrorKind::PermissionDenied
            ) || TlsError::within(&error).is_some() =>
        {
            Found::Bad(error.to_string())
        }
        Ok((peer, _)) if peer.cluster != cluster => {
            Found::Bad(format!("a node of cluster {} answers there", peer.cluster))
        }
        Ok((peer, _)) if expected.is_some_and(|node| node != peer.node) => {
            Found::Bad(format!("{} answers there: correct the addresses", peer.node))
        }
        Ok(_) => Found::Good("answers".to_owned()),
        Err(error) => Found::Note(format!(
            "does not answer ({error}): start ballastd there. If ballastd is running, check the \
             network, and use --others to check that the node's own file has the same address"
        )),
    }
}

/// Tests the process's privileges by using them. This affects only this short-lived process.
fn rights(wants_lock: bool, report: &mut Report) {
    let said = |done: io::Result<()>, remedy: &str| match done {
        Ok(()) => Found::Good("permitted".to_owned()),
        Err(error) => Found::Note(format!("{error}: {remedy} (docs/guide/sizing.md)")),
    };
    let flusher = "give ballastd CAP_SYS_RESOURCE if volumes are used on this host, too";
    report.add("I/O flusher flag", said(mark_io_flusher(), flusher));
    if wants_lock {
        let lock = "remove ballastd's limit on locked memory (LimitMEMLOCK=infinity)";
        report.add("memory locking", said(lock_memory(), lock));
    }
}

/// All files of a cluster must agree on the cluster and its nodes.
fn others(arguments: &CheckArguments, report: &mut Report) -> Result<(), DaemonError> {
    let own = ConfigFile::read(&arguments.config)?;
    let mut whose = BTreeMap::from([(own.node, arguments.config.display().to_string())]);
    for path in &arguments.others {
        let other = ConfigFile::read(path)?;
        let found = if other.cluster != own.cluster {
            Found::Bad(format!("belongs to cluster {}, not {}", other.cluster, own.cluster))
        } else if own.join.is_some() || other.join.is_some() {
            Found::Good("the same cluster".to_owned())
        } else if let Some(difference) = difference(&own, &other) {
            Found::Bad(difference)
        } else if let Some(first) = whose.insert(other.node, path.display().to_string()) {
            Found::Bad(format!(
                "configures node {}, and so does {first}: give each file its own `node`",
                other.node.unwrap_or(0)
            ))
        } else if other.volumes != own.volumes {
            let effect = "has different [volumes] settings, so a volume's behaviour depends on \
                 which node leads or serves it";
            Found::Note(effect.to_owned())
        } else {
            Found::Good(format!("the same cluster and nodes, for node {}", other.node.unwrap_or(0)))
        };
        report.add(path.display(), found);
    }
    Ok(())
}

/// The first node that two files describe in different ways.
fn difference(own: &ConfigFile, other: &ConfigFile) -> Option<String> {
    let by_id = |file: &ConfigFile| -> BTreeMap<u32, (String, Address)> {
        file.nodes.iter().map(|node| (node.id, (node.name.clone(), node.peer.0.clone()))).collect()
    };
    let (own, other) = (by_id(own), by_id(other));
    let id = own.keys().chain(other.keys()).find(|id| own.get(id) != other.get(id))?;
    let say = |node: Option<&(String, Address)>| {
        node.map_or("no such node".to_owned(), |(name, peer)| format!("{name} at {peer}"))
    };
    Some(format!(
        "has {} as node {id}, but this node's file has {}",
        say(other.get(id)),
        say(own.get(id))
    ))
}
