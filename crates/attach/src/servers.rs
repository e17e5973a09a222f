//! Where a cluster's nodes serve NBD and NVMe, and in which order a host tries them. Does no I/O.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use ballast_api::v1 as api;

use crate::address::Address;

/// NBD's own port.
pub const NBD_PORT: u16 = 10809;

/// The host of a node's peer address, with this port.
pub fn beside_peers(node: &api::Node, port: u16) -> Option<Address> {
    let (host, _) = node.peer_address.rsplit_once(':')?;
    Address::parse(&format!("{host}:{port}")).ok()
}

/// A node's NBD address. Nodes report only their own, so one without a report is assumed to use the
/// same port as one that reported.
pub fn of_node(node: &api::Node, all: &[api::Node]) -> Option<Address> {
    match listener(node) {
        Some(bound) => reached_at(node, bound),
        None => {
            beside_peers(node, all.iter().find_map(listener).map_or(NBD_PORT, |bound| bound.port()))
        }
    }
}

/// Each node's NBD port, on the host of its peer address as in a publish context.
pub fn of_all(nodes: &[api::Node]) -> Vec<Address> {
    let port = |node| listener(node).or_else(|| nodes.iter().find_map(listener));
    nodes
        .iter()
        .filter_map(|node| beside_peers(node, port(node).map_or(NBD_PORT, |bound| bound.port())))
        .collect()
}

fn reached_at(node: &api::Node, listener: SocketAddr) -> Option<Address> {
    // A wildcard or loopback address would lead the client to its own host.
    if listener.ip().is_unspecified() || listener.ip().is_loopback() {
        return beside_peers(node, listener.port());
    }
    Address::parse(&listener.to_string()).ok()
}

/// Whether a node answers, and serves no NVMe.
pub fn lacks_nvme(node: &api::Node) -> bool {
    !node.version.is_empty() && node.nvme_address.is_empty()
}

/// The NVMe addresses of the nodes that have a replica and answer, the best first. `instead` has
/// addresses by node id that replace those which the nodes report.
pub fn nvme_addresses(
    host: &str,
    first: u32,
    replicas: &[api::Replica],
    nodes: &[api::Node],
    instead: &BTreeMap<u32, Address>,
) -> Vec<Address> {
    let address = |node: &api::Node| {
        replicas.iter().find(|replica| replica.node == node.id)?;
        let reported = reached_at(node, node.nvme_address.parse().ok()?);
        instead.get(&node.id).cloned().or(reported)
    };
    ranked(host, first, replicas, nodes, address)
}

/// The addresses for a new device. `None` unless all nodes that answer serve NVMe: a leader of an
/// older version would let paths fence each other.
pub fn nvme_paths(
    host: &str,
    first: u32,
    replicas: &[api::Replica],
    nodes: &[api::Node],
) -> Option<Vec<Address>> {
    let paths = nvme_addresses(host, first, replicas, nodes, &BTreeMap::new());
    (!nodes.iter().any(lacks_nvme) && !paths.is_empty()).then_some(paths)
}

fn listener(node: &api::Node) -> Option<SocketAddr> {
    let all = node.nbd_addresses.iter().filter_map(|text| text.parse::<SocketAddr>().ok());
    all.min_by_key(|bound| bound.ip().is_loopback())
}

/// The node that is to answer under the lease of that epoch: the leader, or for one of many readers
/// each replica in turn.
pub fn first_node(volume: &api::Volume, epoch: u64) -> u32 {
    let lease = volume.leases.iter().find(|lease| lease.epoch == epoch && lease.reader_node != 0);
    lease.map_or(volume.leader_node, |lease| lease.reader_node)
}

/// Where a volume is served, the best first: on the host itself, by the node `first`, by its other
/// replicas, by the rest.
pub fn ranked(
    host: &str,
    first: u32,
    replicas: &[api::Replica],
    nodes: &[api::Node],
    address: impl Fn(&api::Node) -> Option<Address>,
) -> Vec<Address> {
    let mut nodes: Vec<&api::Node> = nodes.iter().collect();
    nodes.sort_by_key(|node| {
        let has_replica = replicas.iter().any(|replica| replica.node == node.id);
        (node.name != host, node.id != first, !has_replica, node.id)
    });
    nodes.into_iter().filter_map(address).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_address_comes_first_and_nodes_without_one_not_at_all() {
        let node = |id: u32, name: &str, peer_address: &str| api::Node {
            id,
            name: name.to_owned(),
            peer_address: peer_address.to_owned(),
            ..Default::default()
        };
        let nodes = [
            node(1, "a", "10.0.0.1:7500"),
            node(2, "b", "10.0.0.2:7500"),
            node(3, "c", ""),
            node(4, "d", "10.0.0.4:7500"),
            node(5, "e", "[fd00::5]:7500"),
        ];
        let replica = |node| api::Replica { node, ..Default::default() };
        let replicas = [replica(2), replica(3), replica(4)];
        let order: Vec<String> =
            ranked("e", 4, &replicas, &nodes, |node| beside_peers(node, 10809))
                .iter()
                .map(Address::to_string)
                .collect();
        let expected = ["[fd00::5]:10809", "10.0.0.4:10809", "10.0.0.2:10809", "10.0.0.1:10809"];
        assert_eq!(order, expected);
    }

    #[test]
    fn nvme_is_offered_through_replicas_once_every_node_that_answers_has_it() {
        let node = |id: u32, version: &str, nvme: &str| api::Node {
            id,
            peer_address: format!("10.0.0.{id}:7430"),
            version: version.to_owned(),
            nvme_address: nvme.to_owned(),
            ..Default::default()
        };
        let replicas = [1, 2, 3].map(|node| api::Replica { node, ..Default::default() });
        let mut nodes =
            vec![node(1, "1", "0.0.0.0:4420"), node(2, "1", "10.1.0.2:9"), node(3, "", "")];
        nodes.push(node(4, "1", "10.0.0.4:4420"));
        let paths = nvme_paths("host", 2, &replicas, &nodes).unwrap();
        assert_eq!(
            paths.iter().map(Address::as_str).collect::<Vec<_>>(),
            ["10.1.0.2:9", "10.0.0.1:4420"]
        );
        nodes.push(node(5, "1", ""));
        assert_eq!(nvme_paths("host", 2, &replicas, &nodes), None);
        // A device that exists keeps its paths all the same.
        let instead = [1, 4].map(|id| (id, Address::parse("gate:1").unwrap())).into();
        let paths = nvme_addresses("host", 2, &replicas, &nodes, &instead);
        assert_eq!(paths.iter().map(Address::as_str).collect::<Vec<_>>(), ["10.1.0.2:9", "gate:1"]);
    }

    #[test]
    fn a_reported_nbd_address_is_used_and_its_port_assumed_for_other_nodes() {
        let both = |told: &[&str]| {
            let node = |id| api::Node { peer_address: format!("n{id}:7430"), ..Default::default() };
            let mut all = [1, 2].map(node);
            all[0].nbd_addresses = told.iter().map(|text| text.to_string()).collect();
            all.each_ref().map(|node| of_node(node, &all).unwrap().to_string())
        };
        assert_eq!(both(&[]), ["n1:10809", "n2:10809"]);
        assert_eq!(both(&["[::]:9"]), ["n1:9", "n2:9"]);
        assert_eq!(both(&["127.0.0.1:8", "10.1.0.1:9"]), ["10.1.0.1:9", "n2:9"]);
    }
}
