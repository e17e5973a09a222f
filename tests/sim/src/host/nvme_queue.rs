//! One NVMe/TCP connection of a simulated host. Never retries or reconnects.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker, ready};

use ballast_env::network::{Address, Network};
use ballast_env::spawn::OwnedTask;
use ballast_nvme_tcp::host::{Completion, Habits, HostQueue, Request};
use ballast_secure::{Profile, Secured};
use bytes::Buf;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{oneshot, watch};

use crate::env::{SimEnv, SimStream};

/// A connection. Dropping it closes the socket.
pub struct Queue {
    shared: Rc<RefCell<Shared>>,
    lost: watch::Receiver<bool>,
    _pump: OwnedTask,
}

struct Shared {
    queue: HostQueue,
    waiting: BTreeMap<u16, oneshot::Sender<Completion>>,
    pump: Option<Waker>,
}

impl Queue {
    /// Opens a connection. `None` if nothing listens.
    pub async fn open(env: &SimEnv, address: &Address, habits: Habits) -> Option<Self> {
        let mut stream = Secured::new(env.connect(address).await.ok()?);
        if let Some(own) = env.world().keyring().of_host(env.node()) {
            stream.connect(&own, Profile::Host).await.ok()?;
        }
        let shared = Shared { queue: HostQueue::new(habits), waiting: BTreeMap::new(), pump: None };
        let (shared, (loses, lost)) = (Rc::new(RefCell::new(shared)), watch::channel(false));
        let pumped = shared.clone();
        let pump = env.spawn(async move {
            let mut space = vec![0; 16 << 10];
            let mut step = |context: &mut Context<'_>| {
                pumped.borrow_mut().step(&mut stream, &mut space, context)
            };
            while poll_fn(&mut step).await.is_ok() {}
            loses.send_replace(true);
            pumped.borrow_mut().waiting.clear();
        });
        Some(Self { shared, lost, _pump: OwnedTask(pump) })
    }

    /// Runs a command. `None` if the connection is lost first.
    pub async fn run(&self, request: Request) -> Option<Completion> {
        if *self.lost.borrow() {
            return None;
        }
        let (answer, answered) = oneshot::channel();
        {
            let mut shared = self.shared.borrow_mut();
            let id = shared.queue.submit(request);
            shared.waiting.insert(id, answer);
            shared.pump.take().into_iter().for_each(Waker::wake);
        }
        answered.await.ok()
    }

    /// Returns when the connection is lost.
    pub async fn lost(&self) {
        let _ = self.lost.clone().wait_for(|&lost| lost).await;
    }
}

impl Shared {
    /// Sends or receives once.
    ///
    /// # Panics
    /// When the target breaks the protocol, or says that this host has.
    fn step(
        &mut self,
        stream: &mut Secured<SimStream>,
        space: &mut [u8],
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        self.pump = Some(context.waker().clone());
        if !self.queue.output.is_empty()
            && let Poll::Ready(count) =
                Pin::new(&mut *stream).poll_write(context, &self.queue.output)?
        {
            self.queue.output.advance(count);
            return Poll::Ready(Ok(()));
        }
        let _is_flushed = Pin::new(&mut *stream).poll_flush(context)?;
        let mut buffer = ReadBuf::new(space);
        ready!(Pin::new(stream).poll_read(context, &mut buffer))?;
        if buffer.filled().is_empty() {
            return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
        }
        self.queue.input.extend_from_slice(buffer.filled());
        while let Some(completion) =
            self.queue.next_completion().expect("both keep to the protocol")
        {
            // The caller may have stopped waiting.
            let _ = self.waiting.remove(&completion.id).map(|answer| answer.send(completion));
        }
        Poll::Ready(Ok(()))
    }
}
