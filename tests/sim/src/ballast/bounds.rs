//! Checks a node for problems that hosts cannot see: damage that no fault caused, and queues over
//! their limits.

use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_block::limits::TRANSFER_BYTES_MAX;
use ballast_control::Node;
use ballast_node::limits::{PEER_QUEUE_BYTES_MAX, READ_CACHE_BYTES};
use ballast_raft_store::limits::{APPEND_BYTES_MAX, LOG_CACHE_BYTES_MAX, MAP_DELTA_BYTES_MAX};
use ballast_volume::limits::GROUP_INFLIGHT_BYTES_MAX;

use crate::sizes::Sizes;

/// Most requests from one leader that a follower has appended but not acknowledged: the depth of
/// the consensus library's pipeline, plus two in transit.
const UNFLUSHED_REQUESTS_MAX: usize = 66;

pub(super) fn damage_on(node: &Node, is_torn: bool) -> Option<String> {
    let (stats, recovery) = (node.pool().stats(), node.recovery());
    let has_payload = stats.damaged_blocks == 0 && recovery.damaged_entries == 0;
    // The replicas that this start found in doubt are suspect until their peers have answered.
    let replicas = node.pool().replicas();
    let with_loss = replicas.iter().filter(|it| it.has_lost_records() || it.lost().is_some());
    let suspects = if recovery.in_doubt > 0 { with_loss.count() as u64 } else { stats.suspects };
    let whole = (has_payload || is_torn) && suspects == 0;
    let found = || {
        let (shard, blocks) = (node.shard(), stats.damaged_blocks);
        format!("{shard}: {blocks} damaged blocks, {suspects} suspect replicas, {recovery:?}")
    };
    (!whole || !recovery.suspects.is_empty()).then(found)
}

pub(super) fn over_limit_on(node: &Node, sizes: Sizes, calm: bool) -> Option<String> {
    let stats = node.pool().stats();
    // A claim counts twice: its next volume may exist while the last one is still being deleted.
    let clones = node.pool().replicas().iter().filter(|it| it.descriptor().base.is_some()).count();
    let volume_groups = (sizes.volumes + 2 * sizes.claims + clones) as u64 + 1;
    // Allow for entries proposed while the log is being trimmed.
    let retained = volume_groups * (sizes.retention_bytes + GROUP_INFLIGHT_BYTES_MAX as u64);
    let pending = volume_groups as usize * (UNFLUSHED_REQUESTS_MAX * APPEND_BYTES_MAX);
    let bounds = [
        ("changes of maps", stats.map_delta_bytes, MAP_DELTA_BYTES_MAX + TRANSFER_BYTES_MAX),
        ("log cache", stats.cache_bytes, LOG_CACHE_BYTES_MAX + TRANSFER_BYTES_MAX),
        ("read cache", stats.read_cache_bytes, READ_CACHE_BYTES),
        // Even a full queue accepts small frames.
        (
            "queue to a peer",
            node.modules().links.queued_bytes_max(),
            PEER_QUEUE_BYTES_MAX + TRANSFER_BYTES_MAX,
        ),
        ("not yet durable", stats.pending_bytes, pending),
    ];
    let shard = node.shard();
    let over = |name, bytes, limit| format!("{shard}: {name}: {bytes} bytes, limit {limit}");
    for (name, bytes, limit) in bounds {
        if bytes > limit as u64 {
            return Some(over(name, bytes, limit as u64));
        }
    }
    if calm && stats.retained_bytes > retained {
        return Some(over("retained log", stats.retained_bytes, retained));
    }
    // Overwritten blocks count as live until they are merged.
    let budget = node.pool().budget();
    let live_max = (budget.most_blocks + budget.unmerged_blocks) * BLOCK_SIZE_U64;
    if calm && stats.space.live > live_max {
        return Some(over("live data", stats.space.live, live_max));
    }
    let differing = node.admin().scrubbed().differing;
    if differing > 0 {
        return Some(format!("{shard}: {differing} blocks differ between replicas"));
    }
    (stats.segments_free == 0).then(|| format!("{shard}: all segments are in use, reserves too"))
}
