//! What is done to the pools of a node that does not run: formatting them, and recovery.

pub mod format;
pub mod recover;
