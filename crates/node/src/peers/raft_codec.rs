//! Raft messages as frame bodies: a frozen binary encoding (docs/internals/peer-wire.md).
//!
//! The body holds the entries' headers. The frame's payload holds their blocks, back to back, so
//! that each lands block-aligned at the receiver. For a write,
//! `crates/node/src/peers/append_stream.rs` encodes and `crates/node/src/groups/raft_server.rs`
//! decodes.

use ballast_block::checksum::block_crcs;
use ballast_block::geometry::BLOCK_SIZE;
use ballast_raft_store::entry::{self, Body, DecodeEntryError, WriteData};
use ballast_raft_store::replica::TermHistory;
use ballast_raft_store::types::{
    Entry, EntryPayload, LogId, StoredMembership, TypeConfig, Vote, log_id, term_of,
};
use bytes::{Buf, BufMut, Bytes, TryGetError};
use openraft::impls::leader_id_std::LeaderId;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest, VoteRequest,
    VoteResponse,
};
use prost::Message;
use thiserror::Error;

/// A body that is not the message it claims to be.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum DecodeMessageError {
    #[error("peer message is cut short")]
    Short,
    #[error("peer message field {0} is out of range")]
    FieldOutOfRange(&'static str),
    #[error("peer message: {0}")]
    EntryInvalid(#[from] DecodeEntryError),
    /// A block does not match its checksum: damaged between the sender's memory and ours.
    #[error("peer message carries a block whose checksum fails")]
    BlockDamaged,
}

impl From<TryGetError> for DecodeMessageError {
    fn from(_: TryGetError) -> Self {
        Self::Short
    }
}

type Decoded<T> = Result<T, DecodeMessageError>;

/// An AppendEntries, and the history of its leader's log. Only the first of a stream has that.
pub type Append = (AppendEntriesRequest<TypeConfig>, TermHistory);

/// Follows the matched log id in an append reply if the replica is suspect, partly resynced or
/// without its map.
const NOT_WHOLE: u8 = 1;

/// In the same place: see [`Remark::Crowded`].
const CROWDED: u8 = 2;

fn put_vote(vote: &Vote, out: &mut Vec<u8>) {
    out.put_u64_le(vote.leader_id.term);
    out.put_u64_le(vote.leader_id.voted_for);
    out.put_u8(u8::from(vote.committed));
}

fn put_log_id(id: Option<&LogId>, out: &mut Vec<u8>) {
    out.put_u8(u8::from(id.is_some()));
    out.put_u64_le(id.map_or(0, term_of));
    out.put_u64_le(id.map_or(0, |id| id.index));
}

fn get_flag(input: &mut &[u8]) -> Decoded<bool> {
    match input.try_get_u8()? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(DecodeMessageError::FieldOutOfRange("flag")),
    }
}

fn get_vote(input: &mut &[u8]) -> Decoded<Vote> {
    let leader_id = LeaderId { term: input.try_get_u64_le()?, voted_for: input.try_get_u64_le()? };
    Ok(Vote { leader_id, committed: get_flag(input)? })
}

fn get_log_id(input: &mut &[u8]) -> Decoded<Option<LogId>> {
    let present = get_flag(input)?;
    let id = log_id(input.try_get_u64_le()?, input.try_get_u64_le()?);
    Ok(present.then_some(id))
}

/// The rest of a body. An empty history takes no bytes.
fn get_history(input: &[u8]) -> Decoded<TermHistory> {
    TermHistory::decode(input).map_err(|_| DecodeMessageError::FieldOutOfRange("term history"))
}

/// AppendEntries: the body, and the payload parts in entry order.
///
/// Entries must have their payload in memory.
pub fn encode_append(
    request: &AppendEntriesRequest<TypeConfig>,
    history: &TermHistory,
) -> (Bytes, Vec<Bytes>) {
    let mut out = Vec::with_capacity(128 + request.entries.len() * 128);
    put_vote(&request.vote, &mut out);
    put_log_id(request.prev_log_id.as_ref(), &mut out);
    put_log_id(request.leader_commit.as_ref(), &mut out);
    out.put_u32_le(u32::try_from(request.entries.len()).expect("bounded by max_payload_entries"));
    let mut payload = Vec::new();
    for entry in &request.entries {
        let at = out.len();
        out.put_u16_le(0);
        match entry::encode(entry, &mut out) {
            Some(WriteData::Memory(bytes)) => payload.push(bytes),
            Some(WriteData::Stored) => unreachable!("the log reader for peers resolves payload"),
            None => {}
        }
        let length = u16::try_from(out.len() - at - 2).expect("ENTRY_HEADER_BYTES_MAX");
        out[at..at + 2].copy_from_slice(&length.to_le_bytes());
    }
    out.extend(history.encode_to_vec());
    (out.into(), payload)
}

/// The reverse of [`encode_append`]; checks the checksum of every block (guarantee **checked**:
/// what a follower makes durable is what the leader took from its host).
pub fn decode_append(mut body: &[u8], payload: &[Bytes]) -> Decoded<Append> {
    let input = &mut body;
    let vote = get_vote(input)?;
    let prev_log_id = get_log_id(input)?;
    let leader_commit = get_log_id(input)?;
    let count = input.try_get_u32_le()? as usize;
    let mut blocks = payload.first().cloned().unwrap_or_default();
    let mut entries = Vec::with_capacity(count.min(1024));
    for _ in 0..count {
        let length = usize::from(input.try_get_u16_le()?);
        let header = input.split_off(..length).ok_or(DecodeMessageError::Short)?;
        entries.push(decode_entry(header, &mut blocks)?);
    }
    if !blocks.is_empty() {
        return Err(DecodeMessageError::FieldOutOfRange("length"));
    }
    Ok((AppendEntriesRequest { vote, prev_log_id, entries, leader_commit }, get_history(input)?))
}

fn decode_entry(header: &[u8], blocks: &mut Bytes) -> Decoded<Entry> {
    let bytes = entry::outline(header)?.payload_blocks as usize * BLOCK_SIZE;
    if blocks.len() < bytes {
        return Err(DecodeMessageError::Short);
    }
    let data = (bytes > 0).then(|| WriteData::Memory(blocks.split_to(bytes)));
    let entry = entry::decode(header, data)?;
    if let EntryPayload::Normal(command) = &entry.payload
        && let Body::Write { crcs, data: WriteData::Memory(payload), .. } = &command.body
        && !block_crcs(payload).eq(crcs.iter().copied())
    {
        return Err(DecodeMessageError::BlockDamaged);
    }
    Ok(entry)
}

/// What a replica says of itself when it accepts entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remark {
    /// It holds, and can read, everything that it ever acknowledged.
    Whole,
    /// The replica has lost something, or cannot read it.
    NotWhole,
    /// It does, and these entries have waited for their turn on its pool.
    Crowded,
}

pub fn encode_append_reply(reply: &AppendResult<TypeConfig>, remark: Remark) -> Bytes {
    let mut out = Vec::with_capacity(32);
    match reply {
        Ok(matched) => {
            out.put_u8(0);
            put_log_id(matched.as_ref(), &mut out);
            match remark {
                Remark::Whole => {}
                Remark::NotWhole => out.put_u8(NOT_WHOLE),
                Remark::Crowded => out.put_u8(CROWDED),
            }
        }
        Err(AppendError::Conflict { log_id, hint: _ }) => {
            out.put_u8(1);
            put_log_id(Some(log_id), &mut out);
        }
        Err(AppendError::HigherVote(vote)) => {
            out.put_u8(2);
            put_vote(vote, &mut out);
        }
    }
    out.into()
}

pub fn decode_append_reply(mut body: &[u8]) -> Decoded<(AppendResult<TypeConfig>, Remark)> {
    let input = &mut body;
    let reply = match input.try_get_u8()? {
        0 => Ok(get_log_id(input)?),
        1 => {
            let id = get_log_id(input)?.ok_or(DecodeMessageError::FieldOutOfRange("log id"))?;
            Err(AppendError::Conflict { log_id: id, hint: None })
        }
        2 => Err(AppendError::HigherVote(get_vote(input)?)),
        _ => return Err(DecodeMessageError::FieldOutOfRange("append reply")),
    };
    let remark = match input.first() {
        Some(&NOT_WHOLE) => Remark::NotWhole,
        Some(&CROWDED) => Remark::Crowded,
        _ => Remark::Whole,
    };
    Ok((reply, remark))
}

/// A vote or pre-vote request, with the history of the candidate's log.
pub fn encode_vote(request: &VoteRequest<TypeConfig>, history: &TermHistory) -> Vec<u8> {
    let mut out = Vec::with_capacity(40);
    put_vote(&request.vote, &mut out);
    put_log_id(request.last_log_id.as_ref(), &mut out);
    out.put_u8(u8::from(request.leadership_transfer_from.is_some()));
    out.extend(history.encode_to_vec());
    out
}

/// Decodes a vote request, whether a leader has handed over to the candidate, and the history. That
/// leader's vote is not on the wire: see `Group::handover_vote`.
pub fn decode_vote(mut body: &[u8]) -> Decoded<(VoteRequest<TypeConfig>, bool, TermHistory)> {
    let input = &mut body;
    let (vote, last_log_id) = (get_vote(input)?, get_log_id(input)?);
    Ok((VoteRequest::new(vote, last_log_id), get_flag(input)?, get_history(input)?))
}

pub fn encode_vote_reply(reply: &VoteResponse<TypeConfig>) -> Vec<u8> {
    let mut out = Vec::with_capacity(40);
    put_vote(&reply.vote, &mut out);
    put_log_id(reply.last_log_id.as_ref(), &mut out);
    out.put_u8(u8::from(reply.vote_granted));
    out
}

pub fn decode_vote_reply(mut body: &[u8]) -> Decoded<VoteResponse<TypeConfig>> {
    let input = &mut body;
    let (vote, last_log_id) = (get_vote(input)?, get_log_id(input)?);
    Ok(VoteResponse::new(vote, last_log_id, get_flag(input)?))
}

pub fn encode_transfer(request: &TransferLeaderRequest<TypeConfig>) -> Vec<u8> {
    let mut out = Vec::with_capacity(48);
    put_vote(request.from_leader(), &mut out);
    out.put_u64_le(*request.to_node_id());
    put_log_id(request.last_log_id(), &mut out);
    out
}

pub fn decode_transfer(mut body: &[u8]) -> Decoded<TransferLeaderRequest<TypeConfig>> {
    let input = &mut body;
    let vote = get_vote(input)?;
    let to = input.try_get_u64_le()?;
    Ok(TransferLeaderRequest::new(vote, to, get_log_id(input)?))
}

pub type Meta = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;

/// The leader's vote and the description of the state that it offers.
pub fn encode_offer(vote: &Vote, meta: &Meta) -> Vec<u8> {
    let mut out = Vec::with_capacity(128);
    put_vote(vote, &mut out);
    put_log_id(meta.last_log_id.as_ref(), &mut out);
    put_log_id(meta.last_membership.log_id().as_ref(), &mut out);
    out.put_slice(&entry::encode_membership(meta.last_membership.membership()));
    out
}

pub fn decode_offer(mut body: &[u8]) -> Decoded<(Vote, Meta)> {
    let input = &mut body;
    let vote = get_vote(input)?;
    let last_log_id = get_log_id(input)?;
    let membership_id = get_log_id(input)?;
    let membership = entry::decode_membership(Bytes::copy_from_slice(input))?;
    let last_membership = StoredMembership::new(membership_id, membership);
    Ok((vote, Meta { last_log_id, last_membership }))
}

#[cfg(test)]
mod tests {
    use ballast_block::AlignedBuf;
    use ballast_raft_store::entry::{Command, Origin};

    use super::*;

    fn vote() -> Vote {
        Vote { leader_id: LeaderId { term: 3, voted_for: 1001 }, committed: true }
    }

    fn history() -> TermHistory {
        TermHistory { edges: [(9, 2), (10, 3)].into(), ids: [(3, u64::MAX)].into() }
    }

    fn append() -> AppendEntriesRequest<TypeConfig> {
        let mut payload = AlignedBuf::zeroed(2 * BLOCK_SIZE);
        payload[5000] = 9;
        let write = EntryPayload::Normal(Command::write(Origin::default(), 7, payload.freeze()));
        let control = EntryPayload::Normal(Command::control(vec![3; 5000].into()));
        let payloads = [EntryPayload::Blank, write, control];
        let entries = payloads.into_iter().zip(11..);
        let entries = entries.map(|(payload, index)| Entry { log_id: log_id(3, index), payload });
        AppendEntriesRequest {
            vote: vote(),
            prev_log_id: Some(log_id(2, 10)),
            entries: entries.collect(),
            leader_commit: None,
        }
    }

    #[test]
    fn append_round_trips_and_damage_is_detected() {
        let request = append();
        let (body, parts) = encode_append(&request, &history());
        let joined = [Bytes::from(parts.concat())];
        assert_eq!(decode_append(&body, &joined).unwrap().1, history());
        let (body, _) = encode_append(&request, &TermHistory::default());
        let (back, _) = decode_append(&body, &joined).unwrap();
        assert_eq!(back.entries, request.entries);
        assert_eq!(back.prev_log_id, request.prev_log_id);
        let mut damaged = joined[0].to_vec();
        damaged[5000] ^= 1;
        let result = decode_append(&body, &[damaged.into()]);
        assert_eq!(result.unwrap_err(), DecodeMessageError::BlockDamaged);
        for cut in 0..body.len() {
            assert!(decode_append(&body[..cut], &joined).is_err());
        }
    }

    #[test]
    fn small_messages_round_trip() {
        let request = VoteRequest::new(vote(), Some(log_id(1, 2)));
        let back = |request, history| decode_vote(&encode_vote(request, &history)).unwrap();
        assert_eq!(back(&request, history()), (request.clone(), false, history()));
        let handed_over = VoteRequest { leadership_transfer_from: Some(vote()), ..request.clone() };
        let none = TermHistory::default;
        assert_eq!(back(&handed_over, none()), (request.clone(), true, none()));
        let reply = VoteResponse::new(vote(), None, true);
        assert_eq!(decode_vote_reply(&encode_vote_reply(&reply)).unwrap(), reply);
        let transfer = TransferLeaderRequest::new(vote(), 1002, Some(log_id(1, 2)));
        assert_eq!(decode_transfer(&encode_transfer(&transfer)).unwrap(), transfer);
        let replies = [
            Ok(Some(log_id(4, 5))),
            Ok(None),
            Err(AppendError::Conflict { log_id: log_id(1, 1), hint: None }),
            Err(AppendError::HigherVote(vote())),
        ];
        for reply in replies {
            let body = encode_append_reply(&reply, Remark::Whole);
            assert_eq!(decode_append_reply(&body).unwrap(), (reply, Remark::Whole));
        }
        for remark in [Remark::NotWhole, Remark::Crowded] {
            let body = encode_append_reply(&Ok(Some(log_id(4, 5))), remark);
            assert_eq!(decode_append_reply(&body).unwrap(), (Ok(Some(log_id(4, 5))), remark));
        }
    }
}
