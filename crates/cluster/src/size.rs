//! How long the encoded state may get, and whether it has reached a length, without encoding it.

use ballast_block::limits::CLUSTER_STATE_BYTES_MAX;
use ballast_block::{Feature, ShardId};
use prost::Message;

use crate::changes::Changes;
use crate::limits::{LARGE_STATE_BYTES_MAX, STATE_OF_POOL_ONE_IN};
use crate::records::{Lease, LeaseOwner, Node, PoolSpace, PoolState, Volume};
use crate::snapshots::Rewrites;
use crate::state::ClusterState;

/// Upper bounds of the encoded length of each kind of record, in bytes, without its strings and
/// lists: every number at its longest, with tags and lengths.
const STATE_BYTES: usize = 176;
const NODE_BYTES: usize = 336;
const NODE_ID_BYTES: usize = 8;
const LABEL_BYTES: usize = 16;
const POOL_BYTES: usize = 128;
const VOLUME_BYTES: usize = 152;
const LEASE_BYTES: usize = 52;
const ANCESTRY_BYTES: usize = 276;
const REWRITES_BYTES: usize = 256;
const CHANGES_BYTES: usize = 128;
/// With the goal.
const ATTRIBUTES_BYTES: usize = 144;
/// Around a record or a string whose length is known.
const FRAME_BYTES: usize = 8;
const TRASHED_BYTES: usize = 40;
/// With its name, and so is the next.
const KEY_BYTES: usize = 96;
const ENCRYPTION_BYTES: usize = 96;
/// With its id in the volume's list.
const REPLICA_BYTES: usize = 64;

impl ClusterState {
    /// The length from which the state takes no more volumes or snapshots.
    pub fn length_limit(&self) -> usize {
        let first =
            self.pools().filter(|pool| pool.shard == ShardId(0) && pool.state != PoolState::Lost);
        first.map(|pool| self.length_limit_on(pool.space)).min().unwrap_or(CLUSTER_STATE_BYTES_MAX)
    }

    /// The same, if a first pool with that space were the smallest.
    pub(crate) fn length_limit_on(&self, space: PoolSpace) -> usize {
        let share = match self.level.has(Feature::StateInParts) {
            true => (space.capacity_bytes / STATE_OF_POOL_ONE_IN) as usize,
            false => 0,
        };
        // Events have a limit of their own, and take no room from volumes.
        share.clamp(CLUSTER_STATE_BYTES_MAX, LARGE_STATE_BYTES_MAX) + self.notices.length_at_most()
    }

    /// The length of [`ClusterState::encode`], if it is `limit` bytes or more. Counts exactly only
    /// when that is close, and never looks at a snapshot.
    pub fn length_from(&self, limit: usize) -> Option<usize> {
        (self.length_at_most() >= limit)
            .then(|| self.encoded_length())
            .filter(|&length| length >= limit)
    }

    /// An upper bound of the length of [`ClusterState::encode`]. It allocates nothing.
    pub fn length_at_most(&self) -> usize {
        STATE_BYTES
            + self.notices.length_at_most()
            + self.security.length_at_most()
            + self.backups.length_at_most()
            + self.snapshot_groups.length_at_most()
            + self.keys.len() * KEY_BYTES
            + self.erasures.length_at_most()
            + self.nodes().map(node_bytes).sum::<usize>()
            + self.removed.len() * NODE_ID_BYTES
            + self.pools.len() * POOL_BYTES
            + self.volumes().map(volume_bytes).sum::<usize>()
            + self.replicas.len() * REPLICA_BYTES
    }
}

fn node_bytes(node: &Node) -> usize {
    let labels = node.labels.iter().map(|(key, value)| LABEL_BYTES + key.len() + value.len());
    NODE_BYTES + node.name.len() + node.peer_address.len() + labels.sum::<usize>()
}

fn volume_bytes(volume: &Volume) -> usize {
    let leases = volume.leases.iter().map(lease_bytes);
    let ancestry = volume.ancestry.as_ref().map_or(0, |_| ANCESTRY_BYTES);
    let snapshots = volume.snapshots.encoded_bytes();
    let rewrites = if volume.rewrites == Rewrites::default() { 0 } else { REWRITES_BYTES };
    let changes = if volume.changes == Changes::default() { 0 } else { CHANGES_BYTES };
    let parts =
        ancestry + snapshots + rewrites + changes + volume.chosen_nodes.len() * NODE_ID_BYTES;
    let encryption = volume.encryption.as_ref().map_or(0, |_| ENCRYPTION_BYTES);
    VOLUME_BYTES
        + volume.name.len()
        + leases.sum::<usize>()
        + parts
        + encryption
        + volume.backups.as_ref().map_or(0, |backups| FRAME_BYTES + backups.encoded_len())
        + profile_bytes(volume)
}

fn lease_bytes(lease: &Lease) -> usize {
    let owner = if let LeaseOwner::Admin(identity) = &lease.owner { identity.len() } else { 0 };
    LEASE_BYTES + lease.host.len() + lease.reason.len() + owner
}

fn profile_bytes(volume: &Volume) -> usize {
    let is_set = volume.modified_at > 0 || !volume.profile.attributes.is_empty();
    let claim = volume.profile.claim.as_ref().map_or(0, |claim| FRAME_BYTES + claim.encoded_len());
    let schedules: usize =
        volume.profile.schedules.iter().map(|name| FRAME_BYTES + name.len()).sum();
    usize::from(is_set) * ATTRIBUTES_BYTES
        + claim
        + schedules
        + volume.trashed.map_or(0, |_| TRASHED_BYTES)
}
