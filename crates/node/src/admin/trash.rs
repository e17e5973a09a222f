//! Restores and purges the volumes in the trash, and sets the cluster's time for it.

use ballast_block::VolumeId;
use ballast_cluster::trash::{self, TrashCommand, TrashError};
use ballast_cluster::{Command, Error, Volume};

use super::{Admin, AdminError};

/// Keeps every volume that is deleted from now on for at least so many seconds.
pub async fn keep_all(admin: &Admin, seconds: u64) -> Result<(), AdminError> {
    admin.decide(Command::Trash(TrashCommand::KeepAll(seconds))).await
}

/// Brings a volume back under `name`, or under its old one. A repeat by its id returns it again.
pub async fn restore(
    admin: &Admin,
    name_or_id: &str,
    name: Option<String>,
) -> Result<Volume, AdminError> {
    admin.hear_all().await?;
    let restore = match trash::find(&admin.cluster_state(), name_or_id) {
        Ok((volume, trashed)) => {
            let name = name.unwrap_or_else(|| volume.name.clone());
            TrashCommand::Restore { volume: volume.id, deleted_at: trashed.deleted_at, name }
        }
        Err(refusal) => {
            // A volume that only has the name may be a new, empty one.
            let is_restored = |volume: &Volume| {
                volume.is_live()
                    && volume.name != name_or_id
                    && name.is_none_or(|name| name == volume.name)
            };
            let live = admin.find_volume(name_or_id).ok();
            return live.filter(is_restored).ok_or(Error::from(refusal).into());
        }
    };
    admin.propose_about_volume(&Command::Trash(restore)).await
}

/// Deletes a volume in the trash for good. Returns its id, if there was one and it is gone.
pub async fn purge(admin: &Admin, name_or_id: &str) -> Result<Option<VolumeId>, AdminError> {
    admin.hear_all().await?;
    let (volume, deleted_at) = match trash::find(&admin.cluster_state(), name_or_id) {
        Ok((volume, trashed)) => (volume.id, trashed.deleted_at),
        Err(error) if error.is(TrashError::NOT_IN_TRASH) => return Ok(None),
        Err(refusal) => return Err(Error::from(refusal).into()),
    };
    admin.decide(Command::Trash(TrashCommand::Purge { volume, deleted_at })).await?;
    Ok(trash::is_purged(&admin.cluster_state(), volume).then_some(volume))
}
