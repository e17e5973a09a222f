//! Bodies of a replica's control records: protobuf, each its own message.
//!
//! Entries are not here: their body is the entry header of [`crate::entry`].

use ballast_block::limits::POOL_REPLICAS_MAX;
use ballast_block::{BlockRange, GroupId, ReplicaId, Sequence, SnapshotId, VolumeId};
use ballast_extent_map::ONLY_BRANCH;
use bytes::Bytes;
use prost::Message;

use crate::entry::{DecodeEntryError, Targets, decode_membership, encode_membership};
use crate::format::vote_slot::SlotNumber;
use crate::pool::{Base, ReplicaDescriptor};
use crate::replica::Snapshots;
use crate::replica::saved::SuspectV1;
use crate::types::{LogId, StoredMembership, Vote, log_id, term_of};

/// A log id. It is a message of its own, because a bare index can't express "none".
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct LogIdV1 {
    #[prost(uint64, tag = "1")]
    pub term: u64,
    #[prost(uint64, tag = "2")]
    pub index: u64,
}

impl From<LogId> for LogIdV1 {
    fn from(id: LogId) -> Self {
        Self { term: term_of(&id), index: id.index }
    }
}

impl From<LogIdV1> for LogId {
    fn from(id: LogIdV1) -> Self {
        log_id(id.term, id.index)
    }
}

/// Body of `Truncate` (entries after it are void), `Purge` and `Committed`.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct LogPointV1 {
    #[prost(message, optional, tag = "1")]
    pub id: Option<LogIdV1>,
    /// Marks the replica as suspect, as when recovery truncates a log that it could not fully read.
    /// The replica stays suspect even if the next recovery can read everything.
    #[prost(message, optional, tag = "2")]
    pub suspect: Option<SuspectV1>,
    /// The replica is no longer suspect: a leader of a newer term has caught its log up.
    #[prost(bool, tag = "3")]
    pub cleared: bool,
    /// In a commit hint written by recovery: damaged payload from this entry on is in doubt.
    #[prost(message, optional, tag = "4")]
    pub doubtful: Option<LogIdV1>,
    /// In a commit hint: the log may have had more entries, beyond a damaged last header.
    #[prost(message, optional, tag = "5")]
    pub tail_doubt: Option<SuspectV1>,
    /// In a commit hint: that doubt has ended.
    #[prost(bool, tag = "6")]
    pub tail_is_certain: bool,
}

impl LogPointV1 {
    pub(crate) fn of(id: Option<LogId>) -> Self {
        Self { id: id.map(Into::into), ..Self::default() }
    }
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct VoteV1 {
    #[prost(uint64, tag = "1")]
    pub term: u64,
    #[prost(uint64, tag = "2")]
    pub candidate: u64,
    #[prost(bool, tag = "3")]
    pub committed: bool,
}

impl From<&Vote> for VoteV1 {
    fn from(vote: &Vote) -> Self {
        Self {
            term: vote.leader_id.term,
            candidate: vote.leader_id.voted_for,
            committed: vote.committed,
        }
    }
}

impl From<VoteV1> for Vote {
    fn from(vote: VoteV1) -> Self {
        if vote.committed {
            Vote::new_committed(vote.term, vote.candidate)
        } else {
            Vote::new(vote.term, vote.candidate)
        }
    }
}

/// The later of two votes of one replica: within a term it votes once, and the vote can only turn
/// committed.
pub(crate) fn later_vote(a: Option<Vote>, b: Option<Vote>) -> Option<Vote> {
    a.into_iter().chain(b).max_by_key(|vote| (vote.leader_id.term, vote.committed))
}

/// Body of `CreateReplica`; part of a checkpoint's replica.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct DescriptorV1 {
    #[prost(uint64, tag = "1")]
    pub replica: u64,
    #[prost(uint64, tag = "2")]
    pub group_id: u64,
    #[prost(bytes = "bytes", tag = "3")]
    pub volume: Bytes,
    #[prost(bytes = "bytes", tag = "4")]
    pub bytes: Bytes,
    #[prost(uint32, tag = "5")]
    pub vote_slot: u32,
    #[prost(message, optional, tag = "6")]
    pub base: Option<BaseV1>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct BaseV1 {
    #[prost(bytes = "vec", tag = "1")]
    volume: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    snapshot: Vec<u8>,
    #[prost(uint64, tag = "3")]
    blocks: u64,
}

impl BaseV1 {
    fn new(base: Base) -> Self {
        let (volume, snapshot) = (base.volume.as_bytes().into(), base.snapshot.as_bytes().into());
        Self { volume, snapshot, blocks: base.blocks }
    }

    fn base(&self) -> Option<Base> {
        let volume = VolumeId::from_bytes(self.volume[..].try_into().ok()?);
        let snapshot = SnapshotId::from_bytes(self.snapshot[..].try_into().ok()?);
        Some(Base { volume, snapshot, blocks: self.blocks })
    }
}

/// A snapshot in a checkpoint, in an install record, and in the offer of a resync.
#[derive(Clone, PartialEq, Message)]
pub struct SnapshotV1 {
    #[prost(bytes = "vec", tag = "1")]
    id: Vec<u8>,
    #[prost(uint64, tag = "2")]
    sequence: u64,
}

impl SnapshotV1 {
    pub fn list(snapshots: &Snapshots) -> Vec<Self> {
        snapshots.iter().map(|(id, at)| Self { id: id.as_bytes().into(), sequence: at.0 }).collect()
    }

    /// The reverse of [`Self::list`]; `None` if an id is not 16 bytes.
    pub fn snapshots(list: &[Self]) -> Option<Snapshots> {
        let id = |snapshot: &Self| snapshot.id[..].try_into().ok().map(SnapshotId::from_bytes);
        list.iter().map(|snapshot| Some((id(snapshot)?, Sequence(snapshot.sequence)))).collect()
    }
}

impl DescriptorV1 {
    pub fn new(descriptor: &ReplicaDescriptor, vote_slot: SlotNumber) -> Self {
        Self {
            replica: descriptor.replica.0,
            group_id: descriptor.group_id.0,
            volume: Bytes::copy_from_slice(descriptor.volume.as_bytes()),
            bytes: descriptor.bytes.clone(),
            vote_slot: vote_slot.0.into(),
            base: descriptor.base.map(BaseV1::new),
        }
    }

    /// The descriptor and the vote slot; `None` if a field is invalid.
    pub fn split(&self) -> Option<(ReplicaDescriptor, SlotNumber)> {
        let descriptor = ReplicaDescriptor {
            replica: ReplicaId(self.replica),
            group_id: GroupId(self.group_id),
            volume: VolumeId::from_bytes(self.volume.as_ref().try_into().ok()?),
            bytes: self.bytes.clone(),
            base: self.base.as_ref().map_or(Some(None), |base| base.base().map(Some))?,
        };
        let slot = u16::try_from(self.vote_slot).ok()?;
        (usize::from(slot) < POOL_REPLICAS_MAX).then_some((descriptor, SlotNumber(slot)))
    }
}

/// Body of `MovedEntry`: identifies the retained write that the record's payload belongs to.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct MovedEntryV1 {
    #[prost(message, optional, tag = "1")]
    pub id: Option<LogIdV1>,
    /// The first block that it writes; 0 for joined writes.
    #[prost(uint64, tag = "2")]
    block: u64,
    /// One CRC-32 per block.
    #[prost(fixed32, repeated, tag = "3")]
    pub crcs: Vec<u32>,
    /// The blocks of joined writes.
    #[prost(message, repeated, tag = "4")]
    joined: Vec<RangeV1>,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct RangeV1 {
    #[prost(uint64, tag = "1")]
    start: u64,
    #[prost(uint32, tag = "2")]
    count: u32,
}

impl MovedEntryV1 {
    pub fn new(id: LogId, targets: &Targets, crcs: &[u32]) -> Self {
        let stored = |range: BlockRange| RangeV1 { start: range.start, count: range.count };
        let (block, joined) = match targets {
            Targets::One(range) => (range.start, Vec::new()),
            Targets::Joined(_) => (0, targets.ranges().map(stored).collect()),
        };
        Self { id: Some(id.into()), block, crcs: crcs.to_vec(), joined }
    }

    /// The first block and the number of blocks of each write.
    pub fn writes(&self) -> Vec<(u64, usize)> {
        match self.joined.is_empty() {
            true => vec![(self.block, self.crcs.len())],
            false => self.joined.iter().map(|range| (range.start, range.count as usize)).collect(),
        }
    }
}

/// Body of `Moved`: identifies the blocks that the record's payload in the cold stream belongs to.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct MovedV1 {
    /// Always [`ONLY_BRANCH`].
    #[prost(uint32, tag = "1")]
    pub branch: u32,
    #[prost(uint64, tag = "2")]
    pub block: u64,
    #[prost(uint64, tag = "3")]
    pub sequence: u64,
    /// One CRC-32 per block.
    #[prost(fixed32, repeated, tag = "4")]
    pub crcs: Vec<u32>,
}

impl MovedV1 {
    pub fn new(block: u64, sequence: Sequence, crcs: &[u32]) -> Self {
        Self { branch: ONLY_BRANCH, block, sequence: sequence.0, crcs: crcs.to_vec() }
    }
}

/// Body of `Install`. If long, it is stored as payload, and the body holds its length (8 bytes).
#[derive(Clone, PartialEq, Message)]
pub(crate) struct InstallV1 {
    /// The resync whose changes become visible.
    #[prost(uint64, tag = "1")]
    pub resync: u64,
    /// The map starts empty: what was there before is dropped.
    #[prost(bool, tag = "2")]
    pub from_empty: bool,
    #[prost(message, optional, tag = "3")]
    pub applied: Option<LogIdV1>,
    #[prost(message, optional, tag = "4")]
    pub membership: Option<MembershipV1>,
    #[prost(bytes = "bytes", tag = "5")]
    pub state: Bytes,
    #[prost(uint64, tag = "6")]
    pub sequence: u64,
    /// The snapshots of that state.
    #[prost(message, repeated, tag = "7")]
    pub snapshots: Vec<SnapshotV1>,
}

/// A membership and the entry that set it.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct MembershipV1 {
    #[prost(message, optional, tag = "1")]
    pub set_by: Option<LogIdV1>,
    #[prost(bytes = "bytes", tag = "2")]
    pub membership: Bytes,
}

impl MembershipV1 {
    pub fn new(stored: &StoredMembership) -> Self {
        Self {
            set_by: stored.log_id().map(Into::into),
            membership: encode_membership(stored.membership()).into(),
        }
    }

    pub fn decode_membership(self) -> Result<StoredMembership, DecodeEntryError> {
        let membership = decode_membership(self.membership)?;
        Ok(StoredMembership::new(self.set_by.map(Into::into), membership))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn votes_round_trip_and_the_later_one_wins() {
        let old = Vote::new(3, 7);
        let won = Vote::new_committed(3, 7);
        let next = Vote::new(4, 9);
        for vote in [old, won, next] {
            let bytes = VoteV1::from(&vote).encode_to_vec();
            assert_eq!(Vote::from(VoteV1::decode(&bytes[..]).unwrap()), vote);
        }
        assert_eq!(later_vote(Some(old), Some(won)), Some(won));
        assert_eq!(later_vote(Some(next), Some(won)), Some(next));
        assert_eq!(later_vote(None, Some(old)), Some(old));
        assert_eq!(later_vote(None, None), None);
    }

    #[test]
    fn no_log_id_is_not_index_zero() {
        let zero = LogPointV1::of(Some(log_id(0, 0))).encode_to_vec();
        let none = LogPointV1::of(None).encode_to_vec();
        assert!(LogPointV1::decode(&zero[..]).unwrap().id.is_some());
        assert!(LogPointV1::decode(&none[..]).unwrap().id.is_none());
    }
}
