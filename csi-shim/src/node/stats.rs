//! NodeGetVolumeStats.

use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ballast_attach::host::{HostError, disks, mounts, read_only, within};
use nix::sys::statvfs::{Statvfs, statvfs};

use super::record::Record;
use super::{Worker, health, known_id, place};
use crate::error::{CallError, required};
use crate::health::condition;
use crate::size::to_wire;
use crate::v1::volume_usage::Unit;
use crate::v1::{NodeGetVolumeStatsRequest, NodeGetVolumeStatsResponse, VolumeUsage};

/// Timeout for statvfs: a file system whose server is gone must not hold up the kubelet.
const STATS_TIME: Duration = Duration::from_secs(5);

impl Worker {
    /// Bytes and inodes of a file system, or the size of a device; and its condition.
    pub(super) fn stats(
        &self,
        request: &NodeGetVolumeStatsRequest,
    ) -> Result<NodeGetVolumeStatsResponse, CallError> {
        let id = required("volume_id", &request.volume_id)?;
        let path = place("volume_path", &request.volume_path)?;
        let missing = || CallError::NotAt { volume: id.to_owned(), path: path.clone() };
        let record = self.records.read(known_id(id)?)?.ok_or_else(missing)?;
        let condition = condition(&health::of(self, &record)?);
        let is_there = match record.block {
            // A device that is gone can't be compared with the kubelet's.
            true => condition.abnormal || record.is_at(&path) || self.is_device_of(&record, &path),
            false => record.is_at(&path) && mounts::at(&path)?.is_some(),
        };
        if !is_there {
            return Err(missing());
        }
        let usage = match self.usage_at(&record, path) {
            // The kubelet drops an answer without any usage, and its condition with it.
            Err(_) if condition.abnormal => vec![bytes_only(0)],
            usage => usage?,
        };
        Ok(NodeGetVolumeStatsResponse { usage, volume_condition: Some(condition) })
    }

    fn usage_at(&self, record: &Record, path: PathBuf) -> Result<Vec<VolumeUsage>, CallError> {
        if record.block {
            let is_device = std::fs::metadata(&path)
                .is_ok_and(|metadata| metadata.file_type().is_block_device());
            let device = if is_device { path } else { self.device(record)? };
            return Ok(vec![bytes_only(disks::size(&device)?)]);
        }
        let owned = path.clone();
        let stats = within("statvfs", STATS_TIME, move || statvfs(&owned))?;
        Ok(usage(&stats.map_err(HostError::mount(&path, "looked at"))?))
    }

    /// Whether a path is one of the volume's devices. The kubelet passes one that it made itself.
    fn is_device_of(&self, record: &Record, path: &Path) -> bool {
        let numbers =
            |path: &Path| mounts::device_numbers(path).ok().filter(|numbers| *numbers != (0, 0));
        let above = read_only::find(&record.read_only_devices()).unwrap_or_default();
        let mut devices = self.device(record).into_iter().chain(above);
        devices.any(|device| numbers(&device).is_some() && numbers(&device) == numbers(path))
    }
}

fn bytes_only(total: u64) -> VolumeUsage {
    VolumeUsage { total: to_wire(total), unit: Unit::Bytes as i32, ..Default::default() }
}

fn usage(stats: &Statvfs) -> Vec<VolumeUsage> {
    let block = stats.fragment_size();
    let bytes = |blocks: u64| to_wire(blocks.saturating_mul(block));
    vec![
        VolumeUsage {
            total: bytes(stats.blocks()),
            available: bytes(stats.blocks_available()),
            used: bytes(stats.blocks().saturating_sub(stats.blocks_free())),
            unit: Unit::Bytes as i32,
        },
        VolumeUsage {
            total: to_wire(stats.files()),
            available: to_wire(stats.files_free()),
            used: to_wire(stats.files().saturating_sub(stats.files_free())),
            unit: Unit::Inodes as i32,
        },
    ]
}
