//! A volume's rollback, flatten or rekey as its log has it, and which of its writes apply accepts.
//!
//! The cluster group asks for the first two. A rekey begins by itself, whenever the head has blocks
//! under an old key and nothing else runs.
//!
//! Pure, part of the replicated state. The writes are the leader's own: they have attachment 0, and
//! name their rewrite as their generation. Apply refuses those of any other rewrite, and a
//! flatten's copy of blocks that a host has written since the leader looked them up (hazard
//! **late-copy**). `crates/volume/src/write/rewrite.rs` proposes them.

use std::collections::VecDeque;
use std::ops::Range;

use ballast_block::{AttachmentId, Generation, Sequence, SnapshotId};
use ballast_env::planted::PlantedBug;
use ballast_raft_store::entry::Origin;
use ballast_raft_store::replica::Goal;
use prost::Message;

use super::command::RewriteV1;
use super::snapshots::id_of;
use crate::limits::FLATTEN_RECENT_WRITES_MAX;

/// The attachment of a leader's own writes. No host has it.
pub(crate) const OWN: AttachmentId = AttachmentId(0);

/// A rollback, a flatten or a rekey that has begun and not ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rewrite {
    /// The snapshot revision that asked for it. A rekey has a number that no revision reaches.
    pub number: u64,
    pub goal: Goal,
    /// Whether it leaves zeroes in place of blocks that no replica can read.
    pub skip_damaged: bool,
}

/// What a volume's log knows of its rollbacks and flattens.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rewrites {
    /// The number of the last one that was asked for.
    last: u64,
    running: Option<Rewrite>,
    last_rollback: u64,
    flattened: Option<Sequence>,
    /// How many writes and trims of hosts the running flatten has seen applied.
    seen: u64,
    /// The blocks of the last of those, oldest first.
    recent: VecDeque<Range<u64>>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct RewritesV1 {
    #[prost(uint64, tag = "1")]
    last: u64,
    #[prost(message, optional, tag = "2")]
    running: Option<RewriteV1>,
    /// The sequence at which the running rollback began, or up to which a rekey replaces blocks.
    #[prost(uint64, tag = "3")]
    upto: u64,
    #[prost(uint64, tag = "4")]
    last_rollback: u64,
    #[prost(uint64, optional, tag = "5")]
    flattened: Option<u64>,
    #[prost(uint64, tag = "6")]
    seen: u64,
    /// Pairs of first block and length.
    #[prost(uint64, repeated, tag = "7")]
    recent: Vec<u64>,
    #[prost(bool, tag = "8")]
    is_rekey: bool,
}

impl Rewrite {
    /// The rewrite that `asked` means for a volume at sequence `now`; `None` if it is malformed.
    pub(crate) fn of(asked: &RewriteV1, now: Sequence) -> Option<Self> {
        let goal = match &asked.back_to {
            Some(id) => Goal::Rollback { to: id_of(id)?, upto: now },
            None => Goal::Flatten,
        };
        Some(Self { number: asked.number, goal, skip_damaged: asked.skip_damaged })
    }

    pub fn target(&self) -> Option<SnapshotId> {
        match self.goal {
            Goal::Rollback { to, .. } => Some(to),
            Goal::Flatten | Goal::Rekey { .. } => None,
        }
    }

    /// Whether it writes blocks anew under the newest data key.
    pub fn is_rekey(&self) -> bool {
        matches!(self.goal, Goal::Rekey { .. })
    }
}

impl Rewrites {
    pub fn running(&self) -> Option<Rewrite> {
        self.running
    }

    pub fn rolling_back_to(&self) -> Option<SnapshotId> {
        self.running?.target()
    }

    /// The number of the last rollback or flatten, if that has ended; else 0.
    pub fn ended(&self) -> u64 {
        if self.running.is_some_and(|rewrite| !rewrite.is_rekey()) { 0 } else { self.last }
    }

    /// The sequence from which on the volume reads no base.
    pub fn flattened(&self) -> Option<Sequence> {
        self.flattened
    }

    /// Changes whenever a rollback begins.
    pub(crate) fn last_rollback(&self) -> u64 {
        self.last_rollback
    }

    /// The origin of a write of `rewrite` whose blocks are looked up after this call.
    pub(crate) fn origin(&self, rewrite: Rewrite) -> Origin {
        let generation = Generation(rewrite.number);
        Origin { attachment: OWN, generation, request: self.seen, ..Origin::default() }
    }

    /// Whether a rewrite was never asked for before. The cluster group repeats one until it has
    /// heard of its end, and after a recovery it may have forgotten that.
    pub(crate) fn is_new(&self, rewrite: &Rewrite) -> bool {
        rewrite.number > self.last
    }

    /// Begins a rewrite in place of the running one.
    pub(crate) fn begin(&mut self, rewrite: Rewrite) {
        self.stop();
        (self.last, self.running) = (rewrite.number, Some(rewrite));
        if rewrite.target().is_some() {
            self.last_rollback = rewrite.number;
        }
    }

    /// Begins a rekey, while nothing else runs.
    pub(crate) fn begin_rekey(&mut self, number: u64, upto: Sequence) {
        assert_eq!(self.running, None, "a rekey takes nothing's place");
        self.running = Some(Rewrite { number, goal: Goal::Rekey { upto }, skip_damaged: false });
    }

    /// Counts a rewrite as ended without beginning it.
    pub(crate) fn pass_over(&mut self, rewrite: &Rewrite) {
        self.last = rewrite.number;
    }

    /// Ends the rewrite of that number at sequence `now`, and returns it if it was running.
    pub(crate) fn end(&mut self, number: u64, now: Sequence) -> Option<Rewrite> {
        let rewrite = self.running.filter(|rewrite| rewrite.number == number)?;
        self.stop();
        if rewrite.goal == Goal::Flatten {
            self.flattened.get_or_insert(now);
        }
        Some(rewrite)
    }

    /// Drops the running rewrite unfinished.
    pub(crate) fn stop(&mut self) {
        (self.running, self.seen, self.recent) = (None, 0, VecDeque::new());
    }

    pub(crate) fn note_host(&mut self, blocks: Range<u64>) {
        if self.running.is_some() {
            if self.recent.len() == FLATTEN_RECENT_WRITES_MAX {
                self.recent.pop_front();
            }
            self.recent.push_back(blocks);
            self.seen += 1;
        }
    }

    /// Whether the leader's own write or trim of `blocks` may be applied.
    pub(crate) fn admits(
        &self,
        origin: &Origin,
        blocks: &Range<u64>,
        planted: Option<PlantedBug>,
    ) -> bool {
        let is_current = |rewrite: Rewrite| {
            rewrite.number == origin.generation.0
                || planted == Some(PlantedBug::ReplacedRewriteGoesOn)
        };
        let since = self.seen.checked_sub(origin.request).map(|count| count as usize);
        let first = since.and_then(|count| self.recent.len().checked_sub(count));
        let overlaps = |range: &Range<u64>| range.start < blocks.end && blocks.start < range.end;
        let is_untouched = first.is_some_and(|first| !self.recent.range(first..).any(overlaps));
        self.running.is_some_and(is_current)
            && (is_untouched || planted == Some(PlantedBug::CopyOverHost))
    }

    /// `None` if there never was a rewrite: older versions can read such a state.
    pub(crate) fn to_state(&self) -> Option<RewritesV1> {
        let running = self.running.map(|rewrite| RewriteV1 {
            number: rewrite.number,
            back_to: rewrite.target().map(|id| id.as_bytes().into()),
            skip_damaged: rewrite.skip_damaged,
        });
        let upto = match self.running.map(|rewrite| rewrite.goal) {
            Some(Goal::Rollback { upto, .. } | Goal::Rekey { upto }) => upto.0,
            Some(Goal::Flatten) | None => 0,
        };
        (self.last > 0 || running.is_some()).then(|| RewritesV1 {
            last: self.last,
            running,
            upto,
            last_rollback: self.last_rollback,
            flattened: self.flattened.map(|from| from.0),
            seen: self.seen,
            recent: self
                .recent
                .iter()
                .flat_map(|range| [range.start, range.end - range.start])
                .collect(),
            is_rekey: self.running.is_some_and(|rewrite| rewrite.is_rekey()),
        })
    }

    pub(crate) fn from_state(state: &RewritesV1) -> Option<Self> {
        let upto = Sequence(state.upto);
        let running = match &state.running {
            Some(asked) if state.is_rekey => {
                Some(Rewrite { goal: Goal::Rekey { upto }, ..Rewrite::of(asked, upto)? })
            }
            Some(asked) => Some(Rewrite::of(asked, upto)?),
            None => None,
        };
        let recent = state
            .recent
            .as_chunks::<2>()
            .0
            .iter()
            .map(|pair| pair[0]..pair[0].saturating_add(pair[1]));
        Some(Self {
            last: state.last,
            running,
            last_rollback: state.last_rollback,
            flattened: state.flattened.map(Sequence),
            seen: state.seen,
            recent: recent.collect(),
        })
    }
}
