use std::time::Duration;

/// A point on the monotonic clock: nanoseconds since an arbitrary origin, fixed for this process.
///
/// The clock never goes back and keeps running while the process is stopped (SIGSTOP). Whether it
/// runs while the machine is paused depends on the machine (see `reads` in the node's settings).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Instant(pub u64);

impl Instant {
    /// Time from `earlier` to this point; zero when `earlier` is later.
    pub fn since(self, earlier: Instant) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }

    pub fn after(self, duration: Duration) -> Instant {
        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        Instant(self.0.saturating_add(nanos))
    }
}

pub trait Clock {
    /// The monotonic clock.
    fn now(&self) -> Instant;

    /// The wall clock in milliseconds since 1970. For display only, never for a decision.
    fn wall_ms(&self) -> u64;

    /// Returns after `duration` of the monotonic clock.
    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + 'static;
}

/// Returns the output of `future`, or drops it and returns `None` if it is not ready after `limit`.
pub async fn timeout<T>(
    clock: &impl Clock,
    limit: Duration,
    future: impl Future<Output = T>,
) -> Option<T> {
    tokio::select! {
        biased;
        output = future => Some(output),
        () = clock.sleep(limit) => None,
    }
}
