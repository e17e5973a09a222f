//! A volume's profile and its modification as protobuf. Frozen like `crate::wire`.

use std::collections::BTreeMap;

use ballast_block::VolumeId;
use ballast_block::attributes::{AttributeChanges, Attributes};
use prost::Message;

use super::{Modification, ModifyVolume, Profile};
use crate::codec::{StateProblem, id_bytes};
use crate::disks::wire::{class, class_number};
use crate::limits::CLAIM_BYTES_MAX;
use crate::wire::AttributeNumber;

/// What it takes to make a volume's PersistentVolume and claim again. Nothing here acts on it.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Claim {
    #[prost(string, tag = "1")]
    pub namespace: String,
    #[prost(string, tag = "2")]
    pub name: String,
    #[prost(string, tag = "3")]
    pub storage_class: String,
    #[prost(string, repeated, tag = "4")]
    pub access_modes: Vec<String>,
    #[prost(bool, tag = "5")]
    pub block: bool,
    #[prost(string, tag = "6")]
    pub fs_type: String,
    #[prost(string, repeated, tag = "7")]
    pub mount_options: Vec<String>,
}

impl Claim {
    /// Whether it is short enough to be kept.
    pub fn fits(&self) -> bool {
        self.encoded_len() <= CLAIM_BYTES_MAX
    }
}

#[derive(Clone, PartialEq, Message)]
pub struct ProfileRecord {
    /// By `AttributeNumber`.
    #[prost(btree_map = "int32, uint64", tag = "1")]
    attributes: BTreeMap<i32, u64>,
    #[prost(message, optional, boxed, tag = "2")]
    claim: Option<Box<Claim>>,
    #[prost(string, repeated, tag = "3")]
    schedules: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
pub struct ModifyRecord {
    #[prost(bytes = "vec", tag = "1")]
    volume: Vec<u8>,
    #[prost(uint64, tag = "2")]
    seen_revision: u64,
    /// By `AttributeNumber`; a value of 0 is the default.
    #[prost(btree_map = "int32, uint64", tag = "3")]
    attributes: BTreeMap<i32, u64>,
    #[prost(uint32, optional, tag = "4")]
    replicas: Option<u32>,
    /// A `ClassNumber`, or 0 for any.
    #[prost(int32, optional, tag = "5")]
    disks: Option<i32>,
}

fn numbers(changes: AttributeChanges) -> BTreeMap<i32, u64> {
    let one =
        |(it, value): (_, Option<u64>)| (AttributeNumber::from(it).into(), value.unwrap_or(0));
    changes.into_iter().map(one).collect()
}

fn changes(numbers: BTreeMap<i32, u64>) -> Result<AttributeChanges, StateProblem> {
    let one = |(number, value): (i32, u64)| {
        let attribute = AttributeNumber::try_from(number).unwrap_or_default().try_into()?;
        Ok((attribute, (value != 0).then_some(value)))
    };
    numbers.into_iter().map(one).collect()
}

impl ProfileRecord {
    /// `None` for an empty one, so that commands and the state keep their older forms.
    pub fn of(profile: &Profile) -> Option<Self> {
        (*profile != Profile::default()).then(|| Self {
            attributes: numbers(profile.attributes.changes()),
            claim: profile.claim.clone(),
            schedules: profile.schedules.iter().cloned().collect(),
        })
    }
}

impl TryFrom<Option<ProfileRecord>> for Profile {
    type Error = StateProblem;

    fn try_from(record: Option<ProfileRecord>) -> Result<Self, StateProblem> {
        let ProfileRecord { attributes, claim, schedules } = record.unwrap_or_default();
        let attributes = Attributes::from(&changes(attributes)?);
        Ok(Self { attributes, claim, schedules: schedules.into_iter().collect() })
    }
}

impl From<ModifyVolume> for ModifyRecord {
    fn from(ModifyVolume { volume, seen_revision, to }: ModifyVolume) -> Self {
        Self {
            volume: volume.as_bytes().to_vec(),
            seen_revision,
            attributes: numbers(to.attributes),
            replicas: to.replicas,
            disks: to.disks.map(|it| it.map_or(0, class_number)),
        }
    }
}

impl TryFrom<ModifyRecord> for ModifyVolume {
    type Error = StateProblem;

    fn try_from(it: ModifyRecord) -> Result<Self, StateProblem> {
        let disks = it.disks.map(|it| (it != 0).then(|| class(it)).transpose()).transpose()?;
        let to = Modification { attributes: changes(it.attributes)?, replicas: it.replicas, disks };
        let volume = VolumeId::from_bytes(id_bytes(&it.volume)?);
        Ok(Self { volume, seen_revision: it.seen_revision, to })
    }
}
