//! End-to-end tests with real processes and clients, one module per topic.
//!
//! They share one binary, because each extra binary would build and link everything again.
//!
//! A test whose path contains `long::` runs only in the long tier. It stands in a `mod long` at the
//! end of its topic's file, or below `long/` if all of the topic is long. Each test may be a
//! process of its own and run beside another, except those of `vm`.

mod administration;
mod backup;
mod bad_input;
mod clients;
mod csi;
mod csi_attributes;
mod csi_backups;
mod csi_driver;
mod csi_groups;
mod csi_health;
mod csi_kills;
mod csi_metadata;
mod csi_modes;
mod csi_snapshots;
mod damage;
mod dashboards;
mod demo;
mod deploy;
mod dev;
mod discard;
mod disks;
mod domains;
mod encryption;
mod export;
mod failover;
mod grow;
mod guest_driver;
mod identities;
mod joining;
mod leases;
mod limits;
mod long;
mod map;
mod memory;
mod moves;
mod multi_conn;
mod network;
mod nodes;
mod nvme;
mod operator;
mod package;
mod pem_files;
mod planner;
mod postgres;
mod readers;
mod recover;
mod security;
mod sessions;
mod shards;
mod snapshots;
mod space;
mod stops;
mod stored;
mod top;
mod trash;
mod ui;
mod upgrade;
mod vm;
