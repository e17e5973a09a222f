//! Reads a file system's size and sector size from its superblock.
//!
//! Only reads, and only the device's first block. For the layouts see `xfs_dsb` in XFS and
//! [the kernel's description of ext4](https://docs.kernel.org/filesystems/ext4/super.html).

use std::path::Path;
use std::time::Duration;

use super::{HostError, disks};

/// How long reading a superblock may take: a leader may have to be elected first.
const SUPERBLOCK_TIME: Duration = Duration::from_secs(20);

/// The superblock fields that the driver needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Superblock {
    /// Bytes that it occupies.
    pub bytes: u64,
    /// Its smallest unit of I/O. It can't be mounted from a device with larger sectors.
    pub sector: u32,
}

/// Reads the superblock of a device or file; `None` if it is not a known file system.
pub fn of(device: &Path) -> Result<Option<Superblock>, HostError> {
    Ok(parse(&disks::read_block(device, 0, SUPERBLOCK_TIME)?))
}

fn parse(block: &[u8; 4096]) -> Option<Superblock> {
    if block.starts_with(b"XFSB") {
        let size = u32::from_be_bytes(block[4..8].try_into().ok()?);
        let blocks = u64::from_be_bytes(block[8..16].try_into().ok()?);
        let sector = u16::from_be_bytes(block[102..104].try_into().ok()?);
        return found(blocks, size, sector.into());
    }
    // The ext4 superblock starts at byte 1024.
    let number =
        |at: usize| block[1024 + at..].first_chunk::<4>().map(|bytes| u32::from_le_bytes(*bytes));
    if block[1024 + 0x38..1024 + 0x3a] != [0x53, 0xef] {
        return None;
    }
    const LARGE: u32 = 0x80;
    let high = if number(0x60)? & LARGE != 0 { number(0x150)? } else { 0 };
    let blocks = u64::from(high) << 32 | u64::from(number(0x4)?);
    let size = 1024u32.checked_shl(number(0x18)?)?;
    found(blocks, size, size)
}

fn found(blocks: u64, block: u32, sector: u32) -> Option<Superblock> {
    let possible = |size: u32| size.is_power_of_two() && (512..=65_536).contains(&size);
    let bytes = blocks.checked_mul(block.into())?;
    (possible(block) && possible(sector)).then_some(Superblock { bytes, sector })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_file_systems_are_read_and_nothing_else_is() {
        let mut block = [0; 4096];
        assert_eq!(parse(&block), None);
        (block[0x438], block[0x439]) = (0x53, 0xef);
        block[0x404..0x408].copy_from_slice(&8192u32.to_le_bytes());
        assert_eq!(parse(&block), Some(Superblock { bytes: 8 << 20, sector: 1024 }));
        block[0x418] = 2;
        (block[0x460], block[0x550]) = (0x80, 1);
        let bytes = ((1u64 << 32) + 8192) * 4096;
        assert_eq!(parse(&block), Some(Superblock { bytes, sector: 4096 }));
        block[0x418] = 99;
        assert_eq!(parse(&block), None);
        let mut block = [0; 4096];
        block[..4].copy_from_slice(b"XFSB");
        block[6] = 16;
        block[14] = 1;
        block[102] = 2;
        assert_eq!(parse(&block), Some(Superblock { bytes: 256 * 4096, sector: 512 }));
    }
}
