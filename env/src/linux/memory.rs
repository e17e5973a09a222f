//! Settings of the C library's allocator.
//!
//! A storage node constantly frees and reallocates the same memory. If the allocator returns it to
//! the kernel in between, every page must be faulted in and zeroed again, which costs a tenth of
//! the CPU time of a 4 KiB write.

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
/// heap grows and shrinks in place. Does nothing unless the C library is glibc.
pub fn keep_memory() {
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
