//! `ballast-csi`: the CSI driver (Container Storage Interface 1.12).
//!
//! The driver translates, validates and retries. The cluster holds volume state, reached through
//! the administration interface; the kernel holds what is attached and mounted, supplemented by a
//! small record on the host. `ballast_attach` makes the block devices, by NVMe/TCP where the host
//! and all nodes support it and by NBD otherwise. The driver is never on the write path: once a
//! volume is staged, its I/O goes from the kernel (or, in development, from a FUSE process) to a
//! node's NVMe or NBD target. `docs/reference/csi.md` is the page for users.

mod answer;
pub mod cli;
pub mod context;
pub mod controller;
pub mod error;
mod health;
pub mod identity;
mod kubernetes;
pub mod limits;
pub mod locks;
mod metadata;
pub mod modes;
pub mod names;
pub mod node;
pub mod parameters;
mod replay;
pub mod serve;
pub mod size;
pub mod v1;

pub use ballast_attach::{cluster, steps};
pub use names::{DRIVER_NAME, NODE_TOPOLOGY_KEY};
