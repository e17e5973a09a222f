//! A running volume group: admission, propose, apply, read gate, attachments.
//!
//! Steps 3 (admission), 4 (propose) and 7 (apply's decision) of a write, and all of a read except
//! its disk access. Both enter at `crates/volume/src/volume_group.rs`. This crate knows no sockets
//! or peers: the node supplies the network.

pub mod acks;
mod admission;
mod batching;
pub mod bookmarks;
pub mod changed;
pub mod ciphers;
pub mod command;
pub mod content;
pub mod elections;
mod encryption;
mod forks;
pub mod group;
pub mod hold;
pub mod in_sync;
mod intake;
pub mod keys;
pub mod leases;
pub mod limits;
pub mod locks;
pub mod machine;
pub mod offline;
mod outrun;
mod proposal;
pub mod quiesce;
pub mod raft_snapshot;
pub mod read;
pub mod read_gate;
pub mod retention;
pub mod rewrite;
pub mod rewrites;
pub mod snapshots;
pub mod split;
mod stages;
pub mod state;
pub mod volume_group;
pub mod write;
mod writers;
