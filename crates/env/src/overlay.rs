//! An overlay that reads from a disk but keeps all writes in memory.
//!
//! Owns the wrapper [`Overlay`], for tools that open a pool as a node does but must not change it.
//! Never writes to the underlying disk, and locks other writers out while a file is open.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::rc::Rc;

use ballast_block::geometry::{BLOCK_SIZE, BLOCK_SIZE_U64};
use ballast_block::{AlignedBuf, Payload};
use bytes::Bytes;

use crate::disk::{Disk, File, OpenMode};
use crate::{AnyFile, Env};

/// A disk that never writes to the files of the environment it wraps. See [`Env::with_disk`].
///
/// All writes stay in memory. Meant for the few MiB that opening a pool writes.
#[derive(Clone)]
pub struct Overlay {
    inner: Env,
}

impl Overlay {
    pub fn new(inner: Env) -> Self {
        Self { inner }
    }
}

impl Disk for Overlay {
    type File = OverlaidFile<AnyFile>;

    /// No file is ever created.
    fn open(
        &self,
        path: &Path,
        mode: OpenMode,
    ) -> impl Future<Output = io::Result<Self::File>> + 'static {
        let opening = match mode {
            OpenMode::CreateNew { .. } => None,
            OpenMode::ReadOnly => Some(self.inner.open(path, mode)),
            OpenMode::Exclusive | OpenMode::ReadLocked => {
                Some(self.inner.open(path, OpenMode::ReadLocked))
            }
        };
        async move {
            let opening = opening.ok_or(io::ErrorKind::PermissionDenied)?;
            Ok(OverlaidFile { inner: opening.await?, written: Rc::default() })
        }
    }
}

/// Written blocks, by block number.
type Written = Rc<RefCell<BTreeMap<u64, Box<[u8]>>>>;

/// A file whose writes stay in memory.
pub struct OverlaidFile<F> {
    inner: F,
    written: Written,
}

impl<F: File> File for OverlaidFile<F> {
    fn size(&self) -> u64 {
        self.inner.size()
    }

    fn read_at(
        &self,
        offset: u64,
        buffer: AlignedBuf,
    ) -> impl Future<Output = (io::Result<()>, AlignedBuf)> + 'static {
        let reading = self.inner.read_at(offset, buffer);
        let written = self.written.clone();
        async move {
            let (result, mut buffer) = reading.await;
            let mut from_disk = buffer.is_empty();
            for (block, bytes) in
                (offset / BLOCK_SIZE_U64..).zip(buffer.as_chunks_mut::<BLOCK_SIZE>().0)
            {
                match written.borrow().get(&block) {
                    Some(newer) => bytes.copy_from_slice(newer),
                    None => from_disk = true,
                }
            }
            // A disk error does not matter if every block came from the overlay.
            (if from_disk { result } else { Ok(()) }, buffer)
        }
    }

    fn write_at(
        &self,
        offset: u64,
        parts: Vec<Bytes>,
    ) -> impl Future<Output = io::Result<()>> + 'static {
        let (written, size) = (self.written.clone(), self.inner.size());
        async move {
            let length: u64 = parts.iter().map(|part| part.len() as u64).sum();
            if offset.checked_add(length).is_none_or(|end| end > size) {
                return Err(io::ErrorKind::InvalidInput.into());
            }
            let blocks = parts.iter().flat_map(|part: &Payload| part.as_chunks::<BLOCK_SIZE>().0);
            written
                .borrow_mut()
                .extend((offset / BLOCK_SIZE_U64..).zip(blocks.map(|block| block[..].into())));
            Ok(())
        }
    }

    /// Does nothing: the range reads as before.
    fn discard(&self, _: u64, _: u64) -> impl Future<Output = io::Result<()>> + 'static {
        std::future::ready(Ok(()))
    }
}
