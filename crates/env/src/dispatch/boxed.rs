//! The backend's traits once more with boxed futures, so that they can stand behind a pointer, and
//! the files and listeners that hold such a pointer. Write path: step 5 (append).
//!
//! Every backend but Linux implements these by the blanket implementations here. Each calls the
//! backend at once and only boxes what it returns: the simulator's order of events must not change.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use ballast_block::AlignedBuf;
use bytes::Bytes;
use futures_util::future::{Either, LocalBoxFuture, TryFutureExt};

use super::Kind;
use crate::clock::{Clock, Instant};
use crate::disk::{Disk, File, OpenMode};
use crate::entropy::Entropy;
use crate::linux::{LinuxFile, LinuxListener};
use crate::network::{Address, Listener};
use crate::planted::Planted;
use crate::spawn::Spawn;
use crate::{AnyStream, Backend};

/// An operation that borrows nothing.
pub(super) type Pending<T> = LocalBoxFuture<'static, T>;

pub(super) trait BoxedDisk {
    fn open_boxed(&self, path: &Path, mode: OpenMode) -> Pending<io::Result<AnyFile>>;
}

impl<D: Disk> BoxedDisk for D {
    fn open_boxed(&self, path: &Path, mode: OpenMode) -> Pending<io::Result<AnyFile>> {
        Box::pin(self.open(path, mode).map_ok(|file| AnyFile(Kind::Boxed(Box::new(file)))))
    }
}

pub(super) trait BoxedBackend: BoxedDisk + Entropy + Planted + Spawn {
    fn now(&self) -> Instant;
    fn wall_ms(&self) -> u64;
    fn sleep_boxed(&self, duration: Duration) -> Pending<()>;
    fn listen_boxed(&self, address: &Address) -> Pending<io::Result<AnyListener>>;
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
        Box::pin(self.listen(address).map_ok(|bound| AnyListener(Kind::Boxed(Box::new(bound)))))
    }

    fn connect_boxed(&self, address: &Address) -> Pending<io::Result<AnyStream>> {
        Box::pin(self.connect(address).map_ok(|stream| AnyStream::Boxed(Box::new(stream))))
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

/// An open file or device of any backend.
pub struct AnyFile(pub(super) Kind<LinuxFile, Box<dyn BoxedFile>>);

/// Starts an operation on the file of either kind.
macro_rules! start {
    ($self:ident.$operation:ident($($argument:ident),*)) => {
        match &$self.0 {
            Kind::Linux(file) => Either::Left(File::$operation(file, $($argument),*)),
            Kind::Boxed(file) => Either::Right(file.$operation($($argument),*)),
        }
    };
}

impl File for AnyFile {
    fn size(&self) -> u64 {
        match &self.0 {
            Kind::Linux(file) => File::size(file),
            Kind::Boxed(file) => file.size(),
        }
    }

    fn read_at(
        &self,
        offset: u64,
        buffer: AlignedBuf,
    ) -> impl Future<Output = (io::Result<()>, AlignedBuf)> + 'static {
        start!(self.read_at(offset, buffer))
    }

    fn write_at(
        &self,
        offset: u64,
        parts: Vec<Bytes>,
    ) -> impl Future<Output = io::Result<()>> + 'static {
        start!(self.write_at(offset, parts))
    }

    fn next_unwritten(
        &self,
        within: Range<u64>,
    ) -> impl Future<Output = io::Result<Option<Range<u64>>>> + 'static {
        start!(self.next_unwritten(within))
    }

    fn wants_discards(&self) -> bool {
        match &self.0 {
            Kind::Linux(file) => File::wants_discards(file),
            Kind::Boxed(file) => file.wants_discards(),
        }
    }

    fn discard(&self, offset: u64, length: u64) -> impl Future<Output = io::Result<()>> + 'static {
        start!(self.discard(offset, length))
    }
}

pub(super) trait BoxedListener {
    fn accept(&self) -> LocalBoxFuture<'_, io::Result<(AnyStream, String)>>;
    fn address(&self) -> Address;
}

impl<L: Listener> BoxedListener for L {
    fn accept(&self) -> LocalBoxFuture<'_, io::Result<(AnyStream, String)>> {
        let accepting = Listener::accept(self);
        Box::pin(accepting.map_ok(|(stream, peer)| (AnyStream::Boxed(Box::new(stream)), peer)))
    }

    fn address(&self) -> Address {
        Listener::address(self)
    }
}

pub struct AnyListener(pub(super) Kind<LinuxListener, Box<dyn BoxedListener>>);

impl AnyListener {
    pub async fn accept(&self) -> io::Result<(AnyStream, String)> {
        match &self.0 {
            Kind::Linux(listener) => listener.accept().await,
            Kind::Boxed(listener) => listener.accept().await,
        }
    }

    pub fn address(&self) -> Address {
        match &self.0 {
            Kind::Linux(listener) => listener.address(),
            Kind::Boxed(listener) => listener.address(),
        }
    }
}
