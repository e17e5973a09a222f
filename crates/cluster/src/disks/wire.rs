//! A pool's disk and its commands as protobuf. Frozen like `crate::wire`.

use ballast_block::{DiskClass, PoolId};
use prost::{Message, Oneof};

use super::{Disk, DiskChange};
use crate::codec::{StateProblem, id_bytes};
use crate::wire::{ClassNumber, ConditionNumber};

#[derive(Clone, PartialEq, Message)]
pub struct DiskCommand {
    #[prost(bytes = "vec", tag = "1")]
    pool: Vec<u8>,
    #[prost(oneof = "Kind", tags = "2, 3, 4, 5")]
    kind: Option<Kind>,
}

#[derive(Clone, Copy, PartialEq, Oneof)]
enum Kind {
    #[prost(enumeration = "ClassNumber", tag = "2")]
    Class(i32),
    #[prost(enumeration = "ConditionNumber", tag = "3")]
    Condition(i32),
    #[prost(bool, tag = "4")]
    Retired(bool),
    #[prost(uint32, tag = "5")]
    ReplicasMax(u32),
}

#[derive(Clone, Copy, PartialEq, Message)]
pub struct DiskRecord {
    #[prost(enumeration = "ClassNumber", optional, tag = "1")]
    class: Option<i32>,
    #[prost(enumeration = "ConditionNumber", tag = "2")]
    condition: i32,
    #[prost(bool, tag = "3")]
    is_retired: bool,
    #[prost(uint32, optional, tag = "4")]
    replica_limit: Option<u32>,
}

pub fn class_number(class: DiskClass) -> i32 {
    ClassNumber::from(class).into()
}

pub fn class(number: i32) -> Result<DiskClass, StateProblem> {
    Ok(ClassNumber::try_from(number).unwrap_or_default().try_into()?)
}

impl DiskCommand {
    pub fn of(pool: PoolId, change: DiskChange) -> Self {
        let kind = match change {
            DiskChange::Class(class) => Kind::Class(class_number(class)),
            DiskChange::Condition(it) => Kind::Condition(ConditionNumber::from(it).into()),
            DiskChange::ReplicasMax(most) => Kind::ReplicasMax(most),
            DiskChange::Retire => Kind::Retired(true),
            DiskChange::Keep => Kind::Retired(false),
        };
        Self { pool: pool.as_bytes().to_vec(), kind: Some(kind) }
    }

    pub fn parts(&self) -> Result<(PoolId, DiskChange), StateProblem> {
        let change = match self.kind.ok_or(StateProblem::UnknownNumber)? {
            Kind::Class(number) => DiskChange::Class(class(number)?),
            Kind::Condition(number) => {
                let number = ConditionNumber::try_from(number).unwrap_or_default();
                DiskChange::Condition(number.try_into()?)
            }
            Kind::ReplicasMax(most) => DiskChange::ReplicasMax(most),
            Kind::Retired(true) => DiskChange::Retire,
            Kind::Retired(false) => DiskChange::Keep,
        };
        Ok((PoolId::from_bytes(id_bytes(&self.pool)?), change))
    }
}

impl DiskRecord {
    /// `None` while nothing is known, so that the state keeps its older form.
    pub fn of(disk: &Disk) -> Option<Self> {
        (*disk != Disk::default()).then(|| Self {
            class: disk.class.map(class_number),
            condition: ConditionNumber::from(disk.condition).into(),
            is_retired: disk.is_retired,
            replica_limit: disk.replica_limit,
        })
    }
}

impl TryFrom<DiskRecord> for Disk {
    type Error = StateProblem;

    fn try_from(record: DiskRecord) -> Result<Self, StateProblem> {
        let (condition, is_retired) = (record.condition().try_into()?, record.is_retired);
        let (class, replica_limit) = (record.class.map(class).transpose()?, record.replica_limit);
        Ok(Self { class, condition, is_retired, replica_limit })
    }
}
