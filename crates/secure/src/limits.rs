//! This crate's memory budgets, and the limits that several of its files share (guarantee
//! **bounded**).

/// One file of certificates or of a key, in bytes: room for a hundred CAs. A larger one is another
/// file.
pub const FILE_BYTES_MAX: u64 = 256 << 10;

/// A signing request, in bytes: ours have 400.
pub const REQUEST_BYTES_MAX: usize = 8 << 10;

/// Ciphertext that one read takes from a socket, in bytes: two full records. Every TLS connection
/// has a buffer of this size.
pub const READ_BYTES: usize = 33 << 10;

/// Ciphertext that waits for a socket, in bytes: four full records for one system call.
pub const UNSENT_BYTES_MAX: usize = 65 << 10;

/// What one key protects in one direction if it can't be updated, in bytes: 2^42 blocks of AES. The
/// connection then ends, and the host makes a new one.
pub const KEY_BYTES_MAX: u64 = 64 << 40;

/// Seconds between two looks of a running program at its files.
pub const REREAD_SECONDS: u64 = 10;
