//! Passes gRPC calls to the control plane's server as bytes, and turns its errors into statuses.

use std::convert::Infallible;
use std::task::{Context, Poll};

use ballast_api::client::REASON_KEY;
use ballast_api::rpc::{self, Rpc, status_with_reason};
use ballast_api::timeout_of;
use ballast_control::Server;
use ballast_control::error::shortened;
use ballast_control::server::Origin;
use ballast_node::cluster::{Code, Error};
use ballast_node::security::DATES_CHECKED_EVERY;
use bytes::{Buf, BufMut, Bytes};
use futures_util::future::BoxFuture;
use tonic::body::Body;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::{Service, http};
use tonic::server::{Grpc, UnaryService};
use tonic::{Request, Response, Status};

use crate::limits::{ADMIN_REQUEST_BYTES_MAX, WORKER_REQUEST_BYTES_MAX};

/// All services of the API.
#[derive(Clone)]
pub struct Api(pub Server);

impl Service<http::Request<Body>> for Api {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let origin: &Origin = request.extensions().get().expect("every connection has one");
        let call = Call {
            server: self.0.clone(),
            path: request.uri().path().to_owned(),
            origin: origin.clone(),
        };
        let limit = if call.path == rpc::Work::PATH {
            WORKER_REQUEST_BYTES_MAX
        } else {
            ADMIN_REQUEST_BYTES_MAX
        };
        Box::pin(async move {
            let mut grpc = Grpc::new(Verbatim).max_decoding_message_size(limit);
            tokio::select! {
                // No request is read before its caller is admitted.
                biased;
                refusal = until_refused(&call) => Ok(status(refusal).into_http()),
                answer = grpc.unary(call.clone(), request) => Ok(answer),
            }
        })
    }
}

/// Returns once the call would be refused. Its client decides when the request's body arrives, so a
/// check at the start alone would let it keep a call for after the certificate's end.
async fn until_refused(Call { server, path, origin }: &Call) -> Error {
    loop {
        if let Err(refusal) = server.admit(path, origin) {
            return refusal;
        }
        tokio::time::sleep(DATES_CHECKED_EVERY).await;
    }
}

#[derive(Clone)]
struct Call {
    server: Server,
    path: String,
    origin: Origin,
}

impl UnaryService<Bytes> for Call {
    type Response = Bytes;
    type Future = BoxFuture<'static, Result<Response<Bytes>, Status>>;

    fn call(&mut self, request: Request<Bytes>) -> Self::Future {
        let user_agent = request.metadata().get("user-agent").and_then(|agent| agent.to_str().ok());
        let reason =
            request.metadata().get_bin(REASON_KEY).and_then(|reason| reason.to_bytes().ok());
        let origin = Origin {
            user_agent: user_agent.unwrap_or_default().to_owned(),
            reason: String::from_utf8_lossy(&reason.unwrap_or_default()).into_owned(),
            timeout: timeout_of(&request),
            ..self.origin.clone()
        };
        let answer = self.server.serve(self.path.clone(), origin, request.into_inner());
        Box::pin(async { answer.await.map(Response::new).map_err(status) })
    }
}

fn status(error: Error) -> Status {
    let code = match error.code {
        Code::InvalidArgument => tonic::Code::InvalidArgument,
        Code::NotFound => tonic::Code::NotFound,
        Code::AlreadyExists => tonic::Code::AlreadyExists,
        Code::FailedPrecondition => tonic::Code::FailedPrecondition,
        Code::ResourceExhausted => tonic::Code::ResourceExhausted,
        Code::Aborted => tonic::Code::Aborted,
        Code::OutOfRange => tonic::Code::OutOfRange,
        Code::Unavailable => tonic::Code::Unavailable,
        Code::PermissionDenied => tonic::Code::PermissionDenied,
        Code::Unauthenticated => tonic::Code::Unauthenticated,
        Code::Internal => tonic::Code::Internal,
        Code::Unimplemented => tonic::Code::Unimplemented,
        Code::DeadlineExceeded => tonic::Code::DeadlineExceeded,
    };
    // Errors repeat what was asked for, and a client drops an answer whose headers are too long.
    status_with_reason(code, shortened(&error.message), error.reason.as_str())
}

/// The codec that leaves messages encoded.
struct Verbatim;

impl Codec for Verbatim {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Verbatim {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put(message);
        Ok(())
    }
}

impl Decoder for Verbatim {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use ballast_block::{ClusterId, NodeId, ShardId};
    use ballast_control::server::{Job, Process, ShardDown};
    use ballast_node::security::Caller;
    use ballast_secure::Certified;
    use futures_util::future::pending;

    use super::*;
    use crate::process::wall_ms;

    /// A node whose shard never answers.
    struct Hung;

    impl Process for Hung {
        fn shards(&self) -> Vec<(ShardId, Result<(), ShardDown>)> {
            vec![(ShardId(0), Ok(()))]
        }
        fn run_on(&self, _: ShardId, _: Job) -> BoxFuture<'_, Result<(), ShardDown>> {
            Box::pin(pending())
        }
        fn run_blocking(&self, _: Box<dyn FnOnce() + Send>) -> BoxFuture<'_, ()> {
            Box::pin(pending())
        }
        fn wall_ms(&self) -> u64 {
            wall_ms()
        }
        fn check_serves(&self) -> Result<(), String> {
            Ok(())
        }
        fn membership(&self) -> (NodeId, bool) {
            (NodeId(1), false)
        }
        fn create_cluster(&self) -> BoxFuture<'_, Result<bool, String>> {
            Box::pin(pending())
        }
        fn diagnostics(&self) -> BoxFuture<'_, BTreeMap<String, String>> {
            Box::pin(pending())
        }
    }

    fn call(path: &str, caller: Caller) -> impl Future<Output = Status> + use<> {
        let empty_message = Body::new("\0\0\0\0\0".to_owned());
        let request = http::Request::post(path).extension(Origin::new(caller, String::new()));
        let answer = Api(ballast_control::server(Hung, Default::default()))
            .call(request.body(empty_message).unwrap());
        async { Status::from_header_map(answer.await.unwrap().headers()).unwrap() }
    }

    #[tokio::test]
    async fn an_open_call_ends_with_its_certificate_unless_that_is_a_hosts() {
        let expires = wall_ms() / 1000 + 2;
        let status_for = |identity: &str| {
            let (cluster, identity) = (ClusterId::from_bytes([1; 16]), identity.parse().unwrap());
            let (issued, key, issuer, is_renewable) = Default::default();
            let certified =
                Certified { cluster, identity, issued, expires, key, issuer, is_renewable };
            call(rpc::GetStatus::PATH, Caller::Certified(certified))
        };
        let status = tokio::select! {
            biased;
            _ = status_for("host/h") => panic!("no date stops a host"),
            status = status_for("admin/a") => status,
            () = tokio::time::sleep(Duration::from_secs(30)) => panic!("it goes on"),
        };
        assert!(wall_ms() / 1000 > expires);
        assert!(
            status.code() == tonic::Code::Unauthenticated
                && status.message().contains("has expired")
        );
        assert_eq!(ballast_api::reason_of(&status).unwrap(), "NOT_AUTHENTICATED");
    }

    #[tokio::test]
    async fn a_call_that_the_api_lacks_is_unimplemented() {
        let status = call("/ballast.v1.Admin/Surprise", Caller::Local).await;
        assert_eq!(status.code(), tonic::Code::Unimplemented);
    }

    #[test]
    fn the_headers_of_the_longest_error_fit_what_clients_take() {
        for letter in ["\u{1}", "\u{1f600}"] {
            let error = Error {
                code: Code::NotFound,
                reason: "A_REASON".to_owned().into(),
                message: letter.repeat(5000),
            };
            let answer: http::Response<Body> = status(error).into_http();
            let bytes: usize = answer
                .headers()
                .iter()
                .map(|(name, value)| name.as_str().len() + value.len() + 32)
                .sum();
            assert!(bytes < 15 << 10, "{bytes}");
        }
    }
}
