//! The administration service: gRPC in, questions to the node, gRPC out.
//!
//! Owns the translation, and who may call what (`roles`). What happens is decided by `node` and the
//! cluster group.

mod access;
mod ancestry;
mod change;
mod connections;
mod diagnostics;
mod errors;
mod in_sync;
mod jobs;
mod leases;
mod load;
mod nodes;
mod pools;
mod profile;
mod replicas;
mod roles;
mod service;
mod snapshots;
mod status;
mod status_report;
mod verify;
mod visitor;
mod volumes;

use std::sync::Arc;
use std::time::Duration;

use ballast_api::v1::admin_server::AdminServer;
use ballast_api::v1::backups_server::BackupsServer;
use ballast_api::v1::snapshot_groups_server::SnapshotGroupsServer;
use ballast_api::v1::surveys_server::SurveysServer;
use ballast_api::v1::workers_server::WorkersServer;
use tokio::net::UnixListener;

pub use access::Access;
pub use change::CHANGES;
pub use connections::listen_locally;
pub use diagnostics::Diagnostics;
pub use in_sync::check_in_sync;
use service::Service;

use crate::gate::Gate;
use crate::limits::{ADMIN_REQUEST_BYTES_MAX, SILENCE_SECONDS_MAX, WORKER_REQUEST_BYTES_MAX};

/// The request timeout: longer than any of the node's own timeouts.
const REQUEST_MAX: Duration = Duration::from_secs(45);
/// The resolution of "since when" times. Each poll asks all nodes about all their replicas.
const STATUS_INTERVAL: Duration = Duration::from_secs(10);
/// Each so many volumes add one interval to the time between two polls.
const VOLUMES_PER_INTERVAL: u32 = 1000;

/// Requests of one administration connection that are worked on at a time. Further ones wait.
const ADMIN_REQUESTS_MAX: usize = 32;

/// Polls the status in the background, to record when each problem began.
async fn watch_status(service: Arc<Service>) {
    let mut volumes = 0;
    loop {
        tokio::time::sleep(STATUS_INTERVAL * (1 + volumes / VOLUMES_PER_INTERVAL)).await;
        // Fails while the node is starting or stopping.
        let counts = service.status().await.ok().and_then(|status| status.counts);
        volumes = counts.map_or(volumes, |counts| counts.volumes);
    }
}

/// Serves until the process ends.
pub async fn serve(
    gate: Option<Gate>,
    local: Option<UnixListener>,
    access: Access,
    diagnostics: Diagnostics,
) {
    let (server, mut accepted) = tokio::sync::mpsc::unbounded_channel();
    if let Some(gate) = gate {
        tokio::spawn(connections::accept(gate, access.security.clone(), server.clone()));
    }
    if let Some(listener) = local {
        tokio::spawn(connections::accept_locally(listener, access.security.clone(), server));
    }
    let service = Arc::new(Service::new(access, diagnostics));
    tokio::spawn(watch_status(service.clone()));
    let backups =
        BackupsServer::from_arc(service.clone()).max_decoding_message_size(ADMIN_REQUEST_BYTES_MAX);
    let groups = SnapshotGroupsServer::from_arc(service.clone())
        .max_decoding_message_size(ADMIN_REQUEST_BYTES_MAX);
    let surveys =
        SurveysServer::from_arc(service.clone()).max_decoding_message_size(ADMIN_REQUEST_BYTES_MAX);
    let workers = WorkersServer::from_arc(service.clone())
        .max_decoding_message_size(WORKER_REQUEST_BYTES_MAX);
    let service = AdminServer::from_arc(service).max_decoding_message_size(ADMIN_REQUEST_BYTES_MAX);
    let incoming = futures_util::stream::poll_fn(move |context| {
        accepted.poll_recv(context).map(|next| next.map(Ok::<_, !>))
    });
    let served = tonic::transport::Server::builder()
        .concurrency_limit_per_connection(ADMIN_REQUESTS_MAX)
        .timeout(REQUEST_MAX)
        .http2_keepalive_interval(Some(Duration::from_secs(SILENCE_SECONDS_MAX / 3)))
        .add_service(errors::Brief(roles::Guarded(service)))
        .add_service(errors::Brief(roles::Guarded(backups)))
        .add_service(errors::Brief(roles::Guarded(groups)))
        .add_service(errors::Brief(roles::Guarded(surveys)))
        .add_service(errors::Brief(roles::Guarded(workers)))
        .serve_with_incoming(incoming)
        .await;
    if let Err(error) = served {
        tracing::error!(%error, "the administration server has stopped");
    }
}
