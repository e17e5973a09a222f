//! Moves bytes between an NBD session and its socket, and closes the socket without losing replies.
//!
//! The last stop of a read or write: `node/src/hosts/nbd_target.rs` sends the replies of
//! `nbd/src/session.rs` to the host through here.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use ballast_nbd::Session;
use bytes::Buf;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// Bytes discarded per read while waiting for a client to close its side.
const UNREAD_BYTES: usize = 16 << 10;

/// Returns when a client disconnects while it waits in the handshake. The session keeps any bytes
/// that the client sends early.
pub(super) async fn hang_up<S: AsyncRead + Unpin>(
    stream: &mut S,
    session: &mut Session,
) -> io::Error {
    while let Some(space) = session.read_ahead() {
        match stream.read(space).await {
            Ok(0) => return io::ErrorKind::UnexpectedEof.into(),
            Ok(count) => session.received(count),
            Err(error) => return error,
        }
    }
    std::future::pending().await
}

pub(super) fn poll_send<S: AsyncWrite + Unpin>(
    stream: &mut S,
    session: &mut Session,
    context: &mut Context<'_>,
) -> Poll<io::Result<()>> {
    const SLICES_MAX: usize = 64;
    let replies = session.replies();
    let mut slices = [IoSlice::new(&[]); SLICES_MAX];
    let used = replies.chunks_vectored(&mut slices);
    let sent = Pin::new(stream).poll_write_vectored(context, &slices[..used]);
    match sent {
        Poll::Ready(Ok(0)) => Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
        Poll::Ready(Ok(count)) => {
            replies.advance(count);
            Poll::Ready(Ok(()))
        }
        Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
        Poll::Pending => Poll::Pending,
    }
}

pub(super) async fn flush<S: AsyncWrite + Unpin>(
    stream: &mut S,
    session: &mut Session,
) -> io::Result<()> {
    while session.replies().has_remaining() {
        poll_fn(|context| poll_send(stream, session, context)).await?;
    }
    Ok(())
}

/// Sends the pending replies, shuts down the write side, and waits for the client to close. Closing
/// a socket with unread input would discard replies that are still in transit.
pub(super) async fn close<S>(mut stream: S, session: &mut Session) -> io::Result<()>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    flush(&mut stream, session).await?;
    stream.shutdown().await?;
    let mut unread = vec![0; UNREAD_BYTES];
    while stream.read(&mut unread).await? > 0 {}
    Ok(())
}
