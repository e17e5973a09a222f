//! Attaches volumes to a host as block devices, for the CSI driver and for `ballastctl volume map`.
//!
//! The kernel's NVMe/TCP initiator, its NBD client and, for development, a FUSE process stand
//! behind one trait, [`attacher::Attacher`]. [`protocols`] chooses among them. Once a device
//! exists, its I/O goes from the kernel (or from the process in [`link`]) straight to a storage
//! node, and the calling process only repairs its connections. Never formats a volume, and serves
//! no CSI call. `docs/internals/csi.md` describes the devices.

pub mod address;
pub mod attacher;
pub mod cluster;
pub mod error;
pub mod host;
pub mod limits;
pub mod link;
pub mod logging;
pub mod map;
pub mod names;
pub mod nbd;
pub mod protocols;
pub mod route;
pub mod server_list;
pub mod servers;
pub mod steps;
pub mod tls;
