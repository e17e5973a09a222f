//! Asks the cluster while a page is open, once for all browsers, and knows how old each answer is.
//!
//! Every second it asks which nodes are up, which costs little. A survey is dear, so it comes at
//! its pace, or when that answer has changed.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use ballast_api::{Client, v1};
use ballast_tools::time::now_ms;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tonic::Status;

use super::limits::{CURRENT_MS_MAX, LIST_MS_PER_ITEM, OVERVIEW_ROWS_MAX, PAUSE_MS_MIN, PULSE};
use super::samples::Samples;
use crate::commands::status::{ReasonLine, reason_lines};
use crate::output::{natural_key, remember_names};

/// How long a node may take to list the nodes before the next is asked: twice its wait for others.
const PULSE_CALL_MAX: Duration = Duration::from_secs(2);

/// How long a view waits for the cluster, after a rest or an action. Under the time-out in
/// `assets/page.js`.
const LOOK_MAX: Duration = Duration::from_secs(4);

/// The cluster is asked for so long after a browser's last request, in ms.
const WANTED_MS_MAX: u64 = 5_000;

/// The pause between two surveys, in ms for each volume. They then take under 1% of a core.
const SURVEY_MS_PER_VOLUME: u64 = 10;

/// What the cluster has last said.
pub struct Seen {
    pub at_ms: u64,
    pub survey: Rc<Survey>,
    pub jobs: Rc<Vec<v1::Job>>,
    pub samples: Samples,
}

/// The cluster says nothing, or refuses the caller.
pub struct Silence {
    pub heard_ms: u64,
    /// The last round's error; `None` while the first is under way.
    pub why: Option<Status>,
}

struct Latest {
    seen: Rc<Seen>,
    /// When and why the last round has failed, if it has.
    failure: Option<(u64, Status)>,
}

/// What one round leaves for the next.
#[derive(Default)]
struct Rounds {
    survey: Pace,
    jobs: Pace,
    load: Pace,
    /// As they were listed just before the last survey. That one's own list may always differ: a
    /// busy node that answers the one in time may be late for the other.
    nodes: Vec<v1::Node>,
}

impl Rounds {
    fn after(first: &Survey) -> Self {
        let mut rounds = Self { nodes: first.nodes.clone(), ..Self::default() };
        rounds.survey.note(now_ms(), pause_ms(first));
        rounds
    }
}

fn pause_ms(survey: &Survey) -> u64 {
    survey.volumes.len() as u64 * SURVEY_MS_PER_VOLUME
}

pub struct Watch {
    client: Client,
    latest: watch::Sender<Latest>,
    wanted_ms: Cell<u64>,
    /// A survey that was begun before this time lacks an action's effect.
    changed_ms: Cell<u64>,
    /// When a rest or an action has last ended.
    woken_at: Cell<Instant>,
    wake: Notify,
}

fn is_recent(at_ms: u64, most_ms: u64) -> bool {
    now_ms().abs_diff(at_ms) <= most_ms
}

/// What a user must learn of at once, whatever that costs.
fn outline(nodes: &[v1::Node]) -> impl Iterator<Item = impl PartialEq> {
    let duty =
        |node: &v1::Node| (node.cordoned, node.draining, node.leaving, node.maintenance_until_ms);
    nodes.iter().map(move |node| (node.id, node.liveness, node.capacity_bytes, duty(node)))
}

/// What changes with volumes and elections.
fn counts(nodes: &[v1::Node]) -> impl Iterator<Item = (u32, u32)> {
    nodes.iter().map(|node| (node.replicas, node.leaders))
}

impl Watch {
    /// Fails like any command if the cluster does not answer, or refuses the caller.
    pub async fn begin(client: &Client, timeout: Duration) -> Result<Self, Status> {
        let first = client.clone().with_deadline(std::time::Instant::now() + timeout);
        let (survey, (jobs, samples)) = (Rc::new(Survey::take(&first).await?), Default::default());
        let seen = Rc::new(Seen { at_ms: now_ms(), survey, jobs, samples });
        Ok(Self {
            client: client.clone(),
            latest: watch::Sender::new(Latest { seen, failure: None }),
            wanted_ms: now_ms().into(),
            changed_ms: 0.into(),
            woken_at: Instant::now().into(),
            wake: Notify::new(),
        })
    }

    /// What the cluster says now. Never what it said before it fell silent.
    pub async fn look(&self) -> Result<Rc<Seen>, Silence> {
        if !is_recent(self.wanted_ms.replace(now_ms()), WANTED_MS_MAX) {
            self.wake_up();
        }
        let is_current = |latest: &Latest| {
            is_recent(
                latest.failure.as_ref().map_or(latest.seen.at_ms, |failure| failure.0),
                CURRENT_MS_MAX,
            )
        };
        let is_settled = |latest: &Latest| {
            is_current(latest) && (latest.failure.is_some() || !self.lags(latest))
        };
        let end = self.woken_at.get() + LOOK_MAX;
        let _ = tokio::time::timeout_at(end, self.latest.subscribe().wait_for(is_settled)).await;
        let latest = self.latest.borrow();
        match &latest.failure {
            None if is_current(&latest) => Ok(latest.seen.clone()),
            failure => Err(Silence {
                heard_ms: latest.seen.at_ms,
                why: failure.clone().map(|failure| failure.1),
            }),
        }
    }

    /// Has the next view show what an action has just done.
    pub fn hurry(&self) {
        self.changed_ms.set(now_ms());
        self.wake_up();
    }

    /// Ends when a round has failed, with its error.
    pub async fn failure(&self) -> Status {
        let mut latest = self.latest.subscribe();
        let failed =
            latest.wait_for(|latest| latest.failure.is_some()).await.expect("it is the sender");
        failed.failure.clone().expect("it was awaited").1
    }

    fn wake_up(&self) {
        self.woken_at.set(Instant::now());
        self.wake.notify_one();
    }

    fn lags(&self, latest: &Latest) -> bool {
        (latest.seen.survey.at_ms..=now_ms()).contains(&self.changed_ms.get())
    }

    pub async fn run(&self) -> ! {
        let mut rounds = Rounds::after(&self.latest.borrow().seen.survey);
        loop {
            let outcome = self.round(&mut rounds).await;
            self.latest.send_modify(|latest| match outcome {
                Ok(seen) => *latest = Latest { seen: Rc::new(seen), failure: None },
                Err(status) => latest.failure = Some((now_ms(), status)),
            });
            let is_woken = tokio::time::timeout(PULSE, self.wake.notified()).await.is_ok();
            if !is_woken && !is_recent(self.wanted_ms.get(), WANTED_MS_MAX) {
                self.wake.notified().await;
            }
        }
    }

    /// Soon leaves a node that hangs, but gives all their time if none is quick.
    async fn nodes(&self) -> Result<Vec<v1::Node>, Status> {
        let quickly = self.client.clone().with_call_timeout(PULSE_CALL_MAX);
        let answer = match quickly.list_nodes(v1::ListNodesRequest {}).await {
            Err(_) => self.client.list_nodes(v1::ListNodesRequest {}).await,
            answer => answer,
        };
        Ok(answer?.nodes)
    }

    async fn round(&self, rounds: &mut Rounds) -> Result<Seen, Status> {
        let nodes = self.nodes().await?;
        let (before, is_urgent) = {
            let latest = self.latest.borrow();
            (latest.seen.clone(), latest.failure.is_some() || self.lags(&latest))
        };
        let is_urgent = is_urgent || !outline(&nodes).eq(outline(&rounds.nodes));
        let is_early =
            !counts(&nodes).eq(counts(&rounds.nodes)) && rounds.survey.allows_early(now_ms());
        let (mut survey, mut jobs) = (before.survey.clone(), before.jobs.clone());
        if is_urgent || is_early || rounds.survey.is_due(now_ms()) {
            survey = Rc::new(Survey::take(&self.client).await?);
            rounds.survey.note(now_ms(), pause_ms(&survey));
            rounds.nodes = nodes;
        }
        if is_urgent || rounds.jobs.is_due(now_ms()) {
            jobs = self.client.list_jobs(v1::ListJobsRequest {}).await?.jobs.into();
            rounds.jobs.note(now_ms(), jobs.len() as u64 * LIST_MS_PER_ITEM);
        }
        let mut samples = before.samples.clone();
        samples.expire(now_ms());
        // A node that has just fallen silent would hold this up, and with it the news.
        if !is_urgent
            && rounds.load.is_due(now_ms())
            && let Ok(counters) = self.client.get_load(v1::GetLoadRequest {}).await
        {
            let listed = counters.nodes.iter().map(|node| node.volumes.len()).sum::<usize>();
            // The nodes look at idle volumes too.
            let items = (listed + survey.volumes.len()) as u64;
            rounds.load.note(now_ms(), items * LIST_MS_PER_ITEM);
            samples.add(now_ms(), counters, items * LIST_MS_PER_ITEM);
        }
        Ok(Seen { at_ms: now_ms(), survey, jobs, samples })
    }
}

/// One survey of the cluster, in the words and the order of the other commands.
pub struct Survey {
    /// When it was asked for.
    pub at_ms: u64,
    pub status: v1::GetStatusResponse,
    /// Its reasons and then its notes, as `ballastctl status` lists them.
    pub lines: Vec<ReasonLine>,
    pub nodes: Vec<v1::Node>,
    pub needed_nodes: BTreeMap<u32, v1::Need>,
    pub pools: Vec<v1::Pool>,
    /// By name.
    pub volumes: Vec<v1::Volume>,
    sources: BTreeSet<String>,
    pub rebuilding: Vec<v1::Replica>,
    pub plan: Result<v1::GetPlanResponse, String>,
    /// The newest few, newest first.
    pub events: Vec<v1::Event>,
    pub repositories: Vec<v1::Repository>,
    pub schedules: Vec<v1::Schedule>,
    pub caller: String,
    pub allowed_calls: Vec<String>,
}

impl Survey {
    async fn take(client: &Client) -> Result<Self, Status> {
        let at_ms = now_ms();
        let found = client.get_survey(v1::GetSurveyRequest {}).await?;
        let events = client.list_events(v1::ListEventsRequest { after: 0 }).await?;
        let repositories = client.list_repositories(v1::ListRepositoriesRequest {}).await;
        let schedules = client.list_schedules(v1::ListSchedulesRequest {}).await;
        remember_names(&found.nodes);
        let status = found.status.unwrap_or_default();
        let lines = [&status.reasons, &status.notes].map(|reasons| reason_lines(reasons, false));
        let mut volumes = found.volumes;
        volumes.sort_by_cached_key(|volume| natural_key(&volume.name));
        Ok(Self {
            at_ms,
            lines: lines.into_iter().flatten().collect(),
            status,
            nodes: found.nodes,
            needed_nodes: found.needed_nodes,
            pools: found.pools,
            sources: volumes
                .iter()
                .filter_map(|volume| Some(volume.origin.as_ref()?.volume_id.clone()))
                .collect(),
            volumes,
            rebuilding: found.rebuilding,
            plan: found.plan.ok_or(found.plan_problem),
            events: events.events.into_iter().rev().take(OVERVIEW_ROWS_MAX).collect(),
            repositories: repositories?.repositories,
            schedules: schedules?.schedules,
            caller: found.caller,
            allowed_calls: found.allowed_calls,
        })
    }

    /// Whether the volume with that id has clones.
    pub fn is_source(&self, id: &str) -> bool {
        self.sources.contains(id)
    }

    /// The volume with that id, or that name. One that is being deleted may share its name.
    pub fn volume(&self, wanted: &str) -> Option<&v1::Volume> {
        let found =
            self.volumes.iter().filter(|volume| volume.id == wanted || volume.name == wanted);
        found.min_by_key(|volume| volume.phase() == v1::VolumePhase::Deleting)
    }
}

/// How many surveys a change of the cluster may bring forward, one after the other.
const EARLY_SURVEYS_MAX: u64 = 4;

/// When a list is asked for again. The pause grows with the list, so a large cluster spends no more
/// on the page than a small one.
#[derive(Default)]
struct Pace {
    pause_ms: u64,
    /// When the pauses of all requests so far are over.
    due_ms: u64,
}

impl Pace {
    fn is_due(&self, now_ms: u64) -> bool {
        // A longer wait comes from a clock that was set back.
        now_ms >= self.due_ms || self.due_ms - now_ms > self.longest_wait_ms()
    }

    /// Whether a request may come before its time. Later ones then wait for longer.
    fn allows_early(&self, now_ms: u64) -> bool {
        self.due_ms.saturating_sub(now_ms) + self.pause_ms <= self.longest_wait_ms()
    }

    /// Notes a request, after which `pause_ms` would keep within the budget.
    fn note(&mut self, now_ms: u64, pause_ms: u64) {
        self.pause_ms = pause_ms.max(PAUSE_MS_MIN);
        // Only what the pause is really needed for is owed.
        let owed = self.due_ms.saturating_sub(now_ms).min(pause_ms * EARLY_SURVEYS_MAX);
        self.due_ms = now_ms + (owed + pause_ms).clamp(PAUSE_MS_MIN, self.longest_wait_ms());
    }

    fn longest_wait_ms(&self) -> u64 {
        self.pause_ms * (1 + EARLY_SURVEYS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds of an hour in which a request is made.
    fn requests(pause_ms: u64, always_changes: bool) -> Vec<u64> {
        let mut pace = Pace::default();
        let asks = |second: &u64| {
            let now_ms = second * 1000;
            let asks = pace.is_due(now_ms) || always_changes && pace.allows_early(now_ms);
            asks.then(|| pace.note(now_ms, pause_ms)).is_some()
        };
        (0..3600).filter(asks).collect()
    }

    #[test]
    fn a_cluster_that_always_changes_is_asked_sooner_but_hardly_more_often() {
        assert_eq!(requests(40_000, false).len(), 90);
        let changing = requests(40_000, true);
        assert_eq!((&changing[..6], changing.len()), (&[0, 1, 2, 3, 4, 40][..], 94));
        assert_eq!(
            [false, true].map(|always_changes| requests(4, always_changes).len()),
            [1800, 3600]
        );
    }

    #[test]
    fn a_clock_that_is_set_back_stops_nothing() {
        let mut pace = Pace::default();
        pace.note(3_600_000, 4);
        assert!(!pace.is_due(3_601_000) && pace.is_due(0));
    }
}
