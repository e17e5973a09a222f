//! Replay copies: a reader's private clone of a volume, on which it replays the journal.
//!
//! A file system that was copied or abandoned while mounted has synced writes in its journal only,
//! and replaying it writes. A reader must not write, and other hosts may be reading already. So it
//! clones the volume, takes the clone's only lease, and mounts that. The volume, its leases and its
//! content record stay as they are (guarantee **one-writer**).
//!
//! Nobody writes to the volume while the reader's lease lasts, so the copy is true for that long,
//! and ends with that lease. Its name follows from the volume's id and the host, so the controller
//! finds the copy of a host that is dead.

use ballast_api::{rpc, v1 as api};
use ballast_attach::cluster::{Asking, ClusterError};
use ballast_attach::host::HostError;
use serde::{Deserialize, Serialize};

use crate::error::CallError;
use crate::names;

/// A copy, with the reader's lease of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReplayCopy {
    pub volume_id: String,
    pub name: String,
    /// The epoch of the copy's lease, which allows writes.
    pub epoch: u64,
}

/// Makes a copy for the holder of the volume's lease `epoch`, in place of any that it has: an older
/// one may lack what was written between two leases.
pub async fn make(asking: &Asking, volume_id: &str, epoch: u64) -> Result<ReplayCopy, CallError> {
    let over = || HostError::LeaseOver(format!("lease {epoch} is not in force"));
    let host = holder(asking.find_now(volume_id).await?, epoch).ok_or_else(over)?;
    if let Some(older) = find(asking, volume_id, &host).await? {
        remove(asking, &older).await?;
    }
    let source = api::volume_source::Source::Volume(volume_id.to_owned());
    let request = api::CreateVolumeRequest {
        name: names::replay_copy(volume_id, &host),
        source: Some(api::VolumeSource { source: Some(source) }),
        ..Default::default()
    };
    let copy = asking
        .ask(async |client| client.create_volume(request.clone()).await)
        .await?
        .volume
        .ok_or(ClusterError::AnswerIncomplete("volume"))?;
    let copy = asking.ready(copy).await?;
    let mode = api::LeaseMode::SingleNodeWriter as i32;
    let volume = copy.id.clone();
    let acquire =
        api::AcquireLeaseRequest { volume, host, mode, for_own_device: true, ..Default::default() };
    let taken = asking.take_lease(acquire).await;
    // The controller may have ended the lease, and looked for the copy before it was there.
    if remove_if_over(asking, volume_id, epoch, &copy.id).await? {
        return Err(over().into());
    }
    let lease = taken?.0.lease.ok_or(ClusterError::AnswerIncomplete("lease"))?;
    Ok(ReplayCopy { volume_id: copy.id, name: copy.name, epoch: lease.epoch })
}

/// Removes a copy if the volume's lease `epoch` has ended, and returns whether it has.
pub async fn remove_if_over(
    asking: &Asking,
    volume_id: &str,
    epoch: u64,
    copy_id: &str,
) -> Result<bool, ClusterError> {
    if holder(asking.find_now(volume_id).await?, epoch).is_some() {
        return Ok(false);
    }
    remove(asking, copy_id).await.map(|()| true)
}

/// Removes the copy of a host whose lease was ended, if it has one.
pub async fn remove_of(asking: &Asking, volume_id: &str, host: &str) -> Result<(), ClusterError> {
    let Some(copy_id) = find(asking, volume_id, host).await? else { return Ok(()) };
    // Under another controller the host may have got a new lease, and this copy for it.
    let volume = asking.find_now(volume_id).await?;
    if volume.is_some_and(|volume| volume.leases.iter().any(|lease| lease.host == host)) {
        return Ok(());
    }
    remove(asking, &copy_id).await
}

fn holder(volume: Option<api::Volume>, epoch: u64) -> Option<String> {
    volume?.leases.into_iter().find(|lease| lease.epoch == epoch).map(|lease| lease.host)
}

/// The id of a host's copy. Never that of a volume which only has its name.
async fn find(
    asking: &Asking,
    volume_id: &str,
    host: &str,
) -> Result<Option<String>, ClusterError> {
    let found = asking.find_now(&names::replay_copy(volume_id, host)).await?;
    let is_copy = |volume: &api::Volume| {
        volume.origin.as_ref().is_some_and(|origin| origin.volume_id == volume_id)
    };
    Ok(found.filter(is_copy).map(|copy| copy.id))
}

async fn remove(asking: &Asking, copy_id: &str) -> Result<(), ClusterError> {
    asking.end_leases(copy_id, "").await?;
    let request = api::DeleteVolumeRequest { volume: copy_id.to_owned() };
    asking.call::<rpc::DeleteVolume>(request).await.map(drop)
}
