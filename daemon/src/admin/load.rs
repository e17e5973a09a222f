//! Answers `GetLoad`: the counters of all nodes, with the names of their volumes.

use ballast_api::v1 as api;
use ballast_block::GroupId;
use ballast_node::admin::load::{self, BUCKET_BOUNDS_US, CommandsV1, VolumeLoadV1};
use ballast_node::cluster::ClusterState;
use ballast_node::cluster::volumes::handle;
use ballast_node::node::Node;

pub async fn get(node: Node) -> api::GetLoadResponse {
    let loads = load::of_cluster(node.admin()).await;
    let state = node.admin().cluster_state();
    let mut answer =
        api::GetLoadResponse { bucket_bounds_us: BUCKET_BOUNDS_US.to_vec(), ..Default::default() };
    for (id, load) in loads {
        match load {
            None => answer.silent_nodes.push(id.0),
            Some(load) => answer.nodes.push(api::NodeLoad {
                node: id.0,
                uptime_us: load.uptime_us,
                shards: load.shards,
                volumes: load.volumes.into_iter().filter_map(|load| volume(&state, load)).collect(),
            }),
        }
    }
    answer
}

fn volume(state: &ClusterState, load: VolumeLoadV1) -> Option<api::VolumeLoad> {
    let volume = state.volume_of_group(GroupId(load.group_id))?;
    let commands = |CommandsV1 { bytes, buckets, .. }| api::CommandCounts { bytes, buckets };
    Some(api::VolumeLoad {
        volume: handle(volume),
        volume_id: volume.id.to_string(),
        shard: load.shard,
        reads: load.reads.map(commands),
        writes: load.writes.map(commands),
        turn_wait_us: load.turn_wait_us,
        iops_wait_us: load.iops_wait_us,
        throughput_wait_us: load.throughput_wait_us,
    })
}
