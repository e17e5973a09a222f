//! A volume's Raft group on one node: the write path, the read path and the replicated state.
//!
//! Steps 3 (admission), 4 (propose) and 7 (apply's decision) of a write, and all of a read except
//! its disk access. This crate knows no sockets or peers: the node supplies the network, and the
//! other [`services`]. Each layer uses only the layers below it:
//!
//! | layer | owns |
//! |---|---|
//! | [`volume_group`], [`hold`], [`changed`], [`offline`] | what the node and the tools call |
//! | [`mod@write`] | the stages of a write on the leader, and the queues in which a write waits |
//! | `read` | the steps of a read, and the repair of damaged blocks |
//! | `context`, [`ciphers`] | what reads and writes share: group, state, buffers and keys |
//! | [`state`] | the replicated state, and apply's decision on each command. No I/O |
//! | [`raft`] | one member of any Raft group, including the cluster group |

pub mod changed;
pub mod ciphers;
mod context;
pub mod hold;
pub mod limits;
pub mod offline;
pub mod operation;
pub mod raft;
mod read;
pub mod services;
pub mod split;
pub mod state;
pub mod volume_group;
pub mod write;
