//! NodeUnstageVolume: unmount and detach, also when no server answers any more.

use std::path::PathBuf;
use std::time::Duration;

use ballast_attach::host::release::{self, Patience, Release};
use ballast_attach::host::{HostError, mounts, read_only};
use ballast_attach::names::is_volume_id;
use ballast_attach::steps::{self, Step};

use super::record::Record;
use super::{Worker, path};
use crate::error::{CallError, required};
use crate::limits::{SILENCE, UNUSED_TIME};
use crate::v1::{NodeUnstageVolumeRequest, NodeUnstageVolumeResponse};

/// How long one call waits for write-back to responsive servers: less than the kubelet's two-minute
/// call timeout. The next call continues waiting.
const WRITE_BACK_TIME: Duration = Duration::from_mins(1);

impl Worker {
    /// Undoes NodeStageVolume. Succeeds if there is nothing to undo.
    pub(super) fn unstage(
        &self,
        request: &NodeUnstageVolumeRequest,
    ) -> Result<NodeUnstageVolumeResponse, CallError> {
        let id = required("volume_id", &request.volume_id)?;
        let staging = path("staging_target_path", &request.staging_target_path)?;
        let _held = self.hold(id)?;
        if !is_volume_id(id) {
            return Ok(NodeUnstageVolumeResponse {});
        }
        match self.records.read(id)? {
            Some(record) if record.staging == staging => {
                self.refuse_in_use(&record)?;
                self.take_down(&record)?;
                self.records.remove(id)?;
                steps::reached(Step::RecordRemoved);
            }
            // Staged at another path: nothing to undo at this one.
            Some(_) => {}
            // Without a record there was no attachment, but something else may have left a mount.
            None => {
                mounts::unmount(&staging, WRITE_BACK_TIME)?;
                // Clean up a half-written record.
                self.records.remove(id)?;
            }
        }
        Ok(NodeUnstageVolumeResponse {})
    }

    /// A volume that pods still see stays: the orchestrator unpublishes first.
    pub(super) fn refuse_in_use(&self, record: &Record) -> Result<(), CallError> {
        match self.is_published(record)? {
            None => Ok(()),
            Some(target) => {
                Err(CallError::PublishedStill { volume: record.volume_id.clone(), target })
            }
        }
    }

    /// Where a pod sees the volume, if one does.
    pub(super) fn is_published(&self, record: &Record) -> Result<Option<PathBuf>, CallError> {
        for published in &record.published {
            if mounts::at(&published.target)?.is_some() {
                return Ok(Some(published.target.clone()));
            }
        }
        Ok(None)
    }

    /// Unmounts, waits until the kernel has let go of the device, and detaches it.
    pub(super) fn take_down(&self, record: &Record) -> Result<(), CallError> {
        self.let_go(record)?;
        if !record.block {
            steps::reached(Step::Unmounted);
        }
        self.attacher(record).detach(&record.attachment())?;
        steps::reached(Step::Detached);
        Ok(())
    }

    /// Unmounts and waits for write-back, over as many calls as needed, while requests complete or
    /// a server answers. Otherwise waiting is pointless, so it fails the requests: data that never
    /// reached a server is lost, as in a host crash.
    pub(super) fn let_go(&self, record: &Record) -> Result<(), CallError> {
        let attachment = record.attachment();
        let devices = || self.attacher(record).devices(&attachment);
        let unmount = || {
            let (block, staging) = (record.block, record.staging.clone());
            let above = record.read_only_devices();
            move || match block {
                false => mounts::unmount_when_unused(&staging, UNUSED_TIME),
                // Those of interrupted calls. One that waits for a read ends when the read does.
                true => match read_only::remove(&above) {
                    Err(HostError::Slow { .. }) => Ok(()),
                    removed => removed,
                },
            }
        };
        let patience = Patience { silence: SILENCE, time: WRITE_BACK_TIME };
        match release::wait(devices, unmount(), patience)? {
            Release::Free => return Ok(()),
            Release::Slow => return Err(self.held(record)),
            Release::Stalled => {}
        }
        // A read may have to wait for its turn behind the writes of an unmount, which a full pool
        // holds for minutes. The kernel may know all the same that a server is alive.
        let before = release::completed(&devices()?);
        if self.attacher(record).answers(&attachment, SILENCE)
            || release::completed(&devices()?) != before
            || self.attacher(record).has_live_server(&attachment)
        {
            return Err(self.held(record));
        }
        tracing::error!(
            volume = record.volume_id,
            "no server answers: abandoning the device, so data that this host has \
             not written yet is lost"
        );
        self.attacher(record).abort(&attachment)?;
        let patience = Patience { silence: SILENCE, time: SILENCE };
        if release::wait(devices, unmount(), patience)? == Release::Free {
            return Ok(());
        }
        if !record.block {
            mounts::unmount_lazily(&record.staging)?;
        }
        Err(self.held(record))
    }

    /// Refuses a held device. Only the staging mount may hold it: running fsck or mounting again
    /// while another mount is live or still writing back would corrupt the file system.
    pub(super) fn refuse_held(&self, record: &Record) -> Result<(), CallError> {
        let attachment = record.attachment();
        let before = mounts::at(&record.staging)?;
        // Whoever mounts it at the staging path meanwhile will not let go, so the wait ends.
        let has_appeared =
            || Ok::<_, HostError>(before.is_none() && mounts::at(&record.staging)?.is_some());
        let devices = || match has_appeared()? {
            true => Ok(Vec::new()),
            false => self.attacher(record).devices(&attachment),
        };
        let patience = Patience { silence: SILENCE, time: SILENCE };
        match release::wait(devices, || Ok(()), patience)? {
            Release::Free if !has_appeared()? => Ok(()),
            Release::Free | Release::Stalled | Release::Slow => Err(self.held(record)),
        }
    }

    pub(super) fn held(&self, record: &Record) -> CallError {
        let devices = self.attacher(record).devices(&record.attachment()).unwrap_or_default();
        let holders: Vec<String> =
            devices.iter().flat_map(|device| release::holders(device)).collect();
        if !holders.is_empty() {
            let (volume, holders) = (record.volume_id.clone(), holders.join(", "));
            return CallError::DeviceStacked { volume, holders };
        }
        let names: Vec<String> =
            devices.iter().map(|device| device.display().to_string()).collect();
        CallError::DeviceHeld { volume: record.volume_id.clone(), devices: names.join(", ") }
    }
}
