//! Files and disks.
//!
//! The conformance suite checks this contract on the real and the simulated disk:
//! - An operation owns its buffers and returns them, also on error. Dropping the future neither
//!   cancels the operation nor frees its memory.
//! - An operation starts, or is queued, when its future is first polled.
//! - Offsets, lengths and memory of `read_at` and `write_at` are block-aligned.
//! - A `write_at` that returned `Ok` is on stable storage. A write that failed or never returned
//!   may be there in full, in part (any subset of its 512-byte sectors) or not at all.
//! - Concurrent writes to one file may land in any order.
//! - Writing or discarding past the end fails with `InvalidInput` and changes nothing. On a file
//!   opened read-only, both fail with `PermissionDenied`.

use std::io;
use std::ops::Range;
use std::path::Path;

use ballast_block::AlignedBuf;
use bytes::Bytes;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// An existing file or device, for reading and writing, locked against a second opener: fails
    /// with `WouldBlock` when another process (or another open of the same node) holds it.
    Exclusive,
    /// An existing file or device, for reading only, not locked.
    ReadOnly,
    /// An existing file or device, for reading only, locked against writers: fails with
    /// `WouldBlock` when it is already open for writing.
    ReadLocked,
    /// A new regular file, locked. Fails with `AlreadyExists` when the path exists.
    CreateNew {
        /// Its size in bytes; the space is allocated.
        size: u64,
    },
}

pub trait Disk {
    type File: File;

    /// Opens a file, partition or disk for direct I/O.
    fn open(
        &self,
        path: &Path,
        mode: OpenMode,
    ) -> impl Future<Output = io::Result<Self::File>> + 'static;
}

/// An open file or device. Closed (and unlocked) when dropped.
pub trait File: 'static {
    /// Its size in bytes.
    fn size(&self) -> u64;

    /// Fills `buffer` (its whole length) from `offset`.
    ///
    /// Reading past the end is an `UnexpectedEof` error.
    fn read_at(
        &self,
        offset: u64,
        buffer: AlignedBuf,
    ) -> impl Future<Output = (io::Result<()>, AlignedBuf)> + 'static;

    /// Writes `parts` back to back at `offset`. The data is durable when this returns `Ok`
    /// (O_DIRECT, with RWF_DSYNC or followed by a flush). Every part must be block-aligned in
    /// memory and a whole number of blocks.
    fn write_at(
        &self,
        offset: u64,
        parts: Vec<Bytes>,
    ) -> impl Future<Output = io::Result<()>> + 'static;

    /// The first range of whole blocks `within` that is allocated and was never written, so that
    /// the first write there costs the file system more. It reads as zeroes. A device has none.
    fn next_unwritten(
        &self,
        within: Range<u64>,
    ) -> impl Future<Output = io::Result<Option<Range<u64>>>> + 'static {
        let _ = within;
        std::future::ready(Ok(None))
    }

    /// Whether unused ranges are worth discarding. They are on a device; a regular file is better
    /// kept allocated.
    fn wants_discards(&self) -> bool {
        false
    }

    /// Gives the range back to the device; it reads as zeroes or as before. Best effort, no
    /// promise on durability.
    fn discard(&self, offset: u64, length: u64) -> impl Future<Output = io::Result<()>> + 'static;
}
