//! A storage node as a library, generic over its environment: the daemon runs it on Linux, the
//! simulator in a simulated world.
//!
//! Wires links, pool, cluster group, families and targets together. Everything here runs on one
//! shard: a thread with one of the node's pools. What the shards of a node have of each other is in
//! [`shards`].

pub use ballast_cluster as cluster;
pub use ballast_raft_store::format::wipe;
pub use ballast_volume::content;
pub use ballast_volume::group::RaftSettings;
pub use ballast_volume::read_gate::Reads;

pub mod admin;
mod admission;
pub mod attach;
pub mod calls;
pub mod client;
mod cluster_copy;
pub mod cluster_group;
pub mod compare;
pub mod config;
mod doubt;
pub mod families;
mod forgotten;
mod format;
mod forming;
pub mod leases;
pub mod leasing;
pub mod level;
mod members;
mod mend;
mod meters;
pub mod metrics;
mod nbd_exports;
pub mod nbd_lanes;
mod nbd_sizes;
mod nbd_target;
pub mod node;
pub mod operate;
pub mod peers;
mod progress;
mod quiesce;
mod reach;
pub mod reconcile;
pub mod recover;
mod refill;
mod renewal;
pub mod report;
pub mod resync;
pub mod room;
pub mod room_queue;
pub mod scrub;
pub mod server;
pub mod shards;
mod successor;
mod usage;
pub mod verify;
