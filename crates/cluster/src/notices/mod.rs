//! What the cluster keeps only for its administrators: recent events, and which reasons of the
//! status they have muted. No decision depends on it.

pub(crate) mod wire;

use std::collections::BTreeMap;

use crate::limits::{EVENT_TEXT_BYTES_MAX, EVENTS_MAX, MUTES_MAX, NOTICE_NAME_BYTES_MAX};
use crate::shared_map::SharedMap;

/// Upper bound of the encoded length of an event or a mute without its strings, in bytes.
const RECORD_BYTES: usize = 40;

/// Something that a person would want to know later.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// When, in milliseconds since 1970 by the proposer's wall clock.
    pub at_ms: u64,
    /// Who asked for it, or the node that saw it.
    pub by: String,
    /// What happened.
    pub text: String,
}

/// A change of the notices.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// Appends an event, unless it is there.
    Record(Event),
    /// Mutes the reasons of one code.
    Mute {
        /// The code.
        code: String,
        /// Until when, in milliseconds since 1970. A past time ends a mute.
        until_ms: u64,
    },
}

/// The events and mutes of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Notices {
    events: SharedMap<u64, Event>,
    mutes: BTreeMap<String, u64>,
}

impl Notices {
    /// The kept events with their numbers, which rise from 1.
    pub fn events(&self) -> impl Iterator<Item = &(u64, Event)> {
        self.events.iter()
    }

    /// Until when the code is muted, if it is at `now_ms`.
    pub fn muted_until(&self, code: &str, now_ms: u64) -> Option<u64> {
        self.mutes.get(code).copied().filter(|&until_ms| until_ms > now_ms)
    }

    /// An upper bound of what they add to the encoded state, in bytes.
    pub fn length_at_most(&self) -> usize {
        let events = self.events.values().map(|it| it.by.len() + it.text.len());
        events.chain(self.mutes.keys().map(String::len)).map(|bytes| RECORD_BYTES + bytes).sum()
    }

    /// Returns whether anything has changed.
    pub(crate) fn apply(&mut self, notice: Notice) -> bool {
        match notice {
            Notice::Record(Event { at_ms, by, text }) => {
                let (by, text) = (cut(by, NOTICE_NAME_BYTES_MAX), cut(text, EVENT_TEXT_BYTES_MAX));
                self.record(Event { at_ms, by, text })
            }
            Notice::Mute { code, until_ms } => {
                self.mute(cut(code, NOTICE_NAME_BYTES_MAX), until_ms)
            }
        }
    }

    fn record(&mut self, event: Event) -> bool {
        if self.events.values().any(|it| *it == event) {
            return false;
        }
        let number = self.events.keys().next_back().map_or(1, |last| last.saturating_add(1));
        self.events.insert(number, event);
        self.events.remove(&number.saturating_sub(EVENTS_MAX as u64));
        true
    }

    fn mute(&mut self, code: String, until_ms: u64) -> bool {
        if self.mutes.len() >= MUTES_MAX && !self.mutes.contains_key(&code) {
            let first = self.mutes.values().copied().min();
            self.mutes.retain(|_, ends| Some(*ends) != first);
        }
        self.mutes.insert(code, until_ms) != Some(until_ms)
    }
}

fn cut(mut text: String, bytes: usize) -> String {
    text.truncate((0..=bytes).rfind(|&end| text.is_char_boundary(end)).unwrap_or(0));
    text.shrink_to_fit();
    text
}
