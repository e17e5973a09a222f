//! The disk of a machine.
//!
//! Fault model:
//! - A write that was reported complete is durable, unless the planted bug
//!   [`DiskFaults::lose_completed`] is on (it exists to test the oracle), or a disk lies about what
//!   it keeps: then a crash takes back the last writes to the part of a file that [`Forgets`]
//!   names.
//! - A write in flight at a crash, or one that failed, is stored whole, not at all, or torn: any
//!   subset of its 512-byte sectors, or a prefix of them. Writes in flight land in any order.
//! - Reads see what is stored when they complete. Chosen ranges rot (a bit flips) or fail to read
//!   until they are written again; reads and writes fail with a chance.
//! - Latencies are whole milliseconds, longer on a slow disk, much longer for a few operations (a
//!   tail); a stall holds every completion.
//! - A discarded block reads as zeroes or as before.
//! - A block may be overwritten by a misdirected write.
//! - The disk, or one file of it, may be replaced by an empty one, or by an older copy of itself.
//! - Faults hit all files or a chosen one: each file stands for a disk of its own.
//! - A script may make a crash lose all writes in flight, and may delay one chosen write.
//!
//! Space is not modelled: a pool is one file of fixed size, and decides itself when it is full.

mod content;
mod damage;
mod faults;

pub use faults::{DiskFaults, Forgets};

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use ballast_block::geometry::{BLOCK_SIZE, BLOCK_SIZE_U64};
use ballast_block::{AlignedBuf, NodeId};
use ballast_env::disk::{File, OpenMode};
use ballast_env::knobs::Knob;
use ballast_raft_store::format::geometry::SEGMENTS_OFFSET;
use bytes::Bytes;
use futures_util::future::OptionFuture;
use tokio::sync::oneshot;

use self::content::{Blocks, Content, SECTOR};
use crate::env::SimEnv;
use crate::machine::{Crash, Process};
use crate::oracle::stamp;
use crate::rng::Rng;
use crate::world::World;

/// A copy of everything on a disk.
#[derive(Clone, Default)]
pub struct DiskImage(BTreeMap<PathBuf, (u64, Blocks)>);

impl DiskImage {
    /// Offsets of the blocks of `path` that differ from `before`, in ascending order.
    pub fn changed_since(&self, before: &Self, path: &Path) -> Vec<u64> {
        let blocks = |image: &'_ Self| image.0.get(path).map(|(_, blocks)| blocks.clone());
        let (now, before) = (blocks(self).unwrap_or_default(), blocks(before).unwrap_or_default());
        let changed = now.iter().filter(|(number, block)| before.get(number) != Some(*block));
        changed.map(|(number, _)| number * BLOCK_SIZE_U64).collect()
    }
}

/// A machine's disk. Survives the machine's processes.
pub struct DiskState {
    node: NodeId,
    rng: Rng,
    faults: RefCell<DiskFaults>,
    stall: RefCell<Stall>,
    /// How much longer the next write takes, in milliseconds.
    next_write_ms: Cell<u64>,
    /// How much longer the next read takes, in milliseconds.
    next_read_ms: Cell<u64>,
    /// When a rate-limited disk will finish its queued transfers, in milliseconds of true time.
    busy_until_ms: Cell<u64>,
    /// Confirmed writes per file to keep undo data for, in case a later fault reverts them.
    undo_kept: Cell<usize>,
    files: RefCell<BTreeMap<PathBuf, Rc<Content>>>,
}

/// Completions that are held, of one file or of all.
#[derive(Default)]
struct Stall {
    until_ms: u64,
    only: Option<PathBuf>,
}

impl DiskState {
    pub(crate) fn new(world: &World, node: NodeId) -> Rc<Self> {
        Rc::new(Self {
            node,
            rng: world.rng("disk", u64::from(node.0)),
            faults: RefCell::default(),
            stall: RefCell::default(),
            next_write_ms: Cell::new(0),
            next_read_ms: Cell::new(0),
            busy_until_ms: Cell::new(0),
            undo_kept: Cell::new(0),
            files: RefCell::default(),
        })
    }

    /// Sets the faults that apply from now on.
    pub fn set_faults(&self, faults: DiskFaults) {
        self.faults.replace(faults);
    }

    /// Keeps undo data for this many confirmed writes, so that a crash can revert them if
    /// [`DiskFaults::forgets`] is set by then.
    pub fn keep_undo(&self, writes: usize) {
        self.undo_kept.set(writes);
    }

    /// The current faults.
    pub fn faults(&self) -> DiskFaults {
        self.faults.borrow().clone()
    }

    /// The current faults of one file.
    fn faults_of(&self, path: &Path) -> DiskFaults {
        let faults = self.faults.borrow();
        match &faults.only {
            Some(only) if only != path => DiskFaults::default(),
            _ => faults.clone(),
        }
    }

    /// Holds every completion until `world_ms` of true time.
    pub fn stall_until(&self, world_ms: u64) {
        self.stall.replace(Stall { until_ms: world_ms, only: None });
    }

    /// Holds the completions of one file until `world_ms` of true time, and no others.
    pub fn stall_file_until(&self, path: &Path, world_ms: u64) {
        self.stall.replace(Stall { until_ms: world_ms, only: Some(path.to_owned()) });
    }

    /// Makes the next write, and only that, take `ms` milliseconds longer.
    pub fn delay_next_write(&self, ms: u64) {
        self.next_write_ms.set(ms);
    }

    /// Makes the next read, and only that, take `ms` milliseconds longer.
    pub fn delay_next_read(&self, ms: u64) {
        self.next_read_ms.set(ms);
    }

    /// Queues `bytes` after earlier transfers, and returns the time until they are through.
    fn transfer_ms(&self, now_ms: u64, bytes_per_ms: u64, bytes: usize) -> u64 {
        let Some(ms) = (bytes as u64).checked_div(bytes_per_ms) else { return 0 };
        self.busy_until_ms.set(self.busy_until_ms.get().max(now_ms) + ms);
        self.busy_until_ms.get() - now_ms
    }

    /// Whether an operation on the file is in flight.
    pub fn is_busy(&self, path: &Path) -> bool {
        self.file(path).is_some_and(|content| Rc::strong_count(&content.operations) > 1)
    }

    /// Reads stored bytes, without latency or faults.
    pub fn peek(&self, path: &Path, offset: u64, length: usize) -> Option<Vec<u8>> {
        let content = self.file(path)?;
        let mut bytes = vec![0; length];
        content.copy_out(offset, &mut bytes);
        Some(bytes)
    }

    /// Copies the whole disk. Writes in flight are not included.
    pub fn image(&self) -> DiskImage {
        let files = self.files.borrow();
        let copy = |content: &Rc<Content>| (content.size, content.blocks.borrow().clone());
        DiskImage(files.iter().map(|(path, content)| (path.clone(), copy(content))).collect())
    }

    /// Replaces everything by `image`: a restored backup, or an empty disk. No process may run.
    pub fn restore(&self, image: Option<&DiskImage>) {
        self.files.borrow_mut().clear();
        for path in image.iter().flat_map(|image| image.0.keys()) {
            self.restore_file(path, image);
        }
    }

    /// Adds `bytes` to the end of a file. No process may have it open.
    pub fn enlarge(&self, path: &Path, bytes: u64) {
        let mut image = self.image();
        image.0.get_mut(path).expect("the file is there").0 += bytes;
        self.restore_file(path, Some(&image));
    }

    /// Restores one file from `image`, or removes it. No process may have it open.
    pub fn restore_file(&self, path: &Path, image: Option<&DiskImage>) {
        let mut files = self.files.borrow_mut();
        files.remove(path);
        if let Some((size, blocks)) = image.and_then(|image| image.0.get(path)) {
            let content = Content::new(path, *size);
            content.blocks.replace(blocks.clone());
            files.insert(path.to_owned(), Rc::new(content));
        }
    }

    /// Decides the fate of the writes in flight, and releases the file locks.
    pub(crate) fn crash(&self, crash: Crash) {
        for content in self.files.borrow().values() {
            content.locked.set(false);
            let mut left: Vec<_> = content.in_flight.take().into_values().collect();
            let faults = self.faults_of(&content.path);
            content.forget(faults.forgets);
            if faults.lose_in_flight || faults.forgets.is_some() {
                left.clear();
            }
            while !left.is_empty() {
                let (offset, parts) = left.swap_remove(self.rng.below(left.len() as u64) as usize);
                // After a kill, the kernel still completes most submitted writes.
                let whole = if crash == Crash::Kill { 700_000 } else { 250_000 };
                if self.rng.chance(whole) {
                    content.store(offset, &parts, |_| true);
                } else {
                    self.store_torn(content, offset, &parts);
                }
            }
        }
    }

    /// Stores none, a prefix, or any subset of the sectors.
    fn store_torn(&self, content: &Content, offset: u64, parts: &[Bytes]) {
        let sectors = (length_of(parts) / SECTOR) as u64;
        match self.rng.below(4) {
            0 => {}
            1 => {
                let kept = self.rng.below(sectors + 1);
                content.store(offset, parts, |sector| sector < kept);
            }
            _ => {
                let kept_rate = self.rng.between(10_000, 990_000);
                content.store(offset, parts, |_| self.rng.chance(kept_rate));
            }
        }
    }

    fn read(&self, content: &Content, offset: u64, into: &mut [u8]) -> io::Result<()> {
        content.check(offset, into.len(), io::ErrorKind::UnexpectedEof)?;
        let blocks = offset / BLOCK_SIZE_U64..(offset + into.len() as u64) / BLOCK_SIZE_U64;
        let unreadable = content.unreadable.borrow().range(blocks).next().is_some();
        if unreadable || self.rng.chance(self.faults_of(&content.path).read_error_rate) {
            return Err(input_output_error());
        }
        content.copy_out(offset, into);
        Ok(())
    }

    fn file(&self, path: &Path) -> Option<Rc<Content>> {
        self.files.borrow().get(path).cloned()
    }

    fn latency_ms(&self, world: &World, path: &Path) -> u64 {
        let faults = self.faults_of(path);
        let latency = self.rng.between(faults.latency_min_ms, faults.latency_max_ms);
        let tail = if faults.tail_rate > 0 && self.rng.chance(faults.tail_rate) {
            self.rng.between(1, faults.tail_ms)
        } else {
            0
        };
        let stall = self.stall.borrow();
        let held = stall.only.as_deref().is_none_or(|only| only == path);
        let until_ms = if held { stall.until_ms } else { 0 };
        latency + tail + until_ms.saturating_sub(world.now_ms())
    }
}

/// Whether a file tells which parts were never written, like a file system and unlike a device.
fn tells_extents(world: &World) -> bool {
    world.turned(Knob::PrewriteStepBytes).is_some_and(|step| step > 0)
}

pub(crate) async fn open(env: SimEnv, path: PathBuf, mode: OpenMode) -> io::Result<SimFile> {
    let disk = env.machine().disk();
    let latency = disk.latency_ms(env.world(), &path);
    env.world().sleep_ms(latency).await;
    if !env.process().is_alive() {
        return std::future::pending().await;
    }
    let existing = disk.file(&path);
    let content = match (mode, existing) {
        (OpenMode::CreateNew { .. }, Some(_)) => {
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, "the file exists"));
        }
        (OpenMode::CreateNew { size }, None) => {
            let content = Rc::new(Content::new(&path, size));
            disk.files.borrow_mut().insert(path.clone(), content.clone());
            content
        }
        (_, Some(content)) => content,
        (_, None) => return Err(io::Error::new(io::ErrorKind::NotFound, "no such file")),
    };
    let locked = mode != OpenMode::ReadOnly;
    let writable = locked && mode != OpenMode::ReadLocked;
    if locked && content.locked.replace(true) {
        return Err(io::Error::new(io::ErrorKind::WouldBlock, "the file is locked"));
    }
    let lock = Lock { content, process: env.process().clone(), locked, writable };
    env.world().note(format!("{} open {} {mode:?}", env.node(), path.display()));
    Ok(SimFile { env, disk, lock: Rc::new(lock) })
}

/// An open file.
pub struct SimFile {
    env: SimEnv,
    disk: Rc<DiskState>,
    lock: Rc<Lock>,
}

/// Held by the open file and by its operations in flight, as a kernel does.
struct Lock {
    content: Rc<Content>,
    process: Rc<Process>,
    locked: bool,
    writable: bool,
}

impl Drop for Lock {
    fn drop(&mut self) {
        // A dead process released its locks when it died; its successor may hold them by now.
        if self.locked && self.process.is_alive() {
            self.content.locked.set(false);
        }
    }
}

impl SimFile {
    /// Runs `effect` when the disk gets to it; pending for ever when the process is dead by then.
    fn complete<T: 'static>(
        &self,
        longer_ms: u64,
        effect: impl FnOnce(&World, &DiskState, &Content) -> T + 'static,
    ) -> impl Future<Output = T> + 'static {
        let (sender, receiver) = oneshot::channel();
        let (disk, lock) = (self.disk.clone(), self.lock.clone());
        if lock.process.is_alive() {
            let latency = disk.latency_ms(self.env.world(), &lock.content.path) + longer_ms;
            let operation = lock.content.operations.clone();
            self.env.world().after_ms(latency, move |world| {
                drop(operation);
                if lock.process.is_alive() {
                    // The caller may have dropped its future: the effect stands all the same.
                    let _ = sender.send(effect(world, &disk, &lock.content));
                }
            });
        }
        async move {
            match receiver.await {
                Ok(outcome) => outcome,
                Err(_) => std::future::pending().await,
            }
        }
    }
}

impl File for SimFile {
    fn size(&self) -> u64 {
        self.lock.content.size
    }

    fn read_at(
        &self,
        offset: u64,
        mut buffer: AlignedBuf,
    ) -> impl Future<Output = (io::Result<()>, AlignedBuf)> + 'static {
        let (faults, now_ms) =
            (self.disk.faults_of(&self.lock.content.path), self.env.world().now_ms());
        let transfer_ms = self.disk.transfer_ms(now_ms, faults.read_bytes_per_ms, buffer.len());
        self.complete(
            self.disk.next_read_ms.take() + transfer_ms + faults.read_delay_ms,
            move |_, disk, content| {
                let outcome = disk.read(content, offset, &mut buffer);
                (outcome, buffer)
            },
        )
    }

    fn write_at(
        &self,
        offset: u64,
        parts: Vec<Bytes>,
    ) -> impl Future<Output = io::Result<()>> + 'static {
        let content = &self.lock.content;
        let number = content.numbered.replace(content.numbered.get() + 1);
        let length = length_of(&parts);
        let mut checked = content.check(offset, length, io::ErrorKind::InvalidInput);
        let misaligned = |part: &Bytes| {
            !part.len().is_multiple_of(BLOCK_SIZE)
                || !part.is_empty() && !part.as_ptr().addr().is_multiple_of(BLOCK_SIZE)
        };
        if parts.iter().any(misaligned) {
            checked = Err(io::Error::new(io::ErrorKind::InvalidInput, "memory is not aligned"));
        }
        if !self.lock.writable {
            checked = Err(opened_read_only());
        }
        if checked.is_ok() && self.env.process().is_alive() {
            parts.iter().for_each(|it| self.env.world().keyring().check_disk(self.env.node(), it));
            let overlaps = content.is_being_written(offset..offset + length as u64);
            assert!(!overlaps, "two writes to {offset}+{length} are in flight: either may win");
            content.in_flight.borrow_mut().insert(number, (offset, parts));
            self.env.process().count_effect();
        }
        let (node, rate) = (self.disk.node, self.disk.faults_of(&content.path).write_bytes_per_ms);
        let longer_ms = self.disk.next_write_ms.take()
            + self.disk.transfer_ms(self.env.world().now_ms(), rate, length);
        self.complete(longer_ms, move |world, disk, content| {
            checked?;
            let (_, parts) = content.in_flight.borrow_mut().remove(&number).expect("in flight");
            world.note(format!("{node} wrote {offset}+{length}"));
            let faults = disk.faults_of(&content.path);
            if disk.rng.chance(faults.write_error_rate) {
                disk.store_torn(content, offset, &parts);
                return Err(input_output_error());
            }
            let forgotten = faults.forgets.map_or(0, |forgets| forgets.writes);
            content.note_undo(forgotten.max(disk.undo_kept.get()), offset, length);
            let is_zero = |part: &Bytes| part.chunks(BLOCK_SIZE).all(stamp::is_zero);
            if disk.rng.chance(faults.lose_completed) {
                return Ok(());
            }
            // An erasure writes zeroes to all segments of a pool.
            match offset >= SEGMENTS_OFFSET && !tells_extents(world) && parts.iter().all(is_zero) {
                true => content.clear(offset, length),
                false => content.store(offset, &parts, |_| true),
            }
            Ok(())
        })
    }

    fn next_unwritten(
        &self,
        within: Range<u64>,
    ) -> impl Future<Output = io::Result<Option<Range<u64>>>> + 'static {
        let told = tells_extents(self.env.world()).then(|| {
            self.complete(0, move |_, _, content| {
                let (blocks, first) = (content.blocks.borrow(), within.start / BLOCK_SIZE_U64);
                let written = blocks.range(first..).zip(first..).take_while(|(it, n)| it.0 == n);
                let start = first + written.count() as u64;
                let end = blocks.range(start..).next().map(|(number, _)| number * BLOCK_SIZE_U64);
                let range = start * BLOCK_SIZE_U64..end.unwrap_or(content.size).min(within.end);
                (!range.is_empty()).then_some(range)
            })
        });
        async move { Ok(OptionFuture::from(told).await.flatten()) }
    }

    fn discard(&self, offset: u64, length: u64) -> impl Future<Output = io::Result<()>> + 'static {
        let writable = self.lock.writable;
        self.complete(0, move |_, disk, content| {
            if !writable {
                return Err(opened_read_only());
            }
            let length = usize::try_from(length).map_err(io::Error::other)?;
            content.check(offset, length, io::ErrorKind::InvalidInput)?;
            let range = offset / BLOCK_SIZE_U64..(offset + length as u64) / BLOCK_SIZE_U64;
            let mut blocks = content.blocks.borrow_mut();
            let stored: Vec<u64> = blocks.range(range).map(|(number, _)| *number).collect();
            for number in stored {
                if disk.rng.chance(500_000) {
                    blocks.remove(&number);
                }
            }
            Ok(())
        })
    }
}

fn length_of(parts: &[Bytes]) -> usize {
    parts.iter().map(Bytes::len).sum()
}

fn opened_read_only() -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, "opened read-only")
}

fn input_output_error() -> io::Error {
    // EIO, as Linux numbers it.
    io::Error::from_raw_os_error(5)
}
