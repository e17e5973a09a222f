//! Makes a new volume from a backup, or a new standby of its series.

use ballast_api::{rpc, v1 as api};
use ballast_block::key::DEFAULT_KEY;
use ballast_block::limits::VOLUME_BYTES_MIN;
use ballast_cluster::backups::protocol::Purpose;
use ballast_cluster::backups::{
    self, Id, Job, RestoreVolume, RestoreWork, Space, Work, check_request,
};
use ballast_cluster::health::check_new;
use ballast_cluster::{Coded, CreateVolume, Volume, check_volume_name, requests};
use ballast_secure::Role;

use super::jobs::show_jobs;
use super::{BackupCallError, one_series, standby};
use crate::control::{Control, nonzero, optional_request_id, parse_id};
use crate::error::{Result, invalid};
use crate::server::{Audit, CONTROLLERS, Context, Handler, Needs};

#[derive(Debug, thiserror::Error, Coded)]
#[code(AlreadyExists)]
pub enum RestoreError {
    #[error("volume {0:?} was promoted: run `ballastctl volume follow` to make it a standby again")]
    StandbyPromoted(String),
    #[error(
        "volume {0:?} was already restored from this backup with a different {1}: use another name"
    )]
    RestoredVolumeDiffers(String, &'static str),
}

impl Handler for rpc::RestoreBackup {
    const ROLES: &[Role] = CONTROLLERS;
    const NEEDS: Needs = Needs::Joined;

    fn admin_only(request: &Self::Request) -> Option<&'static str> {
        let fills = request.fill_pools.then_some("let a restore fill pools");
        request.standby.then_some("make standbys").or(fills)
    }

    fn audit(request: &Self::Request) -> Option<Audit> {
        let (name, plain) =
            (&request.volume.as_ref()?.name, if request.plain { ", plain" } else { "" });
        let action = if request.standby { "make standby" } else { "restore backup" };
        Audit::event(action, format!("{} as {name}{plain}", request.backup))
    }

    async fn run(cx: &Context, request: Self::Request) -> Result<Self::Response> {
        let (volume, existed) = restore(cx, &request).await?;
        cx.audit.set_changed(!existed);
        let fills = |job: &&Job| job.fills() && job.volume == Some(volume.id);
        let job = cx.state().backups().jobs().filter(fills).last().cloned();
        let job = show_jobs(cx, job).pop();
        Ok(api::RestoreBackupResponse { volume: cx.show_volume(&volume).await, job, existed })
    }
}

/// Makes the volume and its job, and returns whether an earlier request has. No host can have the
/// volume before the job has ended.
pub async fn restore(
    control: &Control,
    request: &api::RestoreBackupRequest,
) -> Result<(Volume, bool)> {
    let (id, new) =
        (parse_id("request_id", &request.request_id)?, request.volume.clone().unwrap_or_default());
    let once = optional_request_id(&new.request_id)?;
    check_volume_name(&new.name)?;
    if new.source.is_some() || (request.plain && !new.encryption_key.is_empty()) {
        return Err(invalid(
            "a restored volume cannot have another source, or be both unencrypted and given a key",
        ));
    }
    if request.standby && request.skip_damaged {
        return Err(invalid("a standby can apply only intact backups"));
    }
    control.read_barrier().await?;
    let once = requests::storable(&control.state(), once);
    let known = control.state().volume_by_name(&new.name).cloned();
    let Some(volume) = known else {
        return Ok((begin(control, (id, once), request, new).await?, false));
    };
    // A repetition needs no worker, and its `@latest` does not mean a newer backup.
    backups::check_backup(&volume, Some(&request.backup))?;
    if request.standby && volume.following().is_none() {
        return Err(RestoreError::StandbyPromoted(volume.name).into());
    }
    check_same(&volume, &new, request.plain)?;
    check_request(&volume, once)?;
    Ok((volume, true))
}

/// A repeated request must not pass for done if it asks for another volume.
fn check_same(volume: &Volume, new: &api::CreateVolumeRequest, is_plain: bool) -> Result<()> {
    let key = volume.key().unwrap_or_default();
    let disks = volume.disks.map_or_default(|class| class.to_string());
    let differences = [
        ("size", ![0, volume.size_bytes].contains(&new.size_bytes)),
        ("number of replicas", ![0, volume.replica_count].contains(&new.replicas)),
        ("disk class", !new.disks.is_empty() && new.disks != disks),
        ("encryption", (is_plain || !new.encryption_key.is_empty()) && new.encryption_key != key),
    ];
    match differences.into_iter().find(|(_, differs)| *differs) {
        Some((what, _)) => {
            Err(RestoreError::RestoredVolumeDiffers(volume.name.clone(), what).into())
        }
        None => Ok(()),
    }
}

async fn begin(
    control: &Control,
    (id, once): (Id, Option<Id>),
    request: &api::RestoreBackupRequest,
    mut new: api::CreateVolumeRequest,
) -> Result<Volume> {
    let max_age = request.standby.then(|| standby::max_age(request.max_age_seconds)).transpose()?;
    let purpose = if request.standby { Purpose::Follow } else { Purpose::Restore };
    let (repository, mut series) = one_series(control, &request.backup, purpose).await?;
    let backup = series.backups.pop().ok_or(match request.standby {
        true => BackupCallError::NoIntactBackup(series.name),
        false => BackupCallError::WorkerCallInvalid,
    })?;
    let takes_default = backup.cut.is_encrypted && !request.plain && new.encryption_key.is_empty();
    if takes_default {
        new.encryption_key = DEFAULT_KEY.to_owned();
    }
    control.adopt_key_of_new_volume(&new).await.map_err(|mut error| {
        if takes_default {
            error
                .message
                .insert_str(0, "the backup is of an encrypted volume, so use --key or --plain: ");
        }
        error
    })?;
    let least = backup.cut.size_bytes.max(VOLUME_BYTES_MIN);
    let size_bytes = nonzero(new.size_bytes).unwrap_or(least);
    let create = CreateVolume { size_bytes, ..control.new_volume(&new).await? };
    check_new(
        &control.state(),
        control.overcommit_percent,
        &new.name,
        (size_bytes, create.replicas),
    )?;
    if size_bytes < least {
        return Err(BackupCallError::VolumeTooSmallForBackup { least }.into());
    }
    control.check_state_room()?;
    let space = Space { bytes: backup.write_bytes, fills_pools: request.fill_pools };
    // Below its level, a request to fill pools is refused with the advice to raise the level.
    let space = if request.fill_pools { space } else { space.at(control.state().level()) };
    let work = match max_age {
        Some(_) => Work::Follow(standby::work(&backup, space)),
        None => {
            let (backup, content, skips_damaged) =
                (backup.id, backup.cut.content, request.skip_damaged);
            Work::Restore(RestoreWork {
                backup,
                content,
                skips_damaged,
                space,
                ..RestoreWork::default()
            })
        }
    };
    let job = Job { series: series.id, ..Job::new(id, repository, work, create.created_at_ms) };
    let (asked, max_age_seconds) = (request.backup.clone(), max_age.unwrap_or(0));
    let restore = RestoreVolume { create, job, asked, max_age_seconds, request: once };
    control.propose_about_volume(Box::new(restore)).await
}
