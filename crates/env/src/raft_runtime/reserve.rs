//! Marks allocations that only reserve space, so that the allocator keeps them out of memory.
//!
//! The consensus library reserves 1.7 MB of queues for each group, and an idle group touches little
//! of it. But heap that was used before is resident already. Never allocates anything itself: see
//! `crates/env/src/linux/memory.rs`.

use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::pin::pin;

thread_local! {
    static IS_RESERVING: Cell<bool> = const { Cell::new(false) };
}

/// Runs `work`, whose large allocations are not expected to be used soon.
pub async fn reserving<T>(work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    poll_fn(|context| {
        let before = IS_RESERVING.replace(true);
        let polled = work.as_mut().poll(context);
        IS_RESERVING.set(before);
        polled
    })
    .await
}

/// Whether this thread is inside [`reserving`].
pub(crate) fn is_reserving() -> bool {
    IS_RESERVING.get()
}
