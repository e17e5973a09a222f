//! Commands about snapshots and clones, and the reports that a volume's leader would send.

use ballast_block::{Level, ReplicaId, Sequence, SnapshotId, VolumeId};
use ballast_cluster::leases::LeaseCommand;
use ballast_cluster::replicas::ReplicaCommand;
use ballast_cluster::snapshots::SnapshotCommand;
use ballast_cluster::volumes::VolumeCommand;
use ballast_cluster::{
    CloneVolume, ClusterCommand, ClusterState, Command, CreateSnapshot, CutReport, FlattenVolume,
    PoolStart, Reply, RewritesApplied, RollbackVolume, Snapshot, SnapshotContent, SnapshotPhase,
    SnapshotsApplied, Source, Volume,
};

use super::{CREATED_AT_MS, MIB, cluster_of, created, ready_volume, refused, volume_id};

pub fn rise(state: &mut ClusterState, to: Level) {
    let start = |pool: &ballast_cluster::Pool| {
        (pool.id, PoolStart { boot_counter: pool.boot_counter, incarnation: pool.incarnation })
    };
    let starts = state.pools().map(start).collect();
    assert_eq!(
        state.apply(Command::Cluster(ClusterCommand::RaiseLevel { to, starts })),
        Reply::Done
    );
}

/// A cluster at the level of clones, in which "data" is volume 1 and has three replicas.
pub fn with_volume(nodes: u32) -> ClusterState {
    let mut state = cluster_of(nodes);
    rise(&mut state, Level(5));
    ready_volume(&mut state, "data", 1, 3);
    state
}

/// Applies a command, and checks the invariants and the encoded form afterwards.
pub fn checked(state: &mut ClusterState, command: Command) -> Reply {
    let reply = state.apply(command);
    assert_eq!(ClusterState::decode(&state.encode()).as_ref(), Ok(&*state));
    reply
}

/// The words of a refusal, which must change nothing.
pub fn refusal_of(state: &mut ClusterState, command: Command) -> String {
    let before = state.clone();
    let refusal = refused(state.apply(command));
    assert_eq!(*state, before);
    format!("{:?}: {refusal}", refusal.code)
}

pub fn snapshot_of(volume: VolumeId, name: &str) -> Command {
    let (name, random) = (name.to_owned(), SnapshotId::from_bytes([0x55; 16]));
    Command::Snapshot(SnapshotCommand::Create(CreateSnapshot {
        request: None,
        volume,
        name,
        random,
        created_at_ms: CREATED_AT_MS,
        absent: Vec::new(),
    }))
}

pub fn asked(reply: Reply) -> Snapshot {
    match reply {
        Reply::Snapshot(snapshot) => snapshot,
        other => panic!("not a snapshot: {other:?}"),
    }
}

pub fn cut(snapshot: SnapshotId, sequence: u64, size_bytes: u64) -> CutReport {
    let content = SnapshotContent::Filesystem("ext4".to_owned());
    CutReport {
        snapshot,
        sequence: Sequence(sequence),
        size_bytes,
        content,
        data_bytes: MIB,
        at_ms: None,
    }
}

/// The report of a group that has done all that is open, at `sequence`.
pub fn all_taken(volume: &Volume, sequence: u64) -> SnapshotsApplied {
    let flattened = volume.rewrites.flattened;
    let open = |phase| volume.snapshots.open().filter(move |it| it.phase == phase);
    let cuts = open(SnapshotPhase::Cutting).map(|it| cut(it.id, sequence, volume.size_bytes));
    SnapshotsApplied {
        volume: volume.id,
        revision: volume.snapshot_revision,
        cuts: cuts.collect(),
        absent: open(SnapshotPhase::Deleting).map(|it| it.id).collect(),
        ended: volume.headless,
        at_ms: CREATED_AT_MS,
        rewrites: flattened.map(|_| RewritesApplied { ended: 0, flattened }),
    }
}

pub fn volume(state: &ClusterState, id: u8) -> Volume {
    state.volume(volume_id(id)).expect("the volume is on record").clone()
}

/// Has the group of volume `id` do all that is open, at `sequence`.
pub fn take(state: &mut ClusterState, id: u8, sequence: u64) {
    let report = all_taken(&volume(state, id), sequence);
    assert_eq!(checked(state, Command::Snapshot(SnapshotCommand::Applied(report))), Reply::Done);
}

pub fn ready_snapshot(state: &mut ClusterState, id: u8, name: &str, sequence: u64) -> SnapshotId {
    let snapshot = asked(checked(state, snapshot_of(volume_id(id), name))).id;
    take(state, id, sequence);
    snapshot
}

pub fn phase(state: &ClusterState, id: SnapshotId) -> Option<SnapshotPhase> {
    state.snapshot(id).map(|(_, snapshot)| snapshot.phase)
}

pub fn delete(snapshot: SnapshotId) -> Command {
    Command::Snapshot(SnapshotCommand::Delete { snapshot, force: false })
}

pub fn delete_volume(id: u8) -> Command {
    Command::Volume(VolumeCommand::Delete { volume: volume_id(id) })
}

pub fn read(snapshot: SnapshotId, host: &str) -> Command {
    Command::Lease(LeaseCommand::AcquireSnapshot {
        snapshot,
        host: host.to_owned(),
        at_ms: CREATED_AT_MS,
        seen_revision: None,
    })
}

/// A clone named after its number, with the size and replicas of its source.
pub fn clone_of(source: Source, id: u8) -> CloneVolume {
    CloneVolume {
        request: None,
        volume: volume_id(id),
        name: format!("clone-{id}"),
        source,
        random: SnapshotId::from_bytes([0x66; 16]),
        size_bytes: None,
        replicas: None,
        created_at_ms: CREATED_AT_MS,
        preferred: Vec::new(),
        absent: Vec::new(),
        disks: None,
        key: None,
        profile: Default::default(),
    }
}

/// Makes the replicas of volume `id` that can be made, and forms its group.
pub fn form(state: &mut ClusterState, id: u8) -> Volume {
    let new = volume(state, id);
    for replica in new.part.replicas {
        checked(state, Command::Replica(ReplicaCommand::Ready { replica }));
    }
    checked(state, Command::Replica(ReplicaCommand::GroupFormed { group_id: new.part.group_id }));
    volume(state, id)
}

pub fn ready_clone(state: &mut ClusterState, snapshot: SnapshotId, id: u8) -> Volume {
    created(checked(
        state,
        Command::Snapshot(SnapshotCommand::CloneVolume(clone_of(Source::Snapshot(snapshot), id))),
    ));
    form(state, id)
}

/// Has all pools confirm the removal of volume `id`.
pub fn remove(state: &mut ClusterState, id: u8) {
    let replicas: Vec<ReplicaId> = volume(state, id).part.replicas;
    for replica in replicas {
        assert_eq!(
            checked(state, Command::Replica(ReplicaCommand::Removed { replica })),
            Reply::Done
        );
    }
}

/// As [`with_volume`], at the level of rollbacks and flattens.
pub fn with_rewrites(nodes: u32) -> ClusterState {
    let mut state = with_volume(nodes);
    rise(&mut state, Level(6));
    state
}

/// A rollback of volume `id` that has seen `seen_rollbacks`, and keeps the present.
pub fn rollback(id: u8, snapshot: SnapshotId, seen_rollbacks: u64) -> RollbackVolume {
    RollbackVolume {
        volume: volume_id(id),
        snapshot,
        seen_rollbacks,
        keep: Some(SnapshotId::from_bytes([0x77; 16])),
        force: false,
        skip_damaged: false,
        at_ms: CREATED_AT_MS,
    }
}

pub fn flatten(id: u8) -> Command {
    let volume = volume_id(id);
    Command::Snapshot(SnapshotCommand::FlattenVolume(FlattenVolume {
        volume,
        skip_damaged: false,
        adds_bytes: MIB,
    }))
}

/// Has the group of volume `id` end its open rewrite at `sequence`.
pub fn end_rewrite(state: &mut ClusterState, id: u8, sequence: u64) {
    let known = volume(state, id);
    let is_flatten = known.rewrites.rolling_back().is_none();
    let rewrites = Some(RewritesApplied {
        ended: known.rewrites.open().expect("one is open"),
        flattened: known.rewrites.flattened.or(is_flatten.then_some(Sequence(sequence))),
    });
    let report = SnapshotsApplied { rewrites, ..all_taken(&known, sequence) };
    assert_eq!(checked(state, Command::Snapshot(SnapshotCommand::Applied(report))), Reply::Done);
}
