//! Whether a starting pool has the history that the cluster knows (hazard **amnesia**).
//!
//! A rolled-back pool raises its boot counter on every restart, so the counter alone would
//! eventually let it in. Its marks, however, remain those of the old copy.

use crate::command::NodeBooted;
use crate::records::Pool;

/// What a pool reports about its history; see the superblock in `docs/internals/disk-format.md`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Marks {
    /// The last mark that it knows to be accepted; 0 = none.
    pub settled: u64,
    /// The start, by boot counter, that was accepted with it.
    pub settled_boot: u64,
    /// The mark that it offers.
    pub offered: u64,
}

/// How a pool's start relates to the last accepted one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Past {
    /// It is the pool that was accepted last, or a later start of it.
    SameOrLater,
    /// The pool is certainly an older copy, even if this copy of the cluster state is stale.
    RolledBack,
    /// The pool records an accepted start that is not known here.
    Unknown,
}

impl Marks {
    /// The marks in a start report.
    pub fn of(command: &NodeBooted) -> Self {
        let NodeBooted { settled, settled_boot, offered, .. } = *command;
        Self { settled, settled_boot, offered }
    }
}

impl Pool {
    /// Compares a start with what was accepted last.
    pub fn past_of(&self, boot_counter: u64, incarnation: u64, marks: Marks) -> Past {
        let same_start = boot_counter == self.boot_counter;
        if boot_counter < self.boot_counter || (same_start && incarnation != self.incarnation) {
            return Past::RolledBack;
        }
        let Some(accepted) = self.mark else { return Past::SameOrLater };
        if marks.settled_boot > self.boot_counter {
            return Past::Unknown;
        }
        // If the process died before it recorded the acceptance, the accepted mark is still the
        // offered one. Otherwise it is the settled one.
        let noted = marks.settled_boot == self.boot_counter;
        let mark = if noted { marks.settled } else { marks.offered };
        if mark == accepted.get() { Past::SameOrLater } else { Past::RolledBack }
    }
}
