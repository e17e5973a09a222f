//! Translates lease and volume content requests of the administration interface.

use ballast_api::v1 as api;
use ballast_block::Epoch;
use ballast_node::admin::LeaseAsk;
use ballast_node::cluster::{Lease, LeaseMode, LeaseOwner, Volume};
use ballast_node::content::Content;
use ballast_node::groups::ContentReply;
use ballast_node::node::Node;
use tonic::Status;

use super::errors::status;
use super::status_report::api_lease;
use crate::limits::FS_TYPE_BYTES_MAX;

/// Lets a host use a volume, on the volume's shard.
pub async fn acquire(
    node: Node,
    volume: Volume,
    request: api::AcquireLeaseRequest,
    owner: LeaseOwner,
) -> Result<(Volume, api::Lease), Status> {
    let mode = mode(request.mode())?;
    let api::AcquireLeaseRequest { host, read_only, force, reason, .. } = request;
    let (by_force, seen_revision) = (force.then_some(reason), request.seen_lease_revision);
    let ask = LeaseAsk { host, mode, read_only, by_force, seen_revision };
    let (volume, granted) =
        node.admin().acquire_lease_for(owner, volume.id, ask).await.map_err(status)?;
    let granted = api_lease(&volume, &granted);
    Ok((volume, granted))
}

/// Ends a host's lease, on the volume's shard.
pub async fn release(
    node: Node,
    volume: Volume,
    request: api::ReleaseLeaseRequest,
) -> Result<api::ReleaseLeaseResponse, Status> {
    let api::ReleaseLeaseRequest { host, epoch, seen_lease_revision, .. } = request;
    let released =
        node.admin().release_lease_of(&volume, &host, Epoch::new(epoch), seen_lease_revision).await;
    Ok(api::ReleaseLeaseResponse { released: released.map_err(status)? })
}

/// The leases that are asked for, on shard 0.
///
/// # Errors
/// `NOT_FOUND`: no such volume.
pub async fn list(
    node: Node,
    request: api::ListLeasesRequest,
) -> Result<api::ListLeasesResponse, Status> {
    let mut volumes: Vec<Volume> = match request.volume.as_str() {
        "" => node.admin().cluster_state().volumes().cloned().collect(),
        name => vec![node.admin().find_volume_surely(name).await.map_err(status)?],
    };
    volumes.sort_by(|a, b| (&a.name, a.id).cmp(&(&b.name, b.id)));
    let leases = volumes.iter().flat_map(|volume| {
        let wanted = |lease: &&Lease| request.host.is_empty() || lease.host == request.host;
        volume.leases.iter().filter(wanted).map(|lease| api_lease(volume, lease))
    });
    Ok(api::ListLeasesResponse { leases: leases.collect() })
}

/// Queries or sets a volume's content, on the volume's shard.
pub async fn set_content(
    node: Node,
    volume: Volume,
    request: api::SetVolumeContentRequest,
) -> Result<api::SetVolumeContentResponse, Status> {
    let asked = content(&request)?;
    let epoch = Epoch::new(request.epoch);
    let reply = node.admin().set_volume_content(&volume, asked, epoch).await.map_err(status)?;
    let ContentReply { refused, content, ever_written } = reply;
    let fs_type = content.fs_type().to_owned();
    let content = match content {
        Content::Blank => api::VolumeContent::Blank,
        Content::Formatting(_) => api::VolumeContent::Formatting,
        Content::Filesystem(_) => api::VolumeContent::Filesystem,
        Content::Raw => api::VolumeContent::Raw,
    };
    Ok(api::SetVolumeContentResponse { refused, content: content.into(), fs_type, ever_written })
}

fn content(request: &api::SetVolumeContentRequest) -> Result<Option<Content>, Status> {
    let typed = |make: fn(String) -> Content| match request.fs_type.as_str() {
        "" => Err(Status::invalid_argument("a file system needs its type: give fs_type")),
        fs_type if fs_type.len() > FS_TYPE_BYTES_MAX => Err(Status::invalid_argument(format!(
            "fs_type has {} bytes, {FS_TYPE_BYTES_MAX} are allowed",
            fs_type.len()
        ))),
        fs_type => Ok(Some(make(fs_type.to_owned()))),
    };
    match api::VolumeContent::try_from(request.content) {
        Ok(api::VolumeContent::Unspecified) => Ok(None),
        Ok(api::VolumeContent::Blank) => Ok(Some(Content::Blank)),
        Ok(api::VolumeContent::Formatting) => typed(Content::Formatting),
        Ok(api::VolumeContent::Filesystem) => typed(Content::Filesystem),
        Ok(api::VolumeContent::Raw) => Ok(Some(Content::Raw)),
        Err(_) => Err(Status::invalid_argument(format!(
            "content {} is not known to this node: upgrade it",
            request.content
        ))),
    }
}

fn mode(mode: api::LeaseMode) -> Result<LeaseMode, Status> {
    Ok(match mode {
        api::LeaseMode::Unspecified => {
            let text = "the lease's mode is not given, or not known to this node: give one";
            return Err(Status::invalid_argument(text));
        }
        api::LeaseMode::SingleNodeWriter => LeaseMode::SingleNodeWriter,
        api::LeaseMode::SingleNodeMultiWriter => LeaseMode::SingleNodeMultiWriter,
        api::LeaseMode::SingleNodePublisher => LeaseMode::SingleNodePublisher,
        api::LeaseMode::Readers => LeaseMode::Readers,
        api::LeaseMode::Writers => LeaseMode::Writers,
    })
}
