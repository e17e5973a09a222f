//! Runs each request to a store as a task of its own, so the request goes on while the caller
//! computes.

use std::error::Error;
use std::fmt::Display;
use std::pin::pin;
use std::sync::Once;
use std::time::Duration;

use ballast_repository::{Pending, StoreError};
use futures_util::FutureExt;
use tokio::runtime::{Builder, Runtime};

use crate::output::warn;

/// After so long, the user is told what a read waits for.
const SLOW: Duration = Duration::from_secs(15);

/// Threads that wait for one repository's file system. A mount that hangs takes them all.
const BLOCKING_THREADS_MAX: usize = 64;

/// A runtime for the requests to one repository.
pub fn runtime(threads: usize) -> Runtime {
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(threads).max_blocking_threads(BLOCKING_THREADS_MAX).enable_all();
    builder.build().expect("the process can start a thread")
}

pub fn spawn<T: Send + 'static, E: Display + Send + 'static>(
    action: &'static str,
    name: &str,
    request: impl Future<Output = Result<T, E>> + Send + 'static,
) -> Pending<T> {
    let failed = failed(action, name);
    tokio::spawn(request)
        .map(move |joined| joined.expect("no request panics").map_err(failed))
        .boxed_local()
}

/// Runs a call to a file system on a thread of its own, because a mount may hang.
pub async fn blocking<T: Send + 'static>(call: impl FnOnce() -> T + Send + 'static) -> T {
    tokio::task::spawn_blocking(call).await.expect("no request panics")
}

/// For `map_err`.
pub fn failed<E: Display>(action: &'static str, name: &str) -> impl Fn(E) -> StoreError + use<E> {
    let name = format!("{name:?}");
    move |error| StoreError { action, name: name.clone(), problem: error.to_string() }
}

/// Every command begins with a read, so this tells of a store that hangs.
pub async fn warn_if_slow<T>(request: impl Future<Output = T>) -> T {
    static WARNED: Once = Once::new();
    let mut request = pin!(request);
    if let Ok(answer) = tokio::time::timeout(SLOW, &mut request).await {
        return answer;
    }
    WARNED.call_once(|| {
        warn(format!("the store takes over {} s for a read; waiting", SLOW.as_secs()))
    });
    request.await
}

/// The error and its causes, the innermost last.
pub fn causes<'a>(
    error: &'a (dyn Error + 'static),
) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |error| (*error).source())
}
