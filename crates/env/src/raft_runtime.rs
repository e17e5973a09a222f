//! The consensus library's runtime: tokio, with randomness and a clock that the simulator controls.
//!
//! Owns the library's source of randomness (election timeouts) and its view of the
//! clock. Both are thread-local, because the library gets them through functions without a
//! receiver. A shard seeds its thread once at start with [`seed_thread`], and the simulator uses
//! [`RateScope`] to set the clock rate of the node that it is about to poll. Never chooses a
//! timeout. Not a step of the write path, but every task of a Raft group is spawned here.

#![allow(
    clippy::disallowed_methods,
    reason = "a clock and a thread for the consensus library, which knows no environment"
)]

pub mod queue;
pub mod watch;

use std::cell::Cell;
use std::hash::{BuildHasher, RandomState};
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::sync::OnceLock;
use std::time::Duration;

use openraft::async_runtime::{AsyncRuntime, Instant};
use openraft_rt_tokio::TokioRuntime;

/// Raft's timers wait for the next multiple of this, in milliseconds. The heartbeats and votes of a
/// shard's groups then leave together, in one write to each peer. Small against the spread of
/// election timeouts, or members would campaign at the same time.
const TIMER_GRID_MS: i64 = 10;

/// Tokio as the consensus library sees it: put this into the type configuration.
///
/// Tasks are spawned on the thread of the caller.
#[derive(Debug)]
pub struct RaftRuntime {
    tokio: TokioRuntime,
}

impl AsyncRuntime for RaftRuntime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = RaftInstant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R>> = <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = ThreadRng;
    type Mpsc = queue::LocalQueue;
    type Watch = watch::LocalWatch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + 'static,
        T::Output: 'static,
    {
        TokioRuntime::spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(to_tokio(duration))
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        Self::sleep(deadline.saturating_duration_since(Self::Instant::now()))
    }

    fn timeout<R, F: Future<Output = R>>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(to_tokio(duration), future)
    }

    /// The library's heartbeat and election timers wait here. Rounding each deadline up to a grid
    /// lets the heartbeats of all groups leave together.
    fn timeout_at<R, F: Future<Output = R>>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        let late = deadline.0.wrapping_neg().rem_euclid(TIMER_GRID_MS * 1_000_000);
        let deadline = RaftInstant(deadline.0.saturating_add(late));
        Self::timeout(deadline.saturating_duration_since(Self::Instant::now()), future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(join_error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        ThreadRng(())
    }

    fn new(threads: usize) -> Self {
        Self { tokio: TokioRuntime::new(threads) }
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.tokio.block_on(future)
    }
}

thread_local! {
    static RNG: Cell<Option<u64>> = const { Cell::new(None) };
    static RATE_PPM: Cell<i32> = const { Cell::new(0) };
    static STOOD_NANOS: Cell<i128> = const { Cell::new(0) };
    static START: Cell<Option<tokio::time::Instant>> = const { Cell::new(None) };
}

/// Mixes `seed` into the random numbers that Raft groups of this thread draw.
///
/// A shard calls it once at start with a number of its [`crate::entropy::Entropy`]. A thread that
/// never calls it draws from the operating system, which a simulated run must not do.
pub fn seed_thread(seed: u64) {
    RNG.with(|rng| rng.set(Some(splitmix(rng.get().unwrap_or(0) ^ seed).0)));
}

/// Random numbers of this thread, for the consensus library. Not for secrets.
#[derive(Debug)]
pub struct ThreadRng(());

/// SplitMix64: the next state, and the output for it.
fn splitmix(state: u64) -> (u64, u64) {
    let next = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mixed = (next ^ (next >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    (next, mixed ^ (mixed >> 31))
}

impl rand::TryRng for ThreadRng {
    type Error = !;

    fn try_next_u32(&mut self) -> Result<u32, !> {
        Ok((self.try_next_u64()? >> 32) as u32)
    }

    fn try_next_u64(&mut self) -> Result<u64, !> {
        let state = RNG.get().unwrap_or_else(|| RandomState::new().hash_one(0u8));
        let (next, output) = splitmix(state);
        RNG.set(Some(next));
        Ok(output)
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), !> {
        for chunk in bytes.chunks_mut(8) {
            chunk.copy_from_slice(&self.try_next_u64()?.to_le_bytes()[..chunk.len()]);
        }
        Ok(())
    }
}

/// Until dropped, makes this thread's monotonic clock run faster than true time by `ppm` parts per
/// million (slower when negative), for Raft groups and other users of [`node_nanos`].
///
/// Only the simulator creates one. A node's rate must not change during a run: time is scaled from
/// a common start, so a change would make the clock jump.
#[derive(Debug)]
pub struct RateScope {
    previous: (i32, i128),
}

impl RateScope {
    /// Sets the rate `ppm`, which must be within ±500,000. `stood` is how long, in true time, the
    /// clock has been stopped so far.
    pub fn enter(ppm: i32, stood: Duration) -> Self {
        assert!(ppm.abs() <= 500_000, "clock rate of {ppm} ppm is not a drift");
        let stood = i128::try_from(stood.as_nanos()).expect("a run is short");
        Self { previous: (RATE_PPM.replace(ppm), STOOD_NANOS.replace(stood)) }
    }
}

impl Drop for RateScope {
    fn drop(&mut self) {
        RATE_PPM.set(self.previous.0);
        STOOD_NANOS.set(self.previous.1);
    }
}

const MILLION: i128 = 1_000_000;

/// Starts this thread's clock at zero. Only the simulator calls it, once per world: rates scale the
/// time since the start, so worlds in one process must not share a start.
pub fn start_clock() {
    START.set(Some(tokio::time::Instant::now()));
}

/// The monotonic clock of the node that runs on this thread, in nanoseconds since [`start_clock`],
/// or without it since the first use in the process.
pub fn node_nanos() -> i64 {
    static OF_PROCESS: OnceLock<tokio::time::Instant> = OnceLock::new();
    let now = tokio::time::Instant::now();
    let start = START.get().unwrap_or_else(|| *OF_PROCESS.get_or_init(|| now));
    // `now` may precede `start`: test runtimes in one process pause their clocks at different
    // times.
    let nanos = match now.checked_duration_since(start) {
        Some(after) => i128::try_from(after.as_nanos()).unwrap_or(i128::MAX),
        None => -i128::try_from(start.duration_since(now).as_nanos()).unwrap_or(i128::MAX),
    };
    let nanos = nanos - STOOD_NANOS.get();
    let ppm = i128::from(RATE_PPM.get());
    let scaled = if ppm == 0 { nanos } else { nanos * (MILLION + ppm) / MILLION };
    i64::try_from(scaled).expect("a process runs for less than 292 years")
}

/// How long tokio must wait for `duration` of the node's clock to pass.
pub fn to_tokio(duration: Duration) -> Duration {
    let ppm = i128::from(RATE_PPM.get());
    if ppm == 0 {
        return duration;
    }
    let nanos = i128::try_from(duration.as_nanos()).unwrap_or(i128::from(i64::MAX));
    let scaled = (nanos * MILLION + MILLION + ppm - 1) / (MILLION + ppm);
    Duration::from_nanos(u64::try_from(scaled).unwrap_or(u64::MAX))
}

/// A point of the node's monotonic clock, as the consensus library uses it: see [`node_nanos`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RaftInstant(i64);

fn nanos_of(duration: Duration) -> i64 {
    i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX)
}

impl Instant for RaftInstant {
    fn now() -> Self {
        Self(node_nanos())
    }

    fn checked_add(&self, duration: Duration) -> Option<Self> {
        self.0.checked_add(duration.as_nanos().try_into().ok()?).map(Self)
    }

    fn checked_sub(&self, duration: Duration) -> Option<Self> {
        self.0.checked_sub(duration.as_nanos().try_into().ok()?).map(Self)
    }
}

impl Add<Duration> for RaftInstant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(nanos_of(duration)))
    }
}

impl AddAssign<Duration> for RaftInstant {
    fn add_assign(&mut self, duration: Duration) {
        *self = *self + duration;
    }
}

impl Sub<Duration> for RaftInstant {
    type Output = Self;

    fn sub(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(nanos_of(duration)))
    }
}

impl SubAssign<Duration> for RaftInstant {
    fn sub_assign(&mut self, duration: Duration) {
        *self = *self - duration;
    }
}

impl Sub<RaftInstant> for RaftInstant {
    type Output = Duration;

    /// Zero when `earlier` is later.
    fn sub(self, earlier: RaftInstant) -> Duration {
        Duration::from_nanos(u64::try_from(self.0.saturating_sub(earlier.0)).unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use rand::Rng;

    use super::*;

    #[test]
    fn it_passes_the_consensus_librarys_suite() {
        type Suite = openraft::testing::runtime::Suite<RaftRuntime>;
        Suite::test_all();
    }

    #[test]
    fn the_same_seed_draws_the_same_numbers() {
        let draw = || {
            std::thread::spawn(|| {
                seed_thread(7);
                let mut rng = RaftRuntime::thread_rng();
                (rng.next_u64(), rng.next_u32(), RaftRuntime::thread_rng().next_u64())
            })
            .join()
            .unwrap()
        };
        let (first, _, third) = draw();
        assert_eq!(draw(), draw());
        assert_ne!(first, third);
    }

    #[test]
    fn an_unseeded_thread_still_gets_random_numbers() {
        let draw = || std::thread::spawn(|| RaftRuntime::thread_rng().next_u64()).join().unwrap();
        assert_ne!(draw(), draw());
    }

    #[tokio::test(start_paused = true)]
    async fn a_fast_clock_sleeps_less_and_shows_more() {
        let true_start = tokio::time::Instant::now();
        let scope = RateScope::enter(100_000, Duration::ZERO);
        let start = RaftInstant::now();
        RaftRuntime::sleep(Duration::from_millis(1100)).await;
        let shown = RaftInstant::now() - start;
        drop(scope);
        assert_eq!(true_start.elapsed(), Duration::from_millis(1000));
        assert!(shown.abs_diff(Duration::from_millis(1100)) < Duration::from_micros(1));
        assert_eq!(to_tokio(Duration::from_secs(1)), Duration::from_secs(1));
    }

    #[tokio::test(start_paused = true)]
    async fn the_timers_of_all_groups_share_a_few_turns_and_none_is_early() {
        start_clock();
        let start = RaftInstant::now();
        let tick = async move |ms| {
            let deadline = start + Duration::from_millis(ms);
            RaftRuntime::timeout_at(deadline, std::future::pending::<()>()).await.unwrap_err();
            (RaftInstant::now() - start).as_millis()
        };
        let woken = tokio::join!(tick(1), tick(4), tick(10), tick(11), tick(19));
        assert_eq!(woken, (10, 10, 10, 20, 20));
    }
}
