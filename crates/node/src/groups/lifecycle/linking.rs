//! Keeps this shard's links in line with the cluster's nodes, as they join, move and are removed.
//!
//! Shard 0 keeps a link to shard 0 of every node, and each shard one to its partners. Only says
//! whom to dial, and where. `crates/node/src/peers/admission.rs` decides who is let in.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use ballast_block::{NodeId, NodeShard, ShardId};
use ballast_cluster::ClusterState;
use ballast_cluster::nodes::{self, NodeError};
use ballast_env::network::Address;

use crate::groups::Groups;
use crate::peers::addresses::Source;
use crate::peers::admission::known_pool;
use crate::peers::inquiry;
use crate::peers::inquiry::InquiryV1;
use crate::peers::links::{Handler, OTHER_CREATION};

/// Least time between two rounds. The state may change hundreds of times a second.
const ROUND_MIN: Duration = Duration::from_millis(50);

/// A link that is not kept ends when it was not needed between two sweeps this far apart.
const SWEEP_PAUSE: Duration = Duration::from_mins(1);

/// Time between two inquiries while a node can't be reached, and while all can.
const SEARCH_PAUSE: Duration = Duration::from_secs(1);
const IDLE_PAUSE: Duration = Duration::from_mins(1);

/// What a round depends on. It takes time for every node, and most changes are of volumes only.
struct Basis {
    state: ClusterState,
    is_accepted: bool,
    heard_of: Vec<NodeId>,
}

impl Basis {
    fn of(groups: &Groups) -> Self {
        Self {
            state: groups.cluster.state().clone(),
            is_accepted: groups.is_accepted(),
            heard_of: groups.links.addresses.nodes(),
        }
    }

    fn is_like(&self, other: &Self) -> bool {
        self.state.has_machines_of(&other.state)
            && self.is_accepted == other.is_accepted
            && self.heard_of == other.heard_of
    }
}

impl Groups {
    pub(crate) async fn run_links(self: Rc<Self>, own: Address, handler: Rc<dyn Handler>) {
        let mut changes = self.cluster.changes();
        let mut sweep_at = self.env.now().after(SWEEP_PAUSE);
        let mut last = None;
        while self.refusal().is_none() {
            changes.seen();
            let node = self.config.node;
            if nodes::is_removed(&self.cluster.state(), node) {
                return self.refuse(&NodeError::NodeRemoved { node }.to_string());
            }
            let (now, is_sweep_due) = (Basis::of(&self), self.env.now() >= sweep_at);
            match last.as_ref().is_some_and(|last| now.is_like(last)) && !is_sweep_due {
                true => self.partners().into_iter().for_each(|peer| self.links.need(peer)),
                false => round(&self, &own, &handler),
            }
            last = Some(now);
            if is_sweep_due {
                self.links.sweep().into_iter().for_each(|peer| handler.link_down(peer));
                sweep_at = self.env.now().after(SWEEP_PAUSE);
            }
            self.env.sleep(ROUND_MIN).await;
            tokio::select! {
                biased;
                going_on = changes.next() => if !going_on { return },
                () = self.links.addresses.until_added() => {}
                () = self.env.sleep(sweep_at.since(self.env.now())) => {}
            }
        }
    }

    /// Asks the nodes of `join`, in turn, where the others are. That finds the cluster for a new
    /// node, and after all addresses have changed.
    pub(crate) async fn run_search(self: Rc<Self>) {
        let Groups { env, links, config, .. } = &*self;
        let is_complete = || {
            let members = self.cluster.members();
            self.is_accepted() && members.peers().all(|peer| links.reaches(peer.node))
        };
        for place in config.join.iter().cycle() {
            let addresses = inquiry::resolve(env, place).await.unwrap_or_default();
            if !addresses.is_empty() {
                ask(&self, &addresses[env.random_u64() as usize % addresses.len()]).await;
            }
            let due = env.now().after(IDLE_PAUSE);
            env.sleep(SEARCH_PAUSE).await;
            while self.refusal().is_some() || is_complete() && env.now() < due {
                env.sleep(SEARCH_PAUSE).await;
            }
        }
    }

    /// The shards that share a volume with this one.
    pub fn partners(&self) -> BTreeSet<NodeShard> {
        self.cluster.state().partners_of(self.pool.id()).map(|pool| pool.place()).collect()
    }
}

fn round(groups: &Groups, own: &Address, handler: &Rc<dyn Handler>) {
    let Groups { links, config, .. } = groups;
    let (members, state) = (groups.cluster.members(), groups.cluster.state().clone());
    NodeId::learn_names(members.all().map(|contact| (contact.node, contact.name.clone())));
    let mut is_news = false;
    for peer in members.peers() {
        let is_new = links.addresses.note(peer.node, Source::Record, &peer.peer_address);
        is_news |= is_new && !config.listed.contains(peer);
    }
    if is_news && groups.cluster.member().is_some() {
        // A start knows only the state of the last checkpoint, and finds the others by that.
        let pool = groups.pool.clone();
        groups.env.spawn(async move { drop(pool.checkpoint().await) });
    }
    // This copy of the state may be older than a node that calls, and only that node may have more.
    let mut nodes = BTreeSet::from([config.node]);
    for node in links.addresses.nodes() {
        if nodes::is_removed(&state, node) {
            links.forget(node).into_iter().for_each(|peer| handler.link_down(peer));
        } else {
            nodes.insert(node);
        }
    }
    for peer in links.dialled().into_iter().filter_map(|place| links.peer(place)) {
        if groups.is_accepted() && known_pool(&state, &peer).is_err() {
            // Two machines joined under one name, and the cluster has accepted the other.
            links.disconnect(peer.place());
        }
    }
    let links_to_all = groups.shard == ShardId(0);
    let mut kept = groups.partners();
    kept.extend(nodes.iter().filter(|_| links_to_all).map(|node| node.at(groups.shard)));
    links.allow(own, handler, nodes);
    kept.into_iter().for_each(|peer| links.need(peer));
}

async fn ask(Groups { env, links, config, .. }: &Groups, at: &Address) {
    let Ok((peer, Some(answer))) =
        InquiryV1::about(config.cluster).ask(env, &config.security, at).await
    else {
        return;
    };
    if links.note_creation(&peer) {
        return tracing::error!(address = %at, "{OTHER_CREATION}");
    }
    for (node, address) in answer.addresses.iter().map(|(&id, address)| (NodeId(id), address)) {
        // This node's own answer would only put old addresses back.
        if ![node, peer.node].contains(&config.node)
            && let Some(address) = Address::parse_tcp(address)
        {
            links.addresses.note(node, Source::Inquiry, &address);
        }
    }
}
