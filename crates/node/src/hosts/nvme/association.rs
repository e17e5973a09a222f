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

use super::activity::Activity;
use super::size::Size;
use crate::counter;
use crate::hosts::Hosts;
use crate::hosts::client::VolumeClient;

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
    #[error("this node does not reach a majority of the replicas")]
    CutOff,
    #[error("this node stops")]
    Stopping,
}

enum Path {
    Standby {
        was_decided: bool,
        /// An administrator wants this path open, even if another one lives.
        takes_over: bool,
    },
    Open {
        client: Rc<VolumeClient>,
        was_used: bool,
    },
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
    pub(super) activity: Activity,
    pub(super) size: Size,
    /// The revision of the cluster's state that the lease and the size were last checked against.
    revision_checked: Cell<u64>,
    /// A standby should check whether the open path lives, and an open path its own state.
    should_poll: Cell<bool>,
    changed: Notify,
}

impl Association {
    pub(super) fn new(
        (id, controller): (u16, Controller),
        target: Target,
        (host, from): (String, String),
        now: Instant,
    ) -> Self {
        let size = Size::new(target.size);
        Self {
            id,
            target,
            host,
            from,
            controller: RefCell::new(controller),
            path: RefCell::new(Path::Standby { was_decided: false, takes_over: false }),
            activity: Activity::new(now),
            size,
            revision_checked: Cell::new(0),
            should_poll: Cell::new(false),
            changed: Notify::new(),
        }
    }

    /// Wakes whoever waits in [`Self::until`].
    pub(super) fn notify(&self) {
        self.changed.notify_waiters();
    }

    pub(super) async fn until(&self, such: impl Fn(&Self) -> bool) {
        while !such(self) {
            self.changed.notified().await;
        }
    }

    /// The attachment, while the path is open.
    pub(super) fn client(&self) -> Option<Rc<VolumeClient>> {
        match &*self.path.borrow() {
            Path::Open { client, .. } => Some(client.clone()),
            Path::Standby { .. } | Path::Over => None,
        }
    }

    pub(super) fn is_over(&self) -> bool {
        matches!(*self.path.borrow(), Path::Over)
    }

    pub(super) fn is_standby(&self) -> bool {
        matches!(*self.path.borrow(), Path::Standby { .. })
    }

    /// Whether a leader has decided a request to open the path, or none is needed any more.
    pub(super) fn was_decided(&self) -> bool {
        !matches!(*self.path.borrow(), Path::Standby { was_decided: false, .. })
    }

    pub(super) fn note_decision(&self) {
        if let Path::Standby { was_decided, .. } = &mut *self.path.borrow_mut() {
            *was_decided = true;
        }
        self.notify();
    }

    pub(super) fn was_used(&self) -> bool {
        matches!(*self.path.borrow(), Path::Open { was_used: true, .. })
    }

    /// Notes I/O from the host. The first changes the path's ANA state.
    pub(super) fn note_use(&self) {
        let is_first = match &mut *self.path.borrow_mut() {
            Path::Open { was_used, .. } => !std::mem::replace(was_used, true),
            Path::Standby { .. } | Path::Over => false,
        };
        if is_first {
            self.request_poll();
        }
    }

    /// Notes that the cluster's state is being checked at `revision`. Returns whether that is new.
    pub(super) fn note_revision(&self, revision: u64) -> bool {
        self.revision_checked.replace(revision) != revision
    }

    /// Has the task in `opening` check the path again.
    pub(super) fn request_poll(&self) {
        self.should_poll.set(true);
        self.notify();
    }

    /// Clears the request, so that one that is made during the poll causes another.
    pub(super) fn begin_poll(&self) {
        self.should_poll.set(false);
    }

    pub(super) fn should_poll(&self) -> bool {
        self.should_poll.get()
    }

    /// Asks a standby to open in place of its lease's open path, and waits until it has.
    pub(super) async fn take_over(&self) {
        if let Path::Standby { takes_over, .. } = &mut *self.path.borrow_mut() {
            *takes_over = true;
        }
        self.notify();
        self.until(|association| !association.is_standby()).await;
    }

    pub(super) fn takes_over(&self) -> bool {
        matches!(*self.path.borrow(), Path::Standby { takes_over: true, .. })
    }

    pub(super) fn cancel_take_over(&self) {
        if let Path::Standby { takes_over, .. } = &mut *self.path.borrow_mut() {
            *takes_over = false;
        }
    }

    /// Opens the path, whose attachment is committed. Only then may the host hear of it.
    pub(super) fn open(&self, client: Rc<VolumeClient>, state: AnaState) {
        let before = self.path.replace(Path::Open { client, was_used: false });
        assert!(matches!(before, Path::Standby { .. }), "only a standby opens");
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
            Path::Open { client, .. } => client.release_attachment(),
            Path::Standby { .. } => {}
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
