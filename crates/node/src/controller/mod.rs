//! Background work: a [`Controller`] says what to do for one key, and the [`Runner`] decides when.
//!
//! A key becomes due when the cluster's state changes, when an event triggers the key, or when its
//! last reconciliation asked for another. So an idle volume costs nothing. A periodic full pass
//! makes up for a missed event. Keys are reconciled concurrently, but never one key twice at once.

mod queue;
mod timetable;

use std::rc::Rc;
use std::time::Duration;

use ballast_cluster::ClusterState;
use ballast_env::Env;
use futures_util::future::OptionFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::sync::watch;

pub use self::queue::Triggers;
pub(crate) use self::queue::{Due, WorkQueue};
use self::timetable::Timetable;
use crate::cluster_group::ClusterGroup;
use crate::context::ShardContext;

/// Time between the full passes of a loop that has an event for all of its work.
pub const SAFETY_PASS: Duration = Duration::from_secs(30);

/// Background work that is divided by a key: a volume's group, a node, or `()`.
pub trait Controller {
    type Key: Clone + Ord;

    /// What one reconciliation of a key leaves for the next. [`Requeue::Done`] drops it.
    type Memory: Default;

    const SCHEDULE: Schedule;

    /// The keys of a full pass.
    fn all(&self, state: &ClusterState) -> Vec<Self::Key>;

    /// The keys that a change of the state makes due; by default all. The runner calls this only
    /// under [`Schedule::on_change`], and may pass two equal states.
    fn due(&self, old: &ClusterState, new: &ClusterState) -> Vec<Self::Key> {
        if old.revision() == new.revision() { Vec::new() } else { self.all(new) }
    }

    /// Does the work for one key, starting from what is true now. The key may no longer exist. The
    /// future may take minutes, and is dropped when the shard stops.
    fn reconcile(&self, key: Self::Key, memory: &mut Self::Memory)
    -> impl Future<Output = Requeue>;
}

/// When a key is to be reconciled again. A full pass never makes that earlier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requeue {
    /// When a change, a trigger or a full pass names the key.
    Done,
    /// After this time, or earlier on a change or a trigger.
    After(Duration),
    /// Like `After`, but the key joins other keys that are due sooner. Thousands of keys that poll
    /// then share one timer.
    Within(Duration),
    /// The attempt has failed: after the back-off, which no change or trigger shortens.
    Retry,
}

#[derive(Clone, Copy, Debug)]
pub struct Schedule {
    follows_state: bool,
    first_pass_after: Duration,
    full_pass_every: Duration,
    concurrency: usize,
    backoff_min: Duration,
    backoff_max: Duration,
}

impl Schedule {
    /// Ignores changes of the state, and makes a full pass after each `interval`.
    pub const fn poll(interval: Duration) -> Self {
        Self { follows_state: false, first_pass_after: interval, ..Self::on_change(interval) }
    }

    /// Begins with a full pass, and then reacts to each change of the state at once.
    pub const fn on_change(full_pass_every: Duration) -> Self {
        Self {
            follows_state: true,
            first_pass_after: Duration::ZERO,
            full_pass_every,
            concurrency: usize::MAX,
            backoff_min: Duration::from_secs(1),
            backoff_max: Duration::from_mins(1),
        }
    }

    /// Limits how many keys are reconciled at once. By default no key waits for another.
    pub const fn concurrency(self, concurrency: usize) -> Self {
        Self { concurrency, ..self }
    }

    /// The pause after [`Requeue::Retry`] doubles from `min` to `max` while a key keeps failing. By
    /// default that is from a second to a minute.
    pub const fn backoff(self, min: Duration, max: Duration) -> Self {
        Self { backoff_min: min, backoff_max: max, ..self }
    }
}

/// Runs the controllers of one shard, each in the task that awaits it.
pub struct Runner {
    env: Env,
    cluster: Rc<ClusterGroup>,
    stopping: watch::Sender<bool>,
}

impl Runner {
    pub(crate) fn new(context: &ShardContext, cluster: &Rc<ClusterGroup>) -> Self {
        let (env, stopping) = (context.env.clone(), context.stopping.clone());
        Self { env, cluster: cluster.clone(), stopping }
    }

    /// Runs `controller` until the shard stops serving, as it also does when its pool is refused.
    pub async fn run(self, controller: impl Controller) {
        self.run_triggered(controller, Rc::default()).await;
    }

    /// Like [`Self::run`], for a controller that has work on events besides changes of the state.
    pub async fn run_triggered<C: Controller>(self, controller: C, triggers: Rc<Triggers<C::Key>>) {
        let (Self { env, cluster, stopping }, controller) = (self, &controller);
        let Schedule { follows_state, first_pass_after, full_pass_every, .. } = C::SCHEDULE;
        let (mut stopping, mut changes) = (stopping.subscribe(), cluster.changes());
        let mut queue = WorkQueue::new(triggers, full_pass_every);
        queue.full_pass_at = env.now().after(first_pass_after);
        let (mut timetable, mut running) = (Timetable::new(C::SCHEDULE), FuturesUnordered::new());
        loop {
            let now = env.now();
            if follows_state {
                changes.seen();
                queue.note_state(&cluster.state(), |old, new| controller.due(old, new));
            }
            let Due { keys, is_full_pass } = queue.take(now);
            keys.into_iter().for_each(|key| timetable.trigger(key, now));
            if is_full_pass {
                let all = controller.all(&cluster.state());
                all.into_iter().for_each(|key| timetable.add_if_idle(key, now));
            }
            while let Some((key, mut memory)) = timetable.start_next(now) {
                running.push(async move {
                    let requeue = controller.reconcile(key.clone(), &mut memory).await;
                    (key, memory, requeue)
                });
                // Most keys have no work. Polling at once keeps a full pass from holding thousands
                // of futures.
                while let Some(Some((key, memory, requeue))) = running.next().now_or_never() {
                    timetable.finish(key, memory, requeue, env.now());
                }
            }
            let full_pass_at = queue.full_pass_at;
            let wake_at = timetable.next_start().map_or(full_pass_at, |at| at.min(full_pass_at));
            tokio::select! {
                biased;
                _ = stopping.wait_for(|&stop| stop) => return,
                Some((key, memory, requeue)) = running.next() => {
                    timetable.finish(key, memory, requeue, env.now());
                }
                Some(is_open) = OptionFuture::from(follows_state.then(|| changes.next())) => {
                    if !is_open {
                        return;
                    }
                }
                () = queue.until_triggered() => {}
                () = env.sleep(wake_at.since(env.now())) => {}
            }
        }
    }
}
