//! End-to-end tests with real processes and clients, one module per topic.
//!
//! They share one binary, because each extra binary would build and link everything again.

mod administration;
mod bad_input;
mod brim;
mod chart;
mod clients;
mod csi;
mod csi_calls;
mod csi_calls_table;
mod csi_capabilities;
mod csi_driver;
mod csi_faults;
mod csi_hosts;
mod csi_kills;
mod csi_life;
mod csi_modes;
mod csi_snapshots;
mod csi_socket;
mod csi_unstage;
mod damage;
mod deploy;
mod dev;
mod discard;
mod export;
mod failover;
mod five;
mod grow;
mod guest_driver;
mod leases;
mod map;
mod memory;
mod multi_conn;
mod network;
mod package;
mod pause;
mod peers;
mod postgres;
mod recover;
mod sessions;
mod shards;
mod snapshots;
mod space;
mod stored;
mod upgrade;
mod vm;
