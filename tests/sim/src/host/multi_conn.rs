//! A host device with several connections, modelled on Linux: each hardware queue has its own
//! connection, and requests on a dead connection are resent on another.
//!
//! Owns the choice of connection and handle for each request. Never reconnects: the caller does,
//! replacing all connections at once.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use ballast_env::clock::{Clock, Instant};
use tokio::sync::watch;

use crate::env::SimEnv;
use crate::host::nbd::{Command, NbdClient, NbdError};
use crate::rng::Rng;

/// Longest time until the driver notices a dead connection and replaces them all.
const REACTION_MS_MAX: u64 = 300;

/// Longest time that a server may still hold a connection that the host has dropped.
const ZOMBIE_MS_MAX: u64 = 3_000;

/// Requests per million that are stuck in the host's socket when it drops their connection.
const STUCK_RATE: u64 = 5_000;

/// Identifies a request across its retries.
#[derive(Clone, Copy, Debug)]
pub struct Tag {
    /// The hardware queue that it belongs to.
    pub queue: u16,
    /// Its number within that queue.
    pub tag: u16,
    /// Send counter, carried over from earlier requests with this tag.
    pub count: u32,
}

/// All connections that a device has at a time: one session.
pub struct MultiConn {
    rng: Rng,
    conns: Vec<Conn>,
    numbering: Numbering,
    /// When the driver will replace the connections; set once one of them dies.
    replaced_at: Cell<Option<Instant>>,
}

/// How request handles are encoded on the wire.
#[derive(Clone, Copy, Debug)]
pub enum Numbering {
    /// As Linux does since 6.4: a big-endian number.
    Big,
    /// As Linux did before, on a little-endian machine.
    Little,
    /// By the connection used rather than the queue, so a server can't tell that a request has
    /// moved. This planted bug must break a guarantee.
    Hidden,
}

struct Conn {
    client: RefCell<Option<Rc<NbdClient>>>,
    dead: watch::Sender<bool>,
}

impl MultiConn {
    /// Wraps open connections; the first serves queue 0.
    pub fn new(rng: Rng, clients: Vec<NbdClient>, numbering: Numbering) -> Self {
        let conn = |client| Conn {
            client: RefCell::new(Some(Rc::new(client))),
            dead: watch::Sender::new(false),
        };
        let conns = clients.into_iter().map(conn).collect();
        Self { rng, conns, numbering, replaced_at: Cell::new(None) }
    }

    /// Size of the export in bytes.
    pub fn size(&self) -> u64 {
        self.client(0).map_or(u64::MAX, |client| client.size())
    }

    /// Whether the connections are due to be replaced.
    pub fn are_over(&self, env: &SimEnv) -> bool {
        let alive = (0..self.conns.len()).filter(|index| self.client(*index).is_some()).count();
        if alive < self.conns.len() {
            self.note_loss(env);
        }
        alive == 0 || self.replaced_at.get().is_some_and(|at| env.now() >= at)
    }

    fn note_loss(&self, env: &SimEnv) {
        if self.replaced_at.get().is_none() {
            let reaction = self.rng.between(0, REACTION_MS_MAX);
            self.replaced_at.set(Some(env.now().after(Duration::from_millis(reaction))));
        }
    }

    /// Drops all connections. Requests in flight get no reply.
    pub fn abandon(&self, env: &SimEnv) {
        (0..self.conns.len()).for_each(|index| self.kill(env, index));
    }

    /// Occasionally declares one connection dead.
    pub fn lose_some(&self, env: &SimEnv) {
        if self.rng.chance(5_000) {
            self.kill(env, self.rng.below(self.conns.len() as u64) as usize);
        }
    }

    /// Sends a request once, on its queue's connection or on another one that is alive.
    ///
    /// # Errors
    /// [`NbdError::Lost`]: it is to be sent again.
    pub async fn run(
        &self,
        env: &SimEnv,
        tag: &mut Tag,
        command: Command,
        patience: Duration,
    ) -> Result<Vec<u8>, NbdError> {
        let alive = |index: &usize| self.client(*index).is_some();
        let own = usize::from(tag.queue);
        let Some(index) = [own].into_iter().chain(0..self.conns.len()).find(alive) else {
            return Err(NbdError::Lost);
        };
        let client = self.client(index).expect("it was looked for");
        tag.count = tag.count.wrapping_add(1);
        let named =
            |queue: usize| u64::from(tag.count) << 32 | (queue as u64) << 16 | u64::from(tag.tag);
        let handle = match self.numbering {
            Numbering::Big => named(own),
            Numbering::Little => named(own).swap_bytes(),
            Numbering::Hidden => named(index),
        };
        if self.rng.chance(STUCK_RATE) {
            self.stick(env, index, handle, command);
            return Err(NbdError::Lost);
        }
        let mut dead = self.conns[index].dead.subscribe();
        let outcome = tokio::select! {
            biased;
            _ = dead.wait_for(|&dead| dead) => Err(NbdError::Lost),
            outcome = client.run_as(handle, command) => outcome,
            () = env.sleep(patience) => Err(NbdError::Lost),
        };
        if outcome == Err(NbdError::Lost) {
            self.kill(env, index);
        }
        outcome
    }

    /// Drops a connection but delivers its request late: TCP retransmits for minutes after a socket
    /// is closed. The retry on another connection may complete first.
    fn stick(&self, env: &SimEnv, index: usize, handle: u64, command: Command) {
        let Some(client) = self.client(index) else { return };
        self.kill(env, index);
        let longest = if self.rng.chance(500_000) { REACTION_MS_MAX } else { ZOMBIE_MS_MAX };
        let late = Duration::from_millis(self.rng.between(0, longest));
        let later = env.clone();
        env.spawn(async move {
            later.sleep(late).await;
            // The host no longer waits for this reply.
            let _ = client.run_as(handle, command).await;
        });
    }

    fn client(&self, index: usize) -> Option<Rc<NbdClient>> {
        self.conns[index].client.borrow().clone().filter(|client| !client.is_lost())
    }

    /// Drops a connection on the host's side. The server notices after a random delay.
    fn kill(&self, env: &SimEnv, index: usize) {
        let Some(client) = self.conns[index].client.take() else { return };
        self.conns[index].dead.send_replace(true);
        self.note_loss(env);
        let late = Duration::from_millis(self.rng.between(0, ZOMBIE_MS_MAX));
        let later = env.clone();
        env.spawn(async move {
            later.sleep(late).await;
            drop(client);
        });
    }
}
