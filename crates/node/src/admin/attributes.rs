//! Changes a volume's attributes and its goal.

use ballast_block::VolumeId;
use ballast_cluster::volumes::{Modification, ModifyVolume, Profile, VolumeCommand};
use ballast_cluster::{Command, Volume};

use super::{Admin, AdminError};

/// Stores a modification, all or nothing, and returns the volume. The planner does the copying.
pub async fn modify(
    admin: &Admin,
    volume: VolumeId,
    to: Modification,
) -> Result<Volume, AdminError> {
    admin.hear_all().await?;
    let seen_revision = admin.cluster_state().revision();
    let command =
        Command::Volume(VolumeCommand::Modify(ModifyVolume { volume, seen_revision, to }));
    admin.propose_about_volume(&command).await
}

/// The part of a new volume's profile that can be stored. Its claim is no reason to refuse it.
pub(super) fn storable(mut profile: Profile) -> Profile {
    profile.claim.take_if(|claim| !claim.fits());
    profile
}
