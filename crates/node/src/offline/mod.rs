//! Operations on the pools of a stopped node: formatting and recovery.

pub mod format;
pub mod join;
pub mod recover;
pub(crate) mod stand_in;
pub mod trial;
