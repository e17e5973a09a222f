//! Reads what a node's replicas have applied, so that they can be compared.

use std::cell::RefCell;
use std::rc::Rc;

use ballast_block::NodeId;
use ballast_raft_store::replica::ReadError;

use super::Ballast;
use super::digest::digest;
use crate::claim;
use crate::world::World;

/// A replica as the harness sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaContents {
    /// The volume's index in [`Ballast::volumes`]; claims are numbered after those.
    pub volume: usize,
    /// The log position that is applied.
    pub applied: u64,
    /// A digest of the contents at that position; `None` when some of it is damaged on that disk.
    pub digest: Option<u64>,
}

impl Ballast {
    /// The applied state of the node's replicas, for comparison. Omits those that can't be read
    /// now.
    pub async fn replicas(&self, world: &World, id: NodeId) -> Vec<ReplicaContents> {
        let Some(machine) = world.machine(id).filter(|machine| machine.is_running()) else {
            return Vec::new();
        };
        let found = Rc::new(RefCell::new(None));
        let (answer, this) = (found.clone(), self.clone());
        machine.inject(async move {
            let mut digests = Vec::new();
            for volume in 0..this.0.sizes.volumes + this.0.sizes.claims {
                digests.extend(this.replica(id, volume).await);
            }
            answer.replace(Some(digests));
        });
        // A node that dies meanwhile never answers.
        for _ in 0..1_000 {
            if let Some(digests) = found.take() {
                return digests;
            }
            world.sleep_ms(10).await;
        }
        Vec::new()
    }

    async fn replica(&self, id: NodeId, volume: usize) -> Option<ReplicaContents> {
        let member = self.member(id, volume)?;
        // A lagging node may still resolve the name to a deleted volume.
        let of_name = self.nodes().filter_map(|node| self.member(node, volume));
        let newest = of_name.map(|member| member.group().replica().group_id()).max();
        let own = member.group().replica();
        if own.is_draining() || Some(own.group_id()) != newest {
            return None;
        }
        let applied = member.group().applied_id()?.1;
        let is_claimed = volume >= self.0.sizes.volumes;
        let blocks = if is_claimed { claim::USED_BLOCKS } else { self.0.sizes.volume_blocks };
        let digest = match digest(&member, blocks).await {
            Ok(digest) => Some(digest),
            // Damaged blocks are repaired on demand.
            Err(ReadError::Damaged { .. }) => None,
            Err(_) => return None,
        };
        // If entries were applied during the read, the digest matches no log position.
        (member.group().applied_id()?.1 == applied).then_some(ReplicaContents {
            volume,
            applied,
            digest,
        })
    }
}
