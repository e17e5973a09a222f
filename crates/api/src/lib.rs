//! The administration API: the proto files, the client and server generated from them, and a client
//! that fails over between nodes.
//!
//! This crate never converts to or from the types of other crates: `control`, which implements the
//! calls, does. The crate is not on the write path. `docs/reference/api.md` is the page for users.

#![warn(missing_docs)]

pub mod client;
mod connector;
mod endpoints;
pub mod enrolment;
pub mod json;
pub use ballast_block::names;
mod probe;
mod rebuild;
pub mod rpc;
mod timeout;

pub use client::Client;
pub use endpoints::{DEFAULT_PORT, EndpointError};
pub use rpc::reason_of;
pub use timeout::timeout_of;

/// Where root administers a node that has a certificate, unless its file names another socket.
pub const LOCAL_SOCKET: &str = "/run/ballast/admin.sock";

/// `ballast.v1`, as generated: see `proto/ballast/v1/admin.proto` for what each thing means.
#[allow(missing_docs, clippy::all, clippy::disallowed_methods, clippy::disallowed_types)]
pub mod v1 {
    tonic::include_proto!("ballast.v1");
}
