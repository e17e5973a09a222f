//! The settings of a file that all nodes share: it has `join` instead of a list of the nodes, so
//! each machine supplies its own name and address.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::path::PathBuf;

use ballast_block::{DiskClass, NodeId};
use ballast_env::network::Address;
use ballast_node::cluster::is_node_name;
use ballast_node::config::{Contact, NodeConfig};

use super::{check_pools, is_reachable, pools, setting};
use crate::address::TcpAddress;
use crate::config::{ConfigError, ConfigFile, DiskEntry};

/// The name of the pool's file in a `directory`.
const POOL_FILE: &str = "pool";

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

/// The node, with the id 0.
pub(super) fn node(file: &ConfigFile, join: &[TcpAddress]) -> Result<NodeConfig, ConfigError> {
    let join: Vec<Address> = join.iter().map(|address| address.0.clone()).collect();
    if file.node.is_some() || !file.nodes.is_empty() {
        return setting("join", "takes the place of `node` and [[nodes]]: keep one or the other");
    }
    if join.is_empty() || !join.iter().all(is_reachable) {
        return setting("join", "must have addresses at which nodes listen for their peers");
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
    match file
        .address
        .as_ref()
        .map(|address| &address.0)
        .or(listen.filter(|address| is_reachable(address)))
    {
        Some(given) if is_reachable(given) => return Ok(given.clone()),
        Some(_) => return setting("address", "must be one that the other nodes can connect to"),
        None => {}
    }
    let resolved: Vec<_> =
        join.iter().filter_map(|address| address.to_string().to_socket_addrs().ok()).collect();
    let are_all_known = resolved.len() == join.len();
    let resolved = resolved.into_iter().flatten();
    // Debian's /etc/hosts maps a machine's own name to a loopback address.
    let found =
        resolved.filter_map(source_towards).min_by_key(|address| address.ip().is_loopback());
    let Some(mut found) = found.filter(|address| are_all_known || !address.ip().is_loopback())
    else {
        return setting(
            "address",
            "is missing, and `join` does not resolve, or has no route: give --address",
        );
    };
    if let Some(Address::Tcp(listen)) = listen {
        found.set_port(listen.port());
    }
    Ok(Address::Tcp(found))
}

/// The local address that packets to `peer` would come from, with the peer's port. Sends nothing.
fn source_towards(peer: SocketAddr) -> Option<SocketAddr> {
    let any: IpAddr =
        if peer.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(peer).ok()?;
    Some(SocketAddr::new(socket.local_addr().ok()?.ip(), peer.port()))
}

/// The node's pools, as the file lists them, and how each is made.
pub(super) fn disks(file: &ConfigFile) -> Result<(Vec<PathBuf>, Vec<NewPool>), ConfigError> {
    if file.disks.is_empty() {
        let pools = pools(file.pool.clone(), file.pools.clone())?;
        return Ok(pools.into_iter().map(|pool| (pool, NewPool::default())).unzip());
    }
    if file.pool.is_some() || file.pools.is_some() {
        return setting("disks", "takes the place of `pool` and `pools`: keep one or the other");
    }
    let (paths, new) = file.disks.iter().map(disk).collect::<Result<_, _>>()?;
    Ok((check_pools("disks", paths)?, new))
}

/// The class that the file gives each of `pools` pools.
pub(super) fn classes(
    file: &ConfigFile,
    pools: usize,
) -> Result<Vec<Option<DiskClass>>, ConfigError> {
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
                let unmatched = Some("no disk was looked for".to_owned());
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

#[cfg(test)]
mod tests {
    use crate::settings::Settings;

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
        let classes = check("[[disks]]", first).unwrap().classes;
        assert_eq!(format!("{classes:?}"), "[Some(Ssd), Some(Hdd)]");
    }

    #[test]
    fn what_does_not_go_with_join_is_refused_by_name() {
        for (from, to, words) in [
            ("name", "node = 1\nname", "takes the place of `node`"),
            ("name", "pool = \"p\"\nname", "takes the place of `pool`"),
            ("insecure = true", "", "[tls] is missing"),
            ("insecure", "tls = {}\ninsecure", "contradicts"),
            ("insecure = true", "tls.plain_hosts = [\"10.0.5\"]", "write 10.0.5.0/24"),
            ("name", "address = \"0.0.0.0:1\"\nname", "can connect"),
            ("\"a\"", "\"A_1\"", "lowercase"),
            ("\"127.0.0.1:7430\"", "", "must have addresses"),
            ("size = \"1GiB\"", "", "`directory` and `size`"),
            ("size =", "class = \"flash\"\nsize =", "use nvme, ssd or hdd"),
            ("size = \"1GiB\"", "match = \"/dev/sd*\"", "`directory` and `size`"),
            ("directory = \"/data\"\nsize = \"1GiB\"", "match = \"/dev/[a\"", "has the pattern"),
        ] {
            let error = check(from, to).unwrap_err();
            assert!(error.contains(words), "{error}");
        }
    }
}
