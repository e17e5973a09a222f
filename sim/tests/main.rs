//! Whole clusters in a simulated world: one fault or one promise a file.
//!
//! One program: each further one would build and link all that is tested again.

mod asleep;
mod claims;
mod conformance;
mod copies;
mod cuts;
mod env;
mod forgotten;
mod forming;
mod guarantees;
mod hazards;
mod last_write;
mod leases;
mod level;
mod oracle;
mod pools;
mod recovery;
mod repairs;
mod reports;
mod resync_space;
mod retries;
mod rot;
mod runs;
mod scrub;
mod shards;
