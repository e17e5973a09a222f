use std::collections::BTreeMap;

use ballast_block::{KeyId, PoolId, VolumeId};
use prost::Message;

use crate::stored::{Stored, entries, stored_as};

/// The wrapping keys, by name.
pub type Keys = BTreeMap<String, Key>;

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
    pub fn id(&self) -> KeyId {
        KeyId { name: self.name.clone(), version: self.version, fingerprint: self.fingerprint }
    }
}

impl From<KeyId> for KeyV1 {
    fn from(KeyId { name, version, fingerprint }: KeyId) -> Self {
        Self { name, version, fingerprint }
    }
}

stored_as!(KeyId => KeyV1, |id| id.clone().into(), |record| Ok(record.id()));

/// The version of a wrapping key that wraps data keys from now on.
#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub struct Key {
    #[stored(1, message)]
    pub id: KeyId,
    /// An administrator has shown a copy of it.
    #[stored(2, bool)]
    pub is_saved: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub struct Encryption {
    #[stored(1, string)]
    pub key: String,
    /// The state's revision that asked for its newest data key.
    #[stored(2, uint64)]
    pub asked: u64,
    /// It was created so, and its log takes no plain write. Never changes.
    #[stored(3, bool)]
    pub from_birth: bool,
}

/// The erasures that are due. Each is named by the revision of the state that asked for it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Stored)]
pub struct Erasures {
    #[stored(1, message, repeated, with = DueByVolume)]
    pub(crate) volumes: BTreeMap<VolumeId, Due>,
    /// For each pool, the oldest [`Due::everywhere`] that it has not carried out. A list of all
    /// pools for each volume would grow with their product.
    #[stored(2, message, repeated, with = RevisionByPool)]
    pub(crate) oldest_due: BTreeMap<PoolId, u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Stored)]
#[stored(flatten)]
pub(crate) struct Due {
    /// The pools that have had a replica since the rekey.
    #[stored(with = RevisionByPool)]
    pub(crate) pools: BTreeMap<PoolId, u64>,
    /// Present if the volume had moved before, from pools that are not on record.
    pub(crate) everywhere: Option<u64>,
}

entries!(RevisionByPool(
    #[stored(1, bytes)]
    PoolId,
    #[stored(2, uint64)]
    u64
));

entries!(DueByVolume(
    #[stored(1, bytes)]
    VolumeId,
    #[stored(2, message, repeated; 3, uint64, optional)]
    Due,
));

impl Erasures {
    /// The volumes that have a record. Some may be deleted.
    pub fn volumes(&self) -> impl ExactSizeIterator<Item = VolumeId> {
        self.volumes.keys().copied()
    }

    /// The revision that asked `pool` to erase the plain data of `volume`, if that is still due.
    pub fn due_since(&self, volume: VolumeId, pool: PoolId) -> Option<u64> {
        let due = self.volumes.get(&volume)?;
        due.pools.get(&pool).copied().or(self.due_everywhere_since(volume, pool))
    }

    /// The same, but only if `pool` owes the erasure because the volume had moved before its rekey.
    /// Any report of the pool from that revision on ends this debt, whichever volumes it names.
    pub fn due_everywhere_since(&self, volume: VolumeId, pool: PoolId) -> Option<u64> {
        let due = self.volumes.get(&volume).filter(|due| !due.pools.contains_key(&pool))?;
        due.everywhere
            .filter(|since| self.oldest_due.get(&pool).is_some_and(|oldest| oldest <= since))
    }

    pub(crate) fn length_at_most(&self) -> usize {
        const ENTRY_BYTES: usize = 40;
        let pools: usize = self.volumes.values().map(|due| due.pools.len()).sum();
        (self.volumes.len() + pools + self.oldest_due.len()) * ENTRY_BYTES
    }
}
