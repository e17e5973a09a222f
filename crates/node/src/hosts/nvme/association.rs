//! One host's association with this node: an admin queue, an I/O queue, and the path's state.
//!
//! The state only moves forward, from standby to open to over. So an association has one generation
//! at most, and a command that the host repeats elsewhere runs under a newer one. Never touches a
//! socket.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use ballast_block::GroupId;
use ballast_env::clock::Instant;
use ballast_nvme_tcp::names::Subsystem;
use ballast_nvme_tcp::{AnaState, Controller};
use tokio::sync::Notify;

use crate::counter;
use crate::hosts::Hosts;
use crate::hosts::client::VolumeClient;

/// What an association leads to.
#[derive(Clone, Debug)]
pub(super) struct Target {
    pub(super) subsystem: Subsystem,
    pub(super) group_id: GroupId,
    pub(super) read_only: bool,
    /// In bytes, when the host connected.
    pub(super) size: u64,
    /// The volume's name, for the log.
    pub(super) volume: String,
}

/// Why an association ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Ending {
    #[error("the host has closed a queue, or reset the controller")]
    HostLeft,
    #[error("the host has connected again")]
    Superseded,
    #[error("the host is silent")]
    HostSilent,
    #[error("the host has not set up its I/O queue")]
    Incomplete,
    #[error("another path has taken over")]
    Fenced,
    #[error("a command is fenced or malformed, or has waited too long for space or a majority")]
    Unanswerable,
    #[error("the lease has ended, or the volume is deleted")]
    LeaseOver,
    #[error("this node has no replica any more")]
    ReplicaGone,
    #[error("this node does not reach a majority of the replicas")]
    CutOff,
    #[error("this node stops")]
    Stopping,
}

enum Path {
    Standby,
    Open(Rc<VolumeClient>),
    Over,
}

/// What the queues of an association and the task that opens its path share.
pub(super) struct Association {
    pub(super) id: u16,
    pub(super) target: Target,
    /// The host's NQN.
    pub(super) host: String,
    /// Its address, for the log.
    pub(super) from: String,
    pub(super) controller: RefCell<Controller>,
    path: RefCell<Path>,
    pub(super) begun: Instant,
    /// When the host last sent a command.
    pub(super) heard: Cell<Instant>,
    pub(super) has_io_queue: Cell<bool>,
    /// Whether the host has sent I/O since the path opened.
    pub(super) was_used: Cell<bool>,
    /// Since when commands are in flight and none has completed.
    pub(super) waiting_since: Cell<Option<Instant>>,
    /// The size in bytes that the host was told last; 0 if it asked in vain.
    pub(super) size_told: Cell<Option<u64>>,
    /// The size in the cluster's state, and the revision of that state.
    pub(super) size_known: Cell<u64>,
    pub(super) revision_seen: Cell<u64>,
    /// When that size last grew, and how often that has been announced.
    pub(super) growth: Cell<Option<(Instant, usize)>>,
    /// How often the leader has decided a request to open the path.
    pub(super) decisions: Cell<u64>,
    /// An administrator wants this path open, even if another one lives.
    pub(super) takes_over: Cell<bool>,
    /// A standby should check whether the open path lives, and an open path its own state.
    pub(super) should_look: Cell<bool>,
    changed: Notify,
}

impl Association {
    pub(super) fn new(
        (id, controller): (u16, Controller),
        target: Target,
        (host, from): (String, String),
        now: Instant,
    ) -> Self {
        let size_known = Cell::new(target.size);
        Self {
            id,
            target,
            host,
            from,
            controller: RefCell::new(controller),
            path: RefCell::new(Path::Standby),
            begun: now,
            heard: Cell::new(now),
            has_io_queue: Cell::new(false),
            was_used: Cell::new(false),
            waiting_since: Cell::new(None),
            size_told: Cell::new(None),
            size_known,
            growth: Cell::new(None),
            revision_seen: Cell::new(0),
            decisions: Cell::new(0),
            takes_over: Cell::new(false),
            should_look: Cell::new(false),
            changed: Notify::new(),
        }
    }

    /// Wakes whoever waits in [`Self::until`].
    pub(super) fn notify(&self) {
        self.changed.notify_waiters();
    }

    /// Waits until the association is `such`.
    pub(super) async fn until(&self, such: impl Fn(&Self) -> bool) {
        while !such(self) {
            self.changed.notified().await;
        }
    }

    /// The attachment, while the path is open.
    pub(super) fn client(&self) -> Option<Rc<VolumeClient>> {
        match &*self.path.borrow() {
            Path::Open(client) => Some(client.clone()),
            Path::Standby | Path::Over => None,
        }
    }

    pub(super) fn is_over(&self) -> bool {
        matches!(*self.path.borrow(), Path::Over)
    }

    pub(super) fn is_standby(&self) -> bool {
        matches!(*self.path.borrow(), Path::Standby)
    }

    pub(super) fn look(&self) {
        self.should_look.set(true);
        self.notify();
    }

    /// Asks a standby to open in place of its lease's open path, and waits until it has.
    pub(super) async fn take_over(&self) {
        self.takes_over.set(true);
        self.notify();
        self.until(|it| !it.is_standby()).await;
    }

    /// Opens the path, whose attachment is committed. Only then may the host hear of it.
    pub(super) fn open(&self, client: Rc<VolumeClient>, state: AnaState) {
        let before = self.path.replace(Path::Open(client));
        assert!(matches!(before, Path::Standby), "only a standby opens");
        tracing::info!(from = self.from, volume = self.target.volume, "NVMe path open");
        self.controller.borrow_mut().set_ana(state);
        self.notify();
    }

    /// Changes the controller, and has the admin queue send the events that result.
    pub(super) fn tell(&self, change: impl FnOnce(&mut Controller)) {
        change(&mut self.controller.borrow_mut());
        if self.controller.borrow().has_event() {
            self.notify();
        }
    }

    /// Ends the association: no I/O of it is run or answered any more, and another path may open.
    pub(super) fn end(&self, hosts: &Hosts, why: Ending) {
        match self.path.replace(Path::Over) {
            Path::Over => return,
            Path::Open(client) => client.release_attachment(),
            Path::Standby => {}
        }
        tracing::info!(from = self.from, volume = self.target.volume, %why, "NVMe path ended");
        if matches!(why, Ending::HostSilent | Ending::CutOff) {
            counter::add(&hosts.nvme.timed_out, 1);
        }
        hosts.nvme.living.borrow_mut().remove(&(self.target.group_id, self.id));
        self.controller.borrow_mut().end();
        self.notify();
    }
}
