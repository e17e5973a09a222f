//! The table `[tls]` of the nodes' files, and the renewals of a random run.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ballast_block::{ClusterId, NodeId};
use ballast_node::security::{Security, TlsConfig};

use super::{Ballast, Sizes};
use crate::tls::LONG;
use crate::world::World;

/// Longest pause between two renewals, in milliseconds.
const RENEWAL_MS_MAX: u64 = 2_000;

/// What the last process on each machine has read at its start.
#[derive(Default)]
pub(super) struct Loaded(RefCell<BTreeMap<NodeId, Arc<Security>>>);

impl Loaded {
    /// Only a cluster that begins with TLS has files that `require` it.
    pub(super) fn read(&self, world: &World, cluster: ClusterId, id: NodeId, require: bool) {
        if require {
            world.keyring().spread(cluster);
            world.keyring().forbid_plain_text(true);
        }
        let own = world.keyring().of(id, &format!("node/n{}", id.0));
        let (plain_hosts, takes_secrets) = (Vec::new(), true);
        let tls =
            own.map(|certificates| TlsConfig { certificates, require, plain_hosts, takes_secrets });
        self.0.borrow_mut().insert(id, Arc::new(tls.map_or_default(Security::new)));
    }

    pub(super) fn of(&self, id: NodeId) -> Arc<Security> {
        self.0.borrow().get(&id).cloned().unwrap_or_default()
    }
}

/// Renews the certificates of running nodes for ever. Listed nodes also get expired ones.
pub async fn renew_at_random(ballast: Ballast, world: World) {
    let (Sizes { tls, joins, .. }, rng) = (ballast.0.sizes, world.rng("renewals", 0));
    if !tls {
        return;
    }
    loop {
        world.sleep_ms(rng.below(RENEWAL_MS_MAX)).await;
        let id = ballast.any_node(&rng);
        let lifetime = if !joins && rng.chance(500_000) { Duration::ZERO } else { LONG };
        let files = world.keyring().issue(&format!("node/n{}", id.0), 0, lifetime);
        assert!(ballast.security(id).certificates().expect("it has started").renew(Ok(files)));
    }
}
