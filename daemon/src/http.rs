//! Metrics and health over HTTP/1.1: a few pages, one request per connection.

use std::time::Duration;

use axum::Router;
use axum::extract::{RawQuery, State};
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::routing::get;
use ballast_control::Server;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;

use crate::admin::Daemon;
use crate::gate::{Admitted, Gate};
use crate::limits::HTTP_CONNECTIONS_MAX;

/// Head of a request, in bytes: scrapers send a few hundred.
const HEAD_BYTES_MAX: usize = 16 << 10;
/// Longest that a client may take for its request, and for taking the answer.
const CLIENT_MAX: Duration = Duration::from_secs(10);
/// Longest that the shard may take to answer before the process counts as hung.
const HEALTHY_MAX: Duration = Duration::from_secs(5);

const PROMETHEUS: &str = "text/plain; version=0.0.4; charset=utf-8";

/// A probe's answer: 200 with the first text, or 503 with the reason.
type Verdict = Result<&'static str, (StatusCode, String)>;

/// Serves until the process ends.
pub async fn serve(listener: TcpListener, daemon: Daemon, server: Server) {
    let (mut gate, router) = (Gate::new(listener, HTTP_CONNECTIONS_MAX), router(daemon, server));
    loop {
        // A slow or malformed request just ends its connection.
        let answered = answer(gate.accept().await, router.clone());
        tokio::spawn(tokio::time::timeout(CLIENT_MAX + HEALTHY_MAX, answered));
    }
}

async fn answer(mut stream: Admitted, router: Router) {
    // No keep-alive: idle connections would use up the few connection slots.
    let mut server = http1::Builder::new();
    server.keep_alive(false).half_close(true).max_buf_size(HEAD_BYTES_MAX);
    let service = TowerToHyperService::new(router);
    let served = server.serve_connection(TokioIo::new(&mut stream), service).await;
    // hyper hangs up on HTTP/2 without a word, but `ballastctl` knows a mistaken port by the reply.
    if served.is_err_and(|error| error.is_parse_version_h2()) {
        let _ = stream.write_all(b"HTTP/1.1 405 Method Not Allowed\r\n\r\n").await;
    }
}

fn router(daemon: Daemon, server: Server) -> Router {
    let scrape = |State(daemon): State<Daemon>| async move {
        ([(CONTENT_TYPE, PROMETHEUS)], daemon.metrics_page().await)
    };
    let unknown = (StatusCode::NOT_FOUND, "there are /metrics, /healthz, /readyz and /in-sync\n");
    let use_get = (StatusCode::METHOD_NOT_ALLOWED, "use GET\n");
    Router::new()
        .route("/", get("ballastd: /metrics /healthz /readyz /in-sync\n"))
        .route("/metrics", get(scrape))
        .route("/healthz", get(healthy))
        .route("/readyz", get(ready).with_state(server.clone()))
        .route("/in-sync", get(in_sync).with_state(server))
        .method_not_allowed_fallback(use_get)
        .fallback(get(unknown).fallback(use_get))
        .with_state(daemon)
}

fn unavailable(reason: String) -> (StatusCode, String) {
    (StatusCode::SERVICE_UNAVAILABLE, reason + "\n")
}

/// Liveness: every serving shard answers. An ended shard is no reason to restart the others.
async fn healthy(State(daemon): State<Daemon>) -> Verdict {
    let serving = daemon.shards.iter().filter(|shard| shard.is_serving());
    let answers = serving.map(async |shard| {
        let answer = tokio::time::timeout(HEALTHY_MAX, shard.ask(async |_| ())).await;
        answer.is_err().then(|| shard.id())
    });
    match futures_util::future::join_all(answers).await.into_iter().flatten().next() {
        Some(shard) => Err(unavailable(format!("{shard} does not answer"))),
        None => Ok("ok\n"),
    }
}

async fn ready(State(server): State<Server>, RawQuery(query): RawQuery) -> Verdict {
    let query = query.unwrap_or_default();
    let has = |wanted| query.split('&').any(|part| part == wanted);
    let ready = match has("include=sync") {
        true => server.check_caught_up().await,
        false => server.check_ready(!has("exclude=majority")).await,
    };
    ready.map(|()| "ready\n").map_err(unavailable)
}

async fn in_sync(State(server): State<Server>) -> Verdict {
    server.check_in_sync().await.map(|()| "in sync\n").map_err(unavailable)
}
