//! Settings of the C library's allocator, and a count of its calls.
//!
//! A storage node constantly frees and reallocates the same memory. If the allocator returns it to
//! the kernel in between, every page must be faulted in and zeroed again, which costs a tenth of
//! the CPU time of a 4 KiB write.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

use crate::raft_runtime::reserve::is_reserving;

thread_local! {
    static ALLOCATIONS: Cell<u64> = const { Cell::new(0) };
}

/// Reservations below this many bytes are not worth a system call.
const RESERVATION_BYTES_MIN: usize = 16 << 10;

/// The system's allocator, with a count for each thread. Large allocations that are
/// [reservations](crate::raft_runtime::reserve) take no memory until they are used.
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

// SAFETY: every call is passed on. The thread-locals neither allocate nor have destructors.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        Self::count();
        if layout.size() < RESERVATION_BYTES_MIN || !is_reserving() {
            // SAFETY: the caller's promise.
            return unsafe { System.alloc(layout) };
        }
        // Otherwise a reservation would share its first and last page, and keep them resident.
        let aligned = layout.align_to(page_bytes()).unwrap_or(layout);
        // SAFETY: the caller's promise. On Linux the system's allocator is the C library's, whose
        // `free` and `realloc` take memory of any alignment.
        let pointer = unsafe { System.alloc(aligned) };
        if !pointer.is_null() {
            // SAFETY: it was just allocated with that size, and its contents are undefined.
            unsafe { release_pages(pointer, layout.size()) };
        }
        pointer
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

fn page_bytes() -> usize {
    // SAFETY: `sysconf` only reads a constant.
    unsafe { libc::sysconf(libc::_SC_PAGESIZE) as usize }
}

/// Gives the kernel the pages that lie wholly within `bytes` at `start`. They read as zeroes then.
///
/// # Safety
/// The caller must own those bytes, and not need their contents.
unsafe fn release_pages(start: *mut u8, bytes: usize) {
    let page = page_bytes();
    let skipped = start.addr().next_multiple_of(page) - start.addr();
    let length = bytes.saturating_sub(skipped) / page * page;
    // The first needs Linux 5.18, and the second fails on locked memory. Failing costs only memory.
    for advice in [libc::MADV_DONTNEED_LOCKED, libc::MADV_DONTNEED] {
        // SAFETY: the range is empty or within the caller's.
        if unsafe { libc::madvise(start.wrapping_add(skipped).cast(), length, advice) } == 0 {
            return;
        }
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
    // Huge pages would make every reservation resident, and gained nothing. A refusal costs only
    // memory.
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft_runtime::reserve::reserving;

    const BYTES: usize = 100_000;

    /// How many bytes of a new allocation are resident, on a heap that has been written before.
    fn resident() -> usize {
        let layout = Layout::from_size_align(BYTES, 8).unwrap();
        let used: Vec<_> = (0..16).map(|_| std::hint::black_box(vec![7_u8; BYTES])).collect();
        let neighbours: Vec<_> = used.into_iter().skip(1).step_by(2).collect();
        let mut pages = [0_u8; BYTES / 4096];
        // SAFETY: the allocation is freed as it was made, and `pages` has a byte for each page.
        let page = unsafe {
            let page = libc::sysconf(libc::_SC_PAGESIZE) as usize;
            let start = CountingAllocator.alloc(layout);
            let first = start.map_addr(|it| it.next_multiple_of(page));
            assert!(first == start || !is_reserving(), "it shares no page with what lies before");
            assert_eq!(libc::mincore(first.cast(), BYTES - 2 * 4096, pages.as_mut_ptr()), 0);
            CountingAllocator.dealloc(start, layout);
            page
        };
        assert!(neighbours.iter().flatten().all(|&byte| byte == 7));
        pages.iter().filter(|&&it| it & 1 == 1).count() * page
    }

    #[tokio::test]
    async fn a_reservation_on_used_heap_takes_no_memory() {
        assert_eq!(reserving(async { resident() }).await, 0);
        assert!(resident() > BYTES / 2, "other allocations keep their pages");
    }
}
