//! Grows a volume on this host. NodeExpandVolume grows the device first, then the file system on
//! it, both while mounted. Staging grows a file system that does not [`fill`] its device.

use std::path::Path;
use std::time::Duration;

use ballast_attach::cluster::Asking;
use ballast_attach::host::{HostError, disks, mounts, read_only, superblock, tools};
use ballast_attach::steps::{self, Step};
use tokio::runtime::Handle;

use super::content::unusable;
use super::record::Record;
use super::{Worker, options, place};
use crate::error::{CallError, known_id, required};
use crate::limits::UNFILLED_BYTES;
use crate::modes;
use crate::size::{Wanted, to_wire};
use crate::v1::{NodeExpandVolumeRequest, NodeExpandVolumeResponse};

/// Time limit for the full check that an offline resize needs, since a pod is waiting. A file
/// system that takes longer keeps its size.
const WHOLE_CHECK_TIME: Duration = Duration::from_mins(1);

/// How long growing a file system may take: it writes a little metadata per group.
const GROW_TIME: Duration = Duration::from_mins(5);

impl Worker {
    /// Grows the device and its file system to the volume's size in the cluster.
    pub(super) fn expand(
        &self,
        asking: &Asking,
        request: &NodeExpandVolumeRequest,
    ) -> Result<NodeExpandVolumeResponse, CallError> {
        let id = required("volume_id", &request.volume_id)?;
        let path = place("volume_path", &request.volume_path)?;
        let wanted = Wanted::parse(request.capacity_range.as_ref())?;
        if let Some(capability) = &request.volume_capability {
            modes::parse(Some(capability))?;
        }
        let id = known_id(id)?;
        let _held = self.hold(id)?;
        let missing = || CallError::NotAt { volume: id.to_owned(), path: path.clone() };
        let record = self.records.read(id)?.filter(|record| record.is_at(&path));
        let record = record.ok_or_else(missing)?;
        let required = wanted.required.unwrap_or(0);
        let volume = Handle::current().block_on(asking.grown(id, required))?;
        if let Some(problem) = wanted.problem_with(volume.size_bytes) {
            return Err(CallError::CapacityOutOfRange(format!(
                "volume {:?}: {problem}; expand it in the controller first",
                volume.name
            )));
        }
        let device = self.device(&record)?;
        if record.copy.is_some() {
            // A reader's file system does not grow, so its copy need not.
            return Ok(NodeExpandVolumeResponse { capacity_bytes: to_wire(volume.size_bytes) });
        }
        let size = self.attacher(&record).grow(&record.attachment(), volume.size_bytes)?;
        steps::reached(Step::DeviceGrown);
        for above in read_only::find(&record.read_only_devices())? {
            disks::refresh_loop(&above)?;
        }
        if !record.block && !record.read_only {
            grow_mounted(&record, &device, &mounted_type(&record)?)?;
            steps::reached(Step::FileSystemGrown);
        }
        Ok(NodeExpandVolumeResponse { capacity_bytes: to_wire(size) })
    }
}

/// Grows the staged file system to fill a device that has grown since the last mount, or that is
/// larger than the snapshot it was restored from.
///
/// The orchestrator requests expansion after mounting, and the pod does not start while that fails.
/// Growing during staging leaves that call nothing to do. If the host may not grow a mounted ext4
/// (CAP_SYS_RESOURCE), the driver unmounts it and grows it offline. A file system that can't grow
/// keeps its size.
///
/// # Errors
/// When the file system is damaged, or is left unmounted.
pub fn fill(record: &Record, device: &Path) -> Result<(), CallError> {
    let volume = &record.volume_id;
    if record.read_only || !is_smaller(device).unwrap_or(false) {
        return Ok(());
    }
    let fs_type = mounted_type(record)?;
    let Err(error) = grow_mounted(record, device, &fs_type) else {
        tracing::info!(volume, "grew the file system to the volume's size");
        return Ok(());
    };
    tracing::warn!(volume, %error, "cannot grow the file system while it is mounted");
    if fs_type != "ext4" {
        return Ok(());
    }
    mounts::unmount_to_the_end(&record.staging)?;
    grow_unmounted(record, device)?;
    options::mount(record, device, &fs_type)
}

/// The type of the staged file system.
fn mounted_type(record: &Record) -> Result<String, CallError> {
    let mounted = mounts::at(&record.staging)?;
    mounted.map(|mount| mount.fs_type).ok_or_else(|| CallError::NotStaged(record.volume_id.clone()))
}

fn is_smaller(device: &Path) -> Result<bool, HostError> {
    let Some(found) = superblock::of(device)? else { return Ok(false) };
    Ok(disks::size(device)?.saturating_sub(found.bytes) >= UNFILLED_BYTES)
}

/// Grows a mounted file system to the size of its device.
fn grow_mounted(record: &Record, device: &Path, fs_type: &str) -> Result<(), HostError> {
    let (device, staging) = (device.display().to_string(), record.staging.display().to_string());
    match fs_type {
        "xfs" => tools::must("xfs_growfs", &["-d", &staging], GROW_TIME).map(drop),
        _ => tools::must("resize2fs", &[&device], GROW_TIME).map(drop),
    }
}

fn grow_unmounted(record: &Record, device: &Path) -> Result<(), CallError> {
    let volume = &record.volume_id;
    // resize2fs requires a full check since the last mount.
    if !is_whole(record, device)? {
        return Ok(());
    }
    let name = device.display().to_string();
    match tools::must("resize2fs", &[&name], GROW_TIME) {
        Ok(_) => tracing::info!(volume, "grew the file system while it was unmounted"),
        // It may be half done: the next call checks first.
        Err(slow @ HostError::Slow { .. }) => return Err(slow.into()),
        Err(error) => {
            tracing::warn!(
                volume, %error,
                "cannot grow the file system: it stays smaller than the volume"
            );
            is_whole(record, device)?;
        }
    }
    Ok(())
}

/// Runs a full check. Returns false if it timed out.
fn is_whole(record: &Record, device: &Path) -> Result<bool, CallError> {
    let name = device.display().to_string();
    match tools::run("e2fsck", &["-f", "-p", &name], WHOLE_CHECK_TIME) {
        Ok(ended) if ended.code <= 2 => Ok(true),
        Ok(ended) => {
            let said = tools::failed("e2fsck", &ended);
            Err(unusable(
                record,
                &format!("a full check found errors that need manual repair ({said})"),
            ))
        }
        Err(HostError::Slow { .. }) => Ok(false),
        Err(error) => Err(error.into()),
    }
}
