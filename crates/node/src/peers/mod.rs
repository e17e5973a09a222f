//! The other nodes: connections, calls, Raft's network.
//!
//! Two connections to each peer in each direction, one for data and one for control, so that no
//! heartbeat or vote waits behind a megabyte of payload (hazard **head-of-line-blocking**).

pub(crate) mod addresses;
pub(crate) mod admission;
mod append_stream;
pub mod calls;
pub mod connection;
mod dial;
pub mod identity;
pub(crate) mod inbound;
pub mod inquiry;
pub(crate) mod leader_search;
pub mod links;
mod out_queue;
pub mod raft_codec;
pub(crate) mod raft_net;
pub mod redirect;
pub(crate) mod transfers;
pub mod wire;
