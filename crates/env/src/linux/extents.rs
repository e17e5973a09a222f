//! Asks the file system which extents of a file are unwritten (FIEMAP). The call blocks.
//!
//! `SEEK_DATA` would tell as well, but it can't be bounded, and holds the file's lock meanwhile.

use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;

use ballast_block::geometry::BLOCK_SIZE_U64;
use nix::errno::Errno;
use nix::sys::statfs::{EXT4_SUPER_MAGIC, FsType, fstatfs};

use super::open::{Handle, Kind};

/// `nix` does not define it for every C library.
const XFS: FsType = FsType(0x5846_5342);

/// Extents of one answer.
const EXTENTS_MAX: usize = 32;

/// Write the page cache back first: data that waits there lies in extents that count as unwritten.
const FIEMAP_FLAG_SYNC: u32 = 0x1;
const FIEMAP_EXTENT_UNWRITTEN: u32 = 0x800;

/// `struct fiemap` of `linux/fiemap.h`.
#[derive(Default)]
#[repr(C)]
struct Head {
    start: u64,
    length: u64,
    flags: u32,
    mapped_extents: u32,
    extent_count: u32,
    reserved: u32,
}

/// `struct fiemap_extent`.
#[derive(Clone, Copy, Default)]
#[repr(C)]
struct Extent {
    logical: u64,
    physical: u64,
    length: u64,
    reserved: [u64; 2],
    flags: u32,
    more_reserved: [u32; 3],
}

#[repr(C)]
struct Question {
    head: Head,
    extents: [Extent; EXTENTS_MAX],
}

const _: () = assert!(size_of::<Head>() == 32 && size_of::<Extent>() == 56);

mod call {
    use super::Head;

    nix::ioctl_readwrite_bad!(
        fiemap,
        nix::request_code_readwrite!(b'f', 11, size_of::<Head>()),
        std::ffi::c_void
    );
}

/// See [`crate::disk::File::next_unwritten`]. Only ext4 and XFS are asked. One that copies on
/// write, such as btrfs, would spend a file's reserved space on zeroes.
pub(super) fn next_unwritten(file: &Handle, within: Range<u64>) -> io::Result<Option<Range<u64>>> {
    let (mut start, end) = (within.start, within.end.min(file.size));
    let kind = fstatfs(file.as_file())?.filesystem_type();
    let overwrites = file.kind == Kind::Regular && [EXT4_SUPER_MAGIC, XFS].contains(&kind);
    while overwrites && start < end {
        let (length, flags, extent_count) = (end - start, FIEMAP_FLAG_SYNC, EXTENTS_MAX as u32);
        let head = Head { start, length, flags, extent_count, ..Head::default() };
        let mut question = Question { head, extents: [Extent::default(); EXTENTS_MAX] };
        // SAFETY: the fd is open, and as many extents follow the head as it says.
        match unsafe { call::fiemap(file.as_raw_fd(), (&raw mut question).cast()) } {
            Err(Errno::EOPNOTSUPP | Errno::ENOTTY) => break,
            answered => answered?,
        };
        let extents = &question.extents[..question.head.mapped_extents as usize];
        for extent in extents.iter().filter(|extent| extent.flags & FIEMAP_EXTENT_UNWRITTEN != 0) {
            // The file system's blocks may be smaller than ours.
            let first = extent.logical.max(start).next_multiple_of(BLOCK_SIZE_U64);
            let last = (extent.logical + extent.length).min(end) / BLOCK_SIZE_U64 * BLOCK_SIZE_U64;
            if first < last {
                return Ok(Some(first..last));
            }
        }
        start = extents.last().map_or(end, |last| last.logical + last.length);
    }
    Ok(None)
}
