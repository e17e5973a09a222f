//! The consensus library's message queues, for one thread.
//!
//! Tokio's queue allocates space for 32 messages at once, which comes to 40 KiB for each group, and
//! locks for every message. This one grows with its use.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::ops::RangeInclusive;
use std::rc::{Rc, Weak};
use std::task::{Poll, Waker};

use openraft::async_runtime::{
    Mpsc, MpscReceiver, MpscSender, MpscWeakSender, SendError, TryRecvError,
};
use tokio::sync::Notify;
use tokio::task::coop::cooperative;

/// Makes bounded queues with many senders and one receiver.
#[derive(Debug)]
pub struct LocalQueue;

struct Shared<T> {
    messages: RefCell<VecDeque<T>>,
    limit: usize,
    has_senders: Cell<bool>,
    has_receiver: Cell<bool>,
    receiver: Cell<Option<Waker>>,
    /// Notified when the queue is no longer full, or has lost its receiver.
    space: Notify,
}

impl<T> Shared<T> {
    fn wake_receiver(&self) {
        if let Some(waker) = self.receiver.take() {
            waker.wake();
        }
    }
}

/// What all senders share. It ends the queue when the last one is dropped.
struct Senders<T>(Rc<Shared<T>>);

impl<T> Drop for Senders<T> {
    fn drop(&mut self) {
        self.0.has_senders.set(false);
        self.0.wake_receiver();
    }
}

pub struct Sender<T>(Rc<Senders<T>>);

/// A sending end that does not keep the queue open.
pub struct WeakSender<T>(Weak<Senders<T>>);

pub struct Receiver<T>(Rc<Shared<T>>);

impl Mpsc for LocalQueue {
    type Sender<T> = Sender<T>;
    type Receiver<T> = Receiver<T>;
    type WeakSender<T> = WeakSender<T>;

    fn channel<T>(limit: usize) -> (Sender<T>, Receiver<T>) {
        assert!(limit > 0, "a queue holds a message");
        let (messages, receiver, space) = Default::default();
        let (has_senders, has_receiver) = (Cell::new(true), Cell::new(true));
        let shared =
            Rc::new(Shared { messages, limit, has_senders, has_receiver, receiver, space });
        (Sender(Rc::new(Senders(shared.clone()))), Receiver(shared))
    }

    fn buffer_size_range() -> RangeInclusive<usize> {
        1..=usize::MAX
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> MpscSender<LocalQueue, T> for Sender<T> {
    async fn send(&self, message: T) -> Result<(), SendError<T>> {
        let shared = &self.0.0;
        while shared.messages.borrow().len() >= shared.limit {
            shared.space.notified().await;
        }
        if !shared.has_receiver.get() {
            return Err(SendError(message));
        }
        shared.messages.borrow_mut().push_back(message);
        shared.wake_receiver();
        Ok(())
    }

    fn downgrade(&self) -> WeakSender<T> {
        WeakSender(Rc::downgrade(&self.0))
    }
}

impl<T> Clone for WeakSender<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> MpscWeakSender<LocalQueue, T> for WeakSender<T> {
    fn upgrade(&self) -> Option<Sender<T>> {
        self.0.upgrade().map(Sender)
    }
}

impl<T> MpscReceiver<T> for Receiver<T> {
    /// Yields now and then, so that a task which always has a message starves no other.
    fn recv(&mut self) -> impl Future<Output = Option<T>> {
        cooperative(poll_fn(|context| match self.try_recv() {
            Ok(message) => Poll::Ready(Some(message)),
            Err(TryRecvError::Disconnected) => Poll::Ready(None),
            Err(TryRecvError::Empty) => {
                let known = self.0.receiver.take().filter(|waker| waker.will_wake(context.waker()));
                self.0.receiver.set(known.or_else(|| Some(context.waker().clone())));
                Poll::Pending
            }
        }))
    }

    fn try_recv(&mut self) -> Result<T, TryRecvError> {
        let was_full = self.0.messages.borrow().len() >= self.0.limit;
        let message = self.0.messages.borrow_mut().pop_front();
        if was_full {
            self.0.space.notify_waiters();
        }
        let open = self.0.has_senders.get();
        message.ok_or(if open { TryRecvError::Empty } else { TryRecvError::Disconnected })
    }
}

impl<T> Drop for Receiver<T> {
    /// Drops the waiting messages too: their senders may wait for an answer.
    fn drop(&mut self) {
        self.0.has_receiver.set(false);
        drop((self.0.messages.take(), self.0.receiver.take()));
        self.0.space.notify_waiters();
    }
}
