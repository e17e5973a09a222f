//! Metrics and health over HTTP/1.1: a few pages, one request per connection.

use std::time::Duration;

use hyper::body::Incoming;
use hyper::header::CONTENT_TYPE;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;

use crate::admin::{Access, check_in_sync};
use crate::gate::{Admitted, Gate};
use crate::limits::{HTTP_CONNECTIONS_MAX, HTTP_HEAD_BYTES_MAX};
use crate::prometheus::Metrics;

/// Longest that a client may take for its request, and for taking the answer.
const CLIENT_MAX: Duration = Duration::from_secs(10);
/// Longest that the shard may take to answer before the process counts as hung.
const HEALTHY_MAX: Duration = Duration::from_secs(5);

const TEXT: &str = "text/plain; charset=utf-8";
const PROMETHEUS: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Serves until the process ends.
pub async fn serve(listener: TcpListener, access: Access, metrics: Metrics) {
    let mut gate = Gate::new(listener, HTTP_CONNECTIONS_MAX);
    loop {
        let stream = gate.accept().await;
        let (access, metrics) = (access.clone(), metrics.clone());
        tokio::spawn(async move {
            let answered = answer(stream, &access, &metrics);
            // Ignore errors from slow or malformed requests.
            let _ = tokio::time::timeout(CLIENT_MAX + HEALTHY_MAX, answered).await;
        });
    }
}

async fn answer(mut stream: Admitted, access: &Access, metrics: &Metrics) -> hyper::Result<()> {
    let service = service_fn(|request: Request<Incoming>| async move {
        Ok::<_, !>(match *request.method() {
            Method::GET | Method::HEAD => page(request.uri(), access, metrics).await,
            _ => text(StatusCode::METHOD_NOT_ALLOWED, "use GET\n"),
        })
    });
    // No keep-alive: idle connections would use up the few connection slots.
    let mut server = http1::Builder::new();
    server.keep_alive(false).half_close(true).max_buf_size(HTTP_HEAD_BYTES_MAX);
    let served = server.serve_connection(TokioIo::new(&mut stream), service).await;
    // hyper hangs up on HTTP/2 without a word, but `ballastctl` knows a mistaken port by the reply.
    if served.as_ref().is_err_and(hyper::Error::is_parse_version_h2) {
        let _ = stream.write_all(b"HTTP/1.1 405 Method Not Allowed\r\n\r\n").await;
    }
    served
}

async fn page(uri: &Uri, access: &Access, metrics: &Metrics) -> Response<String> {
    match uri.path() {
        "/metrics" => response(StatusCode::OK, PROMETHEUS, metrics.render(access).await),
        "/healthz" => match healthy(access).await {
            Ok(()) => text(StatusCode::OK, "ok\n"),
            Err(problem) => text(StatusCode::SERVICE_UNAVAILABLE, problem),
        },
        "/readyz" => match ready(uri, access).await {
            Ok(()) => text(StatusCode::OK, "ready\n"),
            Err(reason) => text(StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
        },
        "/in-sync" => match check_in_sync(access).await {
            Ok(()) => text(StatusCode::OK, "in sync\n"),
            Err(reason) => text(StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
        },
        "/" => text(StatusCode::OK, "ballastd: /metrics /healthz /readyz /in-sync\n"),
        _ => text(StatusCode::NOT_FOUND, "there are /metrics, /healthz, /readyz and /in-sync\n"),
    }
}

async fn ready(uri: &Uri, access: &Access) -> Result<(), String> {
    let has = |wanted| uri.query().unwrap_or_default().split('&').any(|part| part == wanted);
    match has("include=sync") {
        true => access.caught_up().await,
        false => access.ready(!has("exclude=majority")).await,
    }
}

/// Liveness: every serving shard answers. An ended shard is no reason to restart the others.
async fn healthy(access: &Access) -> Result<(), String> {
    let serving = access.shards.iter().filter(|shard| shard.is_serving());
    let answers = serving.map(async |shard| {
        let answer = tokio::time::timeout(HEALTHY_MAX, shard.ask(async |_| ())).await;
        answer.is_err().then(|| shard.id())
    });
    let silent = futures_util::future::join_all(answers).await;
    match silent.into_iter().flatten().next() {
        Some(shard) => Err(format!("{shard} does not answer\n")),
        None => Ok(()),
    }
}

fn text(status: StatusCode, body: impl Into<String>) -> Response<String> {
    response(status, TEXT, body.into())
}

fn response(status: StatusCode, content_type: &'static str, body: String) -> Response<String> {
    let response = Response::builder().status(status).header(CONTENT_TYPE, content_type);
    response.body(body).expect("status and header are constants")
}
