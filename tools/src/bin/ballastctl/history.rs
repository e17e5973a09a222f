//! `ballastctl events --head` and `--check`: a hash that stands for all events up to one.
//!
//! It is computed here from the events that the node shows, so a node can't show other ones.

use std::str::FromStr;

use ballast_api::{Client, v1};
use ballast_cluster::limits::EVENTS_MAX;
use ballast_cluster::notices::{ChainHash, Event};
use serde::Serialize;

use crate::cli::Cli;
use crate::render::Answer;
use crate::run::{Failure, show};

/// An event's number, and the hash up to it in hexadecimal digits. Written `NUMBER:HASH`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Head {
    number: u64,
    hash: String,
}

impl Head {
    fn new(number: u64, hash: &ChainHash) -> Self {
        Self { number, hash: hash.iter().map(|byte| format!("{byte:02x}")).collect() }
    }
}

impl FromStr for Head {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        let parts = text
            .trim()
            .split_once(':')
            .filter(|(_, hash)| hash.len() == 2 * size_of::<ChainHash>());
        let head = |(number, hash): (&str, &str)| {
            Some(Self { number: number.parse().ok()?, hash: hash.to_lowercase() })
        };
        parts
            .and_then(head)
            .ok_or("give the whole line that `ballastctl events --head` has printed")
    }
}

impl Answer for Head {
    fn text(&self) -> String {
        format!("{}:{}\n", self.number, self.hash)
    }
}

#[derive(Serialize)]
struct Checked {
    unchanged_until: u64,
}

impl Answer for Checked {
    fn text(&self) -> String {
        format!("the events up to number {} are unchanged\n", self.unchanged_until)
    }
}

/// The head before the first event that is kept, and that of each.
fn heads(list: v1::ListEventsResponse) -> Result<Vec<Head>, Failure> {
    let hash = ChainHash::try_from(list.earlier_hash);
    let mut hash = hash.map_err(|_| Failure::AnswerIncomplete("hash"))?;
    let mut heads = vec![Head::new(
        list.events.first().map_or(0, |event| event.number.saturating_sub(1)),
        &hash,
    )];
    for v1::Event { number, at_ms, by, text } in list.events {
        hash = Event { at_ms, by, text }.hash(number, &hash);
        heads.push(Head::new(number, &hash));
    }
    Ok(heads)
}

fn check(heads: &[Head], kept: &Head) -> Result<(), Failure> {
    // A node drops events only when it has too many.
    let is_whole = heads[0].number == 0 || heads.len() > EVENTS_MAX;
    match heads.contains(kept) {
        _ if !is_whole => Err(Failure::HistoryDiffers(kept.number)),
        true => Ok(()),
        false if kept.number < heads[0].number => Err(Failure::HeadTooOld(kept.number)),
        false => Err(Failure::HistoryDiffers(kept.number)),
    }
}

/// Prints the newest head, or checks one that was `kept`.
pub async fn run(cli: &Cli, client: &Client, kept: Option<&Head>) -> Result<String, Failure> {
    let heads = heads(client.list_events(v1::ListEventsRequest { after: 0 }).await?)?;
    let Some(kept) = kept else { return Ok(show(cli, heads.last().expect("there is a first"))) };
    check(&heads, kept).map(|()| show(cli, &Checked { unchanged_until: kept.number }))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn a_changed_event_breaks_the_chain_from_there_on() {
        let event = |number| v1::Event { number, at_ms: 7, by: "a".into(), text: "b".into() };
        let list = v1::ListEventsResponse {
            events: (5..1010).map(event).collect(),
            earlier_hash: vec![3; 32],
        };
        let kept: Head = heads(list.clone()).unwrap()[3].text().parse().unwrap();
        let after = |change: fn(&mut v1::ListEventsResponse)| {
            let mut list = list.clone();
            change(&mut list);
            check(&heads(list).unwrap(), &kept)
        };
        assert!(kept.number == 7 && after(|list| list.events[3].text.clear()).is_ok());
        for broken in [
            after(|list| list.events[0].text.clear()),
            after(|list| (list.events[1].by, list.events[1].text) = ("ab".into(), "".into())),
            after(|list| list.events[2].at_ms += 1),
            after(|list| drop(list.events.remove(1))),
            after(|list| list.events.truncate(9)),
            after(|list| list.earlier_hash[0] = 0),
        ] {
            assert_matches!(broken, Err(Failure::HistoryDiffers(7)));
        }
        assert_matches!(after(|list| drop(list.events.drain(..4))), Err(Failure::HeadTooOld(7)));
    }
}
