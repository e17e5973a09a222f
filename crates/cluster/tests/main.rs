//! Tests of the cluster's state machine: replies to commands, and stored formats.
//!
//! They form one binary, because each further one would build and link the tested code again.

mod any_pool;
mod attributes;
mod backups;
mod changes;
mod clones;
mod common;
mod disks;
mod domains;
mod errors;
mod founders;
mod golden;
mod job_space;
mod keys;
mod leases;
mod level;
mod nodes_and_pools;
mod notices;
mod placement;
mod planner;
mod properties;
mod recovery;
mod replay;
mod replies;
mod requests;
mod restores;
mod rewrites;
mod roster;
mod security;
mod shards;
mod snapshot_groups;
mod snapshot_properties;
mod snapshots;
mod standbys;
mod stops;
mod tokens;
mod trash;
mod verifying;
mod volumes;
