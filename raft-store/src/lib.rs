//! The pool: streams, segments, log, checkpoints, cleaner, recovery; openraft's storage traits. A
//! payload is written once, into a log-structured store; the Raft log and the extent map
//! ([`ballast_extent_map`]) are two indexes over it.
//!
//! Steps 5 (append) and 7 (apply, into the map) of a write, and the disk read of a read. Never
//! decides what an entry means (that is `volume`), never talks to a peer.

pub mod entry;
pub mod format;
pub mod limits;
pub mod log;
pub mod pool;
pub mod replica;
pub mod salvage;
pub mod segment;
pub mod stream;
pub mod survey;
pub mod types;

pub use ballast_extent_map::ONLY_BRANCH;
