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
//!
//! Each layer imports only those below it:
//!
//! | layer | job |
//! |---|---|
//! | `planner` | which commands to propose next, by the state and the nodes' reports |
//! | `health` | what is in sync and safe to stop, by the same |
//! | `machine` | [`Command`] and [`ClusterState::apply`] |
//! | `commands` | for each feature: its commands and their effect |
//! | `model` | records, queries, shared errors and checks, and the state |
//! | `error`, `stored` | [`Error`], and the stored form of all types |

// The code of `#[derive(Coded)]` names this crate.
extern crate self as ballast_cluster;

mod commands;
mod error;
pub mod health;
pub mod limits;
mod machine;
mod model;
pub mod planner;
mod shared;
mod stored;

pub use ballast_derive::Coded;
pub use commands::cluster::{ClusterCommand, InTheWay, LevelError, NodeLevel, Rise};
pub use commands::leases::{AcquireLease, Leased, check_host, check_reason};
pub use commands::nodes::{NodeProblem, RegisterNode, are_labels_in_bounds};
pub use commands::pools::NodeBooted;
pub use commands::snapshots::{
    CloneVolume, CreateSnapshot, CutReport, FlattenVolume, RewritesApplied, RollbackVolume,
    SnapshotsApplied, check_snapshot_name,
};
pub use commands::volumes::{CreateVolume, SizeProblem, check_volume_name, check_volume_size};
pub use commands::{
    Reply, ReplyError, backups, keys, leases, nodes, notices, pools, replay, replicas, requests,
    security, snapshot_groups, snapshots, stops, tokens, trash, volumes,
};
pub use error::{Code, Error, Reason};
pub use machine::{Command, CommandError};
pub use model::{
    Ancestry, Base, ClusterState, Flatten, Lease, LeaseMode, LeaseOwner, Listing, Marks, Node,
    NodeState, Part, Past, Pool, PoolSpace, PoolStart, PoolState, READER_VERSION, Replica,
    ReplicaState, Rewrites, Rollback, RollbackPhase, Snapshot, SnapshotContent, SnapshotLease,
    SnapshotPhase, Snapshots, Source, Start, StateError, Volume, VolumePhase, domains,
    is_node_name, numbered, readers,
};
pub use stored::StateProblem;
