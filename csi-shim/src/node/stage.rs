//! NodeStageVolume: attach, format once, mount.
//!
//! Each step first checks whether it is already done, so the call can be repeated after a crash
//! between any two.

use std::path::Path;

use ballast_attach::address::Address;
use ballast_attach::attacher::State;
use ballast_attach::cluster::{Asking, ClusterError};
use ballast_attach::host::{HostError, files, mounts, release};
use ballast_attach::steps::{self, Step};
use tokio::runtime::Handle;

use super::record::Record;
use super::{Worker, content, fill, known_id, options, path, space};
use crate::context::PublishContext;
use crate::error::{CallError, required};
use crate::modes::{self, Access, FILE_SYSTEMS};
use crate::v1::{NodeStageVolumeRequest, NodeStageVolumeResponse};
use crate::{parameters, replay};

impl Worker {
    /// Makes the volume a device of this host, and mounts it at the staging path.
    pub(super) fn stage(
        &self,
        asking: &Asking,
        request: &NodeStageVolumeRequest,
    ) -> Result<NodeStageVolumeResponse, CallError> {
        let id = required("volume_id", &request.volume_id)?;
        let staging = path("staging_target_path", &request.staging_target_path)?;
        let wanted = modes::parse(request.volume_capability.as_ref())?;
        let id = known_id(id)?;
        let context = PublishContext::parse(&request.publish_context)?;
        let fs_type = file_system(&wanted.access, request)?;
        let mut addresses = self.host.addresses.clone();
        let is_new = |address: &&Address| !self.host.addresses.contains(address);
        addresses.extend(context.addresses.iter().filter(is_new).cloned());
        if addresses.is_empty() {
            return Err(CallError::AddressMissing);
        }
        let offered = Record::new(id, &context, &addresses, &wanted.access, fs_type, staging);
        let _held = self.hold(id)?;
        let before = self.records.read(id)?;
        let before =
            before.filter(|record| record.epoch == offered.epoch && record.same_use(&offered));
        let offered = match before.and_then(|record| record.copy) {
            Some(copy) => offered.with_copy(copy),
            None => offered,
        };
        match self.stage_as(asking, &offered) {
            Err(CallError::WritesNeeded { volume, why }) if offered.copy.is_none() => {
                let copy = make_copy(asking, volume, offered.epoch, why)?;
                self.stage_as(asking, &offered.with_copy(copy))?;
            }
            staged => staged?,
        }
        Ok(NodeStageVolumeResponse {})
    }

    /// Chooses the protocol, records the staging and carries it out. Undoes it after a final error.
    fn stage_as(&self, asking: &Asking, offered: &Record) -> Result<(), CallError> {
        let id = &offered.volume_id;
        let recorded = || Ok(self.records.read(id)?.as_ref().map(Record::plan));
        let chosen = self.attachers.choose(asking, &offered.plan(), recorded);
        let chosen = chosen.map_err(CallError::from).or_else(|error| {
            self.undo_earlier(offered, &error)?;
            Err(error)
        });
        let mut record = self.begin(offered.with_plan(chosen?))?;
        steps::reached(Step::RecordWritten);
        let mut done = match self.is_used(&record)? {
            true => self.revive(asking, &record, None).and_then(|()| self.resume_fill(&record)),
            false => self.bring(asking, &record),
        };
        if let Err(CallError::Host(why)) = &done
            && let Some(plan) = self.attachers.fall_back(offered.plan(), why)
        {
            record = self.begin(offered.with_plan(plan))?;
            done = self.bring(asking, &record);
        }
        if let Err(error) = done {
            self.undo(&record, &error)?;
            return Err(error);
        }
        Ok(())
    }

    /// Attaches and mounts.
    pub(super) fn bring(&self, asking: &Asking, record: &Record) -> Result<(), CallError> {
        // Fail fast on a missing volume. Attaching would keep retrying, in case the servers only
        // lag.
        let (id, _) = record.attached();
        Handle::current().block_on(asking.volume(id))?;
        let with_space = |error| space::explain(asking, id, error);
        if let Err(error) = self.refuse_held(record) {
            // The mount of a killed driver goes on in the kernel while it replays a journal.
            let is_staged = !record.block && self.is_used(record)?;
            return if is_staged { self.resume_fill(record) } else { Err(with_space(error)) };
        }
        let done = self.attach_and_mount(asking, record);
        done.map_err(|error| with_space(explain(asking, record, error)))
    }

    fn attach_and_mount(&self, asking: &Asking, record: &Record) -> Result<(), CallError> {
        let device = self.attacher(record).attach(&record.attachment())?;
        let _pin = self.attacher(record).pin(&record.attachment(), &device)?;
        steps::reached(Step::Attached);
        match record.block {
            true => content::ensure_raw(asking, record),
            false => self.mount(asking, record, &device),
        }
    }

    /// Like [`Worker::undo`], for what an earlier call staged at the `wanted` path, under that
    /// lease or an older one.
    fn undo_earlier(&self, wanted: &Record, error: &CallError) -> Result<(), CallError> {
        let is_same =
            |record: &Record| record.staging == wanted.staging && record.epoch <= wanted.epoch;
        match self.records.read(&wanted.volume_id)?.filter(is_same) {
            Some(earlier) => self.undo(&earlier, error),
            None => Ok(()),
        }
    }

    /// Rolls back a staging that failed with a final error: the orchestrator won't unstage it, and
    /// leftovers would block staging it differently. Leaves a published volume alone.
    ///
    /// # Errors
    /// When the rollback is incomplete; the call must then be repeated.
    fn undo(&self, record: &Record, error: &CallError) -> Result<(), CallError> {
        if !error.is_final() || self.is_published(record)?.is_some() {
            return Ok(());
        }
        self.take_down(record)?;
        Ok(self.records.remove(&record.volume_id)?)
    }

    /// Whether the volume is attached under this lease and mounted somewhere. If so, staging is
    /// done and must not be undone: a silent server may return before any timeout, while
    /// reattaching would give the volume's users I/O errors.
    fn is_used(&self, record: &Record) -> Result<bool, CallError> {
        let State::Attached(device) = self.attacher(record).state(&record.attachment())? else {
            return Ok(false);
        };
        if record.block {
            return self.is_published(record).map(|target| target.is_some());
        }
        let mounted = mounts::at(&record.staging)?;
        Ok(mounted.is_some()
            && mounted.map(|mount| mount.device) == mounts::device_numbers(&device).ok())
    }

    /// Whether the record's volume is mounted anywhere. A device without a mount has no users.
    fn is_mounted(&self, record: &Record) -> Result<bool, CallError> {
        let staged = !record.block && mounts::at(&record.staging)?.is_some();
        Ok(staged || self.is_published(record)?.is_some())
    }

    /// Records the staging that is about to begin, after reconciling it with any existing record.
    fn begin(&self, mut record: Record) -> Result<Record, CallError> {
        if let Some(before) = self.records.read(&record.volume_id)? {
            let differs = !before.same_use(&record);
            if differs && self.is_mounted(&before)? {
                return Err(CallError::StagedDiffers(record.volume_id));
            }
            if before.epoch > record.epoch {
                return Err(CallError::LeaseOld { volume: record.volume_id, epoch: record.epoch });
            }
            if differs {
                let volume = &record.volume_id;
                tracing::warn!(
                    volume,
                    "replacing an earlier staging that has other settings and is not mounted"
                );
                self.take_down(&before)?;
            } else if before.attached() != record.attached() || before.protocol != record.protocol {
                // The old attachment is fenced, or is gone, as after a restart of the host.
                self.refuse_in_use(&before)?;
                self.take_down(&before)?;
            } else {
                record.published = before.published;
            }
        }
        self.records.write(&record)?;
        Ok(record)
    }

    fn mount(&self, asking: &Asking, record: &Record, device: &Path) -> Result<(), CallError> {
        if let Some(mounted) = mounts::at(&record.staging)? {
            if mounted.device == mounts::device_numbers(device)? {
                return Ok(());
            }
            // A mount of a vanished device. Given the path, that was this volume's previous one.
            tracing::warn!(
                path = %record.staging.display(),
                "removing a mount whose device is gone"
            );
            mounts::unmount_lazily(&record.staging)?;
        }
        if release::is_held(device)? {
            return Err(self.held(record));
        }
        let fs_type = content::ensure(asking, record, device)?;
        steps::reached(Step::Checked);
        files::make_folder(&record.staging)?;
        options::mount(record, device, &fs_type)?;
        steps::reached(Step::Mounted);
        fill::fill(record, device)
    }

    /// Grows a file system that an interrupted call left mounted. Nobody asks to expand a volume
    /// that was restored at a larger size. One that a pod uses is left alone.
    fn resume_fill(&self, record: &Record) -> Result<(), CallError> {
        if record.block || self.is_published(record)?.is_some() {
            return Ok(());
        }
        let device = self.device(record)?;
        let _pin = self.attacher(record).pin(&record.attachment(), &device)?;
        fill::fill(record, &device)
    }

    pub(super) fn device(&self, record: &Record) -> Result<std::path::PathBuf, CallError> {
        match self.attacher(record).state(&record.attachment())? {
            State::Attached(device) => Ok(device),
            State::None | State::Broken => Err(CallError::NotStaged(record.volume_id.clone())),
        }
    }
}

/// Makes the copy that a reader needs for the reason `why`.
fn make_copy(
    asking: &Asking,
    volume: String,
    epoch: u64,
    why: &'static str,
) -> Result<replay::ReplayCopy, CallError> {
    tracing::info!(volume, why, "mounting a private clone for reading");
    let made = Handle::current().block_on(replay::make(asking, &volume, epoch));
    made.map_err(|seen| CallError::CopyFailed { volume, why, seen: Box::new(seen) })
}

/// Reports a lost lease or deleted volume as the cause of a failure on the host, where only I/O
/// errors are seen.
fn explain(asking: &Asking, record: &Record, error: CallError) -> CallError {
    let is_unexplained = match &error {
        CallError::Host(cause) => {
            !matches!(**cause, HostError::LeaseOver(_) | HostError::VolumeDeleted(_))
        }
        other => matches!(other, CallError::CheckFailed { .. }),
    };
    if !is_unexplained {
        return error;
    }
    let (id, epoch) = record.attached();
    match Handle::current().block_on(asking.volume_now(id)) {
        Err(gone @ ClusterError::VolumeUnknown(_)) => gone.into(),
        Ok((volume, _)) if volume.leases.iter().all(|lease| lease.epoch != epoch) => {
            let over = format!("lease {epoch} has ended meanwhile ({error})");
            HostError::LeaseOver(over).into()
        }
        _ => error,
    }
}

/// The file system type: from the capability, else from the StorageClass, else the default.
fn file_system(access: &Access, request: &NodeStageVolumeRequest) -> Result<String, CallError> {
    let Access::Mount { fs_type, .. } = access else { return Ok(String::new()) };
    let of_class = request.volume_context.get(parameters::FS_TYPE).map(String::as_str);
    let named = [fs_type.as_str(), of_class.unwrap_or_default()];
    let chosen = named.into_iter().find(|name| !name.is_empty()).unwrap_or(FILE_SYSTEMS[0]);
    Ok(modes::check_fs_type(chosen)?.to_owned())
}
