//! The harness for the tests in `tests/e2e/tests`, which use real processes and real clients.
//!
//! Starts three nodes as `ballastd dev` does, points third-party NBD clients at them, kills, pauses
//! and partitions them, and tears everything down even when a test fails. Every wait is for a
//! condition, with a deadline. A function that returns no `Result` panics when it fails or times
//! out. The harness knows nothing of the server's internals.
//!
//! Needs root (mounts, loop devices, packet filter) and the tools of
//! `scripts/install-test-tools.sh`; the binaries must have been built.

pub mod browser;
pub mod certificates;
pub mod clients;
pub mod cluster;
pub mod commits;
pub mod disk;
pub mod filesystem;
pub mod guide;
pub mod hostile_s3;
pub mod http;
pub mod kubernetes;
pub mod machine;
pub mod nbd;
pub mod network;
pub mod nvme;
pub mod peer;
pub mod plain;
pub mod ports;
pub mod postgres;
pub mod process;
pub mod prometheus;
pub mod s3;
pub mod scratch;
pub mod site;
pub mod skip;
pub mod slow_link;
pub mod verify;
pub mod vm;
pub mod wait;

pub fn repository() -> &'static std::path::Path {
    let package = std::path::Path::new(env!("CARGO_MANIFEST_DIR"));
    package.ancestors().nth(2).expect("the crate lies in tests/e2e")
}

/// A repetition count: `long` if `BALLAST_LONG` is set, else `short`.
pub fn times(short: usize, long: usize) -> usize {
    if std::env::var_os("BALLAST_LONG").is_some() { long } else { short }
}
