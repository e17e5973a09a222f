//! The topics that run only in the long tier.

mod brim;
mod chart;
mod csi_calls;
mod csi_calls_table;
mod csi_capabilities;
mod csi_faults;
mod csi_hosts;
mod csi_life;
mod csi_socket;
mod csi_unstage;
mod five;
mod pause;
mod peers;
mod snapshot_limits;
