//! Tests of whole simulated clusters, one fault or guarantee per file.
//!
//! They share one binary, because each extra binary would build and link the tested code again.

mod asleep;
mod away;
mod claims;
mod clones;
mod conformance;
mod copies;
mod cuts;
mod diverged;
mod env;
mod forgotten;
mod forming;
mod guarantees;
mod halts;
mod hazards;
mod health;
mod last_copy;
mod last_write;
mod leases;
mod level;
mod many;
mod moments;
mod moves;
mod neighbours;
mod nodes;
mod nvme;
mod nvme_device;
mod nvme_load;
mod oracle;
mod pools;
mod program;
mod recovery;
mod repairs;
mod reports;
mod resync_space;
mod retries;
mod rewrites;
mod rot;
mod runs;
mod scrub;
mod shards;
mod snapshot_control;
mod snapshots;
mod tier;
mod verify;
