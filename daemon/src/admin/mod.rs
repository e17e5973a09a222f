//! The administration listener: connections and gRPC. The crate `control` answers the calls.

mod connections;
mod grpc;
mod process;

use std::sync::Arc;
use std::time::Duration;

use ballast_control::Server;
use ballast_node::security::Security;
use tokio::net::UnixListener;

pub use self::connections::listen_locally;
pub use self::process::Daemon;
use crate::gate::Gate;
use crate::limits::SILENCE_SECONDS_MAX;

/// The request timeout: longer than any of the node's own timeouts.
const REQUEST_MAX: Duration = Duration::from_secs(45);
/// The resolution of "since when" times. Each poll asks all nodes about all their replicas.
const STATUS_INTERVAL: Duration = Duration::from_secs(10);
/// Each so many volumes add one interval to the time between two polls.
const VOLUMES_PER_INTERVAL: u32 = 1000;

/// Requests of one administration connection that are worked on at a time. Further ones wait.
const ADMIN_REQUESTS_MAX: usize = 32;

/// Polls the status in the background, to record when each problem began.
async fn watch_status(server: Server) {
    let mut volumes = 0;
    loop {
        tokio::time::sleep(STATUS_INTERVAL * (1 + volumes / VOLUMES_PER_INTERVAL)).await;
        volumes = server.poll_status().await.unwrap_or(volumes);
    }
}

/// Serves until the process ends.
pub async fn serve(
    gate: Option<Gate>,
    local: Option<UnixListener>,
    server: Server,
    security: Arc<Security>,
) {
    let (connected, mut accepted) = tokio::sync::mpsc::unbounded_channel();
    if let Some(gate) = gate {
        tokio::spawn(connections::accept(gate, security.clone(), connected.clone()));
    }
    if let Some(listener) = local {
        tokio::spawn(connections::accept_locally(listener, security, connected));
    }
    tokio::spawn(watch_status(server.clone()));
    let incoming = futures_util::stream::poll_fn(move |context| {
        accepted.poll_recv(context).map(|next| next.map(Ok::<_, !>))
    });
    let served = tonic::transport::Server::builder()
        .concurrency_limit_per_connection(ADMIN_REQUESTS_MAX)
        .timeout(REQUEST_MAX)
        .http2_keepalive_interval(Some(Duration::from_secs(SILENCE_SECONDS_MAX / 3)))
        .serve_with_incoming(grpc::Api(server), incoming)
        .await;
    if let Err(error) = served {
        tracing::error!(%error, "the administration server has stopped");
    }
}
