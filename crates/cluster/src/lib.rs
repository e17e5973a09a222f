//! The cluster group's replicated state: nodes, pools, volumes, replicas, placement, leases,
//! snapshots and clones.
//!
//! Owns the commands, their effect on the state, placement, and the format of commands and state. A
//! pure state machine: [`ClusterState::apply`] is a function of state and [`Command`] only, so that
//! every replica decides alike. Never does I/O, never reads a clock, draws no random number (ids
//! that must be random come in the command), and knows nothing of the consensus library. Not on the
//! write path.
//!
//! The cluster group holds *intent*; a volume's own log decides which replicas are members of its
//! Raft group. Nothing here is deleted before every pool concerned has confirmed it.

mod abandon;
pub mod attributes;
pub mod backups;
mod boots;
pub mod changes;
mod codec;
mod command;
pub mod disks;
pub mod domains;
mod error;
pub mod health;
mod hint;
pub mod keys;
mod leases;
mod level;
pub mod limits;
mod lineage;
mod nodes;
pub mod notices;
mod placement;
pub mod planner;
pub mod readers;
mod records;
mod recovery;
pub mod replay;
mod replica_table;
pub mod requests;
pub mod roster;
pub mod security;
mod shared;
mod shared_map;
mod size;
pub mod snapshot_groups;
mod snapshots;
mod state;
pub mod stops;
mod stored;
pub mod trash;
mod validate;
mod volumes;

pub use codec::{ReplyError, StateError, StateProblem};
pub use command::{
    AcquireLease, Command, CommandError, CreateVolume, NodeBooted, PoolStart, READER_VERSION,
    RegisterNode,
};
pub use error::{Leased, NodeProblem, Refusal, RefusalCode, SizeProblem};
pub use leases::{check_host, check_reason};
pub use level::{InTheWay, NodeLevel, Rise};
pub use lineage::{Marks, Past};
pub use records::{
    Lease, LeaseMode, LeaseOwner, Node, NodeState, Pool, PoolSpace, PoolState, Replica,
    ReplicaState, Volume, VolumePhase,
};
pub use snapshots::{
    Ancestry, Base, CloneVolume, CreateSnapshot, CutReport, Flatten, FlattenVolume, Listing,
    Rewrites, RewritesApplied, Rollback, RollbackPhase, RollbackVolume, Snapshot, SnapshotContent,
    SnapshotLease, SnapshotPhase, SnapshotRefusal, Snapshots, SnapshotsApplied, Source, Start,
};
pub use state::{ClusterState, Reply};
pub use validate::{
    are_labels_in_bounds, check_snapshot_name, check_volume_name, check_volume_size, is_node_name,
};
