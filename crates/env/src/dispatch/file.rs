//! An open file of any backend. Write path: step 5 (append). Only forwards.

use std::future::Future;
use std::io;
use std::ops::Range;

use ballast_block::AlignedBuf;
use bytes::Bytes;
use futures_util::future::Either;

use super::Kind;
use super::boxed::BoxedFile;
use crate::disk::File;
use crate::linux::LinuxFile;

/// An open file or device of any backend.
pub struct AnyFile(Kind<LinuxFile, Box<dyn BoxedFile>>);

impl AnyFile {
    pub(super) fn linux(file: LinuxFile) -> Self {
        Self(Kind::Linux(file))
    }

    pub(super) fn boxed(file: impl File) -> Self {
        Self(Kind::Boxed(Box::new(file)))
    }
}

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
