//! NodePublishVolume and NodeUnpublishVolume: a staged volume where a pod sees it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use ballast_attach::cluster::Asking;
use ballast_attach::host::mounts::Mount;
use ballast_attach::host::{HostError, files, mounts, read_only};
use ballast_attach::names::is_volume_id;
use ballast_attach::steps::{self, Step};

use super::record::{Published, Record};
use super::{Worker, path};
use crate::error::{CallError, known_id, required};
use crate::modes::{self, Use};
use crate::v1::{
    NodePublishVolumeRequest, NodePublishVolumeResponse, NodeUnpublishVolumeRequest,
    NodeUnpublishVolumeResponse,
};

/// How long removing a bind mount may take: nothing is written.
const UNMOUNT_TIME: Duration = Duration::from_secs(20);

impl Worker {
    pub(super) fn publish(
        &self,
        asking: &Asking,
        request: &NodePublishVolumeRequest,
    ) -> Result<NodePublishVolumeResponse, CallError> {
        let id = required("volume_id", &request.volume_id)?;
        let target = path("target_path", &request.target_path)?;
        let wanted = modes::parse(request.volume_capability.as_ref())?;
        if request.staging_target_path.is_empty() {
            return Err(CallError::NotStaged(id.to_owned()));
        }
        let id = known_id(id)?;
        let _held = self.hold(id)?;
        let staged = self.records.read(id)?;
        let mut record = staged.ok_or_else(|| CallError::NotStaged(id.to_owned()))?;
        if record.block != wanted.access.is_block() {
            return Err(CallError::StagedDiffers(id.to_owned()));
        }
        let read_only = request.readonly || wanted.read_only || record.read_only;
        self.revive(asking, &record, Some(&target))?;
        let mut source = self.source(&record)?;
        self.admit(&mut record, &wanted, &target, read_only)?;
        steps::reached(Step::TargetNoted);
        if record.block && read_only && record.is_writable() {
            let _pin = self.attacher(&record).pin(&record.attachment(), &source)?;
            source = read_only::make(&source, &record.read_only_device(&target))?;
        }
        match mounts::at(&target)? {
            Some(there) if shows(&there, &source, record.block)? => {
                // A crash between the bind and the remount leaves the target writable.
                if read_only && !there.read_only() {
                    mounts::remount_read_only(&target)?;
                }
                return Ok(NodePublishVolumeResponse {});
            }
            Some(_) => mounts::unmount_lazily(&target)?,
            None => {}
        }
        if record.block {
            files::make_file(&target)?
        } else {
            files::make_folder(&target)?
        }
        steps::reached(Step::TargetMade);
        mounts::bind(&source, &target)?;
        steps::reached(Step::Bound);
        if read_only {
            mounts::remount_read_only(&target)?;
        }
        Ok(NodePublishVolumeResponse {})
    }

    /// What is bound: the mounted file system, or the device.
    fn source(&self, record: &Record) -> Result<PathBuf, CallError> {
        let device = self.device(record)?;
        if record.block {
            return Ok(device);
        }
        let numbers = mounts::device_numbers(&device)?;
        match mounts::at(&record.staging)? {
            Some(mounted) if mounted.device == numbers => Ok(record.staging.clone()),
            _ => Err(CallError::NotStaged(record.volume_id.clone())),
        }
    }

    /// Notes the target before anything is mounted there, unless the volume's mode forbids it.
    fn admit(
        &self,
        record: &mut Record,
        wanted: &Use,
        target: &Path,
        read_only: bool,
    ) -> Result<(), CallError> {
        let known = record.published.iter().find(|published| published.target == target);
        if let Some(known) = known {
            if known.read_only == read_only {
                return Ok(());
            }
            if mounts::at(target)?.is_some() {
                return Err(CallError::PublishedDiffers {
                    volume: record.volume_id.clone(),
                    target: target.to_owned(),
                });
            }
        }
        let one = record.single_publisher
            || wanted.lease == ballast_api::v1::LeaseMode::SingleNodePublisher;
        let mut others = Vec::new();
        for other in &record.published {
            // Drop recorded targets that are not mounted.
            if other.target != target && mounts::at(&other.target)?.is_some() {
                others.push(other.clone());
            }
        }
        if let Some(other) = others.first().filter(|_| one) {
            return Err(CallError::PublishedOnce {
                volume: record.volume_id.clone(),
                target: other.target.clone(),
            });
        }
        others.push(Published { target: target.to_owned(), read_only });
        record.published = others;
        Ok(self.records.write(record)?)
    }

    /// Undoes NodePublishVolume. Succeeds if there is nothing to undo.
    pub(super) fn unpublish(
        &self,
        request: &NodeUnpublishVolumeRequest,
    ) -> Result<NodeUnpublishVolumeResponse, CallError> {
        let id = required("volume_id", &request.volume_id)?;
        let target = path("target_path", &request.target_path)?;
        let _held = self.hold(id)?;
        match mounts::unmount(&target, UNMOUNT_TIME) {
            // The pod is gone, so detach even a busy mount. The file system stays until unstaged.
            Err(HostError::Mount { .. } | HostError::Slow { .. }) => {
                mounts::unmount_lazily(&target)?;
            }
            done => done?,
        }
        steps::reached(Step::Unbound);
        files::remove_target(&target)?;
        steps::reached(Step::TargetRemoved);
        if is_volume_id(id)
            && let Some(mut record) = self.records.read(id)?
        {
            if record.block {
                read_only::remove(&record.read_only_device(&target))?;
            }
            let before = record.published.len();
            record.published.retain(|published| published.target != target);
            if record.published.len() != before {
                // Pods must be removable on a full disk too. A recorded target that is not mounted
                // is ignored.
                if let Err(error) = self.records.write(&record) {
                    tracing::warn!(
                        volume = id, %error,
                        "cannot remove the target from the volume's record; continuing"
                    );
                }
                steps::reached(Step::TargetUnlisted);
            }
        }
        Ok(NodeUnpublishVolumeResponse {})
    }
}

/// Whether `mount` is a mount of `source`. Device nodes are compared by their names in /dev.
fn shows(mount: &Mount, source: &Path, block: bool) -> Result<bool, HostError> {
    if block {
        let name = |path: &Path| path.file_name().map(|name| name.to_owned());
        return Ok(mount.fs_type == "devtmpfs" && name(&mount.root) == name(source));
    }
    Ok(mounts::at(source)?.is_some_and(|staged| staged.device == mount.device))
}
