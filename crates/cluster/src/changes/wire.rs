//! Changes of replicas as protobuf, in commands and in the state. Frozen like `crate::wire`.

use ballast_block::{NodeId, PoolId, ReplicaId, VolumeId};
use prost::{Message, Oneof};

use super::{Cause, Change, ChangeReplicas, Changes, Motive, Step};
use crate::codec::{StateProblem, id_bytes};
use crate::wire::{CauseNumber, MotiveNumber, StageNumber};

#[derive(Clone, PartialEq, Message)]
pub struct ChangeCommand {
    #[prost(bytes = "vec", tag = "1")]
    volume: Vec<u8>,
    #[prost(uint64, tag = "2")]
    seen_revision: u64,
    #[prost(oneof = "StepKind", tags = "3, 4, 5, 6, 7, 8")]
    step: Option<StepKind>,
}

#[derive(Clone, PartialEq, Oneof)]
enum StepKind {
    #[prost(message, tag = "3")]
    Begin(Begin),
    #[prost(enumeration = "CauseNumber", tag = "4")]
    Cancel(i32),
    #[prost(message, tag = "5")]
    Approve(Members),
    #[prost(message, tag = "6")]
    Report(Members),
    #[prost(bool, tag = "7")]
    SkipDamaged(bool),
    #[prost(message, tag = "8")]
    NotCreated(NotCreated),
}

#[derive(Clone, PartialEq, Message)]
struct NotCreated {
    #[prost(uint64, tag = "1")]
    replica: u64,
    #[prost(uint32, repeated, tag = "2")]
    absent: Vec<u32>,
}

#[derive(Clone, PartialEq, Message)]
struct Begin {
    #[prost(bytes = "vec", repeated, tag = "1")]
    add: Vec<Vec<u8>>,
    #[prost(uint64, repeated, tag = "2")]
    drop: Vec<u64>,
    #[prost(uint64, tag = "3")]
    bytes: u64,
    #[prost(enumeration = "MotiveNumber", optional, tag = "4")]
    motive: Option<i32>,
}

#[derive(Clone, PartialEq, Message)]
struct Members {
    #[prost(uint64, tag = "1")]
    term: u64,
    #[prost(uint64, repeated, tag = "2")]
    voters: Vec<u64>,
    #[prost(uint64, repeated, tag = "3")]
    learners: Vec<u64>,
    #[prost(uint64, tag = "4")]
    index: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct ChangesRecord {
    #[prost(uint64, tag = "1")]
    revision: u64,
    #[prost(message, optional, tag = "2")]
    open: Option<ChangeRecord>,
    #[prost(uint64, repeated, tag = "3")]
    dropped: Vec<u64>,
    #[prost(enumeration = "CauseNumber", optional, tag = "4")]
    cancelled: Option<i32>,
    #[prost(bool, tag = "5")]
    widening: bool,
    #[prost(uint64, tag = "6")]
    switched_term: u64,
    #[prost(uint64, tag = "7")]
    switched_index: u64,
}

#[derive(Clone, PartialEq, Message)]
struct ChangeRecord {
    #[prost(uint64, repeated, tag = "1")]
    add: Vec<u64>,
    #[prost(uint64, repeated, tag = "2")]
    drop: Vec<u64>,
    #[prost(uint32, tag = "3")]
    replica_count: u32,
    #[prost(uint64, tag = "4")]
    bytes: u64,
    #[prost(enumeration = "StageNumber", tag = "5")]
    stage: i32,
    #[prost(uint64, tag = "6")]
    term: u64,
    #[prost(enumeration = "MotiveNumber", optional, tag = "7")]
    motive: Option<i32>,
    #[prost(bool, tag = "8")]
    skips_damaged: bool,
}

fn numbers<'a>(ids: impl IntoIterator<Item = &'a ReplicaId>) -> Vec<u64> {
    ids.into_iter().map(|id| id.0).collect()
}

fn ids<C: FromIterator<ReplicaId>>(numbers: &[u64]) -> C {
    numbers.iter().copied().map(ReplicaId).collect()
}

fn cause(number: i32) -> Result<Cause, StateProblem> {
    Ok(CauseNumber::try_from(number).unwrap_or_default().try_into()?)
}

/// Left out for a user's request.
fn number_of(motive: Motive) -> Option<i32> {
    (motive != Motive::Asked).then(|| MotiveNumber::from(motive).into())
}

fn motive_of(number: Option<i32>) -> Result<Motive, StateProblem> {
    let Some(number) = number else { return Ok(Motive::Asked) };
    Ok(MotiveNumber::try_from(number).unwrap_or_default().try_into()?)
}

impl From<ChangeReplicas> for ChangeCommand {
    fn from(it: ChangeReplicas) -> Self {
        let step = match it.step {
            Step::Begin { add, drop, bytes, motive } => {
                let add = add.iter().map(|pool| pool.as_bytes().to_vec()).collect();
                StepKind::Begin(Begin {
                    add,
                    drop: numbers(&drop),
                    bytes,
                    motive: number_of(motive),
                })
            }
            Step::Cancel(cause) => StepKind::Cancel(CauseNumber::from(cause).into()),
            Step::SkipDamaged => StepKind::SkipDamaged(true),
            Step::NotCreated { replica, absent } => {
                let absent = absent.iter().map(|node| node.0).collect();
                StepKind::NotCreated(NotCreated { replica: replica.0, absent })
            }
            Step::Approve { term, voters } => {
                StepKind::Approve(Members { term, voters: numbers(&voters), ..Members::default() })
            }
            Step::Report { term, index, voters, learners } => {
                let (voters, learners) = (numbers(&voters), numbers(&learners));
                StepKind::Report(Members { term, index, voters, learners })
            }
        };
        let volume = it.volume.as_bytes().to_vec();
        Self { volume, seen_revision: it.seen_revision, step: Some(step) }
    }
}

impl TryFrom<ChangeCommand> for ChangeReplicas {
    type Error = StateProblem;

    fn try_from(it: ChangeCommand) -> Result<Self, StateProblem> {
        let step = match it.step.ok_or(StateProblem::UnknownNumber)? {
            StepKind::Begin(Begin { add, drop, bytes, motive }) => {
                let add = add.iter().map(|pool| id_bytes(pool).map(PoolId::from_bytes));
                Step::Begin {
                    add: add.collect::<Result<_, _>>()?,
                    drop: ids(&drop),
                    bytes,
                    motive: motive_of(motive)?,
                }
            }
            StepKind::Cancel(number) => Step::Cancel(cause(number)?),
            StepKind::SkipDamaged(_) => Step::SkipDamaged,
            StepKind::NotCreated(NotCreated { replica, absent }) => {
                let absent = absent.into_iter().map(NodeId).collect();
                Step::NotCreated { replica: ReplicaId(replica), absent }
            }
            StepKind::Approve(it) => Step::Approve { term: it.term, voters: ids(&it.voters) },
            StepKind::Report(Members { term, index, voters, learners }) => {
                Step::Report { term, index, voters: ids(&voters), learners: ids(&learners) }
            }
        };
        let volume = VolumeId::from_bytes(id_bytes(&it.volume)?);
        Ok(Self { volume, seen_revision: it.seen_revision, step })
    }
}

impl ChangesRecord {
    /// `None` for a volume that never had a change, whose record older versions can then write too.
    pub fn of(changes: &Changes) -> Option<Box<Self>> {
        let open = changes.open.as_ref().map(|it| ChangeRecord {
            add: numbers(&it.add),
            drop: numbers(&it.drop),
            replica_count: it.replica_count,
            bytes: it.bytes,
            stage: StageNumber::from(it.stage).into(),
            term: it.term,
            motive: number_of(it.motive),
            skips_damaged: it.skips_damaged,
        });
        let record = Self {
            revision: changes.revision,
            open,
            dropped: numbers(&changes.dropped),
            cancelled: changes.cancelled.map(|cause| CauseNumber::from(cause).into()),
            widening: changes.widening,
            switched_term: changes.switched_at.0,
            switched_index: changes.switched_at.1,
        };
        (record != Self::default()).then(|| Box::new(record))
    }
}

impl TryFrom<ChangesRecord> for Changes {
    type Error = StateProblem;

    fn try_from(record: ChangesRecord) -> Result<Self, StateProblem> {
        let open = |it: ChangeRecord| -> Result<_, StateProblem> {
            let ChangeRecord { replica_count, bytes, term, skips_damaged, .. } = it;
            let (add, drop, stage) = (ids(&it.add), ids(&it.drop), it.stage().try_into()?);
            let motive = motive_of(it.motive)?;
            Ok(Box::new(Change {
                add,
                drop,
                replica_count,
                bytes,
                stage,
                term,
                motive,
                skips_damaged,
            }))
        };
        Ok(Self {
            revision: record.revision,
            open: record.open.map(open).transpose()?,
            dropped: ids(&record.dropped),
            cancelled: record.cancelled.map(cause).transpose()?,
            widening: record.widening,
            switched_at: (record.switched_term, record.switched_index),
        })
    }
}
