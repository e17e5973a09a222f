//! Converts commands to and from their replicated form, defined in `wire`. Decides nothing.

use std::collections::{BTreeMap, BTreeSet};

use ballast_block::{
    Epoch, GroupId, Level, NodeId, PoolId, ReplicaId, ShardId, SnapshotId, VolumeId,
};

use crate::attributes::wire::ProfileRecord;
use crate::backups::BackupCommand;
use crate::backups::command::BackupRecord;
use crate::codec::StateProblem;
use crate::command::{
    AcquireLease, Command, CommandError, CreateVolume, NodeBooted, PoolStart, RegisterNode,
};
use crate::disks::wire::{DiskCommand, class, class_number};
use crate::records::{LeaseMode, LeaseOwner, PoolSpace, PoolState};
use crate::snapshots::wire as snapshots;
use crate::wire::{self, CommandKind};

impl From<&Command> for CommandKind {
    fn from(command: &Command) -> Self {
        match command.clone() {
            Command::RegisterNode(it) => CommandKind::RegisterNode(it.into()),
            Command::NodeBooted(it) => CommandKind::NodeBooted(it.into()),
            Command::ReplacePool { node, pool, guarded } => {
                let (node, pool) = (node.0, pool.as_bytes().to_vec());
                CommandKind::ReplacePool(wire::ReplacePool { node, pool, guarded })
            }
            Command::ReplaceReplica { replica } => {
                CommandKind::ReplaceReplica(wire::ReplaceReplica { replica: replica.0 })
            }
            Command::ReportPool { pool, space, state } => report_pool_kind(pool, space, state),
            Command::CreateVolume(it) => CommandKind::CreateVolume(it.into()),
            Command::ReplicaReady { replica } => {
                CommandKind::ReplicaReady(wire::ReplicaReady { replica: replica.0 })
            }
            Command::GroupFormed { group_id } => {
                CommandKind::GroupFormed(wire::GroupFormed { group_id: group_id.0 })
            }
            Command::ResizeVolume { volume, size_bytes } => {
                let volume = volume.as_bytes().to_vec();
                CommandKind::ResizeVolume(wire::ResizeVolume { volume, size_bytes })
            }
            Command::DeleteVolume { volume } => {
                CommandKind::DeleteVolume(wire::DeleteVolume { volume: volume.as_bytes().to_vec() })
            }
            Command::ReplicaRemoved { replica } => {
                CommandKind::ReplicaRemoved(wire::ReplicaRemoved { replica: replica.0 })
            }
            Command::AcquireLease(it) => CommandKind::AcquireLease(it.into()),
            Command::ReleaseLease { volume, host, epoch, seen_revision } => {
                let (volume, epoch) = (volume.as_bytes().to_vec(), Epoch::encode(epoch));
                CommandKind::ReleaseLease(wire::ReleaseLease { volume, host, epoch, seen_revision })
            }
            Command::RaiseLevel { to, starts } => {
                let starts = starts.into_iter().map(start_record).collect();
                CommandKind::RaiseLevel(wire::RaiseLevel { to: to.0, starts })
            }
            Command::Recover { generation, lost } => recover_kind(generation, &lost),
            Command::ReplicasLeft { group_id, members } => replicas_left_kind(group_id, &members),
            Command::CreateSnapshot(it) => CommandKind::CreateSnapshot(it.into()),
            Command::DeleteSnapshot { snapshot, force } => delete_snapshot_kind(snapshot, force),
            Command::SnapshotsApplied(it) => CommandKind::SnapshotsApplied(it.into()),
            Command::DoubtSnapshots { volume } => {
                let volume = volume.as_bytes().to_vec();
                CommandKind::DoubtSnapshots(snapshots::DoubtSnapshots { volume })
            }
            Command::AcquireSnapshotLease { snapshot, host, at_ms, seen_revision } => {
                acquire_reader_kind(snapshot, host, at_ms, seen_revision)
            }
            Command::ReleaseSnapshotLease { snapshot, host, epoch, seen_revision } => {
                release_reader_kind(snapshot, host, epoch, seen_revision)
            }
            Command::CloneVolume(it) => CommandKind::CloneVolume(it.into()),
            Command::RollbackVolume(it) => CommandKind::RollbackVolume(it.into()),
            Command::FlattenVolume(it) => CommandKind::FlattenVolume(it.into()),
            Command::ChangeReplicas(it) => CommandKind::ChangeReplicas(it.into()),
            Command::Roster(it) => CommandKind::Roster(it.into()),
            Command::Stop(it) => CommandKind::Stop(it.into()),
            Command::Notice(it) => CommandKind::Notice(it.into()),
            Command::Security(it) => CommandKind::Security(it.into()),
            Command::Key(it) => CommandKind::Key(it.into()),
            Command::ModifyVolume(it) => CommandKind::ModifyVolume(it.into()),
            Command::Trash(it) => CommandKind::Trash(it.into()),
            Command::Backup(it) => backup_kind(*it),
            Command::RestoreVolume(it) => CommandKind::RestoreVolume(Box::new((*it).into())),
            Command::SnapshotGroup(it) => CommandKind::SnapshotGroup(it.into()),
            Command::Disk(pool, change) => CommandKind::Disk(DiskCommand::of(pool, change)),
        }
    }
}

fn backup_kind(command: BackupCommand) -> CommandKind {
    CommandKind::Backup(Box::new(BackupRecord { command: Some(command) }))
}

fn replicas_left_kind(group_id: GroupId, members: &BTreeSet<ReplicaId>) -> CommandKind {
    let members = members.iter().map(|replica| replica.0).collect();
    CommandKind::ReplicasLeft(wire::ReplicasLeft { group_id: group_id.0, members })
}

fn recover_kind(generation: u64, lost: &BTreeSet<PoolId>) -> CommandKind {
    let lost = lost.iter().map(|pool| pool.as_bytes().to_vec()).collect();
    CommandKind::Recover(wire::Recover { generation, lost })
}

fn report_pool_kind(pool: PoolId, space: PoolSpace, state: PoolState) -> CommandKind {
    CommandKind::ReportPool(wire::ReportPool {
        pool: pool.as_bytes().to_vec(),
        space: Some(space.into()),
        state: wire::PoolStateNumber::from(state).into(),
    })
}

fn delete_snapshot_kind(snapshot: SnapshotId, force: bool) -> CommandKind {
    let snapshot = snapshot.as_bytes().to_vec();
    CommandKind::DeleteSnapshot(snapshots::DeleteSnapshot { snapshot, force })
}

fn acquire_reader_kind(
    snapshot: SnapshotId,
    host: String,
    at_ms: u64,
    seen_revision: Option<u64>,
) -> CommandKind {
    let snapshot = snapshot.as_bytes().to_vec();
    let acquire = snapshots::AcquireSnapshotLease { snapshot, host, at_ms, seen_revision };
    CommandKind::AcquireSnapshotLease(acquire)
}

fn release_reader_kind(
    snapshot: SnapshotId,
    host: String,
    epoch: Option<Epoch>,
    seen_revision: Option<u64>,
) -> CommandKind {
    let (snapshot, epoch) = (snapshot.as_bytes().to_vec(), Epoch::encode(epoch));
    let release = snapshots::ReleaseSnapshotLease { snapshot, host, epoch, seen_revision };
    CommandKind::ReleaseSnapshotLease(release)
}

impl TryFrom<CommandKind> for Command {
    type Error = CommandError;

    fn try_from(kind: CommandKind) -> Result<Self, CommandError> {
        Ok(match kind {
            CommandKind::RegisterNode(it) => Command::RegisterNode(it.into()),
            CommandKind::NodeBooted(it) => Command::NodeBooted(it.try_into()?),
            CommandKind::ReplacePool(it) => Command::ReplacePool {
                node: NodeId(it.node),
                pool: PoolId::from_bytes(id_bytes(&it.pool)?),
                guarded: it.guarded,
            },
            CommandKind::ReplaceReplica(it) => {
                Command::ReplaceReplica { replica: ReplicaId(it.replica) }
            }
            CommandKind::ReportPool(it) => report_pool(&it)?,
            CommandKind::CreateVolume(it) => Command::CreateVolume(it.try_into()?),
            CommandKind::ReplicaReady(it) => {
                Command::ReplicaReady { replica: ReplicaId(it.replica) }
            }
            CommandKind::GroupFormed(it) => Command::GroupFormed { group_id: GroupId(it.group_id) },
            CommandKind::ResizeVolume(it) => {
                Command::ResizeVolume { volume: volume_id(&it.volume)?, size_bytes: it.size_bytes }
            }
            CommandKind::DeleteVolume(it) => {
                Command::DeleteVolume { volume: volume_id(&it.volume)? }
            }
            CommandKind::ReplicaRemoved(it) => {
                Command::ReplicaRemoved { replica: ReplicaId(it.replica) }
            }
            CommandKind::AcquireLease(it) => Command::AcquireLease(it.try_into()?),
            CommandKind::ReleaseLease(it) => Command::ReleaseLease {
                volume: volume_id(&it.volume)?,
                host: it.host,
                epoch: Epoch::new(it.epoch),
                seen_revision: it.seen_revision,
            },
            CommandKind::RaiseLevel(it) => Command::RaiseLevel {
                to: Level(it.to),
                starts: it.starts.iter().map(start).collect::<Result<BTreeMap<_, _>, _>>()?,
            },
            CommandKind::Recover(it) => recover(&it)?,
            CommandKind::ReplicasLeft(it) => Command::ReplicasLeft {
                group_id: GroupId(it.group_id),
                members: it.members.into_iter().map(ReplicaId).collect(),
            },
            CommandKind::CreateSnapshot(it) => Command::CreateSnapshot(it.try_into()?),
            CommandKind::DeleteSnapshot(it) => {
                Command::DeleteSnapshot { snapshot: snapshot_id(&it.snapshot)?, force: it.force }
            }
            CommandKind::SnapshotsApplied(it) => Command::SnapshotsApplied(it.try_into()?),
            CommandKind::DoubtSnapshots(it) => {
                Command::DoubtSnapshots { volume: volume_id(&it.volume)? }
            }
            CommandKind::AcquireSnapshotLease(it) => acquire_reader(it)?,
            CommandKind::ReleaseSnapshotLease(it) => release_reader(it)?,
            CommandKind::CloneVolume(it) => Command::CloneVolume(it.try_into()?),
            CommandKind::RollbackVolume(it) => Command::RollbackVolume(it.try_into()?),
            CommandKind::FlattenVolume(it) => Command::FlattenVolume(it.try_into()?),
            CommandKind::ChangeReplicas(it) => Command::ChangeReplicas(it.try_into()?),
            CommandKind::Roster(it) => Command::Roster(it.try_into()?),
            CommandKind::Stop(it) => Command::Stop(it.try_into()?),
            CommandKind::Notice(it) => Command::Notice(it.try_into()?),
            CommandKind::Security(it) => Command::Security(it.try_into()?),
            CommandKind::Key(it) => Command::Key(it.try_into()?),
            CommandKind::ModifyVolume(it) => Command::ModifyVolume(it.try_into()?),
            CommandKind::Trash(it) => Command::Trash(it.try_into()?),
            CommandKind::Backup(it) => BackupCommand::try_from(*it)?.into(),
            CommandKind::RestoreVolume(it) => Command::RestoreVolume(Box::new((*it).try_into()?)),
            CommandKind::SnapshotGroup(it) => Command::SnapshotGroup(it.try_into()?),
            CommandKind::Disk(it) => it.parts().map(|(pool, it)| Command::Disk(pool, it))?,
        })
    }
}

fn report_pool(it: &wire::ReportPool) -> Result<Command, CommandError> {
    Ok(Command::ReportPool {
        pool: PoolId::from_bytes(id_bytes(&it.pool)?),
        space: it.space.unwrap_or_default().into(),
        state: PoolState::try_from(it.state())
            .map_err(|_| CommandError::Malformed("its pool state is unknown"))?,
    })
}

fn recover(it: &wire::Recover) -> Result<Command, CommandError> {
    let lost = it.lost.iter().map(|pool| id_bytes(pool).map(PoolId::from_bytes));
    Ok(Command::Recover { generation: it.generation, lost: lost.collect::<Result<_, _>>()? })
}

fn acquire_reader(it: snapshots::AcquireSnapshotLease) -> Result<Command, CommandError> {
    let (snapshot, seen_revision) = (snapshot_id(&it.snapshot)?, it.seen_revision);
    Ok(Command::AcquireSnapshotLease { snapshot, host: it.host, at_ms: it.at_ms, seen_revision })
}

fn release_reader(it: snapshots::ReleaseSnapshotLease) -> Result<Command, CommandError> {
    let (snapshot, epoch) = (snapshot_id(&it.snapshot)?, Epoch::new(it.epoch));
    Ok(Command::ReleaseSnapshotLease {
        snapshot,
        host: it.host,
        epoch,
        seen_revision: it.seen_revision,
    })
}

fn start_record((pool, start): (PoolId, PoolStart)) -> wire::StartRecord {
    let PoolStart { boot_counter, incarnation } = start;
    wire::StartRecord { pool: pool.as_bytes().to_vec(), boot_counter, incarnation }
}

fn start(it: &wire::StartRecord) -> Result<(PoolId, PoolStart), CommandError> {
    let start = PoolStart { boot_counter: it.boot_counter, incarnation: it.incarnation };
    Ok((PoolId::from_bytes(id_bytes(&it.pool)?), start))
}

impl From<RegisterNode> for wire::RegisterNode {
    fn from(it: RegisterNode) -> Self {
        let RegisterNode { node, name, peer_address, labels } = it;
        Self { node: node.0, name, peer_address, labels }
    }
}

impl From<wire::RegisterNode> for RegisterNode {
    fn from(it: wire::RegisterNode) -> Self {
        let wire::RegisterNode { node, name, peer_address, labels } = it;
        Self { node: NodeId(node), name, peer_address, labels }
    }
}

impl From<NodeBooted> for wire::NodeBooted {
    fn from(it: NodeBooted) -> Self {
        Self {
            node: it.node.0,
            pool: it.pool.as_bytes().to_vec(),
            shard: it.shard.0,
            boot_counter: it.boot_counter,
            incarnation: it.incarnation,
            space: Some(it.space.into()),
            settled: it.settled,
            settled_boot: it.settled_boot,
            offered: it.offered,
            member: it.member.map_or(0, |member| member.0),
            told_boot: it.told.map_or(0, |told| told.boot_counter),
            told_incarnation: it.told.map_or(0, |told| told.incarnation),
            level: it.level.number(),
        }
    }
}

impl TryFrom<wire::NodeBooted> for NodeBooted {
    type Error = CommandError;

    fn try_from(it: wire::NodeBooted) -> Result<Self, CommandError> {
        Ok(Self {
            node: NodeId(it.node),
            pool: PoolId::from_bytes(id_bytes(&it.pool)?),
            shard: ShardId(it.shard),
            boot_counter: it.boot_counter,
            incarnation: it.incarnation,
            space: it.space.unwrap_or_default().into(),
            settled: it.settled,
            settled_boot: it.settled_boot,
            offered: it.offered,
            member: (it.member != 0).then_some(ReplicaId(it.member)),
            told: (it.told_boot != 0).then_some(PoolStart {
                boot_counter: it.told_boot,
                incarnation: it.told_incarnation,
            }),
            level: Level::from_number(it.level),
        })
    }
}

impl From<CreateVolume> for wire::CreateVolume {
    fn from(it: CreateVolume) -> Self {
        Self {
            volume: it.volume.as_bytes().to_vec(),
            name: it.name,
            size_bytes: it.size_bytes,
            replicas: it.replicas,
            created_at_ms: it.created_at_ms,
            preferred: it.preferred.into_iter().map(|node| node.0).collect(),
            absent: it.absent.into_iter().map(|node| node.0).collect(),
            disks: it.disks.map(class_number),
            profile: ProfileRecord::of(&it.profile),
            key: it.key,
        }
    }
}

impl TryFrom<wire::CreateVolume> for CreateVolume {
    type Error = CommandError;

    fn try_from(it: wire::CreateVolume) -> Result<Self, CommandError> {
        Ok(Self {
            volume: volume_id(&it.volume)?,
            name: it.name,
            size_bytes: it.size_bytes,
            replicas: it.replicas,
            created_at_ms: it.created_at_ms,
            preferred: it.preferred.into_iter().map(NodeId).collect(),
            absent: it.absent.into_iter().map(NodeId).collect(),
            disks: it.disks.map(class).transpose()?,
            profile: it.profile.try_into()?,
            key: it.key,
        })
    }
}

impl From<AcquireLease> for wire::AcquireLease {
    fn from(it: AcquireLease) -> Self {
        Self {
            volume: it.volume.as_bytes().to_vec(),
            host: it.host,
            mode: wire::LeaseModeNumber::from(it.mode).into(),
            read_only: it.read_only,
            force: it.force,
            reason: it.reason,
            at_ms: it.at_ms,
            unique_epoch: it.unique_epoch,
            seen_revision: it.seen_revision,
            owner: it.owner.encode(),
        }
    }
}

impl TryFrom<wire::AcquireLease> for AcquireLease {
    type Error = CommandError;

    fn try_from(it: wire::AcquireLease) -> Result<Self, CommandError> {
        let mode = LeaseMode::try_from(it.mode());
        Ok(Self {
            volume: volume_id(&it.volume)?,
            mode: mode.map_err(|_| CommandError::Malformed("its lease mode is unknown"))?,
            host: it.host,
            read_only: it.read_only,
            force: it.force,
            reason: it.reason,
            at_ms: it.at_ms,
            unique_epoch: it.unique_epoch,
            seen_revision: it.seen_revision,
            owner: LeaseOwner::decode(it.owner),
        })
    }
}

fn id_bytes(bytes: &[u8]) -> Result<[u8; 16], CommandError> {
    Ok(crate::codec::id_bytes(bytes)?)
}

fn volume_id(bytes: &[u8]) -> Result<VolumeId, CommandError> {
    id_bytes(bytes).map(VolumeId::from_bytes)
}

fn snapshot_id(bytes: &[u8]) -> Result<SnapshotId, CommandError> {
    id_bytes(bytes).map(SnapshotId::from_bytes)
}

/// Only an id or a number can be wrong in the parts that commands share with the state.
impl From<StateProblem> for CommandError {
    fn from(problem: StateProblem) -> Self {
        CommandError::Malformed(match problem {
            StateProblem::UnknownNumber => "a step or a cause is unknown",
            _ => "an id is not 16 bytes",
        })
    }
}
