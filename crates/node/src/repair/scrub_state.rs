//! What scrubbing has found on a pool, and how far it has come.
//!
//! The pool's checkpoint stores both, so that a restart neither hides damage nor begins a pass
//! again. Release 0.2.0 skips the field, which therefore needs no feature level.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use ballast_block::ReplicaId;
use ballast_raft_store::pool::Pool;
use prost::Message;
use tokio::sync::Notify;

use crate::counter::add;
use crate::limits::SCRUB_FINDINGS_MAX;

/// The passes over a pool. Times are milliseconds since 1970.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct ProgressV1 {
    /// Where the pass under way continues.
    #[prost(message, optional, tag = "1")]
    pub(super) next: Option<BlockV1>,
    /// The pass under way has left out something that it could not read.
    #[prost(bool, tag = "2")]
    pub(super) has_gaps: bool,
    /// The damage found during the pass under way.
    #[prost(uint64, tag = "3")]
    pub(super) damaged: u64,
    /// When the first pass began.
    #[prost(uint64, optional, tag = "4")]
    pub(super) first_ms: Option<u64>,
    /// When the last complete pass ended.
    #[prost(uint64, optional, tag = "5")]
    pub(crate) whole_ms: Option<u64>,
    /// The damage found during the last complete pass.
    #[prost(uint64, tag = "6")]
    pub(crate) whole_damaged: u64,
}

impl ProgressV1 {
    /// For how long the pool has gone without a complete pass, if a pass has ever begun.
    pub(crate) fn unread_ms(&self, now_ms: u64) -> Option<u64> {
        self.whole_ms.or(self.first_ms).map(|since| now_ms.saturating_sub(since))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub(super) struct BlockV1 {
    #[prost(uint64, tag = "1")]
    pub(super) replica: u64,
    #[prost(uint64, tag = "2")]
    pub(super) block: u64,
}

impl BlockV1 {
    pub(super) fn new(replica: ReplicaId, block: u64) -> Self {
        Self { replica: replica.0, block }
    }
}

#[derive(Clone, PartialEq, Message)]
struct ScrubsV1 {
    #[prost(message, required, tag = "1")]
    progress: ProgressV1,
    #[prost(message, repeated, tag = "2")]
    unrepaired: Vec<BlockV1>,
    #[prost(message, repeated, tag = "3")]
    differing: Vec<BlockV1>,
    #[prost(message, repeated, tag = "4")]
    outvoted: Vec<BlockV1>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Finding {
    /// The block is damaged, and no peer could supply it.
    Unrepaired,
    /// Another replica holds something else.
    Differing,
    /// A majority of the replicas agree on something else.
    Outvoted,
}

pub(crate) struct Scrubs {
    pool: Pool,
    pub(crate) bytes: Cell<u64>,
    pub(crate) damaged: Cell<u64>,
    /// Blocks that were compared with those of another replica.
    pub(crate) compared: Cell<u64>,
    /// Complete passes that ended since the start.
    pub(super) passes: Cell<u64>,
    progress: Cell<ProgressV1>,
    /// At most [`SCRUB_FINDINGS_MAX`] blocks for each [`Finding`].
    findings: RefCell<[BTreeSet<BlockV1>; 3]>,
    /// The findings have changed since the last checkpoint that was made for them.
    is_unsaved: Cell<bool>,
    /// Notified when a peer says that a block here is outvoted.
    pub(super) recheck_now: Notify,
}

impl Scrubs {
    pub(super) fn load(pool: &Pool) -> Self {
        let stored = ScrubsV1::decode(pool.scrub_state()).expect("a checkpoint has a checksum");
        let ScrubsV1 { progress, unrepaired, differing, outvoted } = stored;
        let scrubs = Self {
            pool: pool.clone(),
            bytes: Cell::new(0),
            damaged: Cell::new(0),
            compared: Cell::new(0),
            passes: Cell::new(0),
            progress: Cell::new(progress),
            findings: RefCell::new([unrepaired, differing, outvoted].map(BTreeSet::from_iter)),
            is_unsaved: Cell::new(false),
            recheck_now: Notify::new(),
        };
        scrubs.places().into_iter().for_each(|(replica, _)| scrubs.tell_outvoted(replica));
        scrubs
    }

    pub(crate) fn progress(&self) -> ProgressV1 {
        self.progress.get()
    }

    /// Changes the progress. The pool's next checkpoint stores it.
    pub(super) fn advance(&self, change: impl FnOnce(&mut ProgressV1)) {
        let mut progress = self.progress.get();
        change(&mut progress);
        self.progress.set(progress);
        self.hand_to_pool();
    }

    pub(super) fn note_read(&self, bytes: u64, damaged: u64) {
        add(&self.bytes, bytes);
        add(&self.damaged, damaged);
        self.progress.update(|old| ProgressV1 { damaged: old.damaged + damaged, ..old });
    }

    pub(crate) fn count(&self, finding: Finding) -> usize {
        self.findings.borrow()[finding as usize].len()
    }

    pub(crate) fn of(&self, finding: Finding, id: ReplicaId) -> Vec<u64> {
        let all = BlockV1::new(id, 0)..=BlockV1::new(id, u64::MAX);
        self.findings.borrow()[finding as usize].range(all).map(|found| found.block).collect()
    }

    pub(super) fn places(&self) -> BTreeSet<(ReplicaId, u64)> {
        let findings = self.findings.borrow();
        findings.iter().flatten().map(|found| (ReplicaId(found.replica), found.block)).collect()
    }

    /// Replaces a replica's findings in `from..end` with `blocks`, and returns the new ones.
    pub(super) fn renew(
        &self,
        finding: Finding,
        id: ReplicaId,
        (from, end): (u64, u64),
        blocks: &[u64],
    ) -> Vec<u64> {
        let (before, has_changed) = {
            let places = &mut self.findings.borrow_mut()[finding as usize];
            let range = BlockV1::new(id, from)..BlockV1::new(id, end);
            let before = Vec::from_iter(places.extract_if(range.clone(), |_| true));
            let available = SCRUB_FINDINGS_MAX.saturating_sub(places.len());
            places.extend(blocks.iter().take(available).map(|&block| BlockV1::new(id, block)));
            let has_changed = places.range(range).ne(&before);
            (before, has_changed)
        };
        if has_changed {
            self.is_unsaved.set(true);
            self.hand_to_pool();
            self.tell_outvoted(id);
        }
        blocks.iter().copied().filter(|&block| !before.contains(&BlockV1::new(id, block))).collect()
    }

    /// Whether the findings have changed since the last call.
    pub(super) fn take_unsaved(&self) -> bool {
        self.is_unsaved.take()
    }

    fn hand_to_pool(&self) {
        let findings = self.findings.borrow();
        let [unrepaired, differing, outvoted] =
            findings.each_ref().map(|blocks| blocks.iter().copied().collect());
        let stored = ScrubsV1 { progress: self.progress.get(), unrepaired, differing, outvoted };
        self.pool.set_scrub_state(stored.encode_to_vec().into());
    }

    fn tell_outvoted(&self, id: ReplicaId) {
        if let Some(replica) = self.pool.replica(id) {
            replica.set_outvoted(self.of(Finding::Outvoted, id));
        }
    }
}
