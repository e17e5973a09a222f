//! Begins to restore a backup into a new volume.

use ballast_api::v1 as api;
use ballast_block::key::DEFAULT_KEY;
use ballast_node::admin::backups::{self, RestoreAsk};
use ballast_node::cluster::backups::{Id, Job, check_request};
use ballast_node::cluster::health::check_new;
use ballast_node::cluster::{Error, Volume, check_volume_name, requests};
use ballast_node::node::Node;
use tonic::{Request, Status};

use super::backups::ask;
use super::{Service, keys};
use crate::admin::errors::{overcommitted, status};
use crate::admin::visitor::Visitor;
use crate::admin::{jobs, volumes};

pub(super) async fn begin(
    service: &Service,
    request: Request<api::RestoreBackupRequest>,
) -> Result<api::RestoreBackupResponse, Status> {
    let (asked, id) =
        (request.get_ref().clone(), jobs::id("request_id", &request.get_ref().request_id)?);
    let new = asked.volume.clone().unwrap_or_default();
    let once = jobs::optional_id(&new.request_id)?;
    check_volume_name(&new.name).map_err(|refusal| status(refusal.into()))?;
    if new.source.is_some() || (asked.plain && !new.encryption_key.is_empty()) {
        return Err(Status::invalid_argument(
            "a restored volume has no other source, and is plain or has a key",
        ));
    }
    Visitor::of(&request).check_is_admin_if(asked.standby, "make standbys")?;
    if asked.standby && asked.skip_damaged {
        return Err(Status::invalid_argument("a standby takes only backups that are whole"));
    }
    let of =
        format!("{} as {}{}", asked.backup, new.name, if asked.plain { ", plain" } else { "" });
    let change =
        service.event(&request, if asked.standby { "make standby" } else { "restore backup" }, &of);
    let (name, named) = (new.name.clone(), asked.backup.clone());
    let known = ask(service, async move |admin| {
        let volume = backups::restored_already(admin, &name, &named).await?;
        Ok(volume.map(|volume| (volume, requests::storable(&admin.cluster_state(), once))))
    });
    let made = match known.await {
        Ok(Some((volume, _))) if asked.standby && volume.following().is_none() => {
            Err(Status::already_exists(format!(
                "volume {:?} was promoted: `ballastctl volume follow` makes it a standby again",
                volume.name
            )))
        }
        Ok(Some((volume, once))) => check_same(&volume, &new, asked.plain)
            .and_then(|()| {
                check_request(&volume, once).map_err(|error| status(Error::from(error).into()))
            })
            .map(|()| (volume, true)),
        Ok(None) => create(service, id, asked, new).await.map(|volume| (volume, false)),
        Err(refusal) => Err(refusal),
    };
    let (volume, existed) = change.came_to_if(made, |(_, existed)| !existed)?;
    let fills = move |job: &&Job| job.fills() && job.volume.map(Id::volume) == Some(volume.id);
    let job = ask(service, async move |admin| {
        Ok(jobs::shown(admin, admin.cluster_state().backups().jobs().filter(fills).last().cloned())
            .pop())
    })
    .await?;
    Ok(api::RestoreBackupResponse { volume: Some(service.shown(&volume).await?), job, existed })
}

/// A repeated request must not pass for done if it asks for another volume.
fn check_same(
    volume: &Volume,
    new: &api::CreateVolumeRequest,
    is_plain: bool,
) -> Result<(), Status> {
    let key = volume.encryption.as_ref().map_or("", |encryption| encryption.key.as_str());
    let disks = volume.disks.map_or_default(|class| class.to_string());
    let differences = [
        ("size", ![0, volume.size_bytes].contains(&new.size_bytes)),
        ("number of replicas", ![0, volume.replica_count].contains(&new.replicas)),
        ("class of disks", !new.disks.is_empty() && new.disks != disks),
        ("encryption", (is_plain || !new.encryption_key.is_empty()) && new.encryption_key != key),
    ];
    match differences.into_iter().find(|(_, differs)| *differs) {
        Some((what, _)) => Err(Status::already_exists(format!(
            "volume {:?} was made from that backup with another {what}: use another name",
            volume.name
        ))),
        None => Ok(()),
    }
}

async fn create(
    service: &Service,
    id: Id,
    asked: api::RestoreBackupRequest,
    mut new: api::CreateVolumeRequest,
) -> Result<Volume, Status> {
    let api::RestoreBackupRequest { backup, skip_damaged, plain, .. } = asked;
    let standby = asked.standby.then(|| jobs::max_age(asked.max_age_seconds)).transpose()?;
    let from = ask(service, async move |admin| match standby {
        Some(_) => backups::find_newest(admin, &backup).await,
        None => backups::find(admin, &backup).await,
    });
    let from = from.await?;
    let takes_default = from.backup.cut.is_encrypted && !plain && new.encryption_key.is_empty();
    if takes_default {
        new.encryption_key = DEFAULT_KEY.to_owned();
    }
    keys::before_creation(service, &new).await.map_err(|refusal| match takes_default {
        true => {
            let why = "the backup is of an encrypted volume, so give --key or --plain";
            Status::new(refusal.code(), format!("{why}: {}", refusal.message()))
        }
        false => refusal,
    })?;
    let percent = service.access.overcommit_percent;
    let begin = async move |node: Node| {
        let placing = volumes::placing(&node, &new).await?;
        let size_bytes = if new.size_bytes == 0 { from.size_bytes() } else { new.size_bytes };
        let replicas = if new.replicas == 0 { volumes::REPLICAS_DEFAULT } else { new.replicas };
        let may =
            check_new(&node.admin().cluster_state(), percent, &new.name, (size_bytes, replicas));
        may.map_err(overcommitted)?;
        let ask = RestoreAsk {
            id,
            name: new.name,
            size_bytes,
            replicas,
            placing,
            skips_damaged: skip_damaged,
            standby,
            request: jobs::optional_id(&new.request_id)?,
        };
        backups::restore(node.admin(), from, ask).await.map_err(status)
    };
    service.ask(begin).await?
}
