//! The wire format of resync pages. Fields are only ever added.

use ballast_block::Sequence;
use ballast_raft_store::ONLY_BRANCH;
use ballast_raft_store::replica::{
    DiffChange, DiffCursor, DiffPage, DiffRecord, SnapshotV1, Snapshots,
};
use bytes::Bytes;
use prost::Message;

use crate::peers::connection::PeerError;

#[derive(Clone, Copy, PartialEq, Message)]
pub struct ResyncPageAskV1 {
    /// The pin's transfer id, from the offer.
    #[prost(uint64, tag = "1")]
    pub transfer: u64,
    /// Changes with a greater sequence are wanted.
    #[prost(uint64, tag = "2")]
    pub since: u64,
    #[prost(uint64, tag = "3")]
    pub from_block: u64,
    /// Asks only for trimmed ranges.
    #[prost(bool, tag = "4")]
    pub holes: bool,
    /// The asker takes the versions of snapshots, and damaged blocks. A volume with snapshots
    /// refuses any other: it would install the state without them.
    #[prost(bool, tag = "5")]
    pub history: bool,
    /// The asker has the versions of `from_block` up to this sequence.
    #[prost(uint64, optional, tag = "6")]
    pub partly: Option<u64>,
    /// How many more bytes the asker can stage. Without them it gets no further round of a move.
    #[prost(uint64, tag = "7")]
    pub room: u64,
}

impl ResyncPageAskV1 {
    /// Asks for the data and trims of a pin since `since`, from `from` on.
    pub fn new(transfer: u64, since: Sequence, from: DiffCursor) -> Self {
        let (from_block, partly) = (from.block, from.partly.map(|sequence| sequence.0));
        Self { transfer, since: since.0, from_block, holes: false, history: true, partly, room: 0 }
    }

    pub fn from(&self) -> DiffCursor {
        DiffCursor { block: self.from_block, partly: self.partly.map(Sequence) }
    }
}

/// One page of a resync; the blocks travel as the frame's payload, in order.
#[derive(Clone, PartialEq, Message)]
pub struct ResyncPageV1 {
    #[prost(message, repeated, tag = "1")]
    pub records: Vec<ChangeV1>,
    /// The block at which the next page starts.
    #[prost(uint64, optional, tag = "2")]
    pub next: Option<u64>,
    /// This page has the versions of that block up to this sequence.
    #[prost(uint64, optional, tag = "3")]
    pub partly: Option<u64>,
}

#[derive(Clone, PartialEq, Message)]
pub struct ChangeV1 {
    /// Always [`ONLY_BRANCH`].
    #[prost(uint32, tag = "1")]
    pub branch: u32,
    #[prost(uint64, tag = "2")]
    pub start: u64,
    #[prost(uint64, tag = "3")]
    pub count: u64,
    /// The write that made the blocks.
    #[prost(uint64, tag = "4")]
    pub sequence: u64,
    /// One checksum per block; none = a hole.
    #[prost(fixed32, repeated, tag = "5")]
    pub crcs: Vec<u32>,
    /// One block without payload, because no replica can read it.
    #[prost(bool, tag = "6")]
    pub damaged: bool,
}

pub fn decode_snapshots(list: &[SnapshotV1]) -> Result<Snapshots, PeerError> {
    SnapshotV1::snapshots(list)
        .ok_or_else(|| PeerError::Refused("a snapshot's id is damaged".into()))
}

pub fn encode_page(page: DiffPage) -> (ResyncPageV1, Vec<Bytes>) {
    let mut payload = Vec::new();
    let records = page.records.into_iter().map(|record| {
        let damaged = matches!(record.change, DiffChange::Damaged { .. });
        let crcs = match record.change {
            DiffChange::Damaged { crc } => vec![crc],
            DiffChange::Hole => Vec::new(),
            DiffChange::Data { crcs, payload: bytes } => {
                payload.push(bytes);
                crcs.to_vec()
            }
        };
        let (branch, sequence) = (ONLY_BRANCH, record.sequence.0);
        ChangeV1 { branch, start: record.start, count: record.count, sequence, crcs, damaged }
    });
    let partly = page.partly.map(|sequence| sequence.0);
    (ResyncPageV1 { records: records.collect(), next: page.next, partly }, payload)
}

pub fn decode_page(page: ResyncPageV1, payload: &[Bytes]) -> Result<DiffPage, PeerError> {
    let mut blocks = payload.first().cloned().unwrap_or_default();
    let mut records = Vec::with_capacity(page.records.len());
    for change in page.records {
        if change.branch != ONLY_BRANCH {
            return Err(PeerError::Refused(format!("branch {} is not supported", change.branch)));
        }
        let content = if change.crcs.is_empty() {
            DiffChange::Hole
        } else if change.damaged {
            DiffChange::Damaged { crc: change.crcs[0] }
        } else {
            let bytes = change.crcs.len() * ballast_block::BLOCK_SIZE;
            if bytes > blocks.len() || change.crcs.len() as u64 != change.count {
                return Err(PeerError::Refused("resync page without its blocks".into()));
            }
            DiffChange::Data { crcs: change.crcs.into(), payload: blocks.split_to(bytes) }
        };
        records.push(DiffRecord {
            start: change.start,
            count: change.count,
            sequence: Sequence(change.sequence),
            change: content,
        });
    }
    Ok(DiffPage { records, next: page.next, partly: page.partly.map(Sequence) })
}
