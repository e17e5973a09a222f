//! Cluster states and reports for unit tests.

use std::assert_matches;
use std::collections::BTreeMap;

use ballast_block::{ClusterId, Level, NodeId, PoolId, ShardId, SnapshotId, VolumeId};
use ballast_cluster::health::Observation;
use ballast_cluster::leases::LeaseCommand;
use ballast_cluster::pools::PoolCommand;
use ballast_cluster::replicas::ReplicaCommand;
use ballast_cluster::snapshots::SnapshotCommand;
use ballast_cluster::volumes::VolumeCommand;
use ballast_cluster::{
    AcquireLease, ClusterCommand, ClusterState, Command, CreateSnapshot, CreateVolume, LeaseMode,
    NodeBooted, PoolSpace, PoolStart, RegisterNode, Reply,
};
use ballast_env::clock::Instant;
use ballast_node::cluster_group::Members;

use crate::report::StatusReport;

/// A cluster state with `volumes` volumes, each with `leases` leases.
pub fn leased(volumes: u32, leases: u32) -> ClusterState {
    let mut state = ClusterState::new(ClusterId::from_bytes([1; 16]));
    let node = NodeId(1);
    state.apply(Command::RegisterNode(RegisterNode {
        node,
        name: "n1".to_owned(),
        peer_address: "10.0.0.1:7300".to_owned(),
        labels: BTreeMap::new(),
    }));
    state.apply(Command::Pool(PoolCommand::Booted(NodeBooted {
        node,
        pool: PoolId::from_bytes([1; 16]),
        shard: ShardId(0),
        boot_counter: 1,
        incarnation: 1,
        space: PoolSpace { capacity_bytes: 1 << 40, used_bytes: 0 },
        settled: 0,
        settled_boot: 0,
        offered: 0,
        member: None,
        told: None,
        level: Level::FIRST,
    })));
    for number in 0..volumes {
        let volume = VolumeId::from_bytes(u128::from(number + 1).to_le_bytes());
        let Reply::Volume(made) =
            state.apply(Command::Volume(VolumeCommand::Create(CreateVolume {
                volume,
                name: format!("v-{number:03}"),
                size_bytes: 1 << 20,
                replicas: 1,
                created_at_ms: 0,
                preferred: Vec::new(),
                absent: Vec::new(),
                disks: None,
                key: None,
                profile: Default::default(),
            })))
        else {
            panic!("not a volume")
        };
        state.apply(Command::Replica(ReplicaCommand::GroupFormed { group_id: made.part.group_id }));
        for host in 0..leases {
            let (host, mode) = (format!("host-{host}"), LeaseMode::Readers);
            let (read_only, force, reason, at_ms) = (true, false, String::new(), 0);
            let lease = AcquireLease {
                owner: ballast_cluster::LeaseOwner::Unknown,
                volume,
                host,
                mode,
                read_only,
                force,
                reason,
                at_ms,
                unique_epoch: true,
                seen_revision: None,
            };
            assert_matches!(
                state.apply(Command::Lease(LeaseCommand::Acquire(lease))),
                Reply::Volume(_)
            );
        }
    }
    state
}

/// A state at the newest level. Each volume `v-NNN` has uncut snapshots, `v-NNN-0` and on.
pub fn with_snapshots(volumes: u32, each: u64) -> ClusterState {
    let mut state = leased(volumes, 0);
    let start = PoolStart { boot_counter: 1, incarnation: 1 };
    let starts = [(PoolId::from_bytes([1; 16]), start)].into();
    state.apply(Command::Cluster(ClusterCommand::RaiseLevel { to: Level::NEWEST, starts }));
    let volumes: Vec<_> = state.volumes().map(|volume| (volume.id, volume.name.clone())).collect();
    for night in 0..each {
        for (volume, name) in &volumes {
            let random = SnapshotId::from_bytes([(night * 37 % 251) as u8; 16]);
            let (volume, name) = (*volume, format!("{name}-{night}"));
            let create = CreateSnapshot {
                request: None,
                volume,
                name,
                random,
                created_at_ms: night,
                absent: Vec::new(),
            };
            assert_matches!(
                state.apply(Command::Snapshot(SnapshotCommand::Create(create))),
                Reply::Snapshot(_)
            );
        }
    }
    state
}

pub fn status_report(state: ClusterState) -> StatusReport {
    StatusReport {
        seen: Observation::new(NodeId(1), 0, state),
        taken_at: Instant::default(),
        stuck: Vec::new(),
        members: Members::new(NodeId(1), &[]),
        patience: Default::default(),
        overcommit_percent: None,
        refused: BTreeMap::new(),
        migration: None,
    }
}
