//! Excerpts of other states than the applied one, for blocks that the applied state does not cover.
//!
//! An *excerpt* is the part of a state without which its blocks can't be read: a volume's wrapped
//! data keys. A held base ([`super::held`]) needs that of a state from before its deletion. A
//! resync in place needs that of the offered state, until the replica has applied as much. The
//! store never looks inside an excerpt, and a whole state may stand in for one.

use std::cell::RefCell;

use ballast_block::Sequence;
use bytes::Bytes;
use prost::Message;

use crate::replica::core::ReplicaInner;

/// Different excerpts of offered states that a partly resynced replica keeps, of about a KiB each.
/// It takes a change of keys between two interrupted resyncs to add one. The oldest goes first.
const OFFERED_EXCERPTS_MAX: usize = 16;

pub struct Excerpt {
    /// As the layer above encoded it.
    pub bytes: Bytes,
    /// It says nothing about newer versions.
    pub upto: Sequence,
}

/// An excerpt and what it is kept for, in memory and in a checkpoint.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ExcerptV1 {
    #[prost(bytes = "bytes", tag = "1")]
    bytes: Bytes,
    /// The sequences of the held bases that need it.
    #[prost(uint64, repeated, tag = "2")]
    cuts: Vec<u64>,
    /// The highest sequence that was offered with it; 0 if there is none above the applied one.
    #[prost(uint64, tag = "3")]
    offered: u64,
}

/// A replica's excerpts, all different, oldest first.
#[derive(Default)]
pub(crate) struct Excerpts(RefCell<Vec<ExcerptV1>>);

impl Excerpts {
    pub fn recall(&self, saved: &[ExcerptV1]) {
        // A slice would keep the checkpoint's whole body in memory.
        let copy = |excerpt: &ExcerptV1| ExcerptV1 {
            bytes: excerpt.bytes.to_vec().into(),
            ..excerpt.clone()
        };
        self.0.replace(saved.iter().map(copy).collect());
    }

    /// Keeps `bytes` while the base at `cut` is held.
    pub fn keep_for_base(&self, bytes: &Bytes, cut: Sequence) {
        self.change(bytes, |excerpt| excerpt.cuts.push(cut.0));
    }

    /// Keeps `bytes` until `upto` is applied.
    pub fn keep_for_offer(&self, bytes: &Bytes, upto: Sequence) {
        self.change(bytes, |excerpt| excerpt.offered = excerpt.offered.max(upto.0));
        let mut all = self.0.borrow_mut();
        let offers = all.iter_mut().rev().filter(|excerpt| excerpt.offered > 0);
        offers.skip(OFFERED_EXCERPTS_MAX).for_each(|excerpt| excerpt.offered = 0);
    }

    fn change(&self, bytes: &Bytes, change: impl FnOnce(&mut ExcerptV1)) {
        let mut all = self.0.borrow_mut();
        let known = all.extract_if(.., |excerpt| excerpt.bytes == *bytes).next();
        let new = || ExcerptV1 { bytes: bytes.clone(), ..ExcerptV1::default() };
        let mut excerpt = known.unwrap_or_else(new);
        change(&mut excerpt);
        all.push(excerpt);
    }
}

/// The excerpts that `replica` still needs. Forgets the others.
pub(crate) fn needed(replica: &ReplicaInner) -> Vec<ExcerptV1> {
    let (mut all, held) = (replica.excerpts.0.borrow_mut(), replica.snapshots.held());
    all.retain_mut(|excerpt| {
        excerpt.cuts.retain(|cut| held.values().any(|at| at.0 == *cut));
        if excerpt.offered <= replica.applied.sequence().0 {
            excerpt.offered = 0;
        }
        excerpt.offered > 0 || !excerpt.cuts.is_empty()
    });
    all.clone()
}

impl From<ExcerptV1> for Excerpt {
    fn from(ExcerptV1 { bytes, cuts, offered }: ExcerptV1) -> Self {
        Self { bytes, upto: Sequence(cuts.into_iter().fold(offered, u64::max)) }
    }
}
