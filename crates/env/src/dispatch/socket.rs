//! Connections and listeners of any backend. Write path: steps 1 and 8. Only forwards.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use send_wrapper::SendWrapper;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::Kind;
use super::boxed::{BoxedListener, BoxedStream};
use crate::linux::{LinuxDetached, LinuxListener, LinuxStream};
use crate::network::{Address, Listener};

/// A connection of any backend; see [`crate::network::Network::Stream`].
pub struct AnyStream(Kind<LinuxStream, Box<dyn BoxedStream>>);

impl AnyStream {
    pub(super) fn linux(stream: LinuxStream) -> Self {
        Self(Kind::Linux(stream))
    }

    pub(super) fn boxed(stream: impl BoxedStream + 'static) -> Self {
        Self(Kind::Boxed(Box::new(stream)))
    }

    /// Takes the connection off the calling thread. The peer notices nothing: bytes and EOFs in
    /// flight in either direction are still delivered.
    ///
    /// # Errors
    /// When the operating system refuses; the connection is then closed.
    pub fn detach(self) -> io::Result<Detached> {
        Ok(Detached(match self.0 {
            Kind::Linux(stream) => Kind::Linux(stream.detach()?),
            Kind::Boxed(stream) => Kind::Boxed(SendWrapper::new(stream)),
        }))
    }
}

/// A connection on its way to another shard. Dropping it closes both directions.
///
/// Only Linux gives each shard a thread. Any other backend's connection panics if it leaves its
/// thread.
pub struct Detached(Kind<LinuxDetached, SendWrapper<Box<dyn BoxedStream>>>);

impl Detached {
    /// Resumes the connection on the calling thread.
    ///
    /// # Errors
    /// When the operating system refuses; the connection is then closed.
    pub fn adopt(self) -> io::Result<AnyStream> {
        Ok(AnyStream(match self.0 {
            Kind::Linux(socket) => Kind::Linux(socket.adopt()?),
            Kind::Boxed(stream) => Kind::Boxed(stream.take()),
        }))
    }
}

macro_rules! poll {
    ($self:ident.$method:ident($($argument:ident),*)) => {
        match &mut $self.get_mut().0 {
            Kind::Linux(stream) => Pin::new(stream).$method($($argument),*),
            Kind::Boxed(stream) => Pin::new(stream).$method($($argument),*),
        }
    };
}

impl AsyncRead for AnyStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        poll!(self.poll_read(cx, buffer))
    }
}

impl AsyncWrite for AnyStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        poll!(self.poll_write(cx, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        poll!(self.poll_write_vectored(cx, parts))
    }

    fn is_write_vectored(&self) -> bool {
        match &self.0 {
            Kind::Linux(stream) => stream.is_write_vectored(),
            Kind::Boxed(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        poll!(self.poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        poll!(self.poll_shutdown(cx))
    }
}

pub struct AnyListener(Kind<LinuxListener, Box<dyn BoxedListener>>);

impl AnyListener {
    pub(super) fn linux(listener: LinuxListener) -> Self {
        Self(Kind::Linux(listener))
    }

    pub(super) fn boxed(listener: impl Listener) -> Self {
        Self(Kind::Boxed(Box::new(listener)))
    }

    pub async fn accept(&self) -> io::Result<(AnyStream, String)> {
        match &self.0 {
            Kind::Linux(listener) => {
                let (stream, peer) = Listener::accept(listener).await?;
                Ok((AnyStream::linux(stream), peer))
            }
            Kind::Boxed(listener) => listener.accept().await,
        }
    }

    pub fn address(&self) -> Address {
        match &self.0 {
            Kind::Linux(listener) => Listener::address(listener),
            Kind::Boxed(listener) => listener.address(),
        }
    }
}
