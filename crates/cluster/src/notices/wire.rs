//! Events and mutes as protobuf. Frozen like `crate::wire`.

use std::collections::BTreeMap;

use prost::{Message, Oneof};

use super::{ChainHash, Event, Notice, Notices};
use crate::codec::StateProblem;

#[derive(Clone, PartialEq, Message)]
pub struct NoticeRecord {
    #[prost(oneof = "Kind", tags = "1, 2")]
    kind: Option<Kind>,
}

#[derive(Clone, PartialEq, Oneof)]
enum Kind {
    #[prost(message, tag = "1")]
    Record(EventRecord),
    #[prost(message, tag = "2")]
    Mute(Mute),
}

#[derive(Clone, PartialEq, Message)]
struct EventRecord {
    #[prost(uint64, tag = "1")]
    at_ms: u64,
    #[prost(string, tag = "2")]
    by: String,
    #[prost(string, tag = "3")]
    text: String,
}

#[derive(Clone, PartialEq, Message)]
struct Mute {
    #[prost(string, tag = "1")]
    code: String,
    #[prost(uint64, tag = "2")]
    until_ms: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct NoticesRecord {
    #[prost(btree_map = "uint64, message", tag = "1")]
    events: BTreeMap<u64, EventRecord>,
    #[prost(btree_map = "string, uint64", tag = "2")]
    mutes: BTreeMap<String, u64>,
    #[prost(bytes = "vec", optional, tag = "3")]
    dropped: Option<Vec<u8>>,
}

impl From<Event> for EventRecord {
    fn from(Event { at_ms, by, text }: Event) -> Self {
        Self { at_ms, by, text }
    }
}

impl From<EventRecord> for Event {
    fn from(EventRecord { at_ms, by, text }: EventRecord) -> Self {
        Self { at_ms, by, text }
    }
}

impl From<Notice> for NoticeRecord {
    fn from(notice: Notice) -> Self {
        let kind = match notice {
            Notice::Record(event) => Kind::Record(event.into()),
            Notice::Mute { code, until_ms } => Kind::Mute(Mute { code, until_ms }),
        };
        Self { kind: Some(kind) }
    }
}

impl TryFrom<NoticeRecord> for Notice {
    type Error = StateProblem;

    fn try_from(record: NoticeRecord) -> Result<Self, StateProblem> {
        Ok(match record.kind.ok_or(StateProblem::UnknownNumber)? {
            Kind::Record(event) => Self::Record(event.into()),
            Kind::Mute(Mute { code, until_ms }) => Self::Mute { code, until_ms },
        })
    }
}

impl NoticesRecord {
    /// `None` without any, so that older versions write the same state.
    pub fn of(notices: &Notices) -> Option<Self> {
        let events = notices.events().map(|(number, it)| (*number, it.clone().into())).collect();
        let dropped = (notices.dropped != ChainHash::default()).then(|| notices.dropped.to_vec());
        Some(Self { events, mutes: notices.mutes.clone(), dropped })
            .filter(|it| *it != Self::default())
    }
}

impl TryFrom<NoticesRecord> for Notices {
    type Error = StateProblem;

    fn try_from(record: NoticesRecord) -> Result<Self, StateProblem> {
        let dropped = record.dropped.map_or(Ok(ChainHash::default()), ChainHash::try_from);
        let dropped = dropped.map_err(|_| StateProblem::IdLength)?;
        let mut notices = Self { mutes: record.mutes, dropped, ..Self::default() };
        for (number, event) in record.events {
            notices.events.insert(number, event.into());
        }
        Ok(notices)
    }
}
