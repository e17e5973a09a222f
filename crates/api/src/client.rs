//! A client that tries the nodes in turn until one answers.
//!
//! Every request is idempotent (see the proto), so one whose outcome is unknown can safely be
//! retried on the next node. Any answer from a node other than "unavailable" is final.

use std::error::Error;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use ballast_secure::{Certificates, TlsError};
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::metadata::BinaryMetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;

use crate::endpoints::{ANSWER_BYTES_MAX, EndpointError, Endpoints, Node};
use crate::rpc::{self, Paged, Rpc};
use crate::{probe, v1};

/// What UNIMPLEMENTED means, in place of the server's empty message.
const CALL_UNKNOWN: &str = "the node does not support this request, because its ballastd is \
     older than this client: update all nodes";

/// Default time that one node may take to answer: longer than the node itself waits for a new
/// volume to become usable, or for a leader to move.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The metadata key that carries the reason for a change.
pub const REASON_KEY: &str = "ballast-reason-bin";

/// The error text for a node that did not answer.
const NO_ANSWER: &str = "request timed out";

/// Tries the nodes in turn, starting with the one that answered last, or else behind the last that
/// failed. Clones share that choice.
#[derive(Clone)]
pub struct Client {
    endpoints: Arc<Endpoints>,
    asked_first: Arc<AtomicUsize>,
    call_timeout: Duration,
    deadline: Option<Instant>,
    reason: Option<BinaryMetadataValue>,
}

/// A failed attempt on one node.
struct Failure<'a> {
    node: &'a Node,
    status: Status,
    /// The service that answers at that address instead, if it was recognised.
    stranger: Option<&'static str>,
}

impl Client {
    /// Connects when first used. Each endpoint is `[http://]HOST[:PORT]`, `unix:/PATH`, or
    /// `file:/PATH` for those that a file lists at the time of each call. Empty ones are skipped.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub fn new<S: AsRef<str>>(
        endpoints: impl IntoIterator<Item = S>,
    ) -> Result<Self, EndpointError> {
        Self::with_certificates(endpoints, None)
    }

    /// As [`Self::new`]. With a certificate, TCP always has TLS, whatever the endpoint begins with.
    pub fn with_certificates<S: AsRef<str>>(
        endpoints: impl IntoIterator<Item = S>,
        own: Option<Arc<Certificates>>,
    ) -> Result<Self, EndpointError> {
        let endpoints = Arc::new(Endpoints::new(endpoints, own)?);
        let asked_first = Arc::new(AtomicUsize::new(0));
        let (call_timeout, deadline) = (CALL_TIMEOUT, None);
        Ok(Self { endpoints, asked_first, call_timeout, deadline, reason: None })
    }

    /// The certificate that the client connects with.
    pub fn certificates(&self) -> Option<Arc<Certificates>> {
        self.endpoints.own.clone()
    }

    /// The endpoints that a call would try now, with those of files in their place.
    pub fn endpoints(&self) -> Result<Vec<String>, EndpointError> {
        Ok(self.endpoints.nodes()?.into_iter().map(|node| node.endpoint).collect())
    }

    /// Changes how long each node may take to answer.
    pub fn with_call_timeout(mut self, call_timeout: Duration) -> Self {
        self.call_timeout = call_timeout;
        self
    }

    /// Sets a deadline for every call, however many nodes it tries. It replaces the per-node
    /// timeout: a live node may use all the remaining time.
    pub fn with_deadline(mut self, deadline: Instant) -> Self {
        self.deadline = Some(deadline);
        self
    }

    /// Sets the reason for changes, which the nodes log.
    pub fn with_reason(mut self, reason: &str) -> Self {
        self.reason = Some(BinaryMetadataValue::from_bytes(reason.as_bytes()));
        self
    }

    /// Every volume, by name.
    pub async fn all_volumes(&self) -> Result<Vec<v1::Volume>, Status> {
        Ok(self.all_pages::<rpc::ListVolumes>(Default::default()).await?.volumes)
    }

    /// All pages from the token of `request` on, as one answer.
    pub async fn all_pages<R: Paged>(
        &self,
        mut request: R::Request,
    ) -> Result<R::Response, Status> {
        let mut all = R::Response::default();
        loop {
            all = R::join(all, self.call::<R>(request.clone()).await?);
            let (token, next) = (R::page_token(&mut request), R::take_next_token(&mut all));
            if next.is_empty() {
                return Ok(all);
            }
            if next == *token {
                let message = format!(
                    "the cluster keeps returning more pages of {}. Report this bug",
                    R::ITEMS
                );
                return Err(Status::internal(message));
            }
            *token = next;
        }
    }

    /// The cluster's health. A node that has not joined, or that the cluster rejects, knows nothing
    /// of the other nodes, so its answer is returned only if no other node has a better one.
    pub async fn get_status(
        &self,
        request: v1::GetStatusRequest,
    ) -> Result<v1::GetStatusResponse, Status> {
        let ignorant = OnceLock::new();
        let from_member = |status: v1::GetStatusResponse| {
            if is_from_member(&status) {
                return Ok(status);
            }
            ignorant.get_or_init(|| status);
            Err(Status::unavailable("the node is not a member of the cluster"))
        };
        let answer = self.call_until::<rpc::GetStatus>(request, from_member).await;
        answer.or_else(|error| ignorant.into_inner().ok_or_else(|| without_see_status(error)))
    }

    /// Creates a volume, or returns an identical existing one. Chooses the call that fits the
    /// request, because the calls differ in their roles: a host may only send `CloneVolume`.
    pub async fn create_volume(
        &self,
        request: v1::CreateVolumeRequest,
    ) -> Result<v1::CreateVolumeResponse, Status> {
        if !request.encryption_key.is_empty() {
            self.create_encrypted_volume(request).await
        } else if request.source.is_some() {
            self.clone_volume(request).await
        } else {
            self.call::<rpc::CreateVolume>(request).await
        }
    }

    /// Makes a new cluster of the first endpoint's node. No other is tried: a request whose answer
    /// was lost would then make a second cluster.
    pub async fn create_cluster(&self) -> Result<v1::CreateClusterResponse, Status> {
        self.only_node(None)?.call::<rpc::CreateCluster>(v1::CreateClusterRequest {}).await
    }

    /// A client that asks only one of [`Self::endpoints`], over the same connection.
    ///
    /// # Errors
    /// `UNAVAILABLE` if that is no longer listed.
    pub fn only(&self, endpoint: &str) -> Result<Self, Status> {
        self.only_node(Some(endpoint))
    }

    fn only_node(&self, endpoint: Option<&str>) -> Result<Self, Status> {
        let endpoints = Arc::new(self.endpoints.only(endpoint).map_err(unusable)?);
        Ok(Self { endpoints, asked_first: Arc::default(), ..self.clone() })
    }

    /// Makes a call at one node after another, until one answers.
    ///
    /// # Errors
    /// The status that a node returned, or `UNAVAILABLE` with each node's failure if none answered.
    /// In that case the outcome is unknown, and a retry is safe.
    pub async fn call<R: Rpc>(&self, request: R::Request) -> Result<R::Response, Status> {
        self.call_until::<R>(request, Ok).await
    }

    /// As [`Self::call`], but `accept` may turn an answer into `UNAVAILABLE` to try the next node.
    async fn call_until<R: Rpc>(
        &self,
        request: R::Request,
        accept: impl Fn(R::Response) -> Result<R::Response, Status>,
    ) -> Result<R::Response, Status> {
        let nodes = self.endpoints.nodes().map_err(unusable)?;
        let first = self.asked_first.load(Ordering::Relaxed);
        let mut failures = Vec::new();
        for turn in 0..nodes.len() {
            let index = (first + turn) % nodes.len();
            let node = &nodes[index];
            let left = self.time_left();
            if left.is_zero() {
                let status = Status::deadline_exceeded("not tried because the timeout had expired");
                failures.push(Failure { node, status, stranger: None });
                continue;
            }
            let mut request = Request::new(request.clone());
            request.set_timeout(left);
            if let Some(reason) = &self.reason {
                request.metadata_mut().insert_bin(REASON_KEY, reason.clone());
            }
            match self.in_time(send::<R>(node.channel.clone(), request)).await.and_then(&accept) {
                Err(status) if is_no_answer(&status) => {
                    // It may have used up the deadline, and would do so in every call.
                    self.asked_first.store((index + 1) % nodes.len(), Ordering::Relaxed);
                    let stranger = self.stranger(node, &status).await;
                    failures.push(Failure { node, status, stranger });
                }
                answer => {
                    self.asked_first.store(index, Ordering::Relaxed);
                    return answer.map_err(|status| match status.code() {
                        Code::Unimplemented => Status::unimplemented(CALL_UNKNOWN),
                        _ => status,
                    });
                }
            }
        }
        Err(no_answer(&failures, self.time_left().is_zero()))
    }

    /// How long the next node may take.
    fn time_left(&self) -> Duration {
        let left = self.deadline.map(|end| end.saturating_duration_since(Instant::now()));
        left.unwrap_or(self.call_timeout)
    }

    /// Identifies the service at a node's address, if a connection was made but then broke.
    async fn stranger(&self, node: &Node, status: &Status) -> Option<&'static str> {
        let broke = matches!(status.code(), Code::Cancelled | Code::Unknown | Code::Internal);
        if !broke || self.time_left().is_zero() {
            return None;
        }
        let address = node.address.as_ref()?;
        self.in_time(async { Ok(probe::stranger(address).await) }).await.ok().flatten()
    }

    /// Enforces the deadline, including the time to connect. The request's own timeout starts only
    /// once there is a connection.
    async fn in_time<A>(
        &self,
        asked: impl Future<Output = Result<A, Status>>,
    ) -> Result<A, Status> {
        let Some(end) = self.deadline else { return asked.await };
        let answer = tokio::time::timeout_at(end.into(), asked).await;
        answer.unwrap_or_else(|_| Err(Status::deadline_exceeded(NO_ANSWER)))
    }
}

async fn send<R: Rpc>(
    channel: Channel,
    request: Request<R::Request>,
) -> Result<R::Response, Status> {
    let mut grpc = Grpc::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX);
    grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
    let answer = grpc.unary(request, PathAndQuery::from_static(R::PATH), ProstCodec::default());
    Ok(answer.await?.into_inner())
}

/// Members report a rejected node as degraded. Only the rejected node itself says unavailable.
fn is_from_member(status: &v1::GetStatusResponse) -> bool {
    let is_own_refusal = |reason: &v1::HealthReason| {
        reason.code == "node-refused" && reason.severity() == v1::ClusterHealth::Unavailable
    };
    status.counts.is_none_or(|counts| counts.nodes_up > 0)
        && !status.reasons.iter().any(is_own_refusal)
}

/// Whoever writes the file may be about to correct it.
fn unusable(error: EndpointError) -> Status {
    Status::unavailable(error.to_string())
}

/// Whether to try the next node: this one did not answer, or can't serve the request.
fn is_no_answer(status: &Status) -> bool {
    match status.code() {
        Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled => true,
        // A status with a source was built locally from a transport error: the connection broke.
        Code::Unknown | Code::Internal => status.source().is_some(),
        _ => false,
    }
}

const SEE_STATUS: &str = "see `ballastctl status`, then try again";

/// Drops the advice to look at the status, for a status request that has itself failed.
fn without_see_status(error: Status) -> Status {
    let rest = error.message().strip_suffix(SEE_STATUS);
    let shorter = rest.map(|rest| Status::unavailable(rest.trim_end_matches([';', ' '])));
    shorter.unwrap_or(error)
}

fn no_answer(failures: &[Failure<'_>], late: bool) -> Status {
    // A node that answers knows the cause better than a connection that fails.
    let (said, silent): (Vec<_>, Vec<_>) =
        failures.iter().partition(|failure| is_own_word(&failure.status));
    let answered = !said.is_empty();
    let reasons: Vec<String> = said.into_iter().chain(silent).map(Failure::text).collect();
    let what = if answered { "no node could complete the request" } else { "no node answered" };
    if failures.iter().all(|failure| has_failed_in_tls(&failure.status)) {
        return Status::unavailable(format!(
            "cannot connect to any node with TLS ({})",
            reasons.join("; ")
        ));
    }
    let remedy = if late {
        "the request timed out but may have taken effect. Check the result, or retry with a \
         longer timeout. A running node also does not answer while a majority of the nodes is \
         down"
    } else if answered {
        SEE_STATUS
    } else {
        "check that ballastd runs there and that a majority of the nodes is up, then try again"
    };
    Status::unavailable(format!("{what} ({}); {remedy}", reasons.join("; ")))
}

impl Failure<'_> {
    fn text(&self) -> String {
        let url = &self.node.url;
        match self.stranger {
            Some(stranger) => format!("{url}: {stranger}"),
            None => format!("{url}: {}", reason(&self.status)),
        }
    }
}

/// The errors that led to a locally built status, the innermost last.
fn causes(status: &Status) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(status.source(), |&cause| cause.source())
}

fn has_failed_in_tls(status: &Status) -> bool {
    causes(status).any(|cause| cause.downcast_ref().and_then(TlsError::within).is_some())
}

/// Whether the node itself returned `UNAVAILABLE`. A locally built status has a transport error as
/// its source.
fn is_own_word(status: &Status) -> bool {
    status.code() == Code::Unavailable && status.source().is_none()
}

fn reason(status: &Status) -> String {
    if status.code() == Code::Cancelled {
        return NO_ANSWER.to_owned();
    }
    // The transport hides "connection refused" at the end of the chain of sources.
    let innermost = causes(status).last().map(ToString::to_string);
    let hidden = innermost.filter(|cause| !status.message().contains(cause));
    hidden.unwrap_or_else(|| status.message().to_owned())
}
