//! Memory for I/O: owned while it is filled, shared and immutable afterwards.
//!
//! Every buffer starts on a block border, so that it can go to an O_DIRECT file without a copy.
//! Buffers come from a [`BufferPool`] and return to it when the last reference is dropped.

use std::alloc::{Layout, alloc_zeroed, dealloc, handle_alloc_error};
use std::cmp::Reverse;
use std::ops::{Deref, DerefMut};
use std::ptr::NonNull;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;

use crate::geometry::BLOCK_SIZE;
use crate::limits::{BUFFER_SIZE_CLASSES, BUFFER_SLAB_BYTES};

/// Owned memory, block-aligned, a whole number of blocks in capacity, `len` bytes in use.
pub struct AlignedBuf {
    /// Present until drop.
    memory: Option<Memory>,
    len: usize,
    home: Option<BufferPool>,
}

/// Whole blocks of a write: shared, immutable, block-aligned.
pub type Payload = Bytes;

/// One allocation.
struct Slab {
    pointer: NonNull<u8>,
    bytes: usize,
}

// SAFETY: a slab is plain memory, and is only freed through it; a `Memory` reads and writes.
unsafe impl Send for Slab {}
// SAFETY: through a shared reference nothing but the address is read.
unsafe impl Sync for Slab {}

impl Slab {
    fn layout(bytes: usize) -> Layout {
        Layout::from_size_align(bytes, BLOCK_SIZE).expect("capacity is a small multiple")
    }
}

impl Drop for Slab {
    fn drop(&mut self) {
        // SAFETY: allocated in `Memory::cut` with the same layout, freed once.
        unsafe { dealloc(self.pointer.as_ptr(), Self::layout(self.bytes)) }
    }
}

/// A part of a slab that no other `Memory` overlaps.
struct Memory {
    slab: Arc<Slab>,
    offset: usize,
    capacity: usize,
}

impl Memory {
    /// Allocates a slab, and cuts it into `count` parts.
    fn cut(capacity: usize, count: usize) -> impl DoubleEndedIterator<Item = Self> {
        assert!(count > 0 && capacity > 0 && capacity.is_multiple_of(BLOCK_SIZE));
        let bytes = capacity * count;
        let layout = Slab::layout(bytes);
        // SAFETY: the layout has a non-zero size (asserted above).
        let raw = unsafe { alloc_zeroed(layout) };
        let Some(pointer) = NonNull::new(raw) else { handle_alloc_error(layout) };
        let slab = Arc::new(Slab { pointer, bytes });
        (0..count).map(move |nth| Self { slab: slab.clone(), offset: nth * capacity, capacity })
    }

    fn pointer(&self) -> *mut u8 {
        self.slab.pointer.as_ptr().wrapping_add(self.offset)
    }
}

impl AlignedBuf {
    /// `len` zero bytes that belong to no pool.
    pub fn zeroed(len: usize) -> Self {
        let capacity = len.next_multiple_of(BLOCK_SIZE).max(BLOCK_SIZE);
        Self { memory: Memory::cut(capacity, 1).next(), len, home: None }
    }

    /// A copy of `bytes` that belongs to no pool.
    pub fn copy_of(bytes: &[u8]) -> Self {
        let mut buffer = Self::zeroed(bytes.len());
        buffer.copy_from_slice(bytes);
        buffer
    }

    /// Bytes that fit.
    pub fn capacity(&self) -> usize {
        self.memory().capacity
    }

    fn memory(&self) -> &Memory {
        self.memory.as_ref().expect("present until drop")
    }

    /// Changes how many bytes are in use. Newly exposed bytes keep their old contents.
    ///
    /// # Panics
    /// When `len` is above the capacity: a bug of the caller.
    pub fn set_len(&mut self, len: usize) {
        assert!(len <= self.capacity());
        self.len = len;
    }

    /// Makes the buffer shared and immutable. Its memory returns to its pool when the last
    /// reference is dropped.
    pub fn freeze(self) -> Bytes {
        Bytes::from_owner(self)
    }
}

impl Deref for AlignedBuf {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        // SAFETY: `len <= capacity` and the memory is initialised (zeroed at allocation).
        unsafe { std::slice::from_raw_parts(self.memory().pointer(), self.len) }
    }
}

impl DerefMut for AlignedBuf {
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: as in `deref`; `&mut self` is unique, and no other buffer overlaps this one.
        unsafe { std::slice::from_raw_parts_mut(self.memory().pointer(), self.len) }
    }
}

impl AsRef<[u8]> for AlignedBuf {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl std::fmt::Debug for AlignedBuf {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "AlignedBuf({} of {} bytes)", self.len, self.capacity())
    }
}

impl Drop for AlignedBuf {
    fn drop(&mut self) {
        if let (Some(home), Some(memory)) = (self.home.take(), self.memory.take()) {
            home.put(memory);
        }
    }
}

/// Whether `bytes` can go to an O_DIRECT file as it is.
pub fn is_block_aligned(bytes: &[u8]) -> bool {
    bytes.as_ptr().addr().is_multiple_of(BLOCK_SIZE) && bytes.len().is_multiple_of(BLOCK_SIZE)
}

/// The idle buffers of one size.
struct Shelf {
    size: usize,
    free: Vec<Memory>,
    /// The number of idle buffers to keep.
    idle_max: usize,
    /// The number of idle buffers above which slabs are freed.
    trim_above: usize,
    /// Buffers allocated so far.
    made: u64,
}

impl Shelf {
    fn new((size, idle_max): (usize, usize)) -> Self {
        Self { size, free: Vec::new(), idle_max, trim_above: idle_max, made: 0 }
    }

    fn per_slab(&self) -> usize {
        (BUFFER_SLAB_BYTES / self.size).max(1)
    }

    fn take(&mut self) -> Memory {
        if self.free.is_empty() {
            // In the order of their addresses, neighbours go to the disk as one vector.
            self.free.extend(Memory::cut(self.size, self.per_slab()).rev());
            self.made += self.per_slab() as u64;
            self.trim_above = self.idle_max;
        }
        self.free.pop().expect("just filled")
    }

    fn put(&mut self, memory: Memory) {
        self.free.push(memory);
        if self.free.len() > self.trim_above {
            self.trim();
        }
    }

    /// Frees idle slabs, down to three quarters of the limit. The idle parts of a slab in use stay,
    /// also above the limit: dropping them would free nothing.
    fn trim(&mut self) {
        let (limit, per_slab) = (self.idle_max, self.per_slab());
        let mut all = std::mem::take(&mut self.free);
        all.sort_unstable_by_key(|memory| Reverse(memory.pointer()));
        let slabs = all.chunk_by(|one, next| Arc::ptr_eq(&one.slab, &next.slab));
        let lengths: Vec<usize> = slabs.map(<[Memory]>::len).collect();
        let (mut left, mut all) = (all.len(), all.into_iter());
        for length in lengths {
            let parts = all.by_ref().take(length);
            if length == per_slab && left > limit - limit / 4 {
                parts.for_each(drop);
                left -= length;
            } else {
                self.free.extend(parts);
            }
        }
        self.trim_above = limit.max(left + left / 4);
    }
}

/// A pool of buffers in a few sizes; one per shard. Idle memory is bounded by
/// [`BUFFER_SIZE_CLASSES`]; what is in use is bounded by admission.
#[derive(Clone)]
pub struct BufferPool {
    shelves: Arc<Mutex<Vec<Shelf>>>,
}

impl Default for BufferPool {
    fn default() -> Self {
        let shelves = BUFFER_SIZE_CLASSES.into_iter().map(Shelf::new);
        Self { shelves: Arc::new(Mutex::new(shelves.collect())) }
    }
}

impl BufferPool {
    fn lock(&self) -> MutexGuard<'_, Vec<Shelf>> {
        self.shelves.lock().expect("no panic under this lock")
    }

    fn put(&self, memory: Memory) {
        let mut shelves = self.lock();
        let shelf = shelves.iter_mut().find(|shelf| shelf.size == memory.capacity);
        shelf.expect("it came from there").put(memory);
    }

    /// Bytes of memory that a buffer of `len` bytes takes.
    pub fn capacity_of(len: usize) -> usize {
        let class = BUFFER_SIZE_CLASSES.iter().map(|&(size, _)| size).find(|&size| size >= len);
        class.unwrap_or_else(|| len.next_multiple_of(BLOCK_SIZE))
    }

    /// A buffer of `len` bytes with undefined (but initialised) contents.
    pub fn get(&self, len: usize) -> AlignedBuf {
        let memory = self.lock().iter_mut().find(|shelf| shelf.size >= len).map(Shelf::take);
        match memory {
            Some(_) => AlignedBuf { memory, len, home: Some(self.clone()) },
            None => AlignedBuf::zeroed(len),
        }
    }

    /// How many pooled buffers have been allocated. Steady work adds none.
    pub fn made(&self) -> u64 {
        self.lock().iter().map(|shelf| shelf.made).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_returns_to_the_pool() {
        let pool = BufferPool::default();
        let first = pool.get(5000);
        let address = first.as_ptr();
        assert!(address.addr().is_multiple_of(BLOCK_SIZE));
        let shared = first.freeze();
        let slice = shared.slice(4096..);
        drop(shared);
        assert_ne!(pool.get(5000).as_ptr(), address, "a slice still holds it");
        drop(slice);
        let again = [pool.get(5000), pool.get(5000)];
        assert!(again.iter().any(|buffer| buffer.as_ptr() == address));
    }

    #[test]
    fn buffers_of_one_slab_do_not_overlap_and_outlive_their_pool() {
        let pool = BufferPool::default();
        let mut buffers: Vec<_> = (0..200).map(|_| pool.get(BLOCK_SIZE)).collect();
        assert_eq!(pool.made(), 256, "four slabs");
        drop(pool);
        buffers.iter_mut().zip(0..).for_each(|(buffer, fill)| buffer.fill(fill));
        buffers.retain(|buffer| buffer[0] % 7 == 0);
        for (buffer, fill) in buffers.iter().zip((0..200).step_by(7)) {
            assert!(is_block_aligned(buffer) && buffer.iter().all(|&byte| byte == fill));
        }
    }

    #[test]
    fn idle_slabs_are_freed_above_the_limit() {
        let pool = BufferPool::default();
        let idle = || pool.lock()[0].free.len();
        let (_, idle_max) = BUFFER_SIZE_CLASSES[0];
        let count = 3 * idle_max;
        let mut buffers: Vec<_> = (0..count).map(|_| Some(pool.get(BLOCK_SIZE))).collect();
        // Half of each slab first: none can be freed yet, and all of that is used again.
        buffers.iter_mut().step_by(2).for_each(|buffer| *buffer = None);
        buffers.iter_mut().step_by(2).for_each(|buffer| *buffer = Some(pool.get(BLOCK_SIZE)));
        assert_eq!(pool.made(), count as u64);
        drop(buffers);
        assert!((idle_max / 2..=idle_max).contains(&idle()), "{}", idle());
    }

    #[test]
    fn larger_than_every_class() {
        let pool = BufferPool::default();
        let (largest, _) = BUFFER_SIZE_CLASSES[BUFFER_SIZE_CLASSES.len() - 1];
        assert_eq!(pool.get(largest + 1).len(), largest + 1);
    }

    #[test]
    fn capacity_is_what_a_buffer_takes() {
        let pool = BufferPool::default();
        for len in [1, 4096, 4097, 17 << 10, 1 << 20, (1 << 20) + 1, 32 << 20] {
            assert_eq!(pool.get(len).capacity(), BufferPool::capacity_of(len), "{len}");
        }
    }

    #[test]
    fn whole_blocks_fill_more_than_half_of_their_buffer() {
        for len in (1..=300).map(|blocks| blocks * BLOCK_SIZE) {
            assert!(BufferPool::capacity_of(len) < 2 * len, "{len}");
        }
    }
}
