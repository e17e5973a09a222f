//! TLS beside plain text: two clusters take turns under the same NBD client.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};

use ballast_attach::address::Address;
use ballast_benches::turn_read_cache_off;
use ballast_e2e::certificates::give_certificates;
use ballast_e2e::cluster::{Cluster, MIB, Options};
use ballast_secure::{Certificates, Secured};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};

use crate::client::{Client, Protocol, VOLUME_BYTES};
use crate::{Turn, WORKS, fill, take_turns};

/// Runs all works on two new clusters. Their pools are made in the order that `tls_first` says.
/// With `encrypts`, the one with TLS also has an encrypted volume.
pub fn pass(tls_first: bool, encrypts: bool, rounds: usize) -> [Vec<Turn>; WORKS.len()] {
    let mut sides = [tls_first, !tls_first].map(|has_tls| side(has_tls, encrypts));
    sides.rotate_left(usize::from(tls_first));
    let pids = Vec::from_iter(sides.iter().flat_map(|(it, _)| it.nodes()).map(|node| node.pid));
    let [(_plain, plain), (_secured, secured)] = sides;
    take_turns(&mut [plain, secured], rounds, &pids)
}

fn side(has_tls: bool, encrypts: bool) -> (Cluster, Client) {
    let options = Options::volume(VOLUME_BYTES / MIB).large_pools();
    let mut cluster = Cluster::with(&format!("tls-bench-{has_tls}"), &options);
    turn_read_cache_off(&mut cluster);
    let own = has_tls.then(|| {
        let mut shell = give_certificates(&mut cluster, "host", "");
        shell.run("ballastctl cluster tls require peers");
        if encrypts {
            shell.run("ballastctl volume rekey demo --wait");
        }
        Certificates::open(&cluster.scratch.path().join("admin")).expect("it was made")
    });
    let address = Address::parse(cluster.node(1).nbd.trim_start_matches("nbd://"));
    let address = address.expect("it has a port");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("a runtime can be made");
    let nbd = ballast_attach::nbd::Client { own, export: "demo".to_owned(), volume_id: None };
    let opened = runtime.block_on(nbd.connect(&address));
    let stream = opened.expect("it opens").stream.move_to(|socket| {
        let socket = TcpStream::from(socket.as_fd().try_clone_to_owned()?);
        socket.set_nonblocking(false).map(|()| Socket(socket))
    });
    let mut client = Client::new(Protocol::Nbd, Blocking(stream.expect("a descriptor more")));
    cluster.move_leader("demo", 1);
    fill(&mut client);
    (cluster, client)
}

/// A socket that blocks, so that no future on it is ever pending.
struct Socket(TcpStream);

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Poll::Ready(self.0.read(out.initialize_unfilled()).map(|count| out.advance(count)))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Poll::Ready(self.0.write(bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Poll::Ready(self.0.write_vectored(parts))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

struct Blocking(Secured<Socket>);

fn at_once<T>(future: impl Future<Output = T>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(done) => done,
        Poll::Pending => unreachable!("the socket blocks"),
    }
}

impl Read for Blocking {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        at_once(self.0.read(out))
    }
}

impl Write for Blocking {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        at_once(self.0.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        at_once(self.0.flush())
    }
}
