//! `ballast-csi`: the CSI driver (Container Storage Interface 1.12).
//!
//! The driver translates, validates and retries. The cluster holds volume state, reached through
//! the administration interface; the kernel holds what is attached and mounted, supplemented by a
//! small record on the host. The driver is never on the write path: once a volume is staged, its
//! I/O goes from the kernel (or, in development, from the process in `link`) to a node's NBD
//! target. `docs/reference/csi.md` is the page for users.

pub mod attach;
pub mod cli;
pub mod cluster;
pub mod context;
pub mod controller;
pub mod error;
pub mod host;
pub mod identity;
pub mod limits;
pub mod link;
pub mod locks;
pub mod map;
pub mod modes;
pub mod names;
pub mod node;
pub mod parameters;
pub mod route;
pub mod serve;
pub mod servers;
pub mod size;
pub mod steps;

/// `csi.v1`, as generated: see `proto/csi.proto`.
#[allow(missing_docs, clippy::all, clippy::disallowed_methods, clippy::disallowed_types)]
pub mod v1 {
    tonic::include_proto!("csi.v1");
}

/// The driver's name: volumes and nodes in Kubernetes carry it, so it never changes.
pub const DRIVER_NAME: &str = "csi.ballast.storage";

/// The topology key under which every node reports its host name.
pub const NODE_TOPOLOGY_KEY: &str = "topology.csi.ballast.storage/node";
