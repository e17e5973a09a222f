//! Which machines are storage nodes, and what their files say about the others.
//!
//! Machines join one after another, so the cluster must give each its machine number as its id.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use ballast_block::{ClusterId, GroupId, NodeId, ShardId};
use ballast_cluster::Error;
use ballast_cluster::domains::ZONE_LABEL;
use ballast_cluster::planner::voters;
use ballast_control::Node;
use ballast_env::clock::Clock;
use ballast_env::network::Address;
use ballast_node::config::{Contact, NodeConfig};
use ballast_node::offline::join::{self, Grant};

use super::{Ballast, PEER_PORT, Sizes, pool_of};
use crate::env::SimEnv;
use crate::machine::{MachineOptions, ip_of};
use crate::nemesis::start_if_down;
use crate::world::World;

pub(super) struct Machines {
    sizes: Sizes,
    present: BTreeSet<NodeId>,
    /// The highest machine number so far, and the highest that the cluster has given out.
    last: u32,
    granted: u32,
    /// How often each has changed its address.
    moves: BTreeMap<NodeId, u16>,
    zones: BTreeMap<NodeId, String>,
}

impl Machines {
    pub(super) fn new(sizes: Sizes) -> Self {
        let (present, last) = ((1..=sizes.nodes).map(NodeId).collect(), sizes.nodes);
        let (granted, (moves, zones)) = (if sizes.joins { 0 } else { last }, Default::default());
        Self { sizes, present, last, granted, moves, zones }
    }

    pub(super) fn present(&self) -> BTreeSet<NodeId> {
        self.present.clone()
    }

    pub(super) fn config(&self, cluster: ClusterId, id: NodeId, shard: ShardId) -> NodeConfig {
        let contact = |node: NodeId| {
            let unknown_move = u16::from(node == id && self.sizes.moved == Some(id));
            let port = PEER_PORT + unknown_move + self.moves.get(&node).unwrap_or(&0);
            let peer_address = Address::Tcp(SocketAddr::new(ip_of(node), port));
            Contact { node, name: format!("n{}", node.0), peer_address }
        };
        let mut config = NodeConfig::new(cluster, id, pool_of(shard), vec![contact(id)]);
        if self.sizes.joins || id.0 > self.sizes.nodes {
            config.join = self.present.iter().take(2).map(|&it| contact(it).peer_address).collect();
        } else {
            config.listed = (1..=self.sizes.nodes).map(NodeId).map(contact).collect();
        }
        config.labels.extend(self.zones.get(&id).map(|it| (ZONE_LABEL.to_owned(), it.clone())));
        config
    }
}

impl Ballast {
    /// Starts a new machine, which joins the cluster.
    pub fn add_node(&self, world: &World, zone: Option<&str>) -> NodeId {
        let id = {
            let mut machines = self.0.machines.borrow_mut();
            machines.last += 1;
            let id = NodeId(machines.last);
            machines.present.insert(id);
            machines.zones.extend(zone.map(|it| (id, it.to_owned())));
            id
        };
        world.add_machine(id, MachineOptions::default());
        start_if_down(self, world, id);
        id
    }

    /// Gives a node another address from its next start on.
    pub fn change_address(&self, id: NodeId) {
        *self.0.machines.borrow_mut().moves.entry(id).or_default() += 1;
    }

    /// Asks once to remove a node, and switches it off when that is done. `None`: no answer.
    pub async fn remove_node(
        &self,
        world: &World,
        through: NodeId,
        id: NodeId,
        dead: bool,
    ) -> Option<Result<bool, Error>> {
        let seen = if dead { Some(self.observation(world, through)?) } else { None };
        let remove = async move |node: Node| {
            node.control().remove_node(id, seen.as_ref(), Duration::from_secs(10)).await
        };
        let answer = self.call(world, through, ShardId(0), remove).await;
        world.note(format!("{id} is to be removed: {answer:?}"));
        if answer == Some(Ok(true)) {
            world.machine(id).expect("a node").set_gone(true);
            self.drop_handles(id);
            self.0.machines.borrow_mut().present.remove(&id);
        }
        answer
    }

    /// What is left to do until the running nodes have equal states, every node has its member in
    /// the cluster group, and the right number of them vote. Nothing is asked of the `rotten` node.
    pub fn unsettled_roster(&self, world: &World, rotten: Option<NodeId>) -> Option<String> {
        let Some(state) = self.newest_state(world) else { return Some("no node runs".to_owned()) };
        let voters = Vec::from_iter(state.nodes().filter(|it| it.votes).map(|it| it.id));
        let are_enough =
            rotten.is_some() || voters.len() == voters::voters_among(self.nodes().count());
        if !are_enough || !state.nodes().map(|it| it.id).eq(self.nodes()) {
            return Some(format!("the nodes are {:?}", Vec::from_iter(state.nodes())));
        }
        let members = |nodes: &[NodeId]| -> BTreeSet<u64> {
            nodes.iter().filter_map(|&id| Some(state.node(id)?.cluster_member().0)).collect()
        };
        self.nodes().filter(|&id| Some(id) != rotten).find_map(|id| {
            let Some(node) = self.running(id).filter(|it| it.admin().is_ready()) else {
                return Some(format!("{id} is not ready"));
            };
            let own =
                node.pool().replicas().into_iter().find(|it| it.group_id() == GroupId::CLUSTER);
            let (log, own) =
                (own.expect("shard 0 has one").membership(), node.admin().cluster_state());
            assert!(own.revision() != state.revision() || *own == state, "{id} has another state");
            let all = members(&Vec::from_iter(self.nodes()));
            let agree = log.voter_ids().eq(members(&voters)) && log.nodes().map(|it| it.0).eq(&all);
            let is_level = own.revision() == state.revision() && (agree || rotten.is_some());
            (!is_level).then(|| format!("{id} is at revision {} with {log}", own.revision()))
        })
    }

    /// Waits for the ids of a machine's first pool. The first machine creates the cluster.
    pub(super) async fn grant(&self, env: &SimEnv) -> Grant {
        let id = env.node();
        let has_further = self.0.formatted.borrow().contains(&(id, ShardId(1)));
        loop {
            let (config, granted) = (self.config(id, ShardId(0)), self.0.machines.borrow().granted);
            let answer = match granted {
                _ if granted + 1 < id.0 => None,
                0 => Some(join::create(&env.as_env(), &config).await),
                _ => Some(join::join(&env.as_env(), &config, has_further.then_some(id)).await),
            };
            match answer {
                Some(Ok(grant)) => {
                    assert_eq!(grant.node, id, "a node id is given twice, or skipped");
                    let mut machines = self.0.machines.borrow_mut();
                    machines.granted = machines.granted.max(id.0);
                    return grant;
                }
                Some(Err(error)) => env.world().note(format!("{id} waits to join: {error}")),
                None => {}
            }
            env.sleep(Duration::from_millis(200)).await;
        }
    }
}
