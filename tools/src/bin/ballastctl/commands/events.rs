//! `ballastctl events`.
//!
//! The hash of `--head` and `--check` stands for all events up to one. It is computed here from the
//! events that the node shows, so a node can't show other ones.

use std::str::FromStr;

use ballast_api::v1;
use ballast_cluster::limits::EVENTS_MAX;
use ballast_cluster::notices::{ChainHash, Event};
use ballast_tools::table::printable;
use ballast_tools::time::show_time;
use clap::Args;
use derive_more::Display;
use serde::Serialize;

use crate::context::Context;
use crate::failure::{Failure, required};
use crate::output::{self, Format, object};
use crate::wait::SLOW_POLL;

#[derive(Debug, Args)]
pub struct Events {
    /// Keep printing new events; with JSON output, one object per line
    #[arg(long)]
    follow: bool,
    /// Print only a hash that covers all events so far. Store it elsewhere for --check
    #[arg(long, conflicts_with = "follow")]
    head: bool,
    /// Check that the events are unchanged up to a hash printed by --head
    #[arg(long, value_name = "HEAD", conflicts_with_all = ["follow", "head"])]
    check: Option<Head>,
}

impl Events {
    pub async fn run(&self, cx: &Context) -> Result<String, Failure> {
        if self.follow {
            return follow(cx).await;
        }
        let list = cx.client.list_events(v1::ListEventsRequest { after: 0 }).await?;
        if let Some(kept @ Head { number, .. }) = &self.check {
            check(&heads(list)?, kept)?;
            let text = || format!("the events up to number {number} are unchanged\n");
            Ok(cx.show(&object!(unchanged_until: number), text))
        } else if self.head {
            let head = heads(list)?.pop().expect("there is a head before the first event");
            Ok(cx.show(&head, || format!("{head}\n")))
        } else {
            Ok(cx.show(&list, || list.events.iter().map(|event| line(event) + "\n").collect()))
        }
    }
}

async fn follow(cx: &Context) -> Result<String, Failure> {
    let mut after = 0;
    loop {
        for event in cx.renewed().list_events(v1::ListEventsRequest { after }).await?.events {
            let line = match cx.options.output {
                Format::Table => line(&event),
                Format::Json => serde_json::to_string(&event).expect("keys are strings"),
            };
            if output::print(&(line + "\n"))?.is_break() {
                return Ok(String::new());
            }
            after = event.number;
        }
        tokio::time::sleep(SLOW_POLL).await;
    }
}

fn line(event: &v1::Event) -> String {
    printable(&format!("{}  {}  ({})", show_time(event.at_ms), event.text, event.by))
}

/// An event's number, and the hash up to it in hexadecimal digits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Display)]
#[display("{number}:{hash}")]
struct Head {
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
        parts.and_then(head).ok_or("give the complete line printed by `ballastctl events --head`")
    }
}

/// The head before the first event that is kept, and that of each.
fn heads(list: v1::ListEventsResponse) -> Result<Vec<Head>, Failure> {
    let mut hash = required(ChainHash::try_from(list.earlier_hash).ok(), "hash")?;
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
    let is_complete = heads[0].number == 0 || heads.len() > EVENTS_MAX;
    let number = kept.number;
    if is_complete && heads.contains(kept) {
        Ok(())
    } else if is_complete && number < heads[0].number {
        Err(Failure::Failed(format!(
            "cannot check this hash: the cluster no longer keeps event {number}. Give a more \
             recent hash"
        )))
    } else {
        let last = heads[heads.len() - 1].number;
        let why = if !is_complete {
            "the cluster returned fewer events than it should keep, so some were removed".to_owned()
        } else if number > last {
            format!(
                "the cluster's last event is number {last}. Check that the hash is from this \
                 cluster, and whether `ballastd recover` was run since, which can lose events"
            )
        } else {
            "the cluster has different events. Check that the hash is from this cluster. If it is, \
             and `ballastd recover` was not run since then, the events were altered"
                .to_owned()
        };
        Err(Failure::Failed(format!(
            "the events up to number {number} do not match this hash: {why}"
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_event_breaks_the_chain_from_there_on() {
        let event = |number| v1::Event { number, at_ms: 7, by: "a".into(), text: "b".into() };
        let list = v1::ListEventsResponse {
            events: (5..1010).map(event).collect(),
            earlier_hash: vec![3; 32],
        };
        let kept: Head = heads(list.clone()).unwrap()[3].to_string().parse().unwrap();
        let after = |change: fn(&mut v1::ListEventsResponse)| {
            let mut list = list.clone();
            change(&mut list);
            check(&heads(list).unwrap(), &kept).map_err(|failure| failure.to_string())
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
            assert!(broken.unwrap_err().contains("up to number 7 do not match this hash"));
        }
        let short = after(|list| list.events.truncate(9));
        assert!(short.unwrap_err().contains("fewer events than it should keep"));
        let changed = after(|list| list.events[2].at_ms += 1);
        assert!(changed.unwrap_err().contains("the cluster has different events"));
        let dropped = after(|list| drop(list.events.drain(..4)));
        assert!(dropped.unwrap_err().contains("no longer keeps event 7"));
    }
}
