//! NodeExpandVolume: the device first, then the file system on it, both while mounted.

use ballast_attach::cluster::Asking;
use ballast_attach::host::{disks, read_only};
use ballast_attach::steps::{self, Step};
use tokio::runtime::Handle;

use super::{Worker, fill, known_id, place};
use crate::error::{CallError, required};
use crate::modes;
use crate::size::{Wanted, to_wire};
use crate::v1::{NodeExpandVolumeRequest, NodeExpandVolumeResponse};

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
            fill::grow_mounted(&record, &device, &fill::mounted_type(&record)?)?;
            steps::reached(Step::FileSystemGrown);
        }
        Ok(NodeExpandVolumeResponse { capacity_bytes: to_wire(size) })
    }
}
