//! Records disk writes, to check later what a power loss at any point would have left.
//!
//! Tests wrap their environment in a [`Recorder`], which never alters the I/O, and replay prefixes
//! of its [`Log`]. kill -9 can't reveal a missing flush, because the kernel keeps unflushed data.

use std::cell::RefCell;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use ballast_block::AlignedBuf;
use bytes::Bytes;

use crate::disk::{Disk, File, OpenMode};
use crate::{AnyFile, Env};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Log {
    files: Vec<PathBuf>,
    events: Vec<Event>,
    writes: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A file was opened for writing.
    Opened {
        /// Its number, from 0 in the order in which files were first opened.
        file: usize,
        /// Its size, in bytes.
        size: u64,
        /// Whether it was new, so all zeroes.
        new: bool,
    },
    /// A write was issued. From now on it may reach the disk in full, in part or not at all.
    Started {
        /// Its number, from 0 over all files.
        write: usize,
        file: usize,
        /// Where, in bytes.
        offset: u64,
        /// The data; shared with the write, not copied.
        parts: Vec<Bytes>,
    },
    /// A write returned.
    Finished {
        /// Its number.
        write: usize,
        /// Whether it was `Ok`, so that the whole write is durable.
        durable: bool,
    },
    /// A range was discarded; from now on it may read as zeroes.
    Discarded {
        file: usize,
        /// Where, in bytes.
        offset: u64,
        /// How much, in bytes.
        length: u64,
    },
}

impl Log {
    pub fn events(&self) -> &[Event] {
        &self.events
    }

    fn opened(&mut self, path: &Path, size: u64, new: bool) -> usize {
        let known = self.files.iter().position(|file| file == path);
        let file = known.unwrap_or_else(|| {
            self.files.push(path.to_owned());
            self.files.len() - 1
        });
        self.events.push(Event::Opened { file, size, new });
        file
    }

    fn started(&mut self, file: usize, offset: u64, parts: Vec<Bytes>) -> usize {
        let write = self.writes;
        self.writes += 1;
        self.events.push(Event::Started { write, file, offset, parts });
        write
    }
}

/// An environment that records every write to the environment it wraps.
///
/// The log keeps all written data in memory, so it suits runs of seconds to minutes.
#[derive(Clone)]
pub struct Recorder {
    inner: Env,
    log: Rc<RefCell<Log>>,
}

impl Recorder {
    /// Wraps `inner`. Clones of the recorder share one log.
    pub fn new(inner: Env) -> Self {
        Self { inner, log: Rc::default() }
    }

    /// The wrapped environment, with its files recorded here.
    pub fn env(&self) -> Env {
        self.inner.with_disk(self.clone())
    }

    pub fn events(&self) -> usize {
        self.log.borrow().events.len()
    }

    pub fn log(&self) -> Log {
        self.log.borrow().clone()
    }
}

impl Disk for Recorder {
    type File = RecordedFile<AnyFile>;

    fn open(
        &self,
        path: &Path,
        mode: OpenMode,
    ) -> impl Future<Output = io::Result<Self::File>> + 'static {
        let opening = self.inner.open(path, mode);
        let (log, path) = (self.log.clone(), path.to_owned());
        async move {
            let inner = opening.await?;
            let new = matches!(mode, OpenMode::CreateNew { .. });
            let number = (mode != OpenMode::ReadOnly)
                .then(|| log.borrow_mut().opened(&path, inner.size(), new));
            Ok(RecordedFile { inner: Rc::new(inner), log, number })
        }
    }
}

pub struct RecordedFile<F> {
    inner: Rc<F>,
    log: Rc<RefCell<Log>>,
    /// None for a file that can't be written.
    number: Option<usize>,
}

impl<F: File> File for RecordedFile<F> {
    fn size(&self) -> u64 {
        self.inner.size()
    }

    fn read_at(
        &self,
        offset: u64,
        buffer: AlignedBuf,
    ) -> impl Future<Output = (io::Result<()>, AlignedBuf)> + 'static {
        self.inner.read_at(offset, buffer)
    }

    fn write_at(
        &self,
        offset: u64,
        parts: Vec<Bytes>,
    ) -> impl Future<Output = io::Result<()>> + 'static {
        let (log, number) = (self.log.clone(), self.number);
        let copy = parts.clone();
        let writing = self.inner.write_at(offset, parts);
        async move {
            let write = number.map(|file| log.borrow_mut().started(file, offset, copy));
            let result = writing.await;
            if let Some(write) = write {
                let durable = result.is_ok();
                log.borrow_mut().events.push(Event::Finished { write, durable });
            }
            result
        }
    }

    fn wants_discards(&self) -> bool {
        self.inner.wants_discards()
    }

    fn discard(&self, offset: u64, length: u64) -> impl Future<Output = io::Result<()>> + 'static {
        let (log, number) = (self.log.clone(), self.number);
        let discarding = self.inner.discard(offset, length);
        async move {
            // Log the discard before it starts: it may take effect at any time from now on.
            if let Some(file) = number {
                log.borrow_mut().events.push(Event::Discarded { file, offset, length });
            }
            discarding.await
        }
    }
}
