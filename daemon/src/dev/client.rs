//! What `ballastd dev` asks of its nodes.

use std::time::Duration;

use ballast_api::{Client, v1 as api};
use ballast_secure::Certificates;

use super::WantedVolume;
use super::folder::Description;
use crate::error::DaemonError;

const QUESTION_MAX: Duration = Duration::from_secs(40);

/// A client of the node at `grpc`, if that says that it is ready.
pub async fn if_ready(cluster: &Description, grpc: &str) -> Option<Client> {
    let own = cluster.tls_dir.as_deref().map(Certificates::open).transpose().ok()?;
    let client = Client::with_certificates([grpc], own).ok()?.with_call_timeout(QUESTION_MAX);
    client.health(api::HealthRequest {}).await.ok()?.ready.then_some(client)
}

/// All volumes that are not being deleted.
pub async fn volumes(client: &Client) -> Result<Vec<api::Volume>, DaemonError> {
    let mut volumes = client.all_volumes().await.map_err(refused("list volumes"))?;
    volumes.retain(|volume| volume.phase != i32::from(api::VolumePhase::Deleting));
    Ok(volumes)
}

pub async fn create(
    client: &Client,
    wanted: &WantedVolume,
    replicas: u32,
) -> Result<(), DaemonError> {
    let (name, size_bytes) = (wanted.name.clone(), wanted.size.0);
    let request = api::CreateVolumeRequest { name, size_bytes, replicas, ..Default::default() };
    client.create_volume(request).await.map_err(refused("create a volume"))?;
    Ok(())
}

fn refused(action: &'static str) -> impl FnOnce(tonic::Status) -> DaemonError {
    move |status| DaemonError::Dev(format!("can't {action}: {}", status.message()))
}
