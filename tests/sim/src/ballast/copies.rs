//! Copies of a node that the cluster must refuse: a clone running beside it, and an old image of
//! its disks (hazard **amnesia**).

use std::cell::RefCell;
use std::net::SocketAddr;
use std::rc::Rc;

use ballast_block::{NodeId, ShardId};
use ballast_control::Node;
use ballast_env::knobs::Knob;
use ballast_env::network::Address;
use ballast_node::shards;

use super::{Ballast, PEER_PORT};
use crate::env::SimEnv;
use crate::machine::{Crash, MachineOptions, ip_of};
use crate::nemesis::start_if_down;
use crate::world::World;

const CLONE: NodeId = NodeId(101);

/// Time within which a healthy cluster admits a starting node, in milliseconds.
const ADMITTED_MS: u64 = 3_000;

impl Ballast {
    /// Starts node `of` on another machine from a copy of its first pool, like a cloned virtual
    /// machine. The copy has its own address.
    pub async fn start_copy(&self, env: SimEnv, of: NodeId) -> Node {
        let mut config = self.config(of, ShardId(0));
        config.peer_listen = Some(Address::Tcp(SocketAddr::new(ip_of(env.node()), PEER_PORT)));
        (config.nbd_listen, config.nvme_listen) = (Vec::new(), None);
        let only = shards::wirings(self.0.cluster, [ShardId(0)]).pop().expect("one was asked for");
        ballast_control::start(env.as_env(), config, only, None).await.expect("the copy is whole")
    }

    /// Starts copies of a node in a healthy cluster, and describes one that was wrongly admitted.
    /// Runs only if a knob speeds up mark renewal, which takes minutes in production.
    pub async fn admitted_copy(&self, world: &World) -> Option<String> {
        let renewal_ms = world.turned(Knob::RenewalMs).filter(|_| self.0.sizes.nodes > 1)?;
        world.note("copies");
        world.sleep_ms(ADMITTED_MS).await;
        let id = self.any_node(&world.rng("copies", 0));
        let image = world.disk(id).image();
        let machine = world.add_machine(CLONE, MachineOptions::default());
        machine.disk().restore(Some(&image));
        let clone = Rc::new(RefCell::new(None));
        let (this, started) = (self.clone(), clone.clone());
        machine.start(move |env| async move {
            started.replace(Some(this.start_copy(env, id).await));
            std::future::pending().await
        });
        world.sleep_ms(ADMITTED_MS).await;
        if clone.borrow().as_ref().is_some_and(|node| node.admin().is_ready())
            || !self.serves(id, 0)
        {
            return Some(format!("a clone of {id} was let in while {id} was heard"));
        }
        machine.crash(Crash::Kill);
        world.sleep_ms(3 * renewal_ms).await;
        world.machine(id)?.crash(Crash::PowerLoss);
        world.disk(id).restore(Some(&image));
        start_if_down(self, world, id);
        world.sleep_ms(ADMITTED_MS).await;
        self.serves(id, 0).then(|| format!("{id} was put back by three marks, and is let in"))
    }
}
