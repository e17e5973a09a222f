//! The consensus library's watched values, for one thread.
//!
//! A group publishes its progress and metrics after every event. Tokio's channel takes nine locks
//! for that, whether anybody waits or not.

use std::cell::{Cell, Ref, RefCell};
use std::rc::Rc;

use openraft::async_runtime::watch::{RecvError, SendError};
use openraft::async_runtime::{Watch, WatchReceiver, WatchSender};
use tokio::sync::Notify;
use tokio::task::coop::cooperative;

/// Makes values whose receivers can wait for a change.
#[derive(Debug)]
pub struct LocalWatch;

struct Shared<T> {
    value: RefCell<T>,
    version: Cell<u64>,
    has_senders: Cell<bool>,
    /// Whether a receiver may be waiting for `changed`.
    is_awaited: Cell<bool>,
    changed: Notify,
}

/// What all senders share. It ends the channel when the last one is dropped.
struct Senders<T>(Rc<Shared<T>>);

impl<T> Drop for Senders<T> {
    fn drop(&mut self) {
        self.0.has_senders.set(false);
        self.0.changed.notify_waiters();
    }
}

pub struct Sender<T>(Rc<Senders<T>>);

pub struct Receiver<T> {
    shared: Rc<Shared<T>>,
    seen: u64,
}

impl Watch for LocalWatch {
    type Sender<T> = Sender<T>;
    type Receiver<T> = Receiver<T>;
    type Ref<'a, T: 'a> = Ref<'a, T>;

    fn channel<T>(value: T) -> (Sender<T>, Receiver<T>) {
        let (version, is_awaited, changed) = Default::default();
        let (value, has_senders) = (RefCell::new(value), Cell::new(true));
        let shared = Rc::new(Shared { value, version, has_senders, is_awaited, changed });
        (Sender(Rc::new(Senders(shared.clone()))), Receiver { shared, seen: 0 })
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> Sender<T> {
    fn announce(&self) {
        let shared = &self.0.0;
        shared.version.set(shared.version.get() + 1);
        if shared.is_awaited.take() {
            shared.changed.notify_waiters();
        }
    }
}

impl<T> WatchSender<LocalWatch, T> for Sender<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        // The senders hold one reference between them, and each receiver one.
        if Rc::strong_count(&self.0.0) == 1 {
            return Err(SendError(value));
        }
        drop(self.0.0.value.replace(value));
        self.announce();
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let is_modified = modify(&mut self.0.0.value.borrow_mut());
        if is_modified {
            self.announce();
        }
        is_modified
    }

    fn borrow_watched(&self) -> Ref<'_, T> {
        self.0.0.value.borrow()
    }

    fn subscribe(&self) -> Receiver<T> {
        Receiver { shared: self.0.0.clone(), seen: self.0.0.version.get() }
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self { shared: self.shared.clone(), seen: self.seen }
    }
}

impl<T> WatchReceiver<LocalWatch, T> for Receiver<T> {
    /// Yields now and then, so that a task which always finds a change starves no other.
    async fn changed(&mut self) -> Result<(), RecvError> {
        let Self { shared, seen } = self;
        let changed = async {
            while *seen == shared.version.get() {
                if !shared.has_senders.get() {
                    return Err(RecvError(()));
                }
                shared.is_awaited.set(true);
                shared.changed.notified().await;
            }
            *seen = shared.version.get();
            Ok(())
        };
        cooperative(changed).await
    }

    fn borrow_watched(&self) -> Ref<'_, T> {
        self.shared.value.borrow()
    }

    fn borrow_and_update(&mut self) -> Ref<'_, T> {
        self.seen = self.shared.version.get();
        self.shared.value.borrow()
    }
}
