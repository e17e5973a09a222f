//! What only one view needs: asked for when that is open, and kept for the browser's next requests.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use ballast_api::{Client, rpc, v1};
use ballast_tools::time::now_ms;
use tokio::sync::watch;
use tonic::Status;

use super::limits::{CURRENT_MS_MAX, PAUSE_MS_MIN, PULSE, ROWS_MAX};
use super::watch::Seen;
use crate::failure::Failure;

/// How long an unchanged list of snapshots or backups is shown again, in ms. A store charges for
/// each.
const LISTS_MS_MAX: u64 = 60_000;

/// How long a failed listing is shown before it is tried again, in ms, unless it took longer to
/// fail. Its reader may be mending the cause.
const ERROR_MS_MAX: u64 = 5_000;

/// The answers that are kept of one kind: one for each open page is enough.
const KEPT_MAX: usize = 16;

/// The volumes of a tree whose snapshots are asked for. Each is a call.
const TREE_VOLUMES_MAX: usize = 16;

/// An answer or its error in words; `None` while it has not come.
pub type Answer<T> = Option<Result<Rc<T>, String>>;

/// Snapshots, by the id of their volume.
pub type Snapshots = BTreeMap<String, Vec<v1::Snapshot>>;

/// How one kind of answer is kept.
struct Rules {
    /// It is asked for again when it is so old, in ms, also with the same version.
    renewed_after_ms: u64,
    /// While that takes longer than a pulse, it is still shown up to this age, in ms.
    shown_ms: u64,
}

const OF_VOLUME: Rules = Rules { renewed_after_ms: PAUSE_MS_MIN, shown_ms: CURRENT_MS_MAX };
const OF_LISTS: Rules = Rules { renewed_after_ms: LISTS_MS_MAX, shown_ms: 2 * LISTS_MS_MAX };

struct Last<T> {
    /// Of what it was asked about.
    version: u64,
    ended_ms: u64,
    took_ms: u64,
    answer: Result<Rc<T>, String>,
}

/// One question is under way at most.
struct Entry<T> {
    key: String,
    is_asking: Cell<bool>,
    last: watch::Sender<Option<Last<T>>>,
}

#[derive(Default)]
struct Kept<T>(RefCell<VecDeque<Rc<Entry<T>>>>);

impl<T: 'static> Kept<T> {
    fn entry(&self, key: &str) -> Rc<Entry<T>> {
        let mut all = self.0.borrow_mut();
        let known = all.iter().position(|entry| entry.key == key).and_then(|nth| all.remove(nth));
        let (key, is_asking, last) = (key.to_owned(), false.into(), watch::Sender::new(None));
        let entry = known.unwrap_or_else(|| Rc::new(Entry { key, is_asking, last }));
        all.truncate(KEPT_MAX - 1);
        all.push_front(entry.clone());
        entry
    }

    async fn get(
        &self,
        (key, version): (&str, u64),
        rules: &Rules,
        question: impl Future<Output = Result<T, Status>> + 'static,
    ) -> Answer<T> {
        let (entry, age_ms) = (self.entry(key), |last: &Last<T>| last.ended_ms.abs_diff(now_ms()));
        let mut last = entry.last.subscribe();
        let is_old = |last: &Last<T>| {
            // A long list of what changes all the time would else be read without a pause.
            let has_changed = last.version != version && age_ms(last) >= last.took_ms;
            let is_old_error =
                last.answer.is_err() && age_ms(last) >= ERROR_MS_MAX.max(last.took_ms);
            has_changed || is_old_error || age_ms(last) >= rules.renewed_after_ms
        };
        if last.borrow().as_ref().is_none_or(is_old) && !entry.is_asking.replace(true) {
            let (entry, begun_ms) = (entry.clone(), now_ms());
            tokio::task::spawn_local(async move {
                let answer =
                    question.await.map(Rc::new).map_err(|status| Failure::from(status).to_string());
                let (ended_ms, took_ms) = (now_ms(), now_ms().abs_diff(begun_ms));
                entry.is_asking.set(false);
                entry.last.send_replace(Some(Last { version, ended_ms, took_ms, answer }));
            });
        }
        if entry.is_asking.get() {
            let _ = tokio::time::timeout(PULSE, last.changed()).await;
        }
        let last = last.borrow();
        let is_shown = |last: &&Last<T>| age_ms(last) <= rules.shown_ms + last.took_ms;
        last.as_ref().filter(is_shown).map(|last| last.answer.clone())
    }
}

#[derive(Default)]
pub struct Details {
    volumes: Kept<v1::GetVolumeResponse>,
    snapshots: Kept<Snapshots>,
    backups: Kept<v1::ListBackupsResponse>,
}

impl Details {
    /// A volume with its replicas.
    pub async fn volume(
        &self,
        client: &Client,
        seen: &Seen,
        id: &str,
    ) -> Answer<v1::GetVolumeResponse> {
        let (client, volume) = (client.clone(), id.to_owned());
        let ask =
            async move { client.get_volume(v1::GetVolumeRequest { volume, fresh: false }).await };
        self.volumes.get((id, seen.survey.at_ms), &OF_VOLUME, ask).await
    }

    /// The snapshots of a volume and of the clones below it, once for each survey.
    pub async fn snapshots(&self, client: &Client, seen: &Seen, id: &str) -> Answer<Snapshots> {
        let (client, survey, mut ids) = (client.clone(), seen.survey.clone(), vec![id.to_owned()]);
        let ask = async move {
            let mut all = Snapshots::new();
            while let Some(volume) = ids.pop().filter(|_| all.len() < TREE_VOLUMES_MAX) {
                let request = v1::ListSnapshotsRequest {
                    volume: volume.clone(),
                    with_space: true,
                    with_deleted: true,
                    ..Default::default()
                };
                let found = client.all_pages::<rpc::ListSnapshots>(request).await?.snapshots;
                let clones = found.iter().flat_map(|snapshot| &snapshot.clones).take(ROWS_MAX);
                let clones = clones.filter_map(|name| survey.volume(name));
                let has_more =
                    |volume: &&v1::Volume| volume.snapshots > 0 || survey.is_source(&volume.id);
                ids.extend(clones.filter(has_more).map(|volume| volume.id.clone()));
                all.insert(volume, found);
                ids.retain(|id| !all.contains_key(id));
            }
            Ok(all)
        };
        self.snapshots.get((id, seen.survey.at_ms), &OF_LISTS, ask).await
    }

    /// All pages of the backups of `REPOSITORY` or `REPOSITORY/NAME`, newest first. A job that has
    /// ended may have changed them.
    pub async fn backups(
        &self,
        client: &Client,
        seen: &Seen,
        backups: &str,
    ) -> Answer<v1::ListBackupsResponse> {
        let is_about = |job: &&v1::Job| {
            backups == job.repository || backups == format!("{}/{}", job.repository, job.series)
        };
        let ended_ms = seen.jobs.iter().filter(is_about).filter_map(|job| job.ended_ms).max();
        let client = client.clone();
        let request = v1::ListBackupsRequest { backups: backups.to_owned(), ..Default::default() };
        let ask = async move {
            let mut all = client.all_pages::<rpc::ListBackups>(request).await?;
            all.backups.sort_by_key(|backup| std::cmp::Reverse(backup.time_ms));
            Ok(all)
        };
        self.backups.get((backups, ended_ms.unwrap_or(0)), &OF_LISTS, ask).await
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_question_is_put_once_and_the_last_answer_is_shown_meanwhile() {
        let (kept, (answer, slow)) = (Kept::default(), oneshot::channel());
        let test = async {
            let first = Some(Ok(Rc::new(1)));
            assert_eq!(kept.get(("key", 1), &OF_LISTS, async { Ok(1) }).await, first);
            assert_eq!(kept.get(("key", 1), &OF_LISTS, async { Ok(0) }).await, first);
            kept.entry("key").last.send_modify(|last| last.as_mut().unwrap().took_ms = 0);
            let slow = async { Ok(slow.await.unwrap()) };
            assert_eq!(kept.get(("key", 2), &OF_LISTS, slow).await, first);
            assert_eq!(kept.get(("key", 3), &OF_LISTS, async { Ok(0) }).await, first);
            answer.send(2).unwrap();
            assert_eq!(
                kept.get(("key", 3), &OF_LISTS, async { Ok(0) }).await,
                Some(Ok(Rc::new(2)))
            );
        };
        tokio::task::LocalSet::new().run_until(test).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_question_that_failed_is_put_again_sooner_than_one_that_was_answered() {
        let (kept, key) = (Kept::default(), ("key", 1));
        let age = || {
            kept.entry(key.0)
                .last
                .send_modify(|last| last.as_mut().unwrap().ended_ms -= ERROR_MS_MAX);
        };
        let test = async {
            let failed = kept.get(key, &OF_LISTS, async { Err(Status::not_found("away")) }).await;
            assert!(failed.unwrap().unwrap_err().contains("away"));
            age();
            assert_eq!(kept.get(key, &OF_LISTS, async { Ok(1) }).await, Some(Ok(Rc::new(1))));
            age();
            assert_eq!(kept.get(key, &OF_LISTS, async { Ok(2) }).await, Some(Ok(Rc::new(1))));
        };
        tokio::task::LocalSet::new().run_until(test).await;
    }
}
