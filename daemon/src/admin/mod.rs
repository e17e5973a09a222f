//! The administration listener: accepts connections, identifies each caller, and serves gRPC. The
//! crate `control` handles the calls.

mod grpc;
mod process;

use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use ballast_control::Server;
use ballast_control::server::Origin;
use ballast_env::linux::check_socket_path;
use ballast_node::cluster::security::Traffic;
use ballast_node::security::{Caller, Pass, Security};
use ballast_secure::Secured;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::UnixListener;
use tokio::sync::mpsc::UnboundedSender;
use tonic::transport::server::Connected;

pub use self::process::Daemon;
use crate::gate::{Gate, PAUSE};
use crate::limits::{FIRST_WORD_SECONDS_MAX, SILENCE_SECONDS_MAX};

/// The request timeout: longer than any of the node's own timeouts.
const REQUEST_MAX: Duration = Duration::from_secs(45);

/// Requests of one administration connection that are worked on at a time. Further ones wait.
const ADMIN_REQUESTS_MAX: usize = 32;

/// Serves until the process ends.
pub async fn serve(
    gate: Option<Gate>,
    local: Option<UnixListener>,
    server: Server,
    security: Arc<Security>,
) {
    let (connected, mut accepted) = tokio::sync::mpsc::unbounded_channel();
    if let Some(gate) = gate {
        tokio::spawn(accept(gate, security.clone(), connected.clone()));
    }
    if let Some(listener) = local {
        tokio::spawn(accept_locally(listener, security, connected));
    }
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

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// A connection past its handshake.
struct Connection {
    stream: Box<dyn Stream>,
    origin: Origin,
    _pass: Pass,
}

impl Connection {
    fn new(stream: impl Stream + 'static, origin: Origin, security: &Arc<Security>) -> Self {
        let _pass = security.pass(Traffic::Admin, origin.caller.clone());
        Self { stream: Box::new(stream), origin, _pass }
    }
}

/// Each handshake has its own task, so a slow one keeps nobody waiting. The gate bounds them.
async fn accept(mut gate: Gate, security: Arc<Security>, server: UnboundedSender<Connection>) {
    loop {
        let admitted = gate.accept().await;
        let (from, security, server) = (admitted.address(), security.clone(), server.clone());
        tokio::spawn(async move {
            let mut stream = Secured::new(admitted);
            let shaken = security.accept_if_offered(&mut stream, Traffic::Admin, &from);
            let limit = Duration::from_secs(FIRST_WORD_SECONDS_MAX);
            if let Ok(Ok(())) = tokio::time::timeout(limit, shaken).await {
                let origin = Origin::new(Caller::of(&stream, &from), from);
                let _has_ended = server.send(Connection::new(stream, origin, &security));
            }
        });
    }
}

/// Listens at `path` for root and this process's user, in place of a socket that nobody serves.
pub fn listen_locally(path: &Path) -> io::Result<UnixListener> {
    DirBuilder::new().recursive(true).mode(0o700).create(path.parent().unwrap_or(path))?;
    check_socket_path(path)?;
    let tried = std::os::unix::net::UnixStream::connect(path);
    if tried.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused) {
        fs::remove_file(path)?;
    }
    let listener = UnixListener::bind(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o600))?;
    Ok(listener)
}

/// Goes by the client's user: the socket's mode is set only a moment after it is made.
async fn accept_locally(
    listener: UnixListener,
    security: Arc<Security>,
    server: UnboundedSender<Connection>,
) {
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(PAUSE).await;
            continue;
        };
        let user = stream.peer_cred().map_or(u32::MAX, |credentials| credentials.uid());
        let from = format!("user {user}");
        if user == 0 || user == nix::unistd::geteuid().as_raw() {
            let origin = Origin::new(Caller::Local, from);
            let _has_ended = server.send(Connection::new(stream, origin, &security));
        } else {
            security.note_refusal(
                Traffic::Admin,
                &from,
                &Caller::Plain(None),
                &"the caller is not root",
            );
        }
    }
}

impl Connected for Connection {
    type ConnectInfo = Origin;

    fn connect_info(&self) -> Origin {
        self.origin.clone()
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
