//! TCP and Unix sockets. Write path: steps 1 and 8 (bytes in, response out).

use std::future::Future;
use std::io::{self, IoSlice};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::task::{Context, Poll};

use ballast_block::limits::UNIX_PATH_BYTES_MAX;
use nix::sys::socket::{setsockopt, sockopt};
use nix::{getsockopt_impl, setsockopt_impl, sockopt_impl};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};

use super::LinuxEnv;
use crate::limits::{TCP_SILENCE_SECONDS_MAX, TCP_UNSENT_BYTES_MAX, UNIX_SEND_BYTES};
use crate::network::{Address, Listener, Network};

impl Network for LinuxEnv {
    type Stream = LinuxStream;
    type Listener = LinuxListener;

    fn listen(
        &self,
        address: &Address,
    ) -> impl Future<Output = io::Result<LinuxListener>> + 'static {
        let address = address.clone();
        async move {
            match &address {
                Address::Tcp(socket) => Ok(LinuxListener::Tcp(TcpListener::bind(socket).await?)),
                Address::Host(name, port) => {
                    Ok(LinuxListener::Tcp(TcpListener::bind((&**name, *port)).await?))
                }
                Address::Unix(path) => {
                    Ok(LinuxListener::Unix(listen_unix(path).await?, path.clone()))
                }
            }
        }
    }

    async fn resolve(&self, address: &Address) -> io::Result<Vec<Address>> {
        let Address::Host(name, port) = address else { return Ok(vec![address.clone()]) };
        Ok(tokio::net::lookup_host((&**name, *port)).await?.map(Address::Tcp).collect())
    }

    fn connect(
        &self,
        address: &Address,
    ) -> impl Future<Output = io::Result<LinuxStream>> + 'static {
        let address = address.clone();
        async move {
            match &address {
                Address::Tcp(socket) => LinuxStream::tcp(TcpStream::connect(socket).await?),
                Address::Host(name, port) => {
                    LinuxStream::tcp(TcpStream::connect((&**name, *port)).await?)
                }
                Address::Unix(path) => Ok(LinuxStream::Unix(UnixStream::connect(path).await?)),
            }
        }
    }
}

/// Checks that a Unix socket can be made at `path`, unless one that is in use is there.
///
/// # Errors
/// With cause and remedy. `NotFound` means that the folder is missing.
pub fn check_socket_path(path: &Path) -> io::Result<()> {
    let folder = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    let (kind, problem) = match (folder, std::fs::symlink_metadata(path)) {
        _ if path.as_os_str().len() > UNIX_PATH_BYTES_MAX => (
            io::ErrorKind::InvalidInput,
            format!("use a path of up to {UNIX_PATH_BYTES_MAX} bytes"),
        ),
        (_, Ok(found)) if !found.file_type().is_socket() => {
            (io::ErrorKind::AddrInUse, "that exists and is no socket: use another path".to_owned())
        }
        (Some(folder), Err(_)) if matches!(folder.try_exists(), Ok(false)) => {
            (io::ErrorKind::NotFound, format!("there is no folder {}: create it", folder.display()))
        }
        _ => return Ok(()),
    };
    Err(io::Error::new(kind, problem))
}

/// Listens at `path`, replacing a stale socket file that has no listener.
async fn listen_unix(path: &Path) -> io::Result<UnixListener> {
    check_socket_path(path)?;
    let error = match UnixListener::bind(path) {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => error,
        other => return other,
    };
    match UnixStream::connect(path).await {
        Err(refused) if refused.kind() == io::ErrorKind::ConnectionRefused => {
            std::fs::remove_file(path)?;
            UnixListener::bind(path)
        }
        _ => Err(error),
    }
}

#[derive(Debug)]
pub enum LinuxStream {
    Tcp(TcpStream),
    Unix(UnixStream),
}

impl LinuxStream {
    fn tcp(stream: TcpStream) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        fail_when_silent(&stream)?;
        setsockopt(&stream, UnsentBytesMax, &TCP_UNSENT_BYTES_MAX)?;
        Ok(Self::Tcp(stream))
    }

    pub fn detach(self) -> io::Result<LinuxDetached> {
        Ok(match self {
            Self::Tcp(stream) => LinuxDetached::Tcp(stream.into_std()?),
            Self::Unix(stream) => LinuxDetached::Unix(stream.into_std()?),
        })
    }
}

/// A connection outside of any runtime: the socket with its options, still non-blocking.
#[derive(Debug)]
pub enum LinuxDetached {
    Tcp(std::net::TcpStream),
    Unix(std::os::unix::net::UnixStream),
}

impl LinuxDetached {
    pub fn adopt(self) -> io::Result<LinuxStream> {
        Ok(match self {
            Self::Tcp(socket) => LinuxStream::Tcp(TcpStream::from_std(socket)?),
            Self::Unix(socket) => LinuxStream::Unix(UnixStream::from_std(socket)?),
        })
    }
}

sockopt_impl!(
    /// How many unsent bytes a socket takes.
    UnsentBytesMax,
    Both,
    libc::IPPROTO_TCP,
    libc::TCP_NOTSENT_LOWAT,
    u32
);

/// Makes the kernel probe an idle connection and drop it when the peer acknowledges nothing. The
/// kernel's defaults are two hours for an idle connection and 15 minutes for a busy one.
fn fail_when_silent(stream: &TcpStream) -> io::Result<()> {
    const PROBE_SECONDS: u32 = 5;
    setsockopt(stream, sockopt::KeepAlive, &true)?;
    setsockopt(stream, sockopt::TcpKeepIdle, &PROBE_SECONDS)?;
    setsockopt(stream, sockopt::TcpKeepInterval, &PROBE_SECONDS)?;
    setsockopt(stream, sockopt::TcpKeepCount, &(TCP_SILENCE_SECONDS_MAX / PROBE_SECONDS))?;
    setsockopt(stream, sockopt::TcpUserTimeout, &(TCP_SILENCE_SECONDS_MAX * 1000))?;
    Ok(())
}

/// Forwards a call to the inner stream.
macro_rules! inner {
    ($self:ident, $stream:ident => $call:expr) => {
        match $self.get_mut() {
            LinuxStream::Tcp(inner) => {
                let $stream = Pin::new(inner);
                $call
            }
            LinuxStream::Unix(inner) => {
                let $stream = Pin::new(inner);
                $call
            }
        }
    };
}

impl AsyncRead for LinuxStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        inner!(self, stream => stream.poll_read(cx, buffer))
    }
}

impl AsyncWrite for LinuxStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        inner!(self, stream => stream.poll_write(cx, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        inner!(self, stream => stream.poll_write_vectored(cx, parts))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        inner!(self, stream => stream.poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        inner!(self, stream => stream.poll_shutdown(cx))
    }
}

#[derive(Debug)]
pub enum LinuxListener {
    Tcp(TcpListener),
    Unix(UnixListener, PathBuf),
}

impl Listener for LinuxListener {
    type Stream = LinuxStream;

    async fn accept(&self) -> io::Result<(LinuxStream, String)> {
        match self {
            LinuxListener::Tcp(listener) => loop {
                match listener.accept().await {
                    Ok((stream, peer)) => return Ok((LinuxStream::tcp(stream)?, peer.to_string())),
                    // The client left before it was accepted. Try the next connection.
                    Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                    Err(error) => return Err(error),
                }
            },
            LinuxListener::Unix(listener, path) => {
                let (stream, _) = listener.accept().await?;
                // Without CAP_NET_ADMIN, `net.core.wmem_max` caps it. A small buffer is only
                // slower.
                let _ = setsockopt(&stream, sockopt::SndBufForce, &UNIX_SEND_BYTES)
                    .or_else(|_| setsockopt(&stream, sockopt::SndBuf, &UNIX_SEND_BYTES));
                let process = stream.peer_cred().ok().and_then(|peer| peer.pid());
                let peer = match process {
                    Some(process) => format!("unix:{} (process {process})", path.display()),
                    None => format!("unix:{}", path.display()),
                };
                Ok((LinuxStream::Unix(stream), peer))
            }
        }
    }

    fn address(&self) -> Address {
        match self {
            LinuxListener::Tcp(listener) => {
                Address::Tcp(listener.local_addr().expect("a bound socket has an address"))
            }
            LinuxListener::Unix(_, path) => Address::Unix(path.clone()),
        }
    }
}
