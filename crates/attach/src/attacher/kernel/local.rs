//! A device's connection over a Unix socket, where TCP's tools do not work.
//!
//! `ss` can neither end such a connection nor count what was sent on it. Instead, the kernel drops
//! the connection of a request that times out. And it accepts a socket only in place of a dead one,
//! so offering a closed socket tells whether the device has a connection. Only devices with one
//! connection use the socket, because both work on one connection at a time.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;

use nix::sys::socket::{
    AddressFamily, SockaddrLike, SockaddrStorage, getsockname, setsockopt, sockopt,
};

use super::sockets::{attributes, is_lost};
use super::sysfs::path_of;
use super::{Device, KernelAttacher, Streams, TIMEOUT, number};
use crate::host::disks::can_be_read;
use crate::host::{HostError, poll};
use crate::limits::{DEVICE_TIME, NOTICE_TIME, SOCKET_BUFFER_BYTES};

/// The request timeout, in seconds, with which the kernel is made to drop a connection that this
/// process can't end: the shortest there is, since the server has failed its probes already.
const DROP_SECONDS: u64 = 1;

pub(super) fn is_local(socket: &impl AsFd) -> bool {
    let name = getsockname::<SockaddrStorage>(socket.as_fd().as_raw_fd());
    name.is_ok_and(|name| name.family() == Some(AddressFamily::Unix))
}

/// Enlarges the send buffer. Without CAP_NET_ADMIN, `net.core.wmem_max` caps it.
pub(super) fn enlarge(socket: BorrowedFd<'_>) -> nix::Result<()> {
    setsockopt(&socket, sockopt::SndBufForce, &SOCKET_BUFFER_BYTES)
        .or_else(|_| setsockopt(&socket, sockopt::SndBuf, &SOCKET_BUFFER_BYTES))
}

/// Whether the kernel uses a socket that it was offered after its previous one was ended.
pub(super) fn is_used(device: &Device, socket: BorrowedFd<'_>) -> bool {
    !is_lost(&socket) && is_connected(device)
}

pub(super) fn is_connected(device: &Device) -> bool {
    has_connection(device, Vec::new()).unwrap_or(false)
}

/// Whether the kernel turns down another socket for a device. Also sets the attributes in `with`.
fn has_connection(device: &Device, with: Vec<u8>) -> io::Result<bool> {
    let is_kept = is_kept_by(|socket| {
        device.reconfigure([with, attributes([socket])].concat())?;
        Ok(())
    });
    Ok(!is_kept?)
}

/// Lends a closed socket to `taker`, and returns whether that kept a reference to it.
fn is_kept_by(taker: impl FnOnce(BorrowedFd<'_>) -> io::Result<()>) -> io::Result<bool> {
    let socket = File::from(closed()?);
    let inode = socket.metadata()?.ino().to_string();
    taker(socket.as_fd())?;
    drop(socket);
    let is_listed = || {
        let all = std::fs::read("/proc/net/unix")?;
        let is_it = |line: &str| line.split_whitespace().nth(6) == Some(&inode);
        Ok(String::from_utf8_lossy(&all).lines().any(is_it))
    };
    // A child that another thread is starting has a copy of the descriptor for a moment.
    let gone = poll(NOTICE_TIME, || match is_listed() {
        Ok(true) => None,
        gone_or_unknown => Some(gone_or_unknown),
    });
    gone.unwrap_or(Ok(true))
}

/// A socket whose other end is closed.
fn closed() -> io::Result<OwnedFd> {
    Ok(UnixStream::pair()?.0.into())
}

impl KernelAttacher {
    /// Has the kernel drop a connection that an earlier process gave it, and returns false if the
    /// connection works after all. Leaves the device's timeout on.
    ///
    /// Puts a closed socket into `streams`, so that retries skip this: every socket that the kernel
    /// accepts restarts its wait for a server, and requests would never fail.
    pub(super) fn drop_inherited(
        &self,
        streams: &mut Streams,
        device: &Device,
    ) -> Result<bool, HostError> {
        let (index, mut read) = (device.index, None);
        let dropped = poll(DEVICE_TIME, || {
            match has_connection(device, number(TIMEOUT, DROP_SECONDS)) {
                Ok(true) if !self.records.has_ended(&device.volume_id) => {}
                Ok(_) => return Some(Ok(true)),
                Err(error) => return Some(Err(error)),
            }
            // An idle device needs a request that can time out.
            let test = move || can_be_read(&path_of(index), 0, DEVICE_TIME);
            read.get_or_insert_with(|| std::thread::spawn(test));
            std::thread::sleep(NOTICE_TIME);
            let answered = read.take_if(|read| read.is_finished())?.join().unwrap_or(false);
            answered.then_some(Ok(false))
        });
        device.time_out(true);
        match dropped {
            Some(Ok(true)) => streams.push(closed().map_err(HostError::unexpected)?),
            Some(Ok(false)) => return Ok(false),
            // The search goes on: a new session makes a server that runs close the old one.
            Some(Err(error)) => {
                tracing::warn!(
                    %error, index,
                    "cannot close a Unix connection from before this process's restart"
                )
            }
            None => tracing::warn!(
                index,
                "a Unix connection from before this process's restart is still open"
            ),
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::super::sockets::hang_up;
    use super::*;

    #[test]
    fn a_unix_connection_is_lost_when_either_side_has_ended_it() {
        let (near, far) = UnixStream::pair().unwrap();
        assert!(is_local(&near) && !is_lost(&near));
        hang_up(std::slice::from_ref(&far));
        assert!(is_lost(&near) && is_lost(&far));
        assert!(!is_local(&std::net::TcpListener::bind("127.0.0.1:0").unwrap()));
    }

    #[test]
    fn a_socket_that_was_kept_is_told_from_one_that_was_turned_down() {
        let mut kept = None;
        let keep =
            |socket: BorrowedFd<'_>| socket.try_clone_to_owned().map(|copy| kept = Some(copy));
        assert!(is_kept_by(keep).unwrap());
        assert!(is_lost(&kept.unwrap()));
        assert!(!is_kept_by(|_| Ok(())).unwrap());
    }
}
