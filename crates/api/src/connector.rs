//! Opens the connections of a client that has a certificate, or asks at a Unix socket.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::task::{Context, Poll};

use ballast_secure::{Certificates, Profile, Secured};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tonic::codegen::{BoxFuture, Service};
use tonic::transport::Uri;

pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// The way to one node.
#[derive(Clone)]
pub(crate) enum Connector {
    /// To `HOST:PORT`.
    Tls(String, Arc<Certificates>),
    Local(PathBuf),
}

impl Connector {
    async fn connect(self) -> io::Result<Box<dyn Stream>> {
        let (address, own) = match self {
            Self::Local(path) => return Ok(Box::new(UnixStream::connect(path).await?)),
            Self::Tls(address, own) => (address, own),
        };
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        let mut stream = Secured::new(socket);
        stream.connect(&own, Profile::General).await?;
        // A server of HTTP/2 speaks at once. Its refusal of our certificate would get lost there.
        stream.until_readable().await?;
        Ok(Box::new(stream))
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Box<dyn Stream>>;
    type Error = io::Error;
    type Future = BoxFuture<Self::Response, io::Error>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let connector = self.clone();
        Box::pin(async { connector.connect().await.map(TokioIo::new) })
    }
}
