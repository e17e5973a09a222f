//! The attachments that may write to a volume, and which of their requests were applied.
//!
//! Pure, part of the replicated state. Guarantees **fenced** and **linearizable**: an attachment
//! that is not listed here writes nothing, and a write that a node retries is applied once.

use std::collections::{BTreeMap, BTreeSet};

use ballast_block::{AttachmentId, Epoch, Generation, NodeId};
use ballast_raft_store::entry::Origin;
use ballast_raft_store::types::Rejection;
use prost::Message;

use super::command::Writer;
use super::leases::LeaseTable;
use crate::limits::APPLIED_AHEAD_MAX;

/// The attachments that may write: one, or one for each lease that shares the volume.
#[derive(Default)]
pub(crate) struct Writers(BTreeMap<AttachmentId, WriterState>);

struct WriterState {
    writer: Writer,
    /// Requests below this number were answered to the host, so they are not retried any more.
    answered_below: u64,
    /// Requests at or above `answered_below` that were applied: few, unless an early one hangs; see
    /// [`Writers::must_wait`].
    applied: BTreeSet<u64>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct WriterV1 {
    #[prost(uint64, tag = "1")]
    attachment: u64,
    #[prost(uint32, tag = "2")]
    node: u32,
    #[prost(uint64, tag = "3")]
    answered_below: u64,
    #[prost(uint64, repeated, tag = "4")]
    applied: Vec<u64>,
    #[prost(uint64, tag = "5")]
    generation: u64,
    #[prost(uint64, tag = "6")]
    epoch: u64,
}

impl Writers {
    pub(crate) fn all(&self) -> impl Iterator<Item = Writer> {
        self.0.values().map(|state| state.writer)
    }

    pub(crate) fn newest(&self) -> Option<Writer> {
        self.all().max_by_key(|writer| writer.generation)
    }

    pub(crate) fn get(&self, attachment: AttachmentId) -> Option<Writer> {
        self.0.get(&attachment).map(|state| state.writer)
    }

    /// Adds a writer. It replaces the writer under the same lease, and all others too unless the
    /// lease is shared.
    pub(crate) fn admit(&mut self, new: Writer, shared: bool) {
        assert!(self.all().all(|old| old.generation < new.generation), "generations only grow");
        self.0.retain(|_, old| shared && old.writer.epoch != new.epoch);
        let state = WriterState { writer: new, answered_below: 0, applied: BTreeSet::new() };
        self.0.insert(new.attachment, state);
    }

    pub(crate) fn keep_leased(&mut self, leases: &LeaseTable) {
        self.0.retain(|_, state| leases.lets_write(state.writer.epoch));
    }

    pub(crate) fn remove(&mut self, attachment: AttachmentId, generation: Generation) {
        if self.get(attachment).is_some_and(|writer| writer.generation == generation) {
            self.0.remove(&attachment);
        }
    }

    /// Checks that a request may be applied. After [`Writers::note`], it counts as a duplicate.
    pub(crate) fn check(&self, origin: &Origin, leases: &LeaseTable) -> Result<(), Rejection> {
        let Some(WriterState { writer, answered_below, applied }) = self.0.get(&origin.attachment)
        else {
            let lease_ended = leases.has_ended(origin.epoch);
            let stale =
                if lease_ended { Rejection::StaleEpoch } else { Rejection::StaleGeneration };
            return Err(stale);
        };
        if writer.generation != origin.generation {
            return Err(Rejection::StaleGeneration);
        }
        if writer.epoch != origin.epoch {
            return Err(Rejection::StaleEpoch);
        }
        if origin.request < *answered_below || applied.contains(&origin.request) {
            return Err(Rejection::Duplicate);
        }
        Ok(())
    }

    /// Whether a request must be retried later, because too many were applied ahead of unanswered
    /// ones. A writer's earliest request never waits, nor does one that is already applied:
    /// answering those shortens the list.
    pub(crate) fn must_wait(&self, origin: &Origin) -> bool {
        let ahead: usize = self.0.values().map(|writer| writer.applied.len()).sum();
        let writer = self.0.get(&origin.attachment);
        ahead >= APPLIED_AHEAD_MAX
            && origin.request > origin.answered_below
            && !writer.is_some_and(|writer| writer.applied.contains(&origin.request))
    }

    /// Records that a checked request is applied.
    pub(crate) fn note(&mut self, origin: &Origin) {
        let writer = self.0.get_mut(&origin.attachment).expect("checked");
        if origin.answered_below > writer.answered_below {
            writer.answered_below = origin.answered_below;
            writer.applied = writer.applied.split_off(&origin.answered_below);
        }
        let is_new = writer.applied.insert(origin.request);
        assert!(is_new, "request {} of {} is applied twice", origin.request, origin.attachment);
    }

    pub(crate) fn to_state(&self) -> Vec<WriterV1> {
        let stored = |WriterState { writer, answered_below, applied }: &WriterState| WriterV1 {
            attachment: writer.attachment.0,
            node: writer.node.0,
            answered_below: *answered_below,
            applied: applied.iter().copied().collect(),
            generation: writer.generation.0,
            epoch: Epoch::encode(writer.epoch),
        };
        self.0.values().map(stored).collect()
    }

    pub(crate) fn from_state(writers: Vec<WriterV1>) -> Self {
        let state = |stored: WriterV1| {
            let writer = Writer {
                attachment: AttachmentId(stored.attachment),
                generation: Generation(stored.generation),
                node: NodeId(stored.node),
                epoch: Epoch::new(stored.epoch),
            };
            let (answered_below, applied) =
                (stored.answered_below, stored.applied.into_iter().collect());
            (writer.attachment, WriterState { writer, answered_below, applied })
        };
        Self(writers.into_iter().map(state).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(attachment: u64, request: u64, answered_below: u64) -> Origin {
        let attachment = AttachmentId(attachment);
        Origin { attachment, request, answered_below, ..Origin::default() }
    }

    #[test]
    fn requests_applied_ahead_of_an_unanswered_one_are_bounded() {
        let mut writers = Writers::default();
        for number in [1, 2] {
            let (attachment, epoch) = (AttachmentId(number), Epoch::new(number));
            let (generation, node) = (Generation(number), NodeId(1));
            writers.admit(Writer { attachment, generation, node, epoch }, true);
        }
        let mut next = 2;
        while !writers.must_wait(&request(1, next, 1)) {
            writers.note(&request(1, next, 1));
            next += 1;
        }
        assert!(writers.must_wait(&request(2, 8, 7)), "all writers share the state");
        assert!(!writers.must_wait(&request(1, 2, 1)), "it is applied: its answer was lost");
        for earliest in [request(1, 1, 1), request(2, 7, 7)] {
            assert!(!writers.must_wait(&earliest));
        }
        writers.note(&request(1, 1, 1));
        // With request 1 answered, `answered_below` moves past all that were applied ahead of it.
        writers.note(&request(1, next, next));
        assert!(!writers.must_wait(&request(1, next + 2, next + 1)));
    }
}
