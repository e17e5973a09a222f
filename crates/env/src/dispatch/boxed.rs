//! The backend's traits once more with boxed futures, so that they can stand behind a pointer.
//!
//! Every backend implements these by the blanket implementations here. Each calls the backend at
//! once and only boxes what it returns: the simulator's order of events must not change.

use std::future::Future;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::pin::Pin;
use std::time::Duration;

use ballast_block::AlignedBuf;
use bytes::Bytes;
use futures_util::future::{LocalBoxFuture, TryFutureExt};
use tokio::io::{AsyncRead, AsyncWrite};

use super::{AnyFile, AnyListener, AnyStream};
use crate::Backend;
use crate::clock::{Clock, Instant};
use crate::disk::{Disk, File, OpenMode};
use crate::entropy::Entropy;
use crate::network::{Address, Listener};
use crate::planted::Planted;
use crate::spawn::Spawn;

/// An operation that borrows nothing.
pub(super) type Pending<T> = Pin<Box<dyn Future<Output = T>>>;

pub(super) trait BoxedDisk {
    fn open_boxed(&self, path: &Path, mode: OpenMode) -> Pending<io::Result<AnyFile>>;
}

impl<D: Disk> BoxedDisk for D {
    fn open_boxed(&self, path: &Path, mode: OpenMode) -> Pending<io::Result<AnyFile>> {
        Box::pin(self.open(path, mode).map_ok(AnyFile::boxed))
    }
}

pub(super) trait BoxedBackend: BoxedDisk + Entropy + Planted + Spawn {
    fn now(&self) -> Instant;
    fn wall_ms(&self) -> u64;
    fn sleep_boxed(&self, duration: Duration) -> Pending<()>;
    fn listen_boxed(&self, address: &Address) -> Pending<io::Result<AnyListener>>;
    fn resolve_boxed<'a>(
        &'a self,
        address: &'a Address,
    ) -> LocalBoxFuture<'a, io::Result<Vec<Address>>>;
    fn connect_boxed(&self, address: &Address) -> Pending<io::Result<AnyStream>>;
}

impl<B: Backend> BoxedBackend for B {
    fn now(&self) -> Instant {
        Clock::now(self)
    }

    fn wall_ms(&self) -> u64 {
        Clock::wall_ms(self)
    }

    fn sleep_boxed(&self, duration: Duration) -> Pending<()> {
        Box::pin(self.sleep(duration))
    }

    fn listen_boxed(&self, address: &Address) -> Pending<io::Result<AnyListener>> {
        Box::pin(self.listen(address).map_ok(AnyListener::boxed))
    }

    fn resolve_boxed<'a>(
        &'a self,
        address: &'a Address,
    ) -> LocalBoxFuture<'a, io::Result<Vec<Address>>> {
        Box::pin(self.resolve(address))
    }

    fn connect_boxed(&self, address: &Address) -> Pending<io::Result<AnyStream>> {
        Box::pin(self.connect(address).map_ok(AnyStream::boxed))
    }
}

pub(super) trait BoxedFile {
    fn size(&self) -> u64;
    fn read_at(&self, offset: u64, buffer: AlignedBuf) -> Pending<(io::Result<()>, AlignedBuf)>;
    fn write_at(&self, offset: u64, parts: Vec<Bytes>) -> Pending<io::Result<()>>;
    fn next_unwritten(&self, within: Range<u64>) -> Pending<io::Result<Option<Range<u64>>>>;
    fn wants_discards(&self) -> bool;
    fn discard(&self, offset: u64, length: u64) -> Pending<io::Result<()>>;
}

impl<F: File> BoxedFile for F {
    fn size(&self) -> u64 {
        File::size(self)
    }

    fn read_at(&self, offset: u64, buffer: AlignedBuf) -> Pending<(io::Result<()>, AlignedBuf)> {
        Box::pin(File::read_at(self, offset, buffer))
    }

    fn write_at(&self, offset: u64, parts: Vec<Bytes>) -> Pending<io::Result<()>> {
        Box::pin(File::write_at(self, offset, parts))
    }

    fn next_unwritten(&self, within: Range<u64>) -> Pending<io::Result<Option<Range<u64>>>> {
        Box::pin(File::next_unwritten(self, within))
    }

    fn wants_discards(&self) -> bool {
        File::wants_discards(self)
    }

    fn discard(&self, offset: u64, length: u64) -> Pending<io::Result<()>> {
        Box::pin(File::discard(self, offset, length))
    }
}

pub(super) trait BoxedStream: AsyncRead + AsyncWrite + Unpin {}

impl<S: AsyncRead + AsyncWrite + Unpin> BoxedStream for S {}

pub(super) trait BoxedListener {
    fn accept(&self) -> LocalBoxFuture<'_, io::Result<(AnyStream, String)>>;
    fn address(&self) -> Address;
}

impl<L: Listener> BoxedListener for L {
    fn accept(&self) -> LocalBoxFuture<'_, io::Result<(AnyStream, String)>> {
        Box::pin(Listener::accept(self).map_ok(|(stream, peer)| (AnyStream::boxed(stream), peer)))
    }

    fn address(&self) -> Address {
        Listener::address(self)
    }
}
