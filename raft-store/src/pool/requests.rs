//! The checkpoints that were asked of the keeper, and are not made yet.

use std::cell::Cell;
use std::time::Duration;

use ballast_env::clock::Instant;

use crate::limits::KEEPER_PERIOD_MS;

/// Why a checkpoint is wanted before the log asks for one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    /// Recovery found suspects. The next would find them suspect again, even if they caught up.
    Suspects,
    /// Recovery replayed records. One more damaged block could lead the next to another result.
    Replayed,
    /// A block was repaired. A crash would bring the damage back.
    Repaired,
}

#[derive(Default)]
pub(crate) struct Requests {
    due_at: Cell<Option<Instant>>,
    has_suspects: Cell<bool>,
}

impl Requests {
    pub fn add(&self, reason: Reason, now: Instant) {
        let at = match reason {
            Reason::Suspects | Reason::Replayed => now,
            // Damage comes in bursts, so the repairs of one period share a checkpoint.
            Reason::Repaired => now.after(Duration::from_millis(KEEPER_PERIOD_MS)),
        };
        self.due_at.set(Some(self.due_at.get().map_or(at, |due| due.min(at))));
        self.has_suspects.set(self.has_suspects.get() || reason == Reason::Suspects);
    }

    pub fn is_due(&self, now: Instant) -> bool {
        self.has_suspects.get() || self.due_at.get().is_some_and(|at| now >= at)
    }

    /// Whether a restart would find the suspects of the last recovery again.
    pub fn has_suspects(&self) -> bool {
        self.has_suspects.get()
    }

    /// A checkpoint has frozen the pool: later requests need another.
    pub fn note_frozen(&self) {
        self.due_at.set(None);
    }

    pub fn note_durable(&self) {
        self.has_suspects.set(false);
    }
}
