use std::collections::BTreeMap;

use sha2::{Digest, Sha256};

use crate::limits::EVENTS_MAX;
use crate::shared::SharedMap;
use crate::stored::Stored;

/// Upper bound of the encoded length of an event or a mute without its strings, in bytes.
const RECORD_BYTES: usize = 40;

/// Muted codes: more than there are. One more replaces the one that ends first.
const MUTES_MAX: usize = 64;

/// Something that a person would want to know later.
#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub struct Event {
    /// When, in milliseconds since 1970 by the proposer's wall clock.
    #[stored(1, uint64)]
    pub at_ms: u64,
    #[stored(2, string)]
    pub by: String,
    #[stored(3, string)]
    pub text: String,
}

/// Stands for an event and all before it. That of no events is all zeroes.
pub type ChainHash = [u8; 32];

impl Event {
    /// The hash of the history that ends with this event. Frozen: administrators keep the results.
    pub fn hash(&self, number: u64, before: &ChainHash) -> ChainHash {
        let numbers = [number, self.at_ms, self.by.len() as u64].map(u64::to_be_bytes).concat();
        let parts = [&before[..], &numbers, self.by.as_bytes(), self.text.as_bytes()];
        parts.into_iter().fold(Sha256::new(), Sha256::chain_update).finalize().into()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Stored)]
pub struct Notices {
    #[stored(1, map = "uint64, message")]
    events: SharedMap<u64, Event>,
    /// Of the events that are no longer kept.
    #[stored(3, bytes, omit_default)]
    dropped: ChainHash,
    #[stored(2, map = "string, uint64")]
    mutes: BTreeMap<String, u64>,
}

impl Notices {
    /// The kept events with their numbers, which rise from 1.
    pub fn events(&self) -> impl Iterator<Item = &(u64, Event)> {
        self.events.iter()
    }

    /// The hash of the events up to this number, or of all that are no longer kept.
    pub fn hash_until(&self, last: u64) -> ChainHash {
        let events = self.events().take_while(|(number, _)| *number <= last);
        events.fold(self.dropped, |before, (number, event)| event.hash(*number, &before))
    }

    /// Until when the code is muted, if it is at `now_ms`.
    pub fn muted_until(&self, code: &str, now_ms: u64) -> Option<u64> {
        self.mutes.get(code).copied().filter(|&until_ms| until_ms > now_ms)
    }

    /// An upper bound of what they add to the encoded state, in bytes.
    pub fn length_at_most(&self) -> usize {
        let events = self.events.values().map(|event| event.by.len() + event.text.len());
        let hash = (self.dropped != ChainHash::default()).then_some(0);
        let all = events.chain(self.mutes.keys().map(String::len)).chain(hash);
        all.map(|bytes| RECORD_BYTES + bytes).sum()
    }

    /// Returns whether anything has changed, and so does [`Self::mute`].
    pub(crate) fn record(&mut self, event: Event) -> bool {
        if self.events.values().any(|other| *other == event) {
            return false;
        }
        let number = self.events.keys().next_back().map_or(1, |last| last.saturating_add(1));
        self.events.insert(number, event);
        let oldest = number.saturating_sub(EVENTS_MAX as u64);
        self.dropped = self.hash_until(oldest);
        self.events.remove(&oldest);
        true
    }

    pub(crate) fn mute(&mut self, code: String, until_ms: u64) -> bool {
        if self.mutes.len() >= MUTES_MAX && !self.mutes.contains_key(&code) {
            let first = self.mutes.values().copied().min();
            self.mutes.retain(|_, ends| Some(*ends) != first);
        }
        self.mutes.insert(code, until_ms) != Some(until_ms)
    }
}
