//! A status report: what this node knows of the cluster at one moment. The reasons of the status
//! and the features' API views are made from it. This directory has the parts that both use.

pub(crate) mod ancestry;
mod changes;
pub(crate) mod plain_data;

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::time::Duration;

use ballast_api::v1 as api;
use ballast_block::{NodeId, ShardId, VolumeId};
use ballast_cluster::health::Observation;
use ballast_cluster::planner::Patience;
use ballast_cluster::{Pool, PoolState, Replica, Volume, VolumePhase};
use ballast_env::clock::Instant;
use ballast_node::cluster_group::Members;

/// The cluster's state and what every node that answered reports of itself.
pub struct StatusReport {
    /// What health is judged by.
    pub seen: Observation,
    pub taken_at: Instant,
    /// The volumes whose creation, change or deletion makes no progress, and for how long.
    pub stuck: Vec<(VolumeId, Duration)>,

    pub members: Members,
    /// How long the planner waits.
    pub patience: Patience,
    /// The limit on provisioned volume size, in percent of pool capacity; `None` for no limit.
    pub overcommit_percent: Option<u64>,
    /// Why the cluster refuses pools of this node, by shard. Shard 0's only if that is for good.
    pub refused: BTreeMap<ShardId, String>,
    /// What the cluster waits for, if it serves nothing until it is migrated from an old release.
    pub migration: Option<String>,
}

impl Deref for StatusReport {
    type Target = Observation;

    fn deref(&self) -> &Observation {
        &self.seen
    }
}

impl DerefMut for StatusReport {
    fn deref_mut(&mut self) -> &mut Observation {
        &mut self.seen
    }
}

impl StatusReport {
    /// A node's name in the configuration.
    pub fn name_of(&self, id: NodeId) -> &str {
        let configured = self.members.get(id).map(|contact| &contact.name);
        let name = self.state.node(id).map(|node| &node.name).or(configured);
        name.map_or("a node that is not known", |name| name)
    }

    /// When the report was made, by this node's wall clock.
    pub fn wall_ms(&self) -> u64 {
        self.node_report(self.own).map_or(0, |report| report.wall_ms)
    }

    /// How a volume is encrypted. After a recovery, only its replicas may know that it is.
    pub fn encryption(&self, volume: &Volume) -> Option<api::Encryption> {
        let (asked, report) = (volume.encryption.as_ref(), self.measured_by(volume));
        let said = report.and_then(|report| report.key.as_ref());
        let used = said.map(|said| said.key.id());
        let key =
            asked.map(|encryption| &encryption.key).or(used.as_ref().map(|key| &key.name))?.clone();
        let is_rekeyed = said.is_some_and(|said| {
            !said.has_old_blocks && asked.is_none_or(|encryption| encryption.asked <= said.asked)
        });
        Some(api::Encryption {
            key_version: used.filter(|used| used.name == key).map_or(0, |used| used.version),
            rekeying: report.map(|_| !is_rekeyed && volume.phase == VolumePhase::Ready),
            key,
            plain_data: plain_data::of(self, volume.id),
        })
    }

    /// A replica's progress, while it copies blocks from its leader.
    pub fn rebuild(&self, replica: &Replica) -> Option<api::Rebuild> {
        let (_, leader) = self.leader(replica.group_id)?;
        let found = leader.rebuilds.iter().rfind(|rebuild| rebuild.replica == replica.id.0);
        let stall = self.stall(replica).map(|stall| api::Stall {
            seconds: stall.seconds,
            failures: stall.failures,
            last_error: stall.last_error.trim_start_matches("peer refused: ").to_owned(),
        });
        let (done_bytes, left_bytes, bytes_per_second) = match (found, &stall) {
            (Some(copy), None) => (copy.done_bytes, copy.left_bytes, copy.bytes_per_second),
            (Some(copy), Some(_)) => (copy.done_bytes, copy.left_bytes, 0),
            (None, Some(_)) => (0, leader.used_bytes.unwrap_or(0), 0),
            (None, None) => return None,
        };
        let seconds_left = left_bytes.checked_div(bytes_per_second);
        Some(api::Rebuild { done_bytes, left_bytes, bytes_per_second, seconds_left, stall })
    }

    /// Whether a retired pool is empty, and its node runs without it.
    pub fn is_taken_out(&self, pool: &Pool) -> bool {
        self.state.is_emptied(pool) && self.pool_state(pool) != PoolState::Ok
    }
}

/// Converts a count to the interface's `u32`, saturating.
pub fn count(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}
