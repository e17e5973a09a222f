//! Changes a volume's attributes and its goal.

use ballast_block::{Feature, VolumeId};
use ballast_cluster::attributes::{Modification, ModifyVolume, Profile};
use ballast_cluster::{Command, Volume};

use super::{Admin, AdminError};

const WHAT: &str = "limits, the trash and other attributes of volumes";

/// Stores a modification, all or nothing, and returns the volume. The planner does the copying.
///
/// # Errors
/// [`AdminError`].
pub async fn modify(
    admin: &Admin,
    volume: VolumeId,
    to: Modification,
) -> Result<Volume, AdminError> {
    need(admin).await?;
    admin.hear_all().await?;
    let seen_revision = admin.cluster_state().revision();
    let command = Command::ModifyVolume(ModifyVolume { volume, seen_revision, to });
    admin.propose_about_volume(&command).await
}

pub(super) async fn need(admin: &Admin) -> Result<(), AdminError> {
    admin.need(Feature::Attributes, WHAT).await
}

/// The part of a new volume's profile that can be stored. Its claim is no reason to refuse it.
pub(super) async fn storable(admin: &Admin, mut profile: Profile) -> Result<Profile, AdminError> {
    if !profile.attributes.is_empty() || !profile.schedules.is_empty() {
        need(admin).await?;
    }
    profile
        .claim
        .take_if(|it| !it.fits() || !admin.cluster_state().level().has(Feature::Attributes));
    Ok(profile)
}
