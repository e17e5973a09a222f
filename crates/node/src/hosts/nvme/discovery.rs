//! The discovery controller: lists the paths of the asking host's leases. Only shard 0 has one.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use ballast_block::NodeId;
use ballast_env::clock::timeout;
use ballast_env::network::Address;
use ballast_nvme_tcp::discovery::Entry;
use ballast_nvme_tcp::names::{Subsystem, host_nqn};
use ballast_nvme_tcp::{Answer, Connect, Controller, Event, Identity, Step};
use futures_util::future::join_all;
use prost::Message;

use super::admission::serving_nodes;
use super::connection::Connection;
use crate::config::Contact;
use crate::hosts::Hosts;
use crate::peers::calls::Callee;

/// How long a host without keep-alives may be silent: what the specification suggests.
const SILENCE_MAX: Duration = Duration::from_mins(2);

const ASK_MAX: Duration = Duration::from_secs(1);

/// Asks where a node listens for NVMe/TCP hosts.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct PortalAskV1 {}

impl Hosts {
    /// `IP:PORT`; empty if this shard does not listen.
    pub(crate) fn nvme_portal(&self) -> String {
        self.nvme.address.borrow().as_ref().map_or_default(ToString::to_string)
    }
}

pub(super) async fn serve(mut connection: Connection, connect: Connect) {
    let hosts = connection.hosts.clone();
    let identity = Identity { subsystem: None, controller: 1, read_only: true };
    let mut controller = Controller::new(identity, connect.keep_alive);
    connection.session.connected(Ok(identity.controller));
    let mut paths = Vec::new();
    loop {
        let limit = controller.keep_alive().max(SILENCE_MAX);
        let event = timeout(&hosts.env, limit, connection.next_event()).await;
        let Some(Some(Event::Admin(command))) = event else { break };
        let answer = match controller.command(&command) {
            Step::Answer(answer) => answer,
            Step::Held => continue,
            Step::Enabled | Step::Disabled => Answer::Done(0),
            Step::NeedsPaths => {
                // Hosts read the log in many pieces, and its header before and after them.
                if command.log_offset() == 0 || paths.is_empty() {
                    paths = paths_of(&hosts, &connect.host).await;
                }
                controller.discovery_log(&command, &paths)
            }
            Step::NeedsSize => unreachable!("it has no namespace"),
        };
        connection.session.answer(command.id(), answer);
    }
    connection.close().await;
}

/// The paths of a host's leases, through the nodes that answer now.
async fn paths_of(hosts: &Hosts, host: &str) -> Vec<Entry> {
    let ask = async |node: &Contact| {
        Some((node.node, timeout(&hosts.env, ASK_MAX, portal_of(hosts, node)).await??))
    };
    let portals = join_all(hosts.cluster.members().all().map(ask)).await;
    let portals: BTreeMap<NodeId, SocketAddr> = portals.into_iter().flatten().collect();
    let state = hosts.cluster.state();
    let mut entries = Vec::new();
    for volume in state.volumes().filter(|volume| volume.is_live()) {
        for lease in volume.leases.iter().filter(|lease| host_nqn(&lease.host) == host) {
            let subsystem = Subsystem { volume: volume.id, lease: Some(lease.epoch) };
            let entry = |node: NodeId| {
                Some(Entry { subsystem, port: node.0 as u16, address: *portals.get(&node)? })
            };
            entries
                .extend(serving_nodes(&state, volume.part.group_id).into_iter().filter_map(entry));
        }
    }
    entries
}

async fn portal_of(hosts: &Hosts, node: &Contact) -> Option<SocketAddr> {
    let portal = if node.node == hosts.config.node {
        hosts.nvme_portal()
    } else {
        hosts
            .links
            .ask(Callee::shard(node.node.first_shard()), &PortalAskV1 {}, ASK_MAX)
            .await
            .ok()?
    };
    let listener: SocketAddr = portal.parse().ok()?;
    if !listener.ip().is_unspecified() {
        return Some(listener);
    }
    match hosts.env.resolve(&node.peer_address).await.ok()?.first()? {
        Address::Tcp(peer) => Some(SocketAddr::new(peer.ip(), listener.port())),
        Address::Host(..) | Address::Unix(_) => None,
    }
}
