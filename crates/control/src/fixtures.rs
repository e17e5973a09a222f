//! Cluster states and reports for unit tests.

use std::assert_matches;
use std::collections::BTreeMap;

use ballast_block::{ClusterId, Level, NodeId, PoolId, Sequence, ShardId, SnapshotId, VolumeId};
use ballast_cluster::health::Observation;
use ballast_cluster::leases::LeaseCommand;
use ballast_cluster::pools::PoolCommand;
use ballast_cluster::replicas::ReplicaCommand;
use ballast_cluster::snapshots::SnapshotCommand;
use ballast_cluster::volumes::VolumeCommand;
use ballast_cluster::{
    AcquireLease, ClusterCommand, ClusterState, Command, CreateSnapshot, CreateVolume, CutReport,
    LeaseMode, NodeBooted, PoolSpace, PoolStart, RegisterNode, Reply, SnapshotsApplied, Volume,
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
pub fn apply_to_volume(state: &mut ClusterState, command: Command) -> Volume {
    match state.apply(command) {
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
        created_at_ms: 0,
        preferred: preferred.to_vec(),
        absent: Vec::new(),
        disks: None,
        key: None,
        profile: Default::default(),
    };
    apply_to_volume(state, Command::Volume(VolumeCommand::Create(create)))
}

/// Makes a snapshot ready, and returns the leader's report that has done so.
pub fn cut(state: &mut ClusterState, snapshot: SnapshotId, sequence: Sequence) -> SnapshotsApplied {
    let (volume, _) = state.snapshot(snapshot).expect("it was asked for");
    let (size_bytes, content) = (volume.size_bytes, Default::default());
    let applied = SnapshotsApplied {
        volume: volume.id,
        revision: volume.snapshot_revision,
        cuts: vec![CutReport {
            snapshot,
            sequence,
            size_bytes,
            content,
            data_bytes: 0,
            at_ms: None,
        }],
        absent: Vec::new(),
        ended: false,
        at_ms: 0,
        rewrites: None,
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
            let (host, mode) = (format!("host-{host}"), LeaseMode::Readers);
            let (read_only, force, reason, at_ms) = (true, false, String::new(), 0);
            let lease = AcquireLease {
                owner: ballast_cluster::LeaseOwner::Unknown,
                volume: made.id,
                host,
                mode,
                read_only,
                force,
                reason,
                at_ms,
                unique_epoch: true,
                seen_revision: None,
            };
            apply_to_volume(&mut state, Command::Lease(LeaseCommand::Acquire(lease)));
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
