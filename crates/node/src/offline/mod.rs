//! Operations on the pools of a stopped node: formatting and recovery.

pub mod contents;
pub mod format;
pub mod join;
mod migration;
pub mod recover;
pub(crate) mod stand_in;
pub mod trial;
