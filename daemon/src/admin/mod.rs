//! The administration service: gRPC in, questions to the node, gRPC out.
//!
//! Owns the translation only: what is allowed and what happens is decided by `node` and the
//! cluster group.

mod change;
mod leases;
mod picture;
mod pools;
mod promise;
mod service;
mod status;
mod verify;
mod volumes;

use std::sync::Arc;
use std::time::Duration;

use ballast_api::v1::admin_server::AdminServer;
use ballast_block::NodeId;
use ballast_block::limits::ADMIN_REQUEST_BYTES_MAX;
use ballast_node::config::Founder;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tonic::transport::server::TcpIncoming;

use crate::shard::{LinuxNode, Shard};
pub use change::CHANGES;
pub use promise::Promise;
use service::Service;

/// Requests of one connection that are worked on at a time.
const REQUESTS_MAX: usize = 32;
/// Longest that a request may take: above all waits that the node itself bounds.
const REQUEST_MAX: Duration = Duration::from_secs(45);
/// How exact "since when" is. Each look asks all nodes about all their replicas.
const STATUS_INTERVAL: Duration = Duration::from_secs(10);

/// How the listeners reach the node.
#[derive(Clone)]
pub struct Access {
    /// The shards of the node, by their numbers.
    pub shards: Arc<[Shard]>,
    /// The node's id.
    pub node: NodeId,
    /// All nodes of its configuration.
    pub configured: Arc<[Founder]>,
    /// The most that volumes may be promised, in percent of what the pools can hold; none: any.
    pub overcommit_percent: Option<u64>,
    /// Whether the node was asked to stop.
    pub stopping: watch::Receiver<bool>,
}

impl Access {
    /// Whether the node has started and is not stopping.
    pub fn is_serving(&self) -> bool {
        self.first().is_serving() && !*self.stopping.borrow()
    }

    /// Shard 0, which has a part in the cluster group.
    pub fn first(&self) -> &Shard {
        self.shards.first().expect("a node has a shard")
    }

    /// Whether the node takes part in the cluster, which is what its shard 0 does; or why not.
    /// Further shards come and go without it.
    ///
    /// # Errors
    /// Why not.
    pub async fn ready(&self, needs_majority: bool) -> Result<(), String> {
        if !self.is_serving() {
            return Err("the node is starting or stopping".into());
        }
        let look = async move |node: LinuxNode| {
            let problem = match node.admin().refused() {
                Some(reason) => return Err(format!("this node is refused: {reason}")),
                None if !node.admin().is_ready() => {
                    "the cluster has not accepted this node's start yet"
                }
                None if needs_majority && !node.admin().reaches_majority() => {
                    "this node reaches no majority of the cluster"
                }
                None => return Ok(()),
            };
            Err(format!("{problem}; check that most nodes run and see each other"))
        };
        self.first().ask(look).await.map_err(|ended| ended.to_string())?
    }
}

/// Takes the status while nobody asks, so that it can say since when something is wrong.
async fn watch_status(service: Arc<Service>) {
    loop {
        tokio::time::sleep(STATUS_INTERVAL).await;
        // A node that starts or stops has none.
        let _ = service.status().await;
    }
}

/// Serves until the process ends.
pub async fn serve(listener: TcpListener, access: Access) {
    let service = Arc::new(Service { access, onsets: status::Onsets::default() });
    tokio::spawn(watch_status(service.clone()));
    let service = AdminServer::from_arc(service).max_decoding_message_size(ADMIN_REQUEST_BYTES_MAX);
    // An answer is several small pieces, each of which would wait for the one before to be acknowledged:
    // 40 ms a call.
    let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
    let served = tonic::transport::Server::builder()
        .concurrency_limit_per_connection(REQUESTS_MAX)
        .timeout(REQUEST_MAX)
        .add_service(service)
        .serve_with_incoming(incoming)
        .await;
    if let Err(error) = served {
        tracing::error!(%error, "administration is not served any more");
    }
}
