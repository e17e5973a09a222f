//! Connects a path through `/dev/nvme-fabrics`, and finds out beforehand whether its server
//! answers.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::time::Duration;

use ballast_nvme_tcp::host::{Habits, HostQueue};
use ballast_nvme_tcp::names::{OPTIONS, Subsystem, host_id, host_nqn};
use ballast_nvme_tcp::wire::IC_BYTES;
use nix::errno::Errno;

use crate::address::Address;

/// How long a server may take to answer the first message of NVMe/TCP. The kernel connects one path
/// at a time for the whole host, and would wait ten seconds for a server that has stopped.
const NVME_PROBE_TIME: Duration = Duration::from_secs(2);

pub fn open() -> io::Result<File> {
    OpenOptions::new().read(true).write(true).open("/dev/nvme-fabrics")
}

/// Adds a path, with TLS if it has the agent's `key`. Succeeds if one to that server is there
/// already, and adds it all the same if it `is_second`.
pub fn connect(
    subsystem: Subsystem,
    host: &str,
    server: SocketAddr,
    key: Option<u32>,
    is_second: bool,
) -> io::Result<()> {
    let mut options: String =
        OPTIONS.iter().map(|(name, value)| format!(",{name}={value}")).collect();
    options.extend(key.map(|key| format!(",tls,tls_key={key}")));
    options.extend(is_second.then_some(",duplicate_connect"));
    let request = format!(
        "transport=tcp,traddr={},trsvcid={},nqn={subsystem},hostnqn={},hostid={}{options},disable_sqflow",
        server.ip(),
        server.port(),
        host_nqn(host),
        host_id(host),
    );
    match open()?.write_all(request.as_bytes()) {
        Err(error) if error.raw_os_error() == Some(Errno::EALREADY as i32) => Ok(()),
        connected => connected,
    }
}

/// Begins a path with TLS to a listener that will not answer, for the sake of its error.
pub fn probe_tls(server: SocketAddr, key: u32) -> io::Result<()> {
    let (ip, port) = (server.ip(), server.port());
    let request =
        format!("transport=tcp,traddr={ip},trsvcid={port},nqn=ballast-probe,tls,tls_key={key}");
    open()?.write_all(request.as_bytes())
}

/// The kernel takes no names.
pub fn resolve(address: &Address) -> Option<SocketAddr> {
    address.as_str().to_socket_addrs().ok()?.next()
}

/// Those of `servers` that answer as NVMe/TCP targets, in the same order.
pub fn answering(servers: &[SocketAddr]) -> Vec<SocketAddr> {
    std::thread::scope(|scope| {
        let ask = |&server| scope.spawn(move || greet(server).ok().map(|()| server));
        let asked: Vec<_> = servers.iter().map(ask).collect();
        asked.into_iter().filter_map(|thread| thread.join().ok()?).collect()
    })
}

fn greet(server: SocketAddr) -> io::Result<()> {
    let mut stream = TcpStream::connect_timeout(&server, NVME_PROBE_TIME)?;
    stream.set_read_timeout(Some(NVME_PROBE_TIME))?;
    let mut queue = HostQueue::new(Habits::default());
    stream.write_all(&queue.output)?;
    queue.input.resize(IC_BYTES, 0);
    stream.read_exact(&mut queue.input)?;
    queue.next_completion().map_err(io::Error::other)?;
    if queue.is_initialized() { Ok(()) } else { Err(io::ErrorKind::InvalidData.into()) }
}
