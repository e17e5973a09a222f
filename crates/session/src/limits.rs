//! This crate's memory budgets, and the limits that several of its files share (guarantee
//! **bounded**).

/// Shared memory that a connection may hold and still count as lightly loaded, in bytes: a few of
/// the largest writes. A quarter of `REQUEST_MEMORY_BYTES` is reserved for such connections.
pub const NBD_CONNECTION_LITTLE_BYTES: usize = 4 << 20;

/// Commands of one host connection in flight: bounds the apply-side window of request numbers.
pub const CONNECTION_INFLIGHT_COMMANDS_MAX: usize = 256;
