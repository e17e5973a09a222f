//! Moves bytes between a host's session and its socket, and closes the socket without losing
//! replies.
//!
//! The first and last stop of a read or write, for NBD and NVMe alike.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use ballast_session::ReplyQueue;
use bytes::Buf;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};

/// Pause after a failed accept, for example when file descriptors have run out.
pub(super) const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// How long a client has to read its last replies and close its side before it is cut off.
pub(super) const CLOSING_MAX: Duration = Duration::from_secs(1);

/// Bytes discarded per read while waiting for a client to close its side.
const UNREAD_BYTES: usize = 16 << 10;

/// Reads into `space`, and returns how much. The end of the stream is an error.
pub(super) fn poll_receive<S: AsyncRead + Unpin>(
    stream: &mut S,
    space: &mut [u8],
    context: &mut Context<'_>,
) -> Poll<io::Result<usize>> {
    let mut buffer = ReadBuf::new(space);
    ready!(Pin::new(stream).poll_read(context, &mut buffer))?;
    Poll::Ready(match buffer.filled().len() {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        count => Ok(count),
    })
}

pub(super) fn poll_send<S: AsyncWrite + Unpin>(
    stream: &mut S,
    replies: &mut ReplyQueue,
    context: &mut Context<'_>,
) -> Poll<io::Result<()>> {
    const SLICES_MAX: usize = 64;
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
    replies: &mut ReplyQueue,
) -> io::Result<()> {
    while replies.has_remaining() {
        poll_fn(|context| poll_send(stream, replies, context)).await?;
    }
    Ok(())
}

/// Sends the pending replies, shuts down the write side, and waits for the client to close. Closing
/// a socket with unread input would discard replies that are still in transit.
pub(super) async fn close<S>(mut stream: S, replies: &mut ReplyQueue) -> io::Result<()>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    flush(&mut stream, replies).await?;
    stream.shutdown().await?;
    let mut unread = vec![0; UNREAD_BYTES];
    while stream.read(&mut unread).await? > 0 {}
    Ok(())
}
