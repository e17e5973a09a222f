//! Tells the cluster of the worker's repository, and answers its questions about the backups.
//!
//! A user may ask any node, so it listens at all of them.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use ballast_block::SnapshotId;
use ballast_cluster::SnapshotContent;
use ballast_cluster::backups::protocol::{
    Call, Cut, ListedBackup, ListedSeries, Listen, Listing, Purpose, Question, Register,
    UnreadSeries,
};
use ballast_repository::{Backup, Newest, Owner, Repository, SeriesId, State};
use futures_util::future::{Either, join, pending, select};
use futures_util::stream::{self, FuturesUnordered};
use futures_util::{Stream, StreamExt};

use crate::attempt::{find, id_of};
use crate::limits::{CATALOGS_AT_ONCE, PAUSE};
use crate::select::{self as names, SelectError, Selector, Unread, Which, Words};
use crate::watch::{Policy, Watch};
use crate::worker::Worker;
use crate::world;

/// Time between looks at which nodes there are, and whether the cluster knows the repository.
const LOOK_EVERY: Duration = Duration::from_secs(10);

/// Longest wait for one request on behalf of a question. A node waits 22 s for the answer, which
/// must get past a series whose catalog hangs.
const REQUEST_MAX: Duration = Duration::from_secs(8);

/// After so long, no node waits for a question's answer any more.
const QUESTION_MAX: Duration = Duration::from_secs(30);

/// Series in one page of a list: a few seconds of a distant store.
const PAGE_SERIES_MAX: usize = 200;

/// Backups after which such a page ends. With one more series it stays under 2 MiB.
const PAGE_BACKUPS_MAX: usize = 5_000;

impl Worker {
    /// Tells the cluster of the repository, and answers what users ask about it. Never ends.
    pub async fn listen(&self) {
        join(self.keep_known(), self.listen_at_all()).await;
    }

    /// Opens the repository only while the cluster lacks it, so an idle worker asks nothing of a
    /// store.
    async fn keep_known(&self) {
        let (name, place, mut is_known) = (&self.repository, &self.place, false);
        loop {
            let register =
                |id| self.link.call(None, Call::Register(Register { name: name.to_owned(), id }));
            if !is_known || register(None).await.is_ok_and(|answer| !answer.yes) {
                let problem = match self.in_time(place.open(world::Purpose::Read)).await.flatten() {
                    Ok(repository) => {
                        let registered = register(Some(repository.id().into())).await;
                        registered.err().map(|error| error.to_string())
                    }
                    Err(problem) => Some(problem),
                };
                is_known = problem.is_none();
                self.note(&format!("repository {name}"), problem);
            }
            self.machine.sleep(LOOK_EVERY).await;
        }
    }

    async fn listen_at_all(&self) {
        let (mut running, mut known) = (FuturesUnordered::new(), BTreeSet::new());
        loop {
            let new = self.link.nodes().into_iter().filter(|node| known.insert(node.clone()));
            running.extend(new.map(|node| self.listen_at(node)));
            if let Either::Left((gone, _)) =
                select(pin!(next(&mut running)), self.machine.sleep(LOOK_EVERY)).await
            {
                known.remove(&gone);
            }
        }
    }

    /// Returns the node once the worker no longer knows it.
    async fn listen_at(&self, node: String) -> String {
        let (mut answering, mut known) = (FuturesUnordered::new(), Vec::new());
        while self.link.nodes().contains(&node) {
            let listen = Listen {
                worker: self.name.clone(),
                repositories: self.repositories(),
                known: known.clone(),
                read_only: self.read_only(),
            };
            let mut heard = pin!(async {
                let heard = self.link.call(Some(&node), Call::Listen(listen)).await;
                self.note(&format!("node {node}"), heard.as_ref().err().map(ToString::to_string));
                if heard.is_err() {
                    self.machine.sleep(PAUSE).await;
                }
                heard.map_or_default(|answer| answer.questions)
            });
            let questions = loop {
                match select(&mut heard, pin!(next(&mut answering))).await {
                    Either::Left((questions, _)) => break questions,
                    Either::Right((id, _)) => known.retain(|other| *other != id),
                }
            };
            for question in questions {
                known.push(question.id);
                answering.push(self.tell(node.clone(), question));
            }
        }
        node
    }

    /// Returns the question's id. If the node did not hear the answer, it asks again.
    async fn tell(&self, node: String, question: Question) -> u64 {
        let problem = |problem, is_unknown| Listing { problem, is_unknown, ..Listing::default() };
        let answered = async {
            let opened = self.open(question.repository_id.uuid(), world::Purpose::Read).await?;
            let repository =
                Watch::new(self.machine.clone(), Policy::Query(REQUEST_MAX)).over(&opened);
            Ok(answer(&repository, &question).await.unwrap_or_else(|error| {
                problem(error.to_string(), matches!(error, SelectError::Unknown(_)))
            }))
        };
        let listing =
            self.in_time(answered).await.flatten().unwrap_or_else(|text| problem(text, false));
        let told =
            self.link.call(Some(&node), Call::Tell(Listing { question: question.id, ..listing }));
        if told.await.is_err() {
            self.machine.sleep(PAUSE).await;
        }
        question.id
    }

    /// Keeps work for a store that hangs from piling up.
    async fn in_time<T>(&self, work: impl Future<Output = T>) -> Result<T, String> {
        match select(pin!(work), self.machine.sleep(QUESTION_MAX)).await {
            Either::Left((result, _)) => Ok(result),
            Either::Right(_) => {
                Err(format!("the store has not answered within {} s", QUESTION_MAX.as_secs()))
            }
        }
    }
}

/// Its next item; an empty one waits for ever.
async fn next<S: Stream + Unpin>(running: &mut S) -> S::Item {
    match running.next().await {
        Some(item) => item,
        None => pending().await,
    }
}

async fn answer(repository: &Repository, question: &Question) -> Result<Listing, SelectError> {
    let selector: Selector =
        question.text.parse().map_err(|hint: &str| SelectError::Unknown(hint.to_owned()))?;
    let words = Words { program: "ballastctl backup", repository: Some(&question.repository) };
    if question.purpose == Purpose::List {
        return list(repository, question, &selector.name, words).await;
    }
    let mut unread = Unread::default();
    let id = names::one_series(repository, &selector.name, words, &mut unread).await?;
    let newest = repository.newest_catalog(id).await?;
    let catalog = &newest.catalog;
    // It may have listed a later backup, or the one of that snapshot.
    let needs_newest = matches!(selector.which, Some(Which::Latest | Which::Snapshot(_)))
        || question.purpose == Purpose::Follow;
    if let Some(damage) = newest.lost().filter(|_| needs_newest) {
        return Err(SelectError::CatalogLost(damage.clone()));
    }
    let chosen = match question.purpose {
        Purpose::List | Purpose::Check => Vec::new(),
        Purpose::Follow if selector.which.is_some() => {
            let name = format!("{}/{}", question.repository, selector.name);
            return Err(SelectError::Unknown(format!(
                "a standby follows a whole series, not one backup: write {name}"
            )));
        }
        Purpose::Follow => {
            let newest = catalog.states().rfind(|(_, state)| *state == State::Stored);
            Vec::from_iter(newest.map(|(backup, _)| backup))
        }
        Purpose::Restore => vec![selector.one(catalog, words)?],
        Purpose::Delete => {
            selector.several(catalog, words, |backup| backup.deleted_ms.is_none())?
        }
        Purpose::DeleteAtOnce => selector.several(catalog, words, |_| true)?,
        Purpose::Undelete => {
            selector.several(catalog, words, |backup| backup.deleted_ms.is_some())?
        }
    };
    let chosen = BTreeSet::from_iter(chosen.iter().map(|backup| backup.number));
    let since = question.since.and_then(|since| find(catalog, since)).map(|backup| backup.number);
    let series = listed(id, &newest, since, |backup| chosen.contains(&backup.number));
    Ok(Listing { series: vec![series], unread: told(unread), ..Listing::default() })
}

fn told(unread: Unread) -> Vec<UnreadSeries> {
    let all = unread.series.into_iter().take(PAGE_SERIES_MAX);
    all.map(|(id, error)| UnreadSeries { id: id.0.into(), problem: error.to_string() }).collect()
}

async fn list(
    repository: &Repository,
    question: &Question,
    name: &str,
    words: Words<'_>,
) -> Result<Listing, SelectError> {
    let mut unread = Unread::default();
    let mut all = match name {
        "" => Vec::from_iter(repository.series().await?),
        _ => names::all_series(repository, name, words, &mut unread).await?,
    };
    all.retain(|id| question.after.is_none_or(|after| id.0 > after.uuid()));
    let read = async |id| {
        let newest = repository.newest_listed(id).await;
        (id, newest.map(|newest| listed(id, &newest, None, |_| true)))
    };
    let reads = stream::iter(all.iter().copied()).map(read).buffered(CATALOGS_AT_ONCE);
    let (mut reads, mut listing, mut backups) =
        (pin!(reads.zip(stream::iter(1..))), Listing::default(), 0);
    while let Some(((id, series), count)) = reads.next().await {
        match series {
            Ok(series) => {
                backups += series.backups.len();
                listing.series.push(series);
            }
            Err(error) => unread.add(repository, id, error).await?,
        }
        if backups >= PAGE_BACKUPS_MAX || count >= PAGE_SERIES_MAX {
            listing.next = (count < all.len()).then_some(id.0.into());
            break;
        }
    }
    Ok(Listing { unread: told(unread), ..listing })
}

fn listed(
    id: SeriesId,
    newest: &Newest,
    since: Option<u32>,
    is_chosen: impl Fn(&Backup) -> bool,
) -> ListedSeries {
    let catalog = &newest.catalog;
    let final_number = catalog.final_backup().map(|backup| backup.number);
    let backup = |(backup, state): (&Backup, State)| {
        let origin = backup.origin.clone().unwrap_or_default();
        let content = match origin.content {
            None => SnapshotContent::Blank,
            Some(fs_type) if fs_type.is_empty() => SnapshotContent::Raw,
            Some(fs_type) => SnapshotContent::Filesystem(fs_type),
        };
        let (time_ms, is_encrypted) = (backup.time_ms, origin.is_encrypted);
        let size_bytes = backup.blocks() * ballast_block::geometry::BLOCK_SIZE_U64;
        ListedBackup {
            id: id_of(backup),
            cut: Cut { size_bytes, time_ms, content, is_encrypted, claim: origin.claim },
            added_bytes: backup.uploaded,
            state: state.to_string(),
            schedule: origin.schedule,
            snapshot: backup.origin.as_ref().map(|origin| SnapshotId(origin.snapshot)),
            write_bytes: catalog.bytes_to_write(backup, since).unwrap_or(0),
            is_final: final_number == Some(backup.number),
        }
    };
    let (cluster, volume) = match catalog.owner {
        Owner::Images => (None, None),
        Owner::Volume(cluster, volume) => (Some(cluster), Some(volume)),
    };
    ListedSeries {
        id: id.0.into(),
        name: names::name_of(id, catalog),
        cluster,
        volume,
        backups: catalog.states().filter(|(backup, _)| is_chosen(backup)).map(backup).collect(),
        warning: newest.lost().map_or_default(ToString::to_string),
    }
}
