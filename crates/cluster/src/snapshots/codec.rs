//! Converts snapshots, ancestries and their commands to and from `wire`. Decides nothing.

use ballast_block::{Epoch, NodeId, Sequence, SnapshotId, VolumeId};
use prost::Message;

use super::{
    Ancestry, Base, CloneVolume, CreateSnapshot, CutReport, Flatten, FlattenVolume, Rewrites,
    RewritesApplied, Rollback, RollbackVolume, Snapshot, SnapshotContent, SnapshotLease, Snapshots,
    SnapshotsApplied, Source, Start, wire,
};
use crate::attributes::wire::ProfileRecord;
use crate::codec::{StateProblem, id_bytes};
use crate::disks::wire::{class, class_number};
use crate::wire::{ListingNumber, RollbackPhaseNumber, SnapshotPhaseNumber};

/// What a snapshot adds to its volume's record: a tag of one byte, a length, and its own record.
pub(super) fn encoded_bytes(snapshot: &Snapshot) -> usize {
    let bytes = wire::SnapshotRecord::from(snapshot).encoded_len();
    1 + prost::length_delimiter_len(bytes) + bytes
}

fn snapshot_id(bytes: &[u8]) -> Result<SnapshotId, StateProblem> {
    id_bytes(bytes).map(SnapshotId::from_bytes)
}

fn volume_id(bytes: &[u8]) -> Result<VolumeId, StateProblem> {
    id_bytes(bytes).map(VolumeId::from_bytes)
}

fn content_record(content: &SnapshotContent) -> Option<wire::ContentRecord> {
    let fs_type = match content {
        SnapshotContent::Blank => return None,
        SnapshotContent::Filesystem(fs_type) => Some(fs_type.clone()),
        SnapshotContent::Raw => None,
    };
    Some(wire::ContentRecord { fs_type })
}

fn content(record: Option<wire::ContentRecord>) -> SnapshotContent {
    let Some(record) = record else { return SnapshotContent::Blank };
    record.fs_type.map_or(SnapshotContent::Raw, SnapshotContent::Filesystem)
}

fn source_record(source: Source) -> Option<wire::SourceRecord> {
    let (id, is_volume) = match source {
        Source::Snapshot(id) => (id.as_bytes().to_vec(), false),
        Source::Volume(id) => (id.as_bytes().to_vec(), true),
    };
    Some(wire::SourceRecord { id, is_volume })
}

fn source(record: Option<wire::SourceRecord>) -> Result<Source, StateProblem> {
    let wire::SourceRecord { id, is_volume } = record.unwrap_or_default();
    match is_volume {
        true => volume_id(&id).map(Source::Volume),
        false => snapshot_id(&id).map(Source::Snapshot),
    }
}

impl From<&Snapshot> for wire::SnapshotRecord {
    fn from(it: &Snapshot) -> Self {
        let reader = |lease: &SnapshotLease| wire::ReaderRecord {
            host: lease.host.clone(),
            epoch: lease.epoch.get(),
            acquired_at_ms: lease.acquired_at_ms,
        };
        Self {
            id: it.id.as_bytes().to_vec(),
            name: it.name.clone(),
            phase: SnapshotPhaseNumber::from(it.phase).into(),
            listing: ListingNumber::from(it.listing).into(),
            created_at_ms: it.created_at_ms,
            size_bytes: it.size_bytes,
            sequence: it.sequence.0,
            content: content_record(&it.content),
            data_bytes: it.data_bytes,
            leases: it.leases.iter().map(reader).collect(),
            revision: it.revision,
            released_at: it.released_at,
            schedule: it.schedule.clone(),
            request: it.request,
            group: it.group,
        }
    }
}

/// A snapshot of `volume`, without the counts of its clones and jobs.
fn snapshot(volume: VolumeId, it: wire::SnapshotRecord) -> Result<Snapshot, StateProblem> {
    let lease = |wire::ReaderRecord { host, epoch, acquired_at_ms }| {
        let epoch = Epoch::new(epoch).ok_or(StateProblem::LeaseMismatch);
        epoch.map(|epoch| SnapshotLease { host, epoch, acquired_at_ms })
    };
    Ok(Snapshot {
        id: snapshot_id(&it.id)?,
        volume,
        phase: it.phase().try_into()?,
        listing: it.listing().try_into()?,
        name: it.name,
        created_at_ms: it.created_at_ms,
        size_bytes: it.size_bytes,
        sequence: Sequence(it.sequence),
        content: content(it.content),
        data_bytes: it.data_bytes,
        clones: 0,
        jobs: 0,
        schedule: it.schedule,
        request: it.request,
        group: it.group,
        leases: it.leases.into_iter().map(lease).collect::<Result<_, _>>()?,
        revision: it.revision,
        released_at: it.released_at,
    })
}

pub(crate) fn snapshots(
    volume: VolumeId,
    records: Vec<wire::SnapshotRecord>,
) -> Result<Snapshots, StateProblem> {
    let mut all = Snapshots::default();
    for record in records {
        if all.put(snapshot(volume, record)?).is_some() {
            return Err(StateProblem::Duplicate);
        }
    }
    Ok(all)
}

impl From<&Snapshot> for wire::SnapshotReply {
    fn from(it: &Snapshot) -> Self {
        Self { snapshot: Some(it.into()), volume: it.volume.as_bytes().to_vec(), clones: it.clones }
    }
}

impl TryFrom<wire::SnapshotReply> for Snapshot {
    type Error = StateProblem;

    fn try_from(it: wire::SnapshotReply) -> Result<Self, StateProblem> {
        let snapshot = snapshot(volume_id(&it.volume)?, it.snapshot.unwrap_or_default())?;
        Ok(Self { clones: it.clones, ..snapshot })
    }
}

impl From<&Ancestry> for wire::AncestryRecord {
    fn from(it: &Ancestry) -> Self {
        let mut record = Self {
            source: source_record(it.source),
            source_name: it.source_name.clone(),
            asked_bytes: it.asked_bytes,
            request: it.request,
            ..Self::default()
        };
        match &it.start {
            Start::Awaited(snapshot) => record.awaited = snapshot.as_bytes().to_vec(),
            Start::Blank => {}
            Start::Based(base) | Start::Flattened(base) => {
                record.released = it.start.held().is_none();
                record.base = Some(wire::BaseRecord {
                    volume: base.volume.as_bytes().to_vec(),
                    snapshot: base.snapshot.as_bytes().to_vec(),
                    size_bytes: base.size_bytes,
                    depth: base.depth,
                    content: content_record(&base.content),
                });
            }
        }
        record
    }
}

impl TryFrom<wire::AncestryRecord> for Ancestry {
    type Error = StateProblem;

    fn try_from(it: wire::AncestryRecord) -> Result<Self, StateProblem> {
        let with_base = if it.released { Start::Flattened } else { Start::Based };
        let start = match it.base {
            Some(base) => with_base(Base {
                volume: volume_id(&base.volume)?,
                snapshot: snapshot_id(&base.snapshot)?,
                size_bytes: base.size_bytes,
                depth: base.depth,
                content: content(base.content),
            }),
            None if it.awaited.is_empty() => Start::Blank,
            None => Start::Awaited(snapshot_id(&it.awaited)?),
        };
        let (source_name, asked_bytes) = (it.source_name, it.asked_bytes);
        Ok(Self {
            source: source(it.source)?,
            source_name,
            asked_bytes,
            start,
            request: it.request,
        })
    }
}

impl From<CreateSnapshot> for wire::CreateSnapshot {
    fn from(it: CreateSnapshot) -> Self {
        let (volume, random) = (it.volume.as_bytes().to_vec(), it.random.as_bytes().to_vec());
        let absent = it.absent.into_iter().map(|node| node.0).collect();
        Self {
            volume,
            name: it.name,
            random,
            created_at_ms: it.created_at_ms,
            absent,
            request: it.request,
        }
    }
}

impl TryFrom<wire::CreateSnapshot> for CreateSnapshot {
    type Error = StateProblem;

    fn try_from(it: wire::CreateSnapshot) -> Result<Self, StateProblem> {
        let (volume, random) = (volume_id(&it.volume)?, snapshot_id(&it.random)?);
        let absent = it.absent.into_iter().map(NodeId).collect();
        Ok(Self {
            volume,
            name: it.name,
            random,
            created_at_ms: it.created_at_ms,
            absent,
            request: it.request,
        })
    }
}

impl From<CloneVolume> for wire::CloneVolume {
    fn from(it: CloneVolume) -> Self {
        Self {
            volume: it.volume.as_bytes().to_vec(),
            name: it.name,
            source: source_record(it.source),
            random: it.random.as_bytes().to_vec(),
            size_bytes: it.size_bytes,
            replicas: it.replicas,
            created_at_ms: it.created_at_ms,
            preferred: it.preferred.into_iter().map(|node| node.0).collect(),
            absent: it.absent.into_iter().map(|node| node.0).collect(),
            disks: it.disks.map(class_number),
            profile: ProfileRecord::of(&it.profile),
            key: it.key,
            request: it.request,
        }
    }
}

impl TryFrom<wire::CloneVolume> for CloneVolume {
    type Error = StateProblem;

    fn try_from(it: wire::CloneVolume) -> Result<Self, StateProblem> {
        Ok(Self {
            volume: volume_id(&it.volume)?,
            name: it.name,
            source: source(it.source)?,
            random: snapshot_id(&it.random)?,
            size_bytes: it.size_bytes,
            replicas: it.replicas,
            created_at_ms: it.created_at_ms,
            preferred: it.preferred.into_iter().map(NodeId).collect(),
            absent: it.absent.into_iter().map(NodeId).collect(),
            disks: it.disks.map(class).transpose()?,
            profile: it.profile.try_into()?,
            key: it.key,
            request: it.request,
        })
    }
}

impl From<SnapshotsApplied> for wire::SnapshotsApplied {
    fn from(it: SnapshotsApplied) -> Self {
        let cut = |cut: &CutReport| wire::CutRecord {
            snapshot: cut.snapshot.as_bytes().to_vec(),
            sequence: cut.sequence.0,
            size_bytes: cut.size_bytes,
            content: content_record(&cut.content),
            data_bytes: cut.data_bytes,
            at_ms: cut.at_ms,
        };
        let rewrites = |RewritesApplied { ended, flattened }| wire::RewritesApplied {
            ended,
            flattened: flattened.map(|from| from.0),
        };
        Self {
            volume: it.volume.as_bytes().to_vec(),
            revision: it.revision,
            cuts: it.cuts.iter().map(cut).collect(),
            absent: it.absent.iter().map(|id| id.as_bytes().to_vec()).collect(),
            ended: it.ended,
            at_ms: it.at_ms,
            rewrites: it.rewrites.map(rewrites),
        }
    }
}

impl TryFrom<wire::SnapshotsApplied> for SnapshotsApplied {
    type Error = StateProblem;

    fn try_from(it: wire::SnapshotsApplied) -> Result<Self, StateProblem> {
        let cut = |cut: wire::CutRecord| {
            snapshot_id(&cut.snapshot).map(|snapshot| CutReport {
                snapshot,
                sequence: Sequence(cut.sequence),
                size_bytes: cut.size_bytes,
                content: content(cut.content),
                data_bytes: cut.data_bytes,
                at_ms: cut.at_ms,
            })
        };
        let rewrites = |wire::RewritesApplied { ended, flattened }| RewritesApplied {
            ended,
            flattened: flattened.map(Sequence),
        };
        Ok(Self {
            volume: volume_id(&it.volume)?,
            revision: it.revision,
            cuts: it.cuts.into_iter().map(cut).collect::<Result<_, _>>()?,
            absent: it.absent.iter().map(|id| snapshot_id(id)).collect::<Result<_, _>>()?,
            ended: it.ended,
            at_ms: it.at_ms,
            rewrites: it.rewrites.map(rewrites),
        })
    }
}

impl From<RollbackVolume> for wire::RollbackVolume {
    fn from(it: RollbackVolume) -> Self {
        Self {
            volume: it.volume.as_bytes().to_vec(),
            snapshot: it.snapshot.as_bytes().to_vec(),
            seen_rollbacks: it.seen_rollbacks,
            keep: it.keep.map(|random| random.as_bytes().to_vec()),
            force: it.force,
            skip_damaged: it.skip_damaged,
            at_ms: it.at_ms,
        }
    }
}

impl TryFrom<wire::RollbackVolume> for RollbackVolume {
    type Error = StateProblem;

    fn try_from(it: wire::RollbackVolume) -> Result<Self, StateProblem> {
        Ok(Self {
            volume: volume_id(&it.volume)?,
            snapshot: snapshot_id(&it.snapshot)?,
            seen_rollbacks: it.seen_rollbacks,
            keep: it.keep.as_deref().map(snapshot_id).transpose()?,
            force: it.force,
            skip_damaged: it.skip_damaged,
            at_ms: it.at_ms,
        })
    }
}

impl From<FlattenVolume> for wire::FlattenVolume {
    fn from(FlattenVolume { volume, skip_damaged, adds_bytes }: FlattenVolume) -> Self {
        Self { volume: volume.as_bytes().to_vec(), skip_damaged, adds_bytes }
    }
}

impl TryFrom<wire::FlattenVolume> for FlattenVolume {
    type Error = StateProblem;

    fn try_from(it: wire::FlattenVolume) -> Result<Self, StateProblem> {
        let wire::FlattenVolume { volume, skip_damaged, adds_bytes } = it;
        Ok(Self { volume: volume_id(&volume)?, skip_damaged, adds_bytes })
    }
}

pub(crate) fn rewrites_record(it: &Rewrites) -> Option<Box<wire::RewritesRecord>> {
    let rollback = |it: &Rollback| wire::RollbackRecord {
        count: it.count,
        number: it.number,
        to: it.to.as_bytes().to_vec(),
        to_name: it.to_name.clone(),
        kept_as: it.kept_as.clone(),
        skip_damaged: it.skip_damaged,
        phase: RollbackPhaseNumber::from(it.phase).into(),
    };
    let flatten = |Flatten { number, skip_damaged, adds_bytes }| wire::FlattenRecord {
        number,
        skip_damaged,
        adds_bytes,
    };
    (*it != Rewrites::default()).then(|| {
        Box::new(wire::RewritesRecord {
            rollback: it.rollback.as_deref().map(rollback),
            flatten: it.flatten.map(flatten),
            flattened: it.flattened.map(|from| from.0),
        })
    })
}

pub(crate) fn rewrites(it: wire::RewritesRecord) -> Result<Rewrites, StateProblem> {
    let rollback = |it: wire::RollbackRecord| {
        Ok::<_, StateProblem>(Box::new(Rollback {
            count: it.count,
            number: it.number,
            to: snapshot_id(&it.to)?,
            phase: it.phase().try_into()?,
            to_name: it.to_name,
            kept_as: it.kept_as,
            skip_damaged: it.skip_damaged,
        }))
    };
    let flatten = |wire::FlattenRecord { number, skip_damaged, adds_bytes }| Flatten {
        number,
        skip_damaged,
        adds_bytes,
    };
    Ok(Rewrites {
        rollback: it.rollback.map(rollback).transpose()?,
        flatten: it.flatten.map(flatten),
        flattened: it.flattened.map(Sequence),
    })
}
