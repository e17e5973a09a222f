//! A node's validated settings: the configuration file, overridden by flags.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ballast_block::limits::{NODE_SHARDS_MAX, POOL_RETENTION_BYTES_MAX, TRANSFER_BYTES_MAX};
use ballast_block::{ClusterId, DiskClass, Level, NodeId, ShardId};
use ballast_env::network::Address;
use ballast_node::cluster::health::ExposureV1;
use ballast_node::cluster::limits::{CLUSTER_NODES_MAX, LABEL_BYTES_MAX, NODE_LABELS_MAX};
use ballast_node::cluster::security::Traffic;
use ballast_node::cluster::{are_labels_in_bounds, is_node_name};
use ballast_node::config::{Contact, LeasePolicy, NodeConfig};
use ballast_node::limits::{NO_SPACE_SECONDS_MAX, READ_CACHE_BYTES, REQUEST_MEMORY_BYTES};
use ballast_node::{RaftSettings, Reads};

use crate::address::{ListenAddress, TcpAddress, peer_listener, resolve};
use crate::cli::Overrides;
use crate::config::{
    ConfigError, ConfigFile, DiskEntry, Leases, Moves, NodeEntry, RaftTimes, ReadPolicy, Volumes,
};
use crate::limits::{
    READ_CACHE_BYTES_MAX, REQUEST_MEMORY_BYTES_MAX, REQUEST_MEMORY_BYTES_MIN, SCRUB_DAYS,
};
use crate::size::Size;
use crate::tls::Tls;
use crate::vault::Vault;

/// Shortest heartbeat: below it, heartbeats of many idle volumes alone load a core.
const HEARTBEAT_MIN: Duration = Duration::from_millis(10);
/// Longest election timeout: hosts abandon a volume that stalls for more than about a minute.
const ELECTION_MAX: Duration = Duration::from_mins(1);

/// A sanity limit, above any plausible setting.
const OVERCOMMIT_PERCENT_MAX: u64 = 1_000_000;

/// The key that limits memory for client requests.
const REQUESTS: &str = "memory.requests";
const READ_CACHE: &str = "memory.read_cache";

const SCRUB_DAYS_MAX: u64 = 365;

const RETENTION_BYTES: RangeInclusive<u64> =
    4 * TRANSFER_BYTES_MAX as u64..=POOL_RETENTION_BYTES_MAX;

/// The name of the pool's file in a `directory`.
const POOL_FILE: &str = "pool";

/// The file beside `tls.ca` that lists the peer addresses of the cluster's nodes.
pub const PEERS_FILE: &str = "peers";

/// How a missing pool is made.
#[derive(Clone, Debug, Default)]
pub struct NewPool {
    /// As a new file of this many bytes.
    pub create: Option<u64>,
    /// Without a command.
    pub by_itself: bool,
    /// For an entry with `match`: why it has no disk. The pool's path is the pattern until it has.
    pub unmatched: Option<String>,
}

/// One of the node's disks or pool files, with the shard that runs it.
#[derive(Clone, Debug)]
pub struct Disk {
    pub shard: ShardId,
    /// What the shard needs. Those of a node differ in their pools.
    pub config: NodeConfig,
    pub new: NewPool,
    /// If the file gives one.
    pub class: Option<DiskClass>,
}

#[derive(Clone, Debug)]
pub struct Settings {
    /// Sorted by their shards, from 0. There may be gaps.
    pub disks: Vec<Disk>,
    /// Its certificate's folder, and who needs one.
    pub tls: Option<Tls>,
    /// The file with the flags applied. Take the disks and the node's id from `disks`.
    pub file: ConfigFile,
}

impl Settings {
    /// Reads `path`, puts the flags over it and checks everything that can be checked without
    /// touching a disk or a port.
    pub fn load(path: &Path, overrides: &Overrides) -> Result<Self, ConfigError> {
        Self::at(ConfigFile::read(path)?, path, overrides)
    }

    /// The same for a file that is read already, or not written yet.
    pub fn at(
        mut file: ConfigFile,
        path: &Path,
        overrides: &Overrides,
    ) -> Result<Self, ConfigError> {
        place(&mut file, path);
        apply(&mut file, overrides);
        let mut settings = Self::check(file)?;
        settings.add_known_peers();
        Ok(settings)
    }

    /// Adds the addresses in [`PEERS_FILE`] to `join`, whose nodes may all have left since.
    fn add_known_peers(&mut self) {
        let ca = self.file.tls.as_ref().and_then(|tls| tls.ca.as_ref());
        let text = ca.and_then(|ca| std::fs::read_to_string(ca.with_file_name(PEERS_FILE)).ok());
        for peer in text.iter().flat_map(|text| text.lines()).filter_map(Address::parse_tcp) {
            let joins = self.disks.iter_mut().map(|disk| &mut disk.config.join);
            joins
                .filter(|join| !join.is_empty() && !join.contains(&peer))
                .for_each(|join| join.push(peer.clone()));
        }
    }

    /// Where other machines reach this node's gRPC listener.
    pub fn own_endpoint(&self) -> Option<String> {
        let peer = self.first().own()?.peer_address.to_string();
        ballast_control::reachable_endpoint(&self.first().grpc_listen.as_ref()?.to_string(), &peer)
    }

    pub fn check(file: ConfigFile) -> Result<Self, ConfigError> {
        if file.cluster == ClusterId::default() {
            return setting("cluster", "is all zeroes: generate a UUID with uuidgen");
        }
        let mut node = match &file.join {
            Some(join) => joining_node(&file, join)?,
            None => listed_node(&file)?,
        };
        let pools = disks(&file)?;
        let classes = classes(&file, pools.len())?;
        let tls = Tls::of(&file)?;
        let allows_plain = file.insecure || file.tls.as_ref().is_some_and(|tls| !tls.require);
        if let Some((key, problem)) = file.keys.vault.as_ref().and_then(Vault::mistake) {
            return setting(key, problem);
        }
        node.labels = labels(file.labels.clone())?;
        crate::logging::check_level(&file.log.level).or_else(|why| setting("log.level", why))?;
        node.version = ballast_version::VERSION;
        node.peer_listen = file.listen.peer.clone().map(|address| address.0);
        node.nbd_listen = file.listen.nbd.iter().map(|address| address.0.clone()).collect();
        node.nvme_listen = file.listen.nvme.clone().map(|address| address.0);
        node.raft = raft(&file.raft)?;
        set_moves(&mut node, file.moves)?;
        set_volumes(&mut node, file.volumes)?;
        node.level_max = file.level_max.map_or(Level::NEWEST, Level);
        if node.level_max < Level::OLDEST {
            let (given, oldest) = (node.level_max.0, Level::OLDEST);
            let problem = format!(
                "is {given}, but this release needs at least feature {oldest}: remove the setting"
            );
            return setting("level_max", &problem);
        }
        node.request_memory = request_memory(file.memory.requests, pools.len())?;
        node.read_cache = read_cache(file.memory.read_cache)?;
        let grpc = file.listen.grpc.as_ref().map(|address| &address.0);
        node.grpc_listen = grpc.cloned();
        node.exposure = exposure(&node, grpc, allows_plain);
        if let Some(percent) = file.volumes.overcommit_percent {
            check_number("volumes.overcommit_percent", percent, 1..=OVERCOMMIT_PERCENT_MAX)?;
        }
        let disks = (0..).zip(pools).zip(classes).map(|((shard, (pool, new)), class)| Disk {
            shard: ShardId(shard),
            config: NodeConfig { pool, ..node.clone() },
            new,
            class,
        });
        Ok(Self { disks: disks.collect(), tls, file })
    }

    /// Checks what depends on the machine that the node runs on.
    pub fn check_machine(&self, memory_bytes: u64) -> Result<(), ConfigError> {
        let requests: usize = self.configs().map(|shard| shard.request_memory).sum();
        let caches: usize = self.configs().map(|shard| shard.read_cache).sum();
        let has = format!("and this machine has {}MiB: use less", memory_bytes >> 20);
        if requests as u64 > memory_bytes {
            return setting(REQUESTS, format!("is {}, {has}", Size(requests as u64)));
        }
        // A file that does not set the key must stay valid.
        let is_raised = self.first().read_cache > READ_CACHE_BYTES;
        if is_raised && (requests + caches) as u64 > memory_bytes {
            return setting(
                READ_CACHE,
                format!("is {} for all pools, on top of {REQUESTS}, {has}", Size(caches as u64)),
            );
        }
        Ok(())
    }

    /// Reads the node's certificate, if it is to have one. Needed before it speaks to any other.
    pub fn read_certificate(&mut self) -> Result<(), ConfigError> {
        let Some(tls) = &self.tls else { return Ok(()) };
        let security = Arc::new(tls.open(self.first())?);
        self.disks.iter_mut().for_each(|disk| disk.config.security = security.clone());
        Ok(())
    }

    /// Refuses to set up a new node that would admit anybody, unless the file asks for that. Nodes
    /// that exist start without this check, so that an update stops none.
    pub fn check_is_secured(&self) -> Result<(), ConfigError> {
        if self.tls.is_some() || self.file.insecure { Ok(()) } else { Err(crate::tls::missing()) }
    }

    /// Gives a node with `join` its id, which is 0 until then.
    pub fn set_id(&mut self, node: NodeId) {
        self.disks.iter_mut().for_each(|disk| disk.config = disk.config.with_id(node));
    }

    /// Gives the disks at these places these shards, and sorts all disks by their shards.
    pub fn set_shards(&mut self, shards: impl IntoIterator<Item = (usize, ShardId)>) {
        shards.into_iter().for_each(|(place, shard)| self.disks[place].shard = shard);
        self.disks.sort_by_key(|disk| disk.shard);
    }

    pub fn configs(&self) -> impl Iterator<Item = &NodeConfig> {
        self.disks.iter().map(|disk| &disk.config)
    }

    pub fn name_nodes(&self) {
        NodeId::show_as(
            self.first().listed.iter().map(|contact| (contact.node, contact.name.clone())),
        );
    }

    /// Shard 0's configuration. Everything but the pool applies to the whole node.
    pub fn first(&self) -> &NodeConfig {
        self.configs().next().expect("a checked node has a pool")
    }
}

fn setting<T>(setting: &'static str, problem: impl Into<String>) -> Result<T, ConfigError> {
    Err(ConfigError::Setting { setting, problem: problem.into() })
}

/// Paths in the file are relative to its folder.
fn place(file: &mut ConfigFile, path: &Path) {
    let folder = path.parent().unwrap_or(Path::new(""));
    let disks =
        file.disks.iter_mut().flat_map(|disk| disk.path.iter_mut().chain(&mut disk.directory));
    let pools = file.pool.iter_mut().chain(file.pools.iter_mut().flatten()).chain(disks);
    let vault = file.keys.vault.iter_mut().flat_map(Vault::paths_mut);
    let tls = file.tls.iter_mut().flat_map(|tls| tls.ca.iter_mut().chain([&mut tls.dir]));
    let secrets = vault.chain([&mut file.keys.dir]).chain(tls);
    for path in pools.chain(&mut file.listen.local).chain(secrets) {
        if path != Path::new("") {
            *path = folder.join(&*path);
        }
    }
    let literal = PathBuf::from(glob::Pattern::escape(&folder.to_string_lossy()));
    let patterns = file.disks.iter_mut().flat_map(|disk| &mut disk.pattern);
    for pattern in patterns.filter(|pattern| !pattern.is_empty()) {
        *pattern = literal.join(&*pattern).to_string_lossy().into_owned();
    }
    for listen in &mut file.listen.nbd {
        if let Address::Unix(socket) = &mut listen.0 {
            *socket = folder.join(&*socket);
        }
    }
}

pub(crate) fn apply(file: &mut ConfigFile, flags: &Overrides) {
    let Overrides { node, pool, peer_listen, nbd_listen, .. } = flags;
    file.node = node.or(file.node);
    file.name = flags.name.clone().or(file.name.take());
    file.address = flags.address.clone().or(file.address.take());
    file.labels.extend(flags.label.clone());
    if !pool.is_empty() {
        (file.pool, file.pools, file.disks) = (None, Some(pool.clone()), Vec::new());
    }
    file.listen.peer = peer_listen.clone().or(file.listen.peer.take());
    if !nbd_listen.is_empty() {
        file.listen.nbd.clone_from(nbd_listen);
    }
    let socket = flags.nbd_socket.clone().map(|path| ListenAddress(Address::Unix(path)));
    let socket = socket.filter(|new| file.listen.nbd.iter().all(|known| known.0 != new.0));
    file.listen.nbd.extend(socket);
    file.listen.nvme = flags.nvme_listen.clone().or(file.listen.nvme.take());
    file.listen.grpc = flags.grpc_listen.clone().or(file.listen.grpc.take());
    file.listen.metrics = flags.metrics_listen.clone().or(file.listen.metrics.take());
    if let Some(level) = &flags.log_level {
        file.log.level.clone_from(level);
    }
    file.log.format = flags.log_format.unwrap_or(file.log.format);
}

/// The node of a file that lists all nodes.
fn listed_node(file: &ConfigFile) -> Result<NodeConfig, ConfigError> {
    if file.nodes.is_empty() {
        return setting(
            "join",
            "is missing: give the addresses of some nodes, or list all nodes in [[nodes]]",
        );
    }
    let of_join = [
        ("name", file.name.is_some()),
        ("address", file.address.is_some()),
        ("disks", !file.disks.is_empty()),
    ];
    if let Some((key, _)) = of_join.into_iter().find(|(_, is_set)| *is_set) {
        return setting(
            key,
            "is valid only with `join`, but this file has a static node list: remove the setting",
        );
    }
    check_nodes(&file.nodes)?;
    let Some(id) = file.node else {
        return setting("node", "is missing: give this node's id in [[nodes]]");
    };
    if !file.nodes.iter().any(|node| node.id == id) {
        return setting("node", format!("is {id}, which is not among `nodes`"));
    }
    let listed = file.nodes.iter().map(|node| Contact {
        node: NodeId(node.id),
        name: node.name.clone(),
        peer_address: node.peer.0.clone(),
    });
    Ok(NodeConfig::new(file.cluster, NodeId(id), PathBuf::new(), listed.collect()))
}

fn labels(labels: BTreeMap<String, String>) -> Result<BTreeMap<String, String>, ConfigError> {
    if are_labels_in_bounds(&labels) {
        return Ok(labels);
    }
    let problem = if labels.len() > NODE_LABELS_MAX {
        format!("has {} labels: at most {NODE_LABELS_MAX} are allowed", labels.len())
    } else if labels.contains_key("") {
        "has an empty key".to_owned()
    } else {
        format!(
            "has a label that is too long: the limit is {LABEL_BYTES_MAX} bytes per key or value"
        )
    };
    setting("labels", problem)
}

/// Whether another machine could connect to it.
fn is_reachable(address: &Address) -> bool {
    match address {
        Address::Tcp(socket) => socket.port() != 0 && !socket.ip().is_unspecified(),
        Address::Host(_, port) => *port != 0,
        Address::Unix(_) => false,
    }
}

fn check_nodes(nodes: &[NodeEntry]) -> Result<(), ConfigError> {
    if nodes.len() > CLUSTER_NODES_MAX {
        return setting(
            "nodes",
            format!("has {} entries: a cluster has at most {CLUSTER_NODES_MAX}", nodes.len()),
        );
    }
    let distinct = |what: &str, count: usize| match count == nodes.len() {
        true => Ok(()),
        false => setting("nodes", format!("names one {what} twice: give each node its own")),
    };
    distinct("id", nodes.iter().map(|node| node.id).collect::<BTreeSet<_>>().len())?;
    distinct("name", nodes.iter().map(|node| &node.name).collect::<BTreeSet<_>>().len())?;
    distinct("peer address", nodes.iter().map(|node| &node.peer.0).collect::<BTreeSet<_>>().len())?;
    for node in nodes {
        let what = |problem: &str| setting("nodes", format!("{}: {problem}", node.name));
        if node.id == 0 {
            return what("id 0 is not valid: number nodes from 1");
        }
        if node.name.is_empty() {
            return setting("nodes", format!("node {} has an empty name", node.id));
        }
        if !is_node_name(&node.name) {
            return what(
                "a name has lowercase letters, digits, '-' and '.' only, as in Kubernetes",
            );
        }
        if !is_reachable(&node.peer.0) {
            return what("peer must be an address and port that the other nodes can connect to");
        }
    }
    Ok(())
}

fn pools(one: Option<PathBuf>, several: Option<Vec<PathBuf>>) -> Result<Vec<PathBuf>, ConfigError> {
    let (key, pools) = match (one, several) {
        (Some(pool), None) => ("pool", vec![pool]),
        (None, Some(pools)) => ("pools", pools),
        (None, None) => {
            return setting("pool", "is missing: name a disk, partition or file");
        }
        (Some(_), Some(_)) => {
            return setting("pools", "and pool are both set: list all pools in `pools`");
        }
    };
    check_pools(key, pools)
}

fn check_pools(key: &'static str, pools: Vec<PathBuf>) -> Result<Vec<PathBuf>, ConfigError> {
    if pools.is_empty() || pools.iter().any(|pool| pool == Path::new("")) {
        return setting(key, "is empty: name a disk, partition or file");
    }
    if pools.len() > NODE_SHARDS_MAX {
        let count = pools.len();
        return setting(key, format!("has {count} entries: a node has at most {NODE_SHARDS_MAX}"));
    }
    let mut seen = BTreeSet::new();
    for pool in &pools {
        if !seen.insert(real_path(pool)) {
            let pool = pool.display();
            return setting(key, format!("names {pool} twice: give each shard a disk of its own"));
        }
    }
    Ok(pools)
}

/// The canonical form of a path, as far as the path exists.
pub fn real_path(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    path.canonicalize().unwrap_or_else(|_| {
        let folder = path.parent().and_then(|folder| folder.canonicalize().ok());
        folder.zip(path.file_name()).map_or_else(|| path.clone(), |(f, name)| f.join(name))
    })
}

fn check_number(
    key: &'static str,
    number: u64,
    range: RangeInclusive<u64>,
) -> Result<u64, ConfigError> {
    match range.contains(&number) {
        true => Ok(number),
        false => setting(key, format!("is {number}: use {} to {}", range.start(), range.end())),
    }
}

fn check_bytes(
    key: &'static str,
    bytes: u64,
    range: RangeInclusive<u64>,
) -> Result<u64, ConfigError> {
    let (least, most) = (Size(*range.start()), Size(*range.end()));
    match range.contains(&bytes) {
        true => Ok(bytes),
        false => setting(key, format!("is {bytes} bytes: use {least} to {most}")),
    }
}

fn set_volumes(node: &mut NodeConfig, volumes: Volumes) -> Result<(), ConfigError> {
    node.raft.reads = match volumes.reads {
        ReadPolicy::Auto => Reads::Auto,
        ReadPolicy::Lease => Reads::Lease,
        ReadPolicy::ReadIndex => Reads::ReadIndex,
    };
    node.leader_follows_writer = volumes.leader_follows_writer;
    node.leases = match volumes.leases {
        Leases::Required => LeasePolicy::Required,
        Leases::Optional => LeasePolicy::Optional,
    };
    if let Some(Size(bytes)) = volumes.retention {
        node.retention_bytes = check_bytes("volumes.retention", bytes, RETENTION_BYTES)?;
    }
    if let Some(seconds) = volumes.no_space_seconds {
        let seconds = check_number("volumes.no_space_seconds", seconds, 0..=NO_SPACE_SECONDS_MAX)?;
        node.no_space_patience = Duration::from_secs(seconds);
    }
    let days = volumes.scrub_days.unwrap_or(SCRUB_DAYS);
    let days = check_number("volumes.scrub_days", days, 0..=SCRUB_DAYS_MAX)?;
    node.scrub_period = (days > 0).then(|| Duration::from_hours(days * 24));
    Ok(())
}

fn set_moves(node: &mut NodeConfig, moves: Moves) -> Result<(), ConfigError> {
    let time = |seconds: u32| (seconds > 0).then(|| Duration::from_secs(seconds.into()));
    node.patience.repair = moves.repair_after_seconds.map_or(node.patience.repair, time);
    node.patience.spread = moves.spread_after_seconds.map_or(node.patience.spread, time);
    node.move_rate = moves.rate.map_or(node.move_rate, |Size(bytes)| bytes);
    node.move_rate_min = moves.least_rate.map_or(node.move_rate_min, |Size(bytes)| bytes);
    for (key, rate) in [("moves.rate", node.move_rate), ("moves.least_rate", node.move_rate_min)] {
        if rate < 1 << 20 {
            return setting(key, "is under 1MiB: to stop moves, use `ballastctl plan pause`");
        }
    }
    Ok(())
}

/// A shard's part of the memory for clients' requests.
fn request_memory(size: Option<Size>, shards: usize) -> Result<usize, ConfigError> {
    let [least, most] =
        [REQUEST_MEMORY_BYTES_MIN, REQUEST_MEMORY_BYTES_MAX].map(|bytes| (bytes * shards) as u64);
    let bytes = size.map_or(least.max(REQUEST_MEMORY_BYTES as u64), |Size(bytes)| bytes);
    Ok(check_bytes(REQUESTS, bytes, least..=most)? as usize / shards)
}

fn read_cache(size: Option<Size>) -> Result<usize, ConfigError> {
    let Some(size) = size else { return Ok(READ_CACHE_BYTES) };
    match usize::try_from(size.0) {
        Ok(bytes) if bytes <= READ_CACHE_BYTES_MAX => Ok(bytes),
        _ => setting(
            READ_CACHE,
            format!("is {size}: use 0 to {}", Size(READ_CACHE_BYTES_MAX as u64)),
        ),
    }
}

fn raft(times: &RaftTimes) -> Result<RaftSettings, ConfigError> {
    let default = RaftSettings::default();
    let or = |ms: Option<u64>, default| ms.map_or(default, Duration::from_millis);
    let raft = RaftSettings {
        heartbeat: or(times.heartbeat_ms, default.heartbeat),
        election_min: or(times.election_min_ms, default.election_min),
        election_max: or(times.election_max_ms, default.election_max),
        ..default
    };
    if raft.heartbeat < HEARTBEAT_MIN {
        return setting("raft.heartbeat_ms", "is under 10");
    }
    if raft.election_min < raft.heartbeat * 2 {
        return setting(
            "raft.election_min_ms",
            "is under twice heartbeat_ms: one lost heartbeat would start an election",
        );
    }
    if raft.election_max <= raft.election_min {
        return setting("raft.election_max_ms", "is not above election_min_ms");
    }
    if raft.election_max > ELECTION_MAX {
        return setting("raft.election_max_ms", "is over 60000");
    }
    Ok(raft)
}

/// The node of a file that all nodes share. Such a file has `join` instead of a node list, so each
/// machine supplies its own name and address. The id is 0 until the node has joined.
fn joining_node(file: &ConfigFile, join: &[TcpAddress]) -> Result<NodeConfig, ConfigError> {
    let join: Vec<Address> = join.iter().map(|address| address.0.clone()).collect();
    if file.node.is_some() || !file.nodes.is_empty() {
        return setting(
            "join",
            "cannot be combined with `node` and [[nodes]]: keep one or the other",
        );
    }
    if join.is_empty() || !join.iter().all(is_reachable) {
        return setting("join", "must list the peer addresses of nodes");
    }
    let host = || std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let name = file.name.clone().unwrap_or_else(|| host().trim().to_lowercase());
    if !is_node_name(&name) {
        let problem = "give a --name of lowercase letters, digits, '-' and '.'";
        return setting("name", format!("is {name:?}: {problem}"));
    }
    let own = Contact { node: NodeId(0), name, peer_address: own_address(file, &join)? };
    Ok(NodeConfig { join, ..NodeConfig::new(file.cluster, own.node, PathBuf::new(), vec![own]) })
}

fn own_address(file: &ConfigFile, join: &[Address]) -> Result<Address, ConfigError> {
    let listen = file.listen.peer.as_ref().map(|address| &address.0);
    let given = file.address.as_ref().map(|address| &address.0);
    match given.or(listen.filter(|address| is_reachable(address))) {
        Some(given) if is_reachable(given) => return Ok(given.clone()),
        Some(_) => {
            return setting("address", "must be an address that the other nodes can connect to");
        }
        None => {}
    }
    let resolved = Vec::from_iter(join.iter().flat_map(resolve));
    let are_all_known = resolved.len() == join.len();
    let resolved = resolved.into_iter().flatten();
    // Debian's /etc/hosts maps a machine's own name to a loopback address.
    let found =
        resolved.filter_map(source_towards).min_by_key(|address| address.ip().is_loopback());
    let Some(mut found) = found.filter(|address| are_all_known || !address.ip().is_loopback())
    else {
        let why = match are_all_known {
            true => "this machine has no route to any address in `join`",
            false => "a host name in `join` does not resolve",
        };
        let problem = format!("is missing and cannot be detected, because {why}: use --address");
        return setting("address", problem);
    };
    if let Some(Address::Tcp(listen)) = listen {
        found.set_port(listen.port());
    }
    Ok(Address::Tcp(found))
}

/// The local address that packets to `peer` would come from, with the peer's port. Sends nothing.
pub fn source_towards(peer: SocketAddr) -> Option<SocketAddr> {
    let any: IpAddr =
        if peer.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(peer).ok()?;
    Some(SocketAddr::new(socket.local_addr().ok()?.ip(), peer.port()))
}

/// The node's pools, as the file lists them, and how each is made.
fn disks(file: &ConfigFile) -> Result<Vec<(PathBuf, NewPool)>, ConfigError> {
    if file.disks.is_empty() {
        let pools = pools(file.pool.clone(), file.pools.clone())?;
        return Ok(pools.into_iter().map(|pool| (pool, NewPool::default())).collect());
    }
    if file.pool.is_some() || file.pools.is_some() {
        return setting(
            "disks",
            "cannot be combined with `pool` and `pools`: keep one or the other",
        );
    }
    let (paths, new): (_, Vec<_>) = file.disks.iter().map(disk).collect::<Result<_, _>>()?;
    Ok(check_pools("disks", paths)?.into_iter().zip(new).collect())
}

/// The class that the file gives each of `pools` pools.
fn classes(file: &ConfigFile, pools: usize) -> Result<Vec<Option<DiskClass>>, ConfigError> {
    let parse = |key, word: Option<&String>| {
        let class = word.map(|word| word.parse::<DiskClass>()).transpose();
        class.or_else(|error| setting(key, format!("is wrong: {error}")))
    };
    let of_all = parse("disk_class", file.disk_class.as_ref())?;
    let own = |shard: usize| file.disks.get(shard)?.class.as_ref();
    (0..pools).map(|shard| Ok(parse("disks.class", own(shard))?.or(of_all))).collect()
}

fn disk(entry: &DiskEntry) -> Result<(PathBuf, NewPool), ConfigError> {
    let new = NewPool { by_itself: entry.format, ..NewPool::default() };
    match (&entry.path, &entry.pattern, &entry.directory, entry.size) {
        (Some(path), None, None, None) => Ok((path.clone(), new)),
        (None, Some(pattern), None, None) => match glob::Pattern::new(pattern) {
            Ok(_) => {
                let unmatched = Some("the disks have not been scanned".to_owned());
                Ok((pattern.into(), NewPool { unmatched, ..new }))
            }
            Err(error) => setting("disks", format!("has the pattern {pattern:?}: {}", error.msg)),
        },
        (None, None, Some(directory), Some(size)) => {
            Ok((directory.join(POOL_FILE), NewPool { create: Some(size.0), ..new }))
        }
        _ => setting("disks", "needs `path`, `match`, or `directory` and `size` in each entry"),
    }
}

/// Finds the kinds of traffic for which the node listens on an address other than loopback.
fn exposure(node: &NodeConfig, grpc: Option<&Address>, allows_plain: bool) -> ExposureV1 {
    let hosts = node.nbd_listen.iter().chain(&node.nvme_listen);
    let ports = [
        (Traffic::Peers, Vec::from_iter(peer_listener(node))),
        (Traffic::Admin, Vec::from_iter(grpc)),
        (Traffic::Hosts, Vec::from_iter(hosts)),
    ];
    let reached = ports.into_iter().filter(|(_, all)| !all.iter().copied().all(is_local));
    ExposureV1 {
        reachable: reached.map(|(traffic, _)| traffic.name().to_owned()).collect(),
        allows_plain,
    }
}

/// Any name but `localhost` counts as reachable, because it may come to mean any address.
fn is_local(address: &Address) -> bool {
    match address {
        Address::Tcp(socket) => socket.ip().to_canonical().is_loopback(),
        Address::Host(name, _) => name == "localhost",
        Address::Unix(_) => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "cluster = \"0f2b5c3e-7a4d-4c1b-9e56-3d8f0a6b7c21\"\nname = \"a\"\n\
        insecure = true\njoin = [\"127.0.0.1:7430\"]\n[[disks]]\ndirectory = \"/data\"\nsize = \"1GiB\"\n";

    fn check(from: &str, to: &str) -> Result<Settings, String> {
        Settings::check(toml::from_str(&FILE.replace(from, to)).unwrap())
            .map_err(|error| error.to_string())
    }

    #[test]
    fn a_node_finds_its_own_address() {
        for (line, address) in [
            ("", "127.0.0.1:7430"),
            ("listen.peer = \"0.0.0.0:9\"", "127.0.0.1:9"),
            ("listen.peer = \"127.0.0.2:9\"", "127.0.0.2:9"),
            ("address = \"a.example:8\"", "a.example:8"),
        ] {
            let settings = check("[[disks]]", &format!("{line}\n[[disks]]")).unwrap();
            assert_eq!(settings.first().own().unwrap().peer_address.to_string(), address);
        }
    }

    #[test]
    fn a_disks_own_class_comes_before_the_nodes() {
        let first = "disk_class = \"HDD\"\n[[disks]]\npath = \"/a\"\nclass = \"ssd\"\n[[disks]]";
        let classes =
            Vec::from_iter(check("[[disks]]", first).unwrap().disks.iter().map(|disk| disk.class));
        assert_eq!(format!("{classes:?}"), "[Some(Ssd), Some(Hdd)]");
    }

    #[test]
    fn what_does_not_go_with_join_is_refused_by_name() {
        for (from, to, words) in [
            ("name", "node = 1\nname", "cannot be combined with `node`"),
            ("name", "pool = \"p\"\nname", "cannot be combined with `pool`"),
            ("insecure = true", "", "[tls] is missing"),
            ("insecure", "tls = {}\ninsecure", "contradicts"),
            ("insecure = true", "tls.plain_hosts = [\"10.0.5\"]", "write 10.0.5.0/24"),
            ("name", "address = \"0.0.0.0:1\"\nname", "can connect"),
            ("\"a\"", "\"A_1\"", "lowercase"),
            ("\"127.0.0.1:7430\"", "", "must list the peer addresses"),
            ("size = \"1GiB\"", "", "`directory` and `size`"),
            ("size =", "class = \"flash\"\nsize =", "use nvme, ssd or hdd"),
            ("size = \"1GiB\"", "match = \"/dev/sd*\"", "`directory` and `size`"),
            ("directory = \"/data\"\nsize = \"1GiB\"", "match = \"/dev/[a\"", "has the pattern"),
        ] {
            let error = check(from, to).unwrap_err();
            assert!(error.contains(words), "{error}");
        }
    }

    #[test]
    fn only_listeners_beyond_loopback_are_reachable() {
        let at = |text| Address::parse_tcp(text).unwrap();
        let mut node = NodeConfig::new(ClusterId::default(), NodeId(1), "pool".into(), Vec::new());
        node.peer_listen = Some(at("localhost:7430"));
        node.nbd_listen = vec![at("[::1]:10809"), Address::Unix("nbd.sock".into())];
        assert_eq!(exposure(&node, Some(&at("127.0.0.1:7440")), false).reachable, [""; 0]);
        assert_eq!(exposure(&node, Some(&at("0.0.0.0:7440")), false).reachable, ["admin"]);
        (node.peer_listen, node.nvme_listen) = (Some(at("n1:7430")), Some(at("10.0.0.1:4420")));
        assert_eq!(exposure(&node, None, false).reachable, ["peers", "hosts"]);
    }
}
