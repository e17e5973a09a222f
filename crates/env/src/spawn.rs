use std::pin::Pin;

/// Starts tasks on the shard's thread.
pub trait Spawn {
    /// Runs `future` concurrently. Dropping the handle detaches it.
    fn spawn(&self, future: AnyFuture) -> Task;
}

/// A task's future, type-erased. Tokio instantiates hundreds of functions per future type, which
/// would add noticeably to every build.
pub type AnyFuture = Pin<Box<dyn Future<Output = ()>>>;

#[derive(Debug)]
pub struct Task {
    abort: tokio::task::AbortHandle,
}

impl Task {
    /// Spawns `future` on this thread. Only for implementations of `Spawn`.
    #[allow(clippy::disallowed_methods, reason = "others spawn through their environment")]
    pub fn start(future: AnyFuture) -> Self {
        Self { abort: tokio::task::spawn_local(future).abort_handle() }
    }

    /// Stops the task at its next await.
    pub fn abort(&self) {
        self.abort.abort();
    }

    pub fn is_finished(&self) -> bool {
        self.abort.is_finished()
    }
}

/// Aborts its task when dropped.
#[derive(Debug)]
pub struct OwnedTask(pub Task);

impl Drop for OwnedTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}
