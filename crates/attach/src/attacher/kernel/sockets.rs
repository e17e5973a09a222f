//! The connections of one device: opened together at one server, handed to the kernel together.
//!
//! Multiple writable connections form one session (`docs/internals/nbd-connections.md`), so the
//! server can recognise a request that the kernel resends on another of them, and end the session.
//! Read-only connections need no session.

use std::io::Read;
use std::net::TcpStream;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};

use ballast_secure::Certificates;
use nix::errno::Errno;
use nix::sys::socket::{MsgFlags, Shutdown, recv, setsockopt, shutdown, sockopt};
use nix::sys::time::{TimeVal, TimeValLike};
use tokio::io::AsyncWriteExt;

use super::super::Attachment;
use super::record::Ends;
use super::silence::bytes_sent;
use super::{SOCKET_FD, SOCKET_ITEM, SOCKETS, local};
use crate::address::Address;
use crate::host::HostError;
use crate::host::netlink::{attribute, nested};
use crate::nbd::{self, Command, ConnectError, Export, Meaning, Socket};
use crate::route::Route;
use crate::tls;

/// Seconds between keepalive probes on an idle connection.
const PROBE_SECONDS: u32 = 5;

/// The socket send timeout: longer than a server holds writes for lack of space (four minutes by
/// default). Linux can deadlock with a request half sent, and this timeout breaks the deadlock.
const SEND_SECONDS: i64 = 300;

/// Connections to one server, past their handshakes, in the order of the kernel's queues.
pub(super) struct Opened {
    exports: Vec<Export<Box<dyn Socket>>>,
    /// They were opened with a certificate.
    pub(super) needs_tls: bool,
}

/// Why no server opens an export.
pub(super) enum NotOpen {
    /// Permanent: the lease has ended.
    LeaseOver(ConnectError),
    /// All servers failed, and at least one does not know the volume.
    NoVolume(ConnectError),
    /// All servers failed, but a retry may succeed.
    Yet(HostError),
}

impl NotOpen {
    fn yet(error: impl std::fmt::Display) -> Self {
        Self::Yet(HostError::unexpected(error))
    }
}

impl From<NotOpen> for HostError {
    fn from(not_open: NotOpen) -> HostError {
        match not_open {
            NotOpen::LeaseOver(error) => HostError::LeaseOver(error.to_string()),
            NotOpen::NoVolume(error) => HostError::unexpected(error),
            NotOpen::Yet(error) => error,
        }
    }
}

/// Opens `connections` connections at the first server that accepts the export. Retries for `time`,
/// but always tries each server once.
pub(super) fn open(
    own: Option<&Certificates>,
    attachment: &Attachment,
    route: &Route,
    connections: u16,
    time: Duration,
) -> Result<Opened, NotOpen> {
    let runtime = runtime().map_err(NotOpen::yet)?;
    let start = Instant::now();
    loop {
        let mut last = NotOpen::yet("no NBD address is known");
        let mut round = route.round();
        while let Some(address) = round.next() {
            let names = names(attachment, connections).map_err(NotOpen::yet)?;
            let opened = runtime.block_on(open_at(own, address, &names, &attachment.volume_id));
            match opened.inspect_err(|error| round.failed(error)) {
                Ok(opened) => return Ok(opened),
                Err(error @ ConnectError::Refused { meaning: Meaning::LeaseOver, .. }) => {
                    return Err(NotOpen::LeaseOver(error));
                }
                Err(error @ ConnectError::Refused { meaning: Meaning::NoVolume, .. }) => {
                    last = NotOpen::NoVolume(error);
                }
                // Our volume may have been deleted and its name reused.
                Err(error @ ConnectError::OtherVolume { .. }) => {
                    tracing::warn!(%error, "cannot use this server; trying the next");
                    last = NotOpen::NoVolume(error);
                }
                Err(_) if matches!(last, NotOpen::NoVolume(_)) => {}
                Err(error) => last = NotOpen::yet(error),
            }
        }
        if start.elapsed() >= time {
            return Err(last);
        }
        std::thread::sleep(Duration::from_millis(300));
    }
}

fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}

/// Asks a server for the volume's current size in bytes. Uses a separate read-only connection,
/// which does not disturb the device's connections.
pub(super) fn size_at(
    own: Option<&Certificates>,
    address: &Address,
    export: &str,
    volume_id: &str,
) -> Result<u64, ConnectError> {
    let good_bye = nbd::request(Command::Disconnect, 0, 0, 0);
    let size = async {
        let mut opened = nbd::connect(own, address, &reading(export), Some(volume_id)).await?;
        // We have the size, so a failed disconnect does not matter.
        let _ = opened.stream.write_all(&good_bye).await;
        Ok(opened.size)
    };
    runtime().map_err(|error| ConnectError::Io(address.clone(), error))?.block_on(size)
}

/// Whether a server opens the export with TLS, and the kernel takes that connection. It is
/// read-only and separate, like that of [`size_at`].
pub(super) fn opens_with_tls(
    own: &Certificates,
    address: &Address,
    export: &str,
    volume_id: &str,
) -> bool {
    let opens = async {
        let opened = nbd::connect(Some(own), address, &reading(export), Some(volume_id)).await;
        let socket = tls::into_kernel(opened.ok()?.stream);
        let stays_plain =
            |error: &_| tracing::warn!(export, %error, "the device stays without TLS");
        let good_bye = nbd::request(Command::Disconnect, 0, 0, 0);
        // We have the answer, so a failed disconnect does not matter.
        Some(socket.inspect_err(stays_plain).ok()?.write_all(&good_bye).await)
    };
    runtime().is_ok_and(|runtime| runtime.block_on(opens).is_some())
}

/// Whether a server sends its NBD greeting in time. This does not depend on its disks.
pub(super) fn greets(address: &Address) -> bool {
    let Ok(runtime) = runtime() else { return true };
    runtime.block_on(nbd::lives(address))
}

/// The export for reading only, under the same lease.
fn reading(export: &str) -> String {
    match export.split_once('@') {
        None => format!("{export}@ro"),
        Some((_, words)) if words.split(',').any(|word| word == "ro") => export.to_owned(),
        Some((name, words)) => format!("{name}@ro,{words}"),
    }
}

async fn open_at(
    own: Option<&Certificates>,
    address: &Address,
    names: &[String],
    volume_id: &str,
) -> Result<Opened, ConnectError> {
    let (mut exports, failed) = (Vec::new(), |error| ConnectError::Io(address.clone(), error));
    for name in names {
        let Export { stream, size, flags, sent, .. } =
            nbd::connect_holding(own, address, name, Some(volume_id)).await?;
        let stream = tls::into_kernel(stream).map_err(failed)?;
        let export = Export { stream, address: address.clone(), size, flags, sent };
        limit(&export).map_err(|error| failed(error.into()))?;
        exports.push(export);
    }
    Ok(Opened { exports, needs_tls: own.is_some() })
}

/// Sets socket options, which also apply to the kernel's client. A server that restarts after a
/// power loss has forgotten the connection; keepalive probes make it send a reset. A Unix socket
/// needs none: it ends with its server.
fn limit(export: &Export<Box<dyn Socket>>) -> nix::Result<()> {
    let stream = &export.stream.as_fd();
    setsockopt(stream, sockopt::SendTimeout, &TimeVal::seconds(SEND_SECONDS))?;
    if export.address.socket().is_some() {
        return local::enlarge(*stream);
    }
    setsockopt(stream, sockopt::KeepAlive, &true)?;
    setsockopt(stream, sockopt::TcpKeepIdle, &PROBE_SECONDS)?;
    setsockopt(stream, sockopt::TcpKeepInterval, &PROBE_SECONDS)
}

/// The export name for each connection. A session gets a fresh id on every call.
fn names(attachment: &Attachment, connections: u16) -> std::io::Result<Vec<String>> {
    let export = &attachment.export;
    if connections <= 1 || attachment.read_only {
        return Ok(vec![export.clone(); usize::from(connections.max(1))]);
    }
    let mut session = [0; 8];
    std::fs::File::open("/dev/urandom")?.read_exact(&mut session)?;
    let session = u64::from_le_bytes(session);
    let joint = if export.contains('@') { ',' } else { '@' };
    let name = |conn| format!("{export}{joint}session={session:016x},lane={conn}");
    Ok((0..connections).map(name).collect())
}

impl Opened {
    /// Bytes of the volume.
    pub(super) fn size(&self) -> u64 {
        self.exports.iter().map(|export| export.size).min().unwrap_or(0)
    }

    /// The server that they lead to.
    pub(super) fn server(&self) -> Option<&Address> {
        self.exports.first().map(|export| &export.address)
    }

    /// The connection, if it is over a Unix socket.
    pub(super) fn local(&self) -> Option<BorrowedFd<'_>> {
        self.sockets().find(local::is_local)
    }

    fn sockets(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.exports.iter().map(|export| export.stream.as_fd())
    }

    /// The endpoints of each TCP connection.
    pub(super) fn ends(&self) -> std::io::Result<Vec<Ends>> {
        let ends = |socket: BorrowedFd<'_>| {
            let stream = TcpStream::from(socket.try_clone_to_owned()?);
            let near = stream.local_addr()?.to_string();
            Ok(Ends { near, far: Some(stream.peer_addr()?.to_string()) })
        };
        self.sockets().filter(|socket| !local::is_local(socket)).map(ends).collect()
    }

    /// Whether anything was sent over TCP since the handshakes, which proves that the kernel uses
    /// the sockets.
    pub(super) fn are_used(&self) -> bool {
        let ends = self.ends().unwrap_or_default();
        ends.iter().zip(&self.exports).any(|(ends, export)| bytes_sent(ends) > Some(export.sent))
    }

    pub(super) fn flags(&self) -> u16 {
        self.exports.first().map_or(0, |export| export.flags)
    }

    /// The attributes that hand the sockets over. The kernel takes references of its own.
    pub(super) fn attributes(&self) -> Vec<u8> {
        attributes(self.sockets())
    }

    /// The sockets, to hang up with later.
    pub(super) fn into_streams(self) -> std::io::Result<Vec<OwnedFd>> {
        self.sockets().map(|socket| socket.try_clone_to_owned()).collect()
    }

    /// Shuts down the connections, even if the kernel already has the sockets.
    pub(super) fn hang_up(self) {
        hang_up(&self.sockets().collect::<Vec<_>>());
    }
}

/// The attributes that offer these sockets to the kernel.
pub(super) fn attributes<'a>(sockets: impl IntoIterator<Item = BorrowedFd<'a>>) -> Vec<u8> {
    let item = |socket: BorrowedFd<'_>| {
        let descriptor = socket.as_raw_fd() as u32;
        nested(SOCKET_ITEM, &attribute(SOCKET_FD, &descriptor.to_le_bytes()))
    };
    nested(SOCKETS, &sockets.into_iter().flat_map(item).collect::<Vec<u8>>())
}

/// Shuts down connections, for the kernel's client too.
pub(super) fn hang_up(streams: &[impl AsFd]) {
    for stream in streams {
        // It may be lost already.
        let _ = shutdown(stream.as_fd().as_raw_fd(), Shutdown::Both);
    }
}

/// Whether a connection that the kernel has is known to be lost.
pub(super) fn is_lost(stream: &impl AsFd) -> bool {
    let socket = stream.as_fd().as_raw_fd();
    match recv(socket, &mut [0], MsgFlags::MSG_PEEK | MsgFlags::MSG_DONTWAIT) {
        Ok(0) => true,
        Ok(_) | Err(Errno::EAGAIN | Errno::EINTR) => false,
        Err(_) => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attachment(export: &str, read_only: bool) -> Attachment {
        let (volume_id, export) = ("v".to_owned(), export.to_owned());
        Attachment { owner: String::new(), volume_id, export, addresses: Vec::new(), read_only }
    }

    #[test]
    fn writers_get_a_fresh_session_and_readers_none() {
        let names =
            |export, read_only, count| names(&attachment(export, read_only), count).unwrap();
        assert_eq!(names("db@lease=7", false, 1), ["db@lease=7"]);
        assert_eq!(names("db@ro,lease=7", true, 2), ["db@ro,lease=7", "db@ro,lease=7"]);
        let conns = names("db@lease=7", false, 3);
        let session = &conns[0]["db@lease=7,session=".len()..][..16];
        for (conn, name) in conns.iter().enumerate() {
            assert_eq!(name, &format!("db@lease=7,session={session},lane={conn}"));
        }
        assert_ne!(names("db@lease=7", false, 3), conns);
        assert!(names("db", false, 2)[1].starts_with("db@session="));
    }

    #[test]
    fn the_size_is_asked_for_under_the_same_lease_without_writing() {
        assert_eq!(reading("db@lease=7"), "db@ro,lease=7");
        assert_eq!(reading("db@ro,lease=7"), "db@ro,lease=7");
        assert_eq!(reading("db"), "db@ro");
    }

    /// Opens an export of size 0 for one client, which must ask with `INFO` and `GO`.
    fn serve(mut stream: impl Read + std::io::Write) {
        stream.write_all(b"NBDMAGICIHAVEOPT\0\x03").unwrap();
        stream.read_exact(&mut [0; 4]).unwrap();
        for _ in 0..2 {
            let mut head = [0; 16];
            stream.read_exact(&mut head).unwrap();
            stream.read_exact(&mut vec![0; usize::from(head[15])]).unwrap();
            for (kind, data) in [(3, &[0; 12][..]), (3, b"\0\x02v"), (1, b"")] {
                stream.write_all(&0x0003_e889_0455_65a9_u64.to_be_bytes()).unwrap();
                stream.write_all(&head[8..12]).unwrap();
                stream.write_all(&[0, 0, 0, kind, 0, 0, 0, data.len() as u8]).unwrap();
                stream.write_all(data).unwrap();
            }
        }
    }

    #[test]
    fn the_socket_is_used_while_it_is_served_and_tcp_otherwise() {
        let path = format!("/tmp/ballast-sockets-{}.sock", std::process::id());
        let socket = Address::of_socket(&path).unwrap();
        let tcp = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = Address::parse(&tcp.local_addr().unwrap().to_string()).unwrap();
        let route = Route::new(Some(&socket), std::slice::from_ref(&address));
        let open = || {
            let opened = open(None, &attachment("db", false), &route, 1, Duration::ZERO).ok()?;
            Some((opened.server()?.clone(), opened.local().is_some(), opened.ends().ok()?.len()))
        };
        let unix = std::os::unix::net::UnixListener::bind(&path).unwrap();
        let local = std::thread::spawn(move || serve(unix.accept().unwrap().0));
        let remote = std::thread::spawn(move || {
            let stream = tcp.accept().unwrap().0;
            serve(&stream);
            stream
        });
        let served = open();
        std::fs::remove_file(&path).unwrap();
        assert_eq!(served, Some((socket, true, 0)));
        assert_eq!(open(), Some((address, false, 1)));
        local.join().unwrap();
        remote.join().unwrap();
    }

    #[test]
    fn a_connection_is_lost_when_either_side_has_ended_it() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let connect = || {
            let near = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            (near, listener.accept().unwrap().0)
        };
        let (near, far) = connect();
        assert!(!is_lost(&near));
        drop(far);
        crate::host::poll(Duration::from_secs(10), || is_lost(&near).then_some(())).unwrap();
        let (near, _far) = connect();
        hang_up(std::slice::from_ref(&near));
        assert!(is_lost(&near));
    }
}
