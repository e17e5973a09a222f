//! Carries a group's state in parts, if it is too large for the offer of a resync. Only the
//! cluster group's gets that large. The receiver pulls, so it has one part in flight.

use std::time::Duration;

use ballast_block::checksum::crc32;
use ballast_cluster::limits::LARGE_STATE_BYTES_MAX;
use ballast_env::Env;
use ballast_env::knobs::Knob;
use bytes::Bytes;
use prost::Message;

use super::calls::{Call, Callee, Tag, refused};
use super::connection::PeerError;
use super::links::{Lane, Links};
use super::transfers::{OfferV1, Transfers};
use crate::limits::STATE_PART_BYTES;

/// Longest wait for one part, which its sender has in memory.
const PART_MAX: Duration = Duration::from_secs(30);

/// What the parts add up to.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct PartsV1 {
    #[prost(uint64, tag = "1")]
    bytes: u64,
    /// A sender that restarts between two parts may give another state the same transfer id.
    #[prost(fixed32, tag = "2")]
    crc: u32,
}

impl PartsV1 {
    pub(super) fn of(state: &[u8]) -> Self {
        Self { bytes: state.len() as u64, crc: crc32(state) }
    }
}

/// Asks for the part that begins at `offset`.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct PartAskV1 {
    #[prost(uint64, tag = "1")]
    transfer: u64,
    #[prost(uint64, tag = "2")]
    offset: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct PartV1 {
    #[prost(bytes = "bytes", tag = "1")]
    bytes: Bytes,
}

impl Call for PartAskV1 {
    const TAG: Tag = Tag::StatePart;
    const LANE: Lane = Lane::Data;
    type Reply = PartV1;
}

/// The most bytes of a state that one frame takes.
pub(super) fn part_bytes(env: &Env) -> usize {
    env.knob(Knob::StatePartBytes, STATE_PART_BYTES)
}

/// The sender's side.
pub(crate) fn answer(env: &Env, all: &Transfers, ask: PartAskV1) -> Result<PartV1, PeerError> {
    let state = all.state(ask.transfer).ok_or_else(|| refused("the offer is over"))?;
    let start = ask.offset.min(state.len() as u64) as usize;
    Ok(PartV1 { bytes: state.slice(start..state.len().min(start + part_bytes(env))) })
}

/// The state of an offer, which is fetched from its `sender` if it comes in parts.
pub(crate) async fn state_of(
    links: &Links,
    sender: Callee,
    offer: &OfferV1,
) -> Result<Bytes, PeerError> {
    let Some(parts) = offer.parts else { return Ok(offer.state.clone()) };
    if parts.bytes > 2 * LARGE_STATE_BYTES_MAX as u64 {
        return Err(refused("the offered state is larger than any can be"));
    }
    let mut state = Vec::with_capacity(parts.bytes as usize);
    while (state.len() as u64) < parts.bytes {
        let ask = PartAskV1 { transfer: offer.transfer, offset: state.len() as u64 };
        match links.ask(sender, &ask, PART_MAX).await?.bytes {
            part if part.is_empty() => break,
            part => state.extend_from_slice(&part),
        }
    }
    match PartsV1::of(&state) == parts {
        true => Ok(state.into()),
        false => Err(refused("the parts are not those of the offered state")),
    }
}
