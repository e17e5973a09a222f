//! What members ask of each other when a disk has damaged or lost a part of a replica.
//! `crate::repair` decides when blocks and entries are fetched.

pub(crate) mod fetch;
pub(crate) mod forgotten;
pub(super) mod unloaded;
