//! How commands, replies and the state become protobuf messages.
//!
//! A type declares its stored form once, on its own fields:
//!
//! ```text
//! #[derive(Stored)]
//! pub struct Lease {
//!     #[stored(1, string)]
//!     pub host: String,
//!     #[stored(2, enumeration)]
//!     pub mode: LeaseMode,
//! }
//! ```
//!
//! The stored form is frozen. A tag is never used again and never changes its type. Fields are only
//! added, and `min_reader` keeps out a version that must not ignore a new one. Older records lack a
//! new field, so the field must be an `Option` or a list, use `omit_default`, or accept 0. A plain
//! id, epoch or enum does not accept 0.
//!
//! The protobuf types are `bool`, `uint32`, `uint64`, `fixed64`, `string`, `bytes`, `enumeration`,
//! `message`, and `map = "KEY, VALUE"`.
//!
//! A few types that peer calls also carry derive `prost::Message` themselves, and are frozen in the
//! same way.
//!
//! | attribute | on | meaning |
//! |---|---|---|
//! | `(1, uint64)` | a field | tag and protobuf type. An `Option` is optional, a `Vec` or `BTreeSet` repeated |
//! | `(.., omit_default)` | a field | left out while the value is its type's default |
//! | `(.., zero_is_none)` | an `Option` | `None` is stored as 0 |
//! | `(.., with = F)` | a field or variant | converted by the [`Form`] `F`. Add `optional` or `repeated` if the record is |
//! | `(1, uint64; 2, bool)` | a field | the field's record is a tuple, and each element has its own tag. The first part names the whole field's conversion |
//! | `(3..=8)`, `(3..=8, 11..=12)` | a field | an enum's variants, with these tags, lie directly in this message |
//! | `(skip)` | a field | not stored, and loaded as the default |
//! | `(1)` | a variant | its number; if any variant has fields, the tag of a message of this one's fields |
//! | `(1, uint64)` | a variant | tag and type of its only field. Without a field it is stored as `true` |
//! | `(flatten)` | a struct | its record is the tuple of its fields' records, so the order of the fields is frozen |
//! | `(within = 49)` | a type | its record is the field with that tag of a further message |
//! | `(after_store = f, after_load = g)` | a type | `f` corrects the record; `g` completes or refuses the value |

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;

use ballast_block::attributes::Attribute;
use ballast_block::{
    ClusterId, DiskClass, Epoch, GroupId, Level, NodeId, PoolId, ReplicaId, Sequence, ShardId,
    SnapshotId, VolumeId,
};

use crate::shared::{Shared, SharedMap};

pub(crate) use ballast_derive::Stored;

pub(crate) trait Stored: Sized {
    /// What prost encodes.
    type Record;

    /// The tags of an enum's variants, or the tag of `within`.
    const TAGS: &[u32] = &[];

    fn store(&self) -> Self::Record;

    fn load(record: Self::Record) -> Result<Self, StateProblem>;
}

pub(crate) type Record<T> = <T as Stored>::Record;

pub(crate) fn encoded_len(value: &impl Stored<Record: prost::Message>) -> usize {
    prost::Message::encoded_len(&value.store())
}

/// A way to store a `T` that differs from the type's own [`Stored`].
pub(crate) trait Form<T> {
    type Record;

    fn store(value: &T) -> Self::Record;

    fn load(record: Self::Record) -> Result<T, StateProblem>;
}

/// An enum that is stored as a `oneof`. The derive macro implements this.
pub(crate) trait StoredOneof: Sized {
    type Oneof;

    const LAST_TAG: u32;

    fn store_case(&self) -> Self::Oneof;

    fn load_case(case: Self::Oneof) -> Result<Self, StateProblem>;
}

/// The type of a tuple's element `N`.
pub(crate) trait Element<const N: usize> {
    type Type;
}

macro_rules! elements {
    ($(($($all:ident),*)[$at:literal] = $one:ident;)*) => {$(
        impl<$($all),*> Element<$at> for ($($all),*) {
            type Type = $one;
        }
    )*};
}

elements! {
    (A, B)[0] = A; (A, B)[1] = B;
    (A, B, C)[0] = A; (A, B, C)[1] = B; (A, B, C)[2] = C;
    (A, B, C, D, E)[0] = A; (A, B, C, D, E)[1] = B; (A, B, C, D, E)[2] = C;
    (A, B, C, D, E)[3] = D; (A, B, C, D, E)[4] = E;
}

/// Implements [`Form`]: `form!(Form: Type => Record, |value| store, |record| load)`.
macro_rules! form {
    ($form:ident: $type:ty => $record:ty, |$value:pat_param| $store:expr, |$stored:pat_param| $load:expr) => {
        impl crate::stored::Form<$type> for $form {
            type Record = $record;

            fn store($value: &$type) -> Self::Record {
                $store
            }

            fn load($stored: Self::Record) -> Result<$type, crate::stored::StateProblem> {
                $load
            }
        }
    };
}
pub(crate) use form;

/// The usual form: the type's own.
pub(crate) struct Plain;

impl<T: Stored> Form<T> for Plain {
    type Record = T::Record;

    fn store(value: &T) -> T::Record {
        value.store()
    }

    fn load(record: T::Record) -> Result<T, StateProblem> {
        T::load(record)
    }
}

/// Leaves out a default value, so that a record without a newer feature keeps its older bytes.
pub(crate) struct OmitDefault;

impl<T: Stored + Default + PartialEq> Form<T> for OmitDefault {
    type Record = Option<T::Record>;

    fn store(value: &T) -> Self::Record {
        (*value != T::default()).then(|| value.store())
    }

    fn load(record: Self::Record) -> Result<T, StateProblem> {
        record.map_or_else(|| Ok(T::default()), T::load)
    }
}

pub(crate) struct ZeroIsNone;

impl<T: Stored<Record: Default + PartialEq>> Form<Option<T>> for ZeroIsNone {
    type Record = T::Record;

    fn store(value: &Option<T>) -> T::Record {
        value.as_ref().map_or_default(T::store)
    }

    fn load(record: T::Record) -> Result<Option<T>, StateProblem> {
        (record != T::Record::default()).then(|| T::load(record)).transpose()
    }
}

/// An enum's `oneof`, without a message around it.
pub(crate) struct Inline;

impl<T: StoredOneof> Form<T> for Inline {
    type Record = Option<T::Oneof>;

    fn store(value: &T) -> Self::Record {
        Some(value.store_case())
    }

    fn load(record: Self::Record) -> Result<T, StateProblem> {
        T::load_case(record.ok_or(StateProblem::UnknownNumber)?)
    }
}

/// Loads each record and passes the value to `insert`, which must not replace an earlier one.
pub(crate) fn load_distinct<V: Stored>(
    records: Vec<V::Record>,
    mut insert: impl FnMut(V) -> Option<V>,
) -> Result<(), StateProblem> {
    records.into_iter().try_for_each(|record| distinct(insert(V::load(record)?)))
}

/// Refuses what an insertion has replaced.
pub(crate) fn distinct<V>(replaced: Option<V>) -> Result<(), StateProblem> {
    replaced.map_or(Ok(()), |_| Err(StateProblem::Duplicate))
}

/// Declares a [`Form`] that stores a map as a list of messages, each with one key and its value.
macro_rules! entries {
    ($name:ident($(#[$key_tag:meta])* $key:ty, $(#[$value_tag:meta])* $value:ty $(,)?)) => {
        #[derive(Stored)]
        pub(crate) struct $name($(#[$key_tag])* $key, $(#[$value_tag])* $value);

        crate::stored::form!($name: BTreeMap<$key, $value> => Vec<crate::stored::Record<Self>>, |map| {
            let entry = |(key, value)| Self(Clone::clone(key), Clone::clone(value)).store();
            map.iter().map(entry).collect()
        }, |records| {
            let entries = records.into_iter().map(<Self as Stored>::load);
            entries.map(|entry| entry.map(|Self(key, value)| (key, value))).collect()
        });
    };
}
pub(crate) use entries;

/// Implements [`Stored`] by two expressions.
macro_rules! stored_as {
    ($($type:ty),+ => $record:ty, |$value:pat_param| $store:expr, |$stored:pat_param| $load:expr $(,)?) => {$(
        impl crate::stored::Stored for $type {
            type Record = $record;

            fn store(&self) -> Self::Record {
                let $value = self;
                $store
            }

            fn load($stored: Self::Record) -> Result<Self, crate::stored::StateProblem> {
                $load
            }
        }
    )+};
    // For scalars, and for types that derive `prost::Message` themselves.
    ($($type:ty),+) => {
        stored_as!($($type),+ => Self, |value| Clone::clone(value), |value| Ok(value));
    };
}
pub(crate) use stored_as;

stored_as!(bool, u32, u64, (u64, u64), String);

stored_as!(NodeId, ShardId => u32, |id| id.0, |number| Ok(Self(number)));

stored_as!(GroupId, ReplicaId, Sequence => u64, |id| id.0, |number| Ok(Self(number)));

stored_as!(Level => u32, |level| level.number(), |number| Ok(Self::from_number(number)));

stored_as!(Epoch => u64, |epoch| epoch.get(), |number| {
    Self::new(number).ok_or(StateProblem::LeaseMismatch)
});

stored_as!(NonZeroU64 => u64, |number| number.get(), |number| {
    Self::new(number).ok_or(StateProblem::UnknownNumber)
});

stored_as!(ClusterId, PoolId, SnapshotId, VolumeId => Vec<u8>, |id| id.as_bytes().store(), |bytes| {
    Stored::load(bytes).map(Self::from_bytes)
});

stored_as!([u8; 16], [u8; 32] => Vec<u8>, |bytes| bytes.to_vec(), |bytes| {
    bytes.try_into().map_err(|_| StateProblem::IdLength)
});

/// Numbers the variants of another crate's enum.
macro_rules! numbers {
    ($type:ty { $($variant:ident = $number:literal),* $(,)? }) => {
        stored_as!($type => i32, |value| match value { $(Self::$variant => $number),* }, |number| {
            match number {
                $($number => Ok(Self::$variant),)*
                _ => Err(StateProblem::UnknownNumber),
            }
        });
    };
}

numbers!(DiskClass { Nvme = 1, Ssd = 2, Hdd = 3 });

numbers!(Attribute {
    Iops = 1, IopsPerGib = 2, Throughput = 3, ThroughputPerTib = 4, Burst = 5, BurstSeconds = 6,
    KeepDeleted = 7,
});

impl<T: Stored> Stored for Option<T> {
    type Record = Option<T::Record>;

    fn store(&self) -> Self::Record {
        self.as_ref().map(T::store)
    }

    fn load(record: Self::Record) -> Result<Self, StateProblem> {
        record.map(T::load).transpose()
    }
}

impl<T: Stored> Stored for Box<T> {
    type Record = Box<T::Record>;

    const TAGS: &[u32] = T::TAGS;

    fn store(&self) -> Self::Record {
        Box::new(T::store(self))
    }

    fn load(record: Self::Record) -> Result<Self, StateProblem> {
        T::load(*record).map(Box::new)
    }
}

impl<T: Stored + Eq> Stored for Shared<T> {
    type Record = T::Record;

    fn store(&self) -> Self::Record {
        T::store(self)
    }

    fn load(record: Self::Record) -> Result<Self, StateProblem> {
        T::load(record).map(Shared::new)
    }
}

impl<T: Stored> Stored for Vec<T> {
    type Record = Vec<T::Record>;

    fn store(&self) -> Self::Record {
        self.iter().map(T::store).collect()
    }

    fn load(records: Self::Record) -> Result<Self, StateProblem> {
        records.into_iter().map(T::load).collect()
    }
}

impl<T: Stored + Ord> Stored for BTreeSet<T> {
    type Record = Vec<T::Record>;

    fn store(&self) -> Self::Record {
        self.iter().map(T::store).collect()
    }

    fn load(records: Self::Record) -> Result<Self, StateProblem> {
        records.into_iter().map(T::load).collect()
    }
}

impl<K: Stored<Record: Ord> + Ord, V: Stored> Stored for BTreeMap<K, V> {
    type Record = BTreeMap<K::Record, V::Record>;

    fn store(&self) -> Self::Record {
        self.iter().map(|(key, value)| (key.store(), value.store())).collect()
    }

    fn load(records: Self::Record) -> Result<Self, StateProblem> {
        records.into_iter().map(|(key, value)| Ok((K::load(key)?, V::load(value)?))).collect()
    }
}

impl<V: Stored + Clone> Stored for SharedMap<u64, V> {
    type Record = BTreeMap<u64, V::Record>;

    fn store(&self) -> Self::Record {
        self.iter().map(|(key, value)| (*key, value.store())).collect()
    }

    fn load(records: Self::Record) -> Result<Self, StateProblem> {
        let mut map = Self::default();
        for (key, value) in records {
            map.insert(key, V::load(value)?);
        }
        Ok(map)
    }
}

/// A contradiction in a state. None can come about by [`crate::ClusterState::apply`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StateProblem {
    #[error("an id is not 16 bytes")]
    IdLength,
    #[error("a kind, state or phase has an unknown number")]
    UnknownNumber,
    /// Two records have one id, or two volumes or snapshots one name.
    #[error("an id or a name occurs twice")]
    Duplicate,
    /// An id counter would give out an id that is in use, or 0.
    #[error("an id counter is behind the ids in use")]
    CounterBehind,
    #[error("a pool or a replica is on an unknown node")]
    UnknownNode,
    /// A replica is in a pool that is not there, or on another node than its pool.
    #[error("a replica's pool is not on its node")]
    PoolMismatch,
    #[error("a volume and its replicas disagree")]
    ReplicaMismatch,
    #[error("a shard's number is over the limit")]
    ShardInvalid,
    /// Below feature level 6, a replica's pool is of another shard than its volume.
    #[error("a replica is on another shard than its volume")]
    ShardMismatch,
    #[error("two replicas of one volume are on one shard of one node")]
    SharedNode,
    /// A replica is being removed that is neither dropped nor of a deleted volume, or the reverse.
    #[error("a replica is in a state that its volume's phase rules out")]
    PhaseMismatch,
    /// A volume's leases are incompatible, or one has an epoch that was never issued.
    #[error("a volume's leases contradict each other")]
    LeaseMismatch,
    /// A snapshot stays that nothing needs, one that is needed is being deleted, or a volume's
    /// phase or snapshot revision does not fit its snapshots.
    #[error("a volume and its snapshots disagree")]
    SnapshotMismatch,
    /// A clone's base is gone, differs from the clone's record of it, or is not on the clone's
    /// pools.
    #[error("a clone and its base disagree")]
    BaseMismatch,
    /// A restore has no volume or the reverse, or a job's number was not given out.
    #[error("a job and its volume disagree")]
    JobMismatch,
    #[error("a group of snapshots and its members disagree")]
    GroupMismatch,
}
