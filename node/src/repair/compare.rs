//! Whether replicas of a volume hold the same, block by block, while hosts go on writing.
//!
//! Every block of a map names the write that made it, by its place in the family's order, and has its
//! checksum. One replica is looked at, then another that has applied as much, then the first again,
//! once it has applied as much as that: what did not change there meanwhile must be the same on both
//! sides. That is a fraction of a percent of the payload, so no digests go before it. Never decides
//! between two sides: which one is right is not known here.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::time::Duration;

use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_block::limits::{SCRUB_FINDINGS_MAX, VOLUME_BYTES_MAX};
use ballast_block::{BranchId, Feature, GroupId, NodeId, ReplicaId, Sequence};
use ballast_env::Env;
use ballast_raft_store::replica::{Stretch, Written};
use ballast_volume::group::Group;
use prost::Message;
use thiserror::Error;

use super::messages::ChangeV1;
use super::{Repair, refill, scrub};
use crate::peers::calls::{Tag, decode, refused};
use crate::peers::connection::PeerError;
use crate::peers::links::Lane;
use crate::peers::wire::{Frame, Kind};

/// Longest wait for an answer: the peer may have to apply what the asker has, read a MiB from a busy disk,
/// and mend it.
const ANSWER_MAX: Duration = Duration::from_secs(20);

/// How long a read for a peer gives way to hosts: somebody waits for it.
const PATIENCE: Duration = Duration::from_millis(5);

/// First block that no volume has.
const BLOCKS_MAX: u64 = VOLUME_BYTES_MAX / BLOCK_SIZE_U64;

/// Asks what a replica holds between two blocks.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct StretchAskV1 {
    /// The first block.
    #[prost(uint64, tag = "1")]
    pub(crate) from: u64,
    /// The first block behind; the answer may end before it.
    #[prost(uint64, tag = "2")]
    pub(crate) end: u64,
    /// It has to have this write applied.
    #[prost(uint64, tag = "3")]
    pub(crate) applied: u64,
    /// It is to read all of that from its disk, and to mend what is damaged.
    #[prost(bool, tag = "4")]
    pub(crate) reads: bool,
}

/// What it holds, and what was read of it.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct StretchV1 {
    /// The first block behind what the answer is about.
    #[prost(uint64, tag = "1")]
    next: u64,
    /// The last write applied.
    #[prost(uint64, tag = "2")]
    applied: u64,
    /// The blocks that hold something.
    #[prost(message, repeated, tag = "3")]
    written: Vec<ChangeV1>,
    /// Bytes read.
    #[prost(uint64, tag = "4")]
    pub(crate) bytes: u64,
    /// Blocks and map pages that were damaged.
    #[prost(uint64, tag = "5")]
    pub(crate) damaged: u64,
    /// Blocks of them that no other replica could give.
    #[prost(uint64, repeated, tag = "6")]
    pub(crate) unrepaired: Vec<u64>,
}

/// A replica, and where it is.
pub(crate) type Member = (NodeId, ReplicaId);

/// Why a replica was not compared, or not read.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub(crate) enum CantSay {
    #[error("it runs an older program, which can't be asked")]
    OlderProgram,
    #[error("its replica is being brought up")]
    BroughtUp,
    #[error("{0}")]
    Peer(#[from] PeerError),
}

impl CantSay {
    /// Whether the replica may be able to say it in a moment.
    pub(crate) fn may_pass(&self) -> bool {
        matches!(self, CantSay::Peer(PeerError::Refused(_)))
    }
}

impl<E: Env> Repair<E> {
    /// Says what the replica here holds, once it has applied as much as the asker.
    pub(crate) async fn answer_stretch(
        &self,
        group: &Group<E>,
        ask: StretchAskV1,
    ) -> Result<StretchV1, PeerError> {
        if ask.from >= ask.end || ask.from > BLOCKS_MAX {
            return Err(refused("there are no such blocks"));
        }
        if !refill::reach(self, group, Sequence(ask.applied)).await {
            return Err(refused("has not applied as much as the asker"));
        }
        let replica = group.replica();
        let (stretch, read) = match ask.reads {
            true => {
                let read = scrub::read(self, replica, (ask.from, ask.end), PATIENCE).await;
                let (stretch, read) = read.map_err(refused)?;
                (stretch, Some(read))
            }
            false => (replica.written(ask.from, ask.end).await.map_err(refused)?, None),
        };
        let applied = stretch.applied.ok_or_else(|| refused(CantSay::BroughtUp))?;
        let written = stretch.written.into_iter().map(|it| ChangeV1 {
            branch: it.branch.0,
            start: it.start,
            count: it.crcs.len() as u64,
            sequence: it.sequence.0,
            crcs: it.crcs,
        });
        let (next, applied, written) = (stretch.next, applied.0, written.collect());
        let (bytes, damaged, unrepaired) =
            read.map_or_else(Default::default, |read| (read.bytes, read.damaged, read.unrepaired));
        Ok(StretchV1 { next, applied, written, bytes, damaged, unrepaired })
    }
}

impl StretchV1 {
    pub(crate) fn stretch(&self) -> Stretch {
        let written = self.written.iter().map(|it| Written {
            branch: BranchId(it.branch),
            start: it.start,
            sequence: Sequence(it.sequence),
            crcs: it.crcs.clone(),
        });
        let (next, applied) = (self.next, Some(Sequence(self.applied)));
        Stretch { next, applied, written: written.collect() }
    }
}

/// Asks a replica, here or elsewhere.
pub(crate) async fn ask<E: Env>(
    repair: &Repair<E>,
    group_id: GroupId,
    (node, to): Member,
    ask: StretchAskV1,
) -> Result<StretchV1, CantSay> {
    let said = if node == repair.config.node {
        let group = repair.groups.group(group_id).filter(|group| group.replica().id() == to);
        repair.answer_stretch(&group.ok_or(PeerError::ReplicaNotHere)?, ask).await?
    } else {
        let peer = repair.links.peer(node).ok_or(PeerError::NotConnected)?;
        // Programs that know levels know this call.
        if !peer.known.has(Feature::RaisedLevel) {
            return Err(CantSay::OlderProgram);
        }
        let plain = Frame::plain(Kind::Call, 0, Tag::Stretch.message(&ask));
        let frame = Frame { group_id, to, ..plain };
        decode(repair.links.call(node, Lane::Data, frame, ANSWER_MAX).await?.body)?
    };
    let is_block = |it: &ChangeV1| it.start < BLOCKS_MAX;
    if said.next <= ask.from || !said.written.iter().all(is_block) {
        return Err(refused("its answer is about no blocks").into());
    }
    Ok(said)
}

/// The replicas of a volume, as the cluster group placed them.
pub(crate) fn members<E: Env>(repair: &Repair<E>, group_id: GroupId) -> Vec<Member> {
    let state = repair.cluster.state();
    let mut members: Vec<Member> =
        state.replicas_of(group_id).map(|replica| (replica.node, replica.id)).collect();
    members.sort_unstable_by_key(|(_, id)| *id);
    members
}

/// What a block holds: the write that made it, and its checksum.
type Version = (BranchId, Sequence, u32);

fn versions(stretch: &Stretch, range: &Range<u64>) -> BTreeMap<u64, Version> {
    let blocks = stretch.written.iter().flat_map(|it| {
        let versions = it.crcs.iter().map(|&crc| (it.branch, it.sequence, crc));
        (it.start..).zip(versions)
    });
    blocks.filter(|(block, _)| range.contains(block)).collect()
}

/// Blocks of `range` that differ between a replica that was looked at twice and another that was
/// looked at in between: `theirs` had applied what `before` had, and `after` has applied what `theirs`
/// had.
fn differing(before: &Stretch, theirs: &Stretch, after: &Stretch, range: &Range<u64>) -> Vec<u64> {
    if before.written == theirs.written {
        return Vec::new();
    }
    let known = before.applied;
    let [before, theirs, after] = [before, theirs, after].map(|it| versions(it, range));
    let differs = |block: &&u64| {
        let (mine, other) = (before.get(block), theirs.get(block));
        let is_late = |(_, sequence, _): &Version| Some(*sequence) > known;
        // A hole does not say since when: there may have been something while the other was looked at.
        let may_be_later = mine.is_none() && other.is_some_and(is_late);
        mine != other && mine == after.get(block) && !may_be_later
    };
    let mut blocks: Vec<u64> = before.keys().chain(theirs.keys()).copied().collect();
    blocks.sort_unstable();
    blocks.dedup();
    blocks.iter().filter(differs).copied().collect()
}

/// What came of comparing a stretch with another replica.
#[derive(Debug, Default)]
pub(crate) struct Compared {
    /// Blocks that differ.
    pub(crate) blocks: Vec<u64>,
    /// Bytes that the other one read.
    pub(crate) bytes: u64,
    /// Damage that it found.
    pub(crate) damaged: u64,
    /// Blocks that it could not mend.
    pub(crate) unrepaired: Vec<u64>,
}

/// Compares what `mine` held from block `from` on with another replica, which reads it on the way if
/// asked to.
pub(crate) async fn with<E: Env>(
    repair: &Repair<E>,
    group_id: GroupId,
    (mine, from, before): (Member, u64, &Stretch),
    other: Member,
    reads: bool,
) -> Result<Compared, CantSay> {
    let known = before.applied.ok_or(CantSay::BroughtUp)?;
    let (mut compared, mut at) = (Compared::default(), from);
    while at < before.next && compared.blocks.len() < SCRUB_FINDINGS_MAX {
        let wanted = StretchAskV1 { from: at, end: before.next, applied: known.0, reads };
        let said = ask(repair, group_id, other, wanted).await?;
        let (theirs, mut end) = (said.stretch(), said.next);
        if !differing(before, &theirs, before, &(at..end)).is_empty() {
            let again = StretchAskV1 { from: at, end, applied: said.applied, reads: false };
            let after = ask(repair, group_id, mine, again).await?.stretch();
            end = end.min(after.next);
            compared.blocks.extend(differing(before, &theirs, &after, &(at..end)));
        }
        compared.bytes += said.bytes;
        compared.damaged += said.damaged;
        compared.unrepaired.extend(said.unrepaired);
        at = end;
    }
    Ok(compared)
}

/// What one replica says of a block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Side {
    /// Where it is.
    pub node: NodeId,
    /// The replica.
    pub replica: ReplicaId,
    /// The write that made the block, by its place in the volume's order, and its checksum; `None`: nothing
    /// is written there. Or why it is not known.
    pub holds: Result<Option<(Sequence, u32)>, String>,
}

impl fmt::Display for Side {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({}): ", self.node, self.replica)?;
        match &self.holds {
            Ok(Some((sequence, crc))) => write!(f, "write {}, checksum {crc:08x}", sequence.0),
            Ok(None) => write!(f, "nothing"),
            Err(reason) => write!(f, "not known: {reason}"),
        }
    }
}

/// A block that differs between replicas at one position of the log: our own fault, or memory that is
/// not to be trusted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// The block.
    pub block: u64,
    /// What every replica says.
    pub sides: Vec<Side>,
}

/// Asks every replica for what it has of a block, and keeps that in the log.
pub(crate) async fn evidence<E: Env>(
    repair: &Repair<E>,
    group_id: GroupId,
    block: u64,
) -> Difference {
    let wanted = StretchAskV1 { from: block, end: block + 1, applied: 0, reads: false };
    let mut sides = Vec::new();
    for (node, replica) in members(repair, group_id) {
        let said = ask(repair, group_id, (node, replica), wanted).await;
        let holds = said.map_err(|error| error.to_string()).map(|said| {
            let found = versions(&said.stretch(), &(block..block + 1)).remove(&block);
            found.map(|(_, sequence, crc)| (sequence, crc))
        });
        sides.push(Side { node, replica, holds });
    }
    let said: Vec<String> = sides.iter().map(ToString::to_string).collect();
    tracing::error!(family = %group_id, block, sides = said.join("; "), "replicas differ: nothing is changed. Keep \
        their pools; docs/guide/scrub.md says what to do");
    Difference { block, sides }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A replica that has applied so much, with (block, write, checksum).
    fn stretch(applied: u64, blocks: &[(u64, u64, u32)]) -> Stretch {
        let written = blocks.iter().map(|&(start, sequence, crc)| Written {
            branch: BranchId(1),
            start,
            sequence: Sequence(sequence),
            crcs: vec![crc],
        });
        Stretch { next: 256, applied: Some(Sequence(applied)), written: written.collect() }
    }

    #[test]
    fn only_what_stood_still_is_compared() {
        let same = stretch(9, &[(1, 5, 50), (2, 6, 60)]);
        for (what, theirs, after, wanted) in [
            ("the same", stretch(9, &[(1, 5, 50), (2, 6, 60)]), &same, &[][..]),
            ("other bytes", stretch(9, &[(1, 5, 51), (2, 6, 60)]), &same, &[1]),
            ("an older write", stretch(9, &[(1, 4, 50), (2, 6, 60)]), &same, &[1]),
            ("a write is missing", stretch(9, &[(2, 6, 60)]), &same, &[1]),
            ("one too many", stretch(9, &[(1, 5, 50), (2, 6, 60), (3, 7, 0)]), &same, &[3]),
            (
                "written and trimmed here meanwhile",
                stretch(10, &[(1, 5, 50), (2, 6, 60), (3, 10, 0)]),
                &stretch(11, &[(1, 5, 50), (2, 6, 60)]),
                &[],
            ),
            (
                "overwritten meanwhile",
                stretch(10, &[(1, 10, 0), (2, 6, 60)]),
                &stretch(10, &[(1, 10, 0), (2, 6, 60)]),
                &[],
            ),
            ("trimmed meanwhile", stretch(10, &[(2, 6, 60)]), &stretch(10, &[(2, 6, 60)]), &[]),
            (
                "a trim that is missing here",
                stretch(10, &[(2, 6, 60)]),
                &stretch(10, &[(1, 5, 50), (2, 6, 60)]),
                &[1],
            ),
        ] {
            assert_eq!(differing(&same, &theirs, after, &(0..256)), wanted, "{what}");
        }
        assert_eq!(differing(&same, &stretch(9, &[]), &same, &(0..2)), [1], "not behind the end");
    }
}
