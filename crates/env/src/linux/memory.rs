//! Settings of the C library's allocator, and a count of its calls.
//!
//! A storage node constantly frees and reallocates the same memory. If the allocator returns it to
//! the kernel in between, every page must be faulted in and zeroed again, which costs a tenth of
//! the CPU time of a 4 KiB write.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

thread_local! {
    static ALLOCATIONS: Cell<u64> = const { Cell::new(0) };
}

/// The system's allocator, with a count for each thread.
pub struct CountingAllocator;

impl CountingAllocator {
    /// How often this thread has allocated or resized memory.
    pub fn allocations() -> u64 {
        ALLOCATIONS.get()
    }

    fn count() {
        ALLOCATIONS.set(ALLOCATIONS.get().wrapping_add(1));
    }
}

// SAFETY: every call is passed on. The thread-local neither allocates nor has a destructor.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        Self::count();
        // SAFETY: the caller's promise.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        Self::count();
        // SAFETY: the caller's promise.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        Self::count();
        // SAFETY: the caller's promise.
        unsafe { System.realloc(pointer, layout, bytes) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: the caller's promise.
        unsafe { System.dealloc(pointer, layout) }
    }
}

/// Free bytes at the top of the heap that are not returned to the kernel: more than buffers and
/// caches fluctuate under load.
#[cfg(target_env = "gnu")]
const KEPT_BYTES: libc::c_int = 64 << 20;

/// Heap taken from the kernel at a time, in bytes.
#[cfg(target_env = "gnu")]
const STEP_BYTES: libc::c_int = 4 << 20;

/// Allocations of at least this many bytes get their own mapping. Larger than any pooled buffer.
#[cfg(target_env = "gnu")]
const OWN_PAGES_BYTES: libc::c_int = 4 << 20;

/// Makes the allocator keep freed memory for reuse. Call it once, before any thread is spawned.
///
/// All threads share one heap: the shard's thread does nearly all allocations, and only the first
/// heap grows and shrinks in place. That needs glibc.
pub fn keep_memory() {
    // Huge pages make unused heap resident, and gain nothing. A refusal costs only memory.
    let _ = nix::sys::prctl::set_thp_disable(true);
    #[cfg(target_env = "gnu")]
    for (parameter, value) in [
        (libc::M_ARENA_MAX, 1),
        (libc::M_TRIM_THRESHOLD, KEPT_BYTES),
        (libc::M_TOP_PAD, STEP_BYTES),
        (libc::M_MMAP_THRESHOLD, OWN_PAGES_BYTES),
    ] {
        // SAFETY: both arguments are integers; `mallopt` returns 0 for a parameter that it rejects.
        let accepted = unsafe { libc::mallopt(parameter, value) };
        debug_assert_eq!(accepted, 1, "glibc has had these parameters since 2.10");
    }
}
