//! This crate's memory budgets, and the limits that several of its files share (guarantee
//! **bounded**).

/// Data of one NBD handshake option, in bytes: the longest export name that the protocol allows
/// (4096) and as much again for queries. More is skipped, and refused as too big.
pub const NBD_OPTION_BYTES_MAX: usize = 8 << 10;

/// Largest oversized NBD option that is skipped and answered, in bytes. A larger one ends the
/// connection: no client has a use for it.
pub const NBD_OPTION_SKIP_BYTES_MAX: usize = 1 << 20;

/// Options in one NBD handshake: real clients send under ten, and two per export when listing.
pub const NBD_OPTIONS_MAX: usize = 4096;

/// NBD handshake replies that the client has not read yet, in bytes. Above this, no further option
/// is processed. One list of exports may exceed it once.
pub const NBD_HANDSHAKE_REPLY_BYTES_MAX: usize = 64 << 10;

/// Extents in one NBD block status reply: 128 KiB on the wire. Clients ask again for the rest.
pub const NBD_STATUS_EXTENTS_MAX: usize = 16 << 10;

/// Memory guaranteed to each host connection, in bytes: 64 blocks. For more, it competes for
/// `REQUEST_MEMORY_BYTES`. At the connection limit, the guarantees add up to 256 MiB.
pub const NBD_CONNECTION_OWN_BYTES: usize = 256 << 10;
