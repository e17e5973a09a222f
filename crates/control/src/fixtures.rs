//! Cluster states and reports for unit tests.

use std::assert_matches;
use std::collections::BTreeMap;

use ballast_block::{ClusterId, Level, NodeId, PoolId, Sequence, ShardId, SnapshotId, VolumeId};
use ballast_cluster::health::{NodeReportV1, Observation, ReplicaReportV1};
use ballast_cluster::leases::LeaseCommand;
use ballast_cluster::pools::PoolCommand;
use ballast_cluster::replicas::ReplicaCommand;
use ballast_cluster::snapshots::SnapshotCommand;
use ballast_cluster::volumes::VolumeCommand;
use ballast_cluster::{
    AcquireLease, ClusterCommand, ClusterState, Command, CreateSnapshot, CreateVolume, CutReport,
    LeaseMode, NodeBooted, PoolSpace, PoolStart, PoolState, RegisterNode, Reply, SnapshotsApplied,
    Volume,
};
use ballast_env::clock::Instant;
use ballast_node::cluster_group::Members;

use crate::report::StatusReport;

/// Registers the node `nNUMBER`.
pub fn add_node(state: &mut ClusterState, node: NodeId) {
    let (name, peer_address) = (format!("n{}", node.0), format!("127.0.0.1:{}", node.0));
    let labels = BTreeMap::new();
    state.apply(Command::RegisterNode(RegisterNode { node, name, peer_address, labels }));
}

/// A cluster of the nodes 1 to `nodes`. Each has one pool, whose id repeats the node's number.
pub fn cluster(nodes: u8, capacity_bytes: u64) -> ClusterState {
    let mut state = ClusterState::new(ClusterId::from_bytes([1; 16]));
    for number in 1..=nodes {
        let node = NodeId(number.into());
        add_node(&mut state, node);
        state.apply(Command::Pool(PoolCommand::Booted(NodeBooted {
            node,
            pool: PoolId::from_bytes([number; 16]),
            shard: ShardId(0),
            boot_counter: 1,
            incarnation: 1,
            space: PoolSpace { capacity_bytes, used_bytes: 0 },
            settled: 0,
            settled_boot: 0,
            offered: 0,
            member: None,
            told: None,
            level: Level::FIRST,
        })));
    }
    state
}

/// Applies a command whose reply is a volume.
pub fn apply_to_volume(state: &mut ClusterState, command: impl Into<Command>) -> Volume {
    match state.apply(command.into()) {
        Reply::Volume(volume) => volume,
        reply => panic!("not a volume: {reply:?}"),
    }
}

/// Begins to create a volume of 1 MiB.
pub fn add_volume(
    state: &mut ClusterState,
    name: &str,
    replicas: u32,
    preferred: &[NodeId],
) -> Volume {
    let number = state.volumes().count() as u128 + 1;
    let create = CreateVolume {
        volume: VolumeId::from_bytes(number.to_le_bytes()),
        name: name.to_owned(),
        size_bytes: 1 << 20,
        replicas,
        preferred: preferred.to_vec(),
        ..Default::default()
    };
    apply_to_volume(state, VolumeCommand::Create(create))
}

/// Makes a snapshot ready, and returns the leader's report that has done so.
pub fn cut(state: &mut ClusterState, snapshot: SnapshotId, sequence: Sequence) -> SnapshotsApplied {
    let (volume, _) = state.snapshot(snapshot).expect("it was asked for");
    let cut = CutReport { snapshot, sequence, size_bytes: volume.size_bytes, ..Default::default() };
    let applied = SnapshotsApplied {
        volume: volume.id,
        revision: volume.snapshot_revision,
        cuts: vec![cut],
        ..Default::default()
    };
    state.apply(Command::Snapshot(SnapshotCommand::Applied(applied.clone())));
    applied
}

/// A cluster state with `volumes` volumes, each with `leases` leases.
pub fn leased(volumes: u32, leases: u32) -> ClusterState {
    let mut state = cluster(1, 1 << 40);
    for number in 0..volumes {
        let made = add_volume(&mut state, &format!("v-{number:03}"), 1, &[]);
        state.apply(Command::Replica(ReplicaCommand::GroupFormed { group_id: made.part.group_id }));
        for host in 0..leases {
            let lease = AcquireLease {
                owner: ballast_cluster::LeaseOwner::Unknown,
                volume: made.id,
                host: format!("host-{host}"),
                mode: LeaseMode::Readers,
                read_only: true,
                force: false,
                reason: String::new(),
                at_ms: 0,
                unique_epoch: true,
                seen_revision: None,
            };
            apply_to_volume(&mut state, LeaseCommand::Acquire(lease));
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
            let create =
                CreateSnapshot { volume, name, random, created_at_ms: night, ..Default::default() };
            assert_matches!(
                state.apply(SnapshotCommand::Create(create).into()),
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

/// The same, in which node 1 has answered with `report`.
pub fn status_report_with(state: &ClusterState, report: NodeReportV1) -> StatusReport {
    let mut seen = status_report(state.clone());
    seen.add([(NodeId(1).first_shard(), report)].into());
    seen
}

/// A node's report that has only these replicas.
pub fn node_report(replicas: impl Into<Vec<ReplicaReportV1>>) -> NodeReportV1 {
    NodeReportV1 { replicas: replicas.into(), ..Default::default() }
}

/// A report of the volume's first replica that says nothing else.
pub fn replica_report(volume: &Volume) -> ReplicaReportV1 {
    let (group_id, replica) = (volume.part.group_id.0, volume.part.replicas[0].0);
    ReplicaReportV1 { group_id, replica, ..Default::default() }
}

/// Applies a report of the pool of node 1.
pub fn report_pool(cluster: &mut ClusterState, space: PoolSpace, state: PoolState) {
    cluster.apply(PoolCommand::Report { pool: PoolId::from_bytes([1; 16]), space, state }.into());
}
