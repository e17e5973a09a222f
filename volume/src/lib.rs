//! A family at work: admission, propose, apply, read gate, attachments.
//!
//! Steps 3 (admission), 4 (propose) and 7 (apply's decision) of a write, and the whole of a read
//! but its disk access. Knows no socket and no peer: the node brings the network.

pub mod acks;
mod batching;
pub mod command;
pub mod content;
mod elections;
pub mod group;
pub mod in_sync;
mod intake;
pub mod leases;
pub mod locks;
pub mod machine;
pub mod offline;
pub mod quiesce;
pub mod read;
pub mod read_gate;
pub mod retention;
pub mod snapshot;
pub mod split;
mod stages;
pub mod state;
pub mod volume_group;
pub mod write;
mod writers;
