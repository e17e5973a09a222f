//! Identities. Every id is its own type; none is ever used twice.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZeroU64;
use std::sync::{OnceLock, RwLock};

use uuid::Uuid;

macro_rules! number_id {
    ($(#[$doc:meta])* $name:ident($inner:ty), $prefix:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!($prefix, "{}"), self.0)
            }
        }
    };
}

macro_rules! uuid_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
        pub struct $name(pub Uuid);

        /// The order of the bytes, without a call of `memcmp`.
        impl Ord for $name {
            #[inline]
            fn cmp(&self, other: &Self) -> Ordering {
                self.0.as_u128().cmp(&other.0.as_u128())
            }
        }

        impl PartialOrd for $name {
            #[inline]
            fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
                Some(self.cmp(other))
            }
        }

        impl $name {
            /// From 16 random bytes: an RFC 9562 version 4 UUID.
            pub fn from_random(bytes: [u8; 16]) -> Self {
                Self(uuid::Builder::from_random_bytes(bytes).into_uuid())
            }

            /// The 16 bytes as stored on disk and sent on the wire.
            pub fn as_bytes(&self) -> &[u8; 16] {
                self.0.as_bytes()
            }

            /// From the 16 bytes as stored on disk and sent on the wire.
            pub fn from_bytes(bytes: [u8; 16]) -> Self {
                Self(Uuid::from_bytes(bytes))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }

        impl std::str::FromStr for $name {
            type Err = uuid::Error;

            fn from_str(text: &str) -> Result<Self, uuid::Error> {
                Uuid::try_parse(text).map(Self)
            }
        }
    };
}

uuid_id!(
    /// One Ballast cluster, chosen at bootstrap.
    ClusterId
);
uuid_id!(
    /// One pool: a disk, partition or file that a node gives to Ballast.
    PoolId
);
uuid_id!(
    /// One volume. NVMe NQN and NGUID derive from it.
    VolumeId
);
uuid_id!(
    /// One snapshot of a volume.
    SnapshotId
);

/// A storage node, numbered from 1. Displayed by name once the process has
/// called [`NodeId::show_as`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u32);

/// Process-wide, like the logger: errors and log lines in every layer name nodes, but few layers
/// know the configuration.
static NODE_NAMES: OnceLock<RwLock<BTreeMap<NodeId, String>>> = OnceLock::new();

impl NodeId {
    /// Makes this process display nodes by name, beginning with these.
    pub fn show_as(names: impl IntoIterator<Item = (NodeId, String)>) {
        NODE_NAMES.get_or_init(RwLock::default);
        Self::learn_names(names);
    }

    /// Adds names, if this process displays any.
    pub fn learn_names(names: impl IntoIterator<Item = (NodeId, String)>) {
        if let Some(known) = NODE_NAMES.get() {
            let names = Vec::from_iter(names);
            known.write().expect("no holder panics").extend(names);
        }
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match NODE_NAMES
            .get()
            .map(|names| names.read().expect("no holder panics").get(self).cloned())
        {
            Some(Some(name)) => f.write_str(&name),
            // No hyphen: `node-2` might be another node's name.
            Some(None) => write!(f, "node {}", self.0),
            None => write!(f, "node-{}", self.0),
        }
    }
}

number_id!(
    /// A shard of a node: the thread that has one of its pools, numbered from 0.
    ShardId(u32),
    "shard-"
);

/// One shard of one node: where a replica runs, and what a link leads to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeShard {
    pub node: NodeId,
    pub shard: ShardId,
}

impl NodeId {
    /// That shard of this node.
    pub const fn at(self, shard: ShardId) -> NodeShard {
        NodeShard { node: self, shard }
    }

    /// Its shard 0, which listens for the others and is its member of the cluster group.
    pub const fn first_shard(self) -> NodeShard {
        self.at(ShardId(0))
    }
}

impl NodeShard {
    /// Both numbers in one, for the wire. For shard 0 it is the node's.
    pub fn number(self) -> u64 {
        u64::from(self.shard.0) << 32 | u64::from(self.node.0)
    }
}

impl fmt::Display for NodeShard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.shard {
            ShardId(0) => self.node.fmt(f),
            shard => write!(f, "{} ({shard})", self.node),
        }
    }
}

number_id!(
    /// The Raft group of a volume, with its snapshots. 0 is the cluster group.
    GroupId(u64),
    "family-"
);
number_id!(
    /// One node's copy of a volume; also its Raft member id. Allocated once, never used twice.
    ReplicaId(u64),
    "replica-"
);
number_id!(
    /// A volume's write counter, part of its replicated state. 48 bits on disk.
    Sequence(u64),
    "seq-"
);
number_id!(
    /// One initiator's association with a volume.
    AttachmentId(u64),
    "attachment-"
);
number_id!(
    /// Counts a volume's attachments. Apply rejects an entry from a replaced generation.
    Generation(u64),
    "generation-"
);

impl GroupId {
    /// The Raft group of nodes, pools, volumes, leases and policies.
    pub const CLUSTER: GroupId = GroupId(0);
}

/// Names a lease, and is its fencing token: every later lease of the cluster has a higher one.
///
/// Disk and wire write 0 for "no lease". In memory that is `None`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Epoch(NonZeroU64);

impl Epoch {
    /// The epoch with that number; `None` for 0.
    pub fn new(number: u64) -> Option<Self> {
        NonZeroU64::new(number).map(Self)
    }

    pub fn get(self) -> u64 {
        self.0.get()
    }

    /// The reverse of [`Self::new`].
    pub fn encode(epoch: Option<Self>) -> u64 {
        epoch.map_or(0, Self::get)
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "epoch-{}", self.0)
    }
}
