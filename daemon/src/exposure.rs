//! Which of a node's ports other machines can reach.

use ballast_env::network::Address;
use ballast_node::cluster::health::ExposureV1;
use ballast_node::cluster::security::Traffic;
use ballast_node::config::NodeConfig;

/// Finds the kinds of traffic for which the node listens on an address other than loopback.
pub fn of(node: &NodeConfig, grpc: Option<&Address>, allows_plain: bool) -> ExposureV1 {
    let peer = node.peer_listen.as_ref().or(node.own().map(|contact| &contact.peer_address));
    let hosts = node.nbd_listen.iter().chain(&node.nvme_listen);
    let ports = [
        (Traffic::Peers, Vec::from_iter(peer)),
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
    use ballast_block::{ClusterId, NodeId};

    use super::*;

    #[test]
    fn only_listeners_beyond_loopback_are_reachable() {
        let at = |text| Address::parse_tcp(text).unwrap();
        let mut node = NodeConfig::new(ClusterId::default(), NodeId(1), "pool".into(), Vec::new());
        node.peer_listen = Some(at("localhost:7430"));
        node.nbd_listen = vec![at("[::1]:10809"), Address::Unix("nbd.sock".into())];
        assert_eq!(of(&node, Some(&at("127.0.0.1:7440")), false).reachable, [""; 0]);
        assert_eq!(of(&node, Some(&at("0.0.0.0:7440")), false).reachable, ["admin"]);
        (node.peer_listen, node.nvme_listen) = (Some(at("n1:7430")), Some(at("10.0.0.1:4420")));
        assert_eq!(of(&node, None, false).reachable, ["peers", "hosts"]);
    }
}
