//! Whether a file system can be mounted without replaying its journal.
//!
//! If the last host stopped without unmounting, acknowledged writes may exist only in the journal.
//! A read-only device can't replay the journal, so the mount would lack those writes.

use std::path::Path;
use std::time::Duration;

use ballast_attach::host::{HostError, disks, tools};

/// Timeout for inspecting the journal, which includes listing its transactions.
const JOURNAL_TIME: Duration = Duration::from_mins(1);

/// Whether the journal of an unmounted file system holds unapplied changes.
pub fn must_be_replayed(fs_type: &str, device: &Path) -> Result<bool, HostError> {
    let unknown = |said: &str| {
        HostError::Unexpected(format!(
            "cannot tell whether the journal on {} is clean: {said}",
            device.display()
        ))
    };
    if fs_type == "xfs" {
        let said =
            tools::must("xfs_logprint", &["-t", &device.display().to_string()], JOURNAL_TIME)?;
        return xfs_log_is_dirty(&said).ok_or_else(|| unknown("xfs_logprint does not say"));
    }
    let block = disks::read_block(device, 0, JOURNAL_TIME)?;
    ext4_needs_recovery(&block).ok_or_else(|| unknown("it has no superblock of ext4"))
}

/// The superblock starts at byte 1024 (the kernel's Documentation/filesystems/ext4/super.rst).
fn ext4_needs_recovery(block: &[u8; 4096]) -> Option<bool> {
    const SUPERBLOCK: usize = 1024;
    const MAGIC: usize = SUPERBLOCK + 0x38;
    const FEATURE_INCOMPAT: usize = SUPERBLOCK + 0x60;
    const RECOVER: u8 = 0x4;
    let is_ext4 = block[MAGIC..MAGIC + 2] == [0x53, 0xef];
    // Little-endian: the flag is in the first byte.
    is_ext4.then_some(block[FEATURE_INCOMPAT] & RECOVER != 0)
}

fn xfs_log_is_dirty(said: &str) -> Option<bool> {
    let line = said.lines().find(|line| line.contains("log tail:") && line.contains("state:"))?;
    match line.split("state:").nth(1)?.trim() {
        "<CLEAN>" => Some(false),
        "<DIRTY>" => Some(true),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_journal_state_is_not_taken_for_clean() {
        let mut block = [0; 4096];
        assert_eq!(ext4_needs_recovery(&block), None);
        (block[0x438], block[0x439]) = (0x53, 0xef);
        assert_eq!(ext4_needs_recovery(&block), Some(false));
        block[0x460] = 0x46;
        assert_eq!(ext4_needs_recovery(&block), Some(true));
        let said =
            |state: &str| format!("x:\n    log tail: 8 head: 16 state: {state}\n\nLOG REC\n");
        assert_eq!(xfs_log_is_dirty(&said("<CLEAN>")), Some(false));
        assert_eq!(xfs_log_is_dirty(&said("<DIRTY>")), Some(true));
        assert_eq!(xfs_log_is_dirty(&said("<ODD>")), None);
        assert_eq!(xfs_log_is_dirty(""), None);
    }
}
