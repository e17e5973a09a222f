//! Coverage marks: what shows that the faults of a run reached the guard of a guarantee.
//!
//! A run that passes proves little if, say, no damaged block was ever read. So a test names the
//! marks that its run must reach, and the faults go on until it has. Marks are only counted: they
//! are not in the trace, and never influence the nodes or the hosts.

use std::cell::RefCell;
use std::collections::BTreeMap;

/// Something that happened in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Mark {
    /// A process crashed.
    Crash,
    /// A host's write was acknowledged.
    WriteDone,
    /// All nodes lost power within a millisecond of acknowledging a write.
    PowerLossAtWrite,
    /// A process crashed while a write of several blocks was in flight.
    CrashDuringWrite,
    /// A node that started replayed its log.
    Replay,
    /// A replica still took itself for the leader when a newer one was elected.
    DeposedLeader,
    /// A host's read was in flight while there was such a replica.
    ReadBesideDeposedLeader,
    /// A write was in flight, or was sent, after its attachment or its lease had been replaced.
    FencedWrite,
    /// A host was refused permission to format.
    FormatRefused,
    /// A process crashed between the request for a snapshot and its answer.
    CrashDuringSnapshot,
    /// A node found a block or a log entry whose checksum fails.
    DamageFound,
    /// Frames waited in the queue to a peer.
    PeerBacklog,
    /// A pool stopped after a failed write.
    PoolFailed,
    /// A replica that may have lost what it acknowledged was cleared.
    SuspectCleared,
    /// A replaced replica was freed.
    ReplicaFreed,
    /// A pool reported that it is full.
    PoolFull,
    /// A write was held for lack of space until the node refused it.
    WriteHeld,
    /// A replica that answered, and had a leader, was reported as not in sync.
    ToldBehind,
}

/// How often each mark was reached.
#[derive(Debug, Default)]
pub struct Coverage(RefCell<BTreeMap<Mark, u64>>);

impl Coverage {
    /// Counts `mark` if it `is_reached`.
    pub fn mark_if(&self, is_reached: bool, mark: Mark) {
        *self.0.borrow_mut().entry(mark).or_default() += u64::from(is_reached);
    }

    /// Counts `mark`.
    pub fn mark(&self, mark: Mark) {
        self.mark_if(true, mark);
    }

    /// How often `mark` was reached so far.
    pub fn count(&self, mark: Mark) -> u64 {
        self.0.borrow().get(&mark).copied().unwrap_or(0)
    }

    /// Those of `wanted` that were not reached so far.
    pub fn missing(&self, wanted: &[Mark]) -> Vec<Mark> {
        wanted.iter().copied().filter(|mark| self.count(*mark) == 0).collect()
    }
}
