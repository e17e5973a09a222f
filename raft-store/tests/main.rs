//! Pools, logs and replicas on in-memory disks that crash, rot and fill up, and on real files.
//!
//! A single test binary, because each additional one would compile and link the tested code again.

mod cleaner;
mod clones;
mod crash;
mod damage;
mod discard;
mod doubt;
mod forced;
mod format;
mod full;
mod golden;
mod held_bases;
mod history_space;
mod in_place;
mod joined;
mod lost;
mod neighbours;
mod openraft_suite;
mod prewrite;
mod read_cache;
mod real_file;
mod recorded;
mod replicas;
mod restarts;
mod rot;
mod salvage;
mod scrub;
mod snapshots;
mod store;
mod streams;
mod superblocks;
mod support;
mod transfer;
