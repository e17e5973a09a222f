//! A storage node as a library, on any backend of `Env`: the daemon runs it on Linux, the
//! simulator in a simulated world.
//!
//! Wires links, pool, cluster group, volume groups and targets together. Everything here runs on
//! one shard: a thread with one of the node's pools. [`shards`] has what the shards of a node
//! share.

pub use ballast_cluster as cluster;
pub use ballast_raft_store::format::wipe;
pub use ballast_volume::raft::RaftSettings;
pub use ballast_volume::raft::read_gate::Reads;
pub use ballast_volume::state::content;

pub mod admin;
pub mod cluster_group;
pub mod config;
mod context;
pub mod controller;
mod counter;
pub mod error;
pub mod groups;
pub mod hosts;
pub mod limits;
pub mod modules;
pub mod node;
pub mod offline;
mod pace;
pub mod peers;
pub mod repair;
pub mod security;
mod server;
pub mod shards;
mod space;
pub mod upkeep;
