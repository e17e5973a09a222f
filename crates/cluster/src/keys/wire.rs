//! Keys and their commands as protobuf. Frozen like `crate::wire`.

use ballast_block::{KeyId, PoolId, VolumeId};
use prost::{Message, Oneof};

use super::erasures::Erased;
use super::{Encryption, Key, KeyCommand, Rekey, Restore};
use crate::codec::{StateProblem, id_bytes};

/// A [`KeyId`] in the state and in reports.
#[derive(Clone, PartialEq, Message)]
pub struct KeyV1 {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(uint32, tag = "2")]
    version: u32,
    #[prost(fixed64, tag = "3")]
    fingerprint: u64,
}

impl KeyV1 {
    /// The key that it names.
    pub fn id(&self) -> KeyId {
        KeyId { name: self.name.clone(), version: self.version, fingerprint: self.fingerprint }
    }
}

impl From<KeyId> for KeyV1 {
    fn from(KeyId { name, version, fingerprint }: KeyId) -> Self {
        Self { name, version, fingerprint }
    }
}

#[derive(Clone, PartialEq, Message)]
pub struct KeyRecord {
    #[prost(message, required, tag = "1")]
    id: KeyV1,
    #[prost(bool, tag = "2")]
    is_saved: bool,
}

impl From<&Key> for KeyRecord {
    fn from(key: &Key) -> Self {
        Self { id: key.id.clone().into(), is_saved: key.is_saved }
    }
}

impl KeyRecord {
    pub fn by_name(self) -> (String, Key) {
        (self.id.name.clone(), Key { id: self.id.id(), is_saved: self.is_saved })
    }
}

#[derive(Clone, PartialEq, Message)]
pub struct EncryptionRecord {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(uint64, tag = "2")]
    asked: u64,
    #[prost(bool, tag = "3")]
    from_birth: bool,
}

impl From<Encryption> for EncryptionRecord {
    fn from(Encryption { key, asked, from_birth }: Encryption) -> Self {
        Self { key, asked, from_birth }
    }
}

impl From<EncryptionRecord> for Encryption {
    fn from(EncryptionRecord { key, asked, from_birth }: EncryptionRecord) -> Self {
        Self { key, asked, from_birth }
    }
}

#[derive(Clone, PartialEq, Message)]
pub struct KeyCommandRecord {
    #[prost(oneof = "Kind", tags = "1, 2, 3, 4, 5, 6")]
    kind: Option<Kind>,
}

#[derive(Clone, PartialEq, Oneof)]
enum Kind {
    #[prost(message, tag = "1")]
    Use(KeyV1),
    #[prost(message, tag = "2")]
    Confirm(KeyV1),
    #[prost(message, tag = "3")]
    Rewrap(RewrapRecord),
    #[prost(message, tag = "4")]
    Rekey(RekeyRecord),
    #[prost(message, tag = "5")]
    Restore(RestoreRecord),
    #[prost(message, tag = "6")]
    Erased(ErasedRecord),
}

#[derive(Clone, PartialEq, Message)]
struct ErasedRecord {
    #[prost(bytes = "vec", tag = "1")]
    pool: Vec<u8>,
    #[prost(uint64, tag = "2")]
    revision: u64,
    #[prost(bytes = "vec", repeated, tag = "3")]
    volumes: Vec<Vec<u8>>,
}

#[derive(Clone, PartialEq, Message)]
struct RestoreRecord {
    #[prost(bytes = "vec", tag = "1")]
    volume: Vec<u8>,
    #[prost(message, required, tag = "2")]
    key: KeyV1,
    #[prost(uint64, tag = "3")]
    asked: u64,
}

#[derive(Clone, PartialEq, Message)]
struct RewrapRecord {
    #[prost(bytes = "vec", repeated, tag = "1")]
    volumes: Vec<Vec<u8>>,
}

#[derive(Clone, PartialEq, Message)]
struct RekeyRecord {
    #[prost(bytes = "vec", tag = "1")]
    volume: Vec<u8>,
    #[prost(string, tag = "2")]
    key: String,
    #[prost(uint64, optional, tag = "3")]
    seen: Option<u64>,
    #[prost(uint64, tag = "4")]
    adds_bytes: u64,
}

impl From<KeyCommand> for KeyCommandRecord {
    fn from(command: KeyCommand) -> Self {
        let bytes = |id: VolumeId| id.as_bytes().to_vec();
        let kind = match command {
            KeyCommand::Use(id) => Kind::Use(id.into()),
            KeyCommand::Confirm(id) => Kind::Confirm(id.into()),
            KeyCommand::Rewrap(volumes) => {
                Kind::Rewrap(RewrapRecord { volumes: volumes.into_iter().map(bytes).collect() })
            }
            KeyCommand::Rekey(Rekey { volume, key, seen, adds_bytes }) => {
                Kind::Rekey(RekeyRecord { volume: bytes(volume), key, seen, adds_bytes })
            }
            KeyCommand::Restore(Restore { volume, key, asked }) => {
                Kind::Restore(RestoreRecord { volume: bytes(volume), key: key.into(), asked })
            }
            KeyCommand::Erased(Erased { pool, revision, volumes }) => Kind::Erased(ErasedRecord {
                pool: pool.as_bytes().to_vec(),
                revision,
                volumes: volumes.into_iter().map(bytes).collect(),
            }),
        };
        Self { kind: Some(kind) }
    }
}

impl TryFrom<KeyCommandRecord> for KeyCommand {
    type Error = StateProblem;

    fn try_from(record: KeyCommandRecord) -> Result<Self, StateProblem> {
        let id = |bytes: Vec<u8>| id_bytes(&bytes).map(VolumeId::from_bytes);
        Ok(match record.kind.ok_or(StateProblem::UnknownNumber)? {
            Kind::Restore(RestoreRecord { volume, key, asked }) => {
                Self::Restore(Restore { volume: id(volume)?, key: key.id(), asked })
            }
            Kind::Erased(ErasedRecord { pool, revision, volumes }) => Self::Erased(Erased {
                pool: PoolId::from_bytes(id_bytes(&pool)?),
                revision,
                volumes: volumes.into_iter().map(id).collect::<Result<_, _>>()?,
            }),
            Kind::Use(key) => Self::Use(key.id()),
            Kind::Confirm(key) => Self::Confirm(key.id()),
            Kind::Rewrap(it) => {
                Self::Rewrap(it.volumes.into_iter().map(id).collect::<Result<_, _>>()?)
            }
            Kind::Rekey(RekeyRecord { volume, key, seen, adds_bytes }) => {
                Self::Rekey(Rekey { volume: id(volume)?, key, seen, adds_bytes })
            }
        })
    }
}
