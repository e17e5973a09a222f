//! The whole cluster in one thread from one seed: time, network, disks, crashes, histories.
//!
//! Owns the simulated world and the checks on what happens in it. Runs the production code of
//! `node` and below unmodified, through [`env::SimEnv`]. Never inspects its private state where the
//! bytes on a wire or a disk will do.

pub mod admin;
pub mod ballast;
pub mod claim;
pub mod cluster;
pub mod coverage;
pub mod env;
pub mod history;
pub mod host;
pub mod knobs;
pub mod machine;
pub mod nemesis;
pub mod oracle;
mod os_entropy;
mod panics;
pub mod plan;
pub mod rng;
pub mod scale;
pub mod scene;
mod sizes;
pub mod tls;
pub mod trace;
pub mod whole;
pub mod world;
