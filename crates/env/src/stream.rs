//! A connection of any backend. Write path: steps 1 and 8. Only forwards.

#![allow(clippy::disallowed_types, reason = "this is what replaces the sockets")]

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use send_wrapper::SendWrapper;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream};

pub trait BoxedStream: AsyncRead + AsyncWrite + Unpin {}

impl<S: AsyncRead + AsyncWrite + Unpin> BoxedStream for S {}

/// A connection of any backend; see [`crate::network::Network::Stream`].
pub enum AnyStream {
    Tcp(TcpStream),
    Unix(UnixStream),
    Boxed(Box<dyn BoxedStream>),
}

impl AnyStream {
    /// Takes the connection off the calling thread. The peer notices nothing: bytes and EOFs in
    /// flight in either direction are still delivered.
    ///
    /// # Errors
    /// When the operating system refuses; the connection is then closed.
    pub fn detach(self) -> io::Result<Detached> {
        Ok(match self {
            Self::Tcp(stream) => Detached::Tcp(stream.into_std()?),
            Self::Unix(stream) => Detached::Unix(stream.into_std()?),
            Self::Boxed(stream) => Detached::Boxed(SendWrapper::new(stream)),
        })
    }
}

/// A connection on its way to another shard. Dropping it closes both directions.
///
/// A socket keeps its options, and stays non-blocking. Only Linux gives each shard a thread: any
/// other backend's connection panics if it leaves its thread.
pub enum Detached {
    Tcp(std::net::TcpStream),
    Unix(std::os::unix::net::UnixStream),
    Boxed(SendWrapper<Box<dyn BoxedStream>>),
}

impl Detached {
    /// Resumes the connection on the calling thread.
    ///
    /// # Errors
    /// When the operating system refuses; the connection is then closed.
    pub fn adopt(self) -> io::Result<AnyStream> {
        Ok(match self {
            Self::Tcp(socket) => AnyStream::Tcp(TcpStream::from_std(socket)?),
            Self::Unix(socket) => AnyStream::Unix(UnixStream::from_std(socket)?),
            Self::Boxed(stream) => AnyStream::Boxed(stream.take()),
        })
    }
}

macro_rules! poll {
    ($self:ident.$method:ident($($argument:ident),*)) => {
        match $self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).$method($($argument),*),
            Self::Unix(stream) => Pin::new(stream).$method($($argument),*),
            Self::Boxed(stream) => Pin::new(stream).$method($($argument),*),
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
        match self {
            Self::Tcp(_) | Self::Unix(_) => true,
            Self::Boxed(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        poll!(self.poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        poll!(self.poll_shutdown(cx))
    }
}
