//! The trash's record and commands as protobuf. Frozen like `crate::wire`.

use ballast_block::VolumeId;
use prost::{Message, Oneof};

use super::{Elapsed, TrashCommand};
use crate::codec::{StateProblem, id_bytes};

/// That a volume is in the trash.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Trashed {
    /// The state's revision that deleted it.
    #[prost(uint64, tag = "1")]
    pub deleted_at: u64,
    /// The revision that set `left_seconds`.
    #[prost(uint64, tag = "2")]
    pub counted_at: u64,
    /// For how long it is kept after that.
    #[prost(uint64, tag = "3")]
    pub left_seconds: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct TrashRecord {
    #[prost(oneof = "Kind", tags = "1, 2, 3, 4")]
    kind: Option<Kind>,
}

#[derive(Clone, PartialEq, Oneof)]
enum Kind {
    #[prost(uint64, tag = "1")]
    KeepAll(u64),
    #[prost(message, tag = "2")]
    Restore(Target),
    #[prost(message, tag = "3")]
    Purge(Target),
    #[prost(message, tag = "4")]
    Count(Targets),
}

#[derive(Clone, PartialEq, Message)]
struct Target {
    #[prost(bytes = "vec", tag = "1")]
    volume: Vec<u8>,
    #[prost(uint64, tag = "2")]
    revision: u64,
    /// Only to restore.
    #[prost(string, tag = "3")]
    name: String,
    /// Only to count.
    #[prost(uint64, tag = "4")]
    seconds: u64,
}

#[derive(Clone, PartialEq, Message)]
struct Targets {
    #[prost(message, repeated, tag = "1")]
    all: Vec<Target>,
}

impl From<TrashCommand> for TrashRecord {
    fn from(command: TrashCommand) -> Self {
        let of = |id: VolumeId, revision| Target {
            volume: id.as_bytes().to_vec(),
            revision,
            ..Target::default()
        };
        let elapsed = |it: &Elapsed| Target { seconds: it.seconds, ..of(it.volume, it.counted_at) };
        let kind = match command {
            TrashCommand::KeepAll(seconds) => Kind::KeepAll(seconds),
            TrashCommand::Restore { volume, deleted_at, name } => {
                Kind::Restore(Target { name, ..of(volume, deleted_at) })
            }
            TrashCommand::Purge { volume, deleted_at } => Kind::Purge(of(volume, deleted_at)),
            TrashCommand::Count(all) => {
                Kind::Count(Targets { all: all.iter().map(elapsed).collect() })
            }
        };
        Self { kind: Some(kind) }
    }
}

impl TryFrom<TrashRecord> for TrashCommand {
    type Error = StateProblem;

    fn try_from(record: TrashRecord) -> Result<Self, StateProblem> {
        let id = |it: &Target| id_bytes(&it.volume).map(VolumeId::from_bytes);
        let elapsed = |it: &Target| {
            id(it).map(|volume| Elapsed { volume, counted_at: it.revision, seconds: it.seconds })
        };
        Ok(match record.kind.ok_or(StateProblem::UnknownNumber)? {
            Kind::KeepAll(seconds) => Self::KeepAll(seconds),
            Kind::Restore(it) => {
                Self::Restore { volume: id(&it)?, deleted_at: it.revision, name: it.name }
            }
            Kind::Purge(it) => Self::Purge { volume: id(&it)?, deleted_at: it.revision },
            Kind::Count(it) => Self::Count(it.all.iter().map(elapsed).collect::<Result<_, _>>()?),
        })
    }
}
