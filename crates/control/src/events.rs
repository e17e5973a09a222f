//! The cluster's events: lists them, and records what becomes of nodes and pools.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ballast_api::{rpc, v1 as api};
use ballast_cluster::nodes::{self, Duty};
use ballast_cluster::notices::Event;
use ballast_cluster::pools::Condition;
use ballast_cluster::{ClusterState, Node, NodeState, PoolState};
use ballast_env::clock::Instant;
use ballast_node::controller::{Controller, Requeue, Schedule};
use ballast_secure::Role;

use crate::control::Control;
use crate::error::Result;
use crate::server::{Context, Handler, Needs, READERS};

/// A change is recorded when two looks this far apart agree, so a quick restart is none.
const ROUND: Duration = Duration::from_secs(5);

/// Events a minute that a shard records of nodes, and as many of moves, so that a large drain does
/// not push all others out at once. The log has the rest.
const EVENTS_PER_MINUTE_MAX: u32 = 10;

/// The end of a sentence about each subject.
type Conditions = BTreeMap<String, &'static str>;

impl Handler for rpc::ListEvents {
    const ROLES: &[Role] = READERS;
    const NEEDS: Needs = Needs::Joined;

    async fn run(cx: &Context, request: Self::Request) -> Result<Self::Response> {
        let state = cx.state();
        let newer = state.notices().events().filter(|(number, _)| *number > request.after).cloned();
        let events =
            newer.map(|(number, Event { at_ms, by, text })| api::Event { number, at_ms, by, text });
        Ok(api::ListEventsResponse {
            events: events.collect(),
            earlier_hash: state.notices().hash_until(request.after).into(),
        })
    }
}

/// Logs events, and records a few a minute.
#[derive(Default)]
pub(crate) struct Recorder {
    minute: Instant,
    count: u32,
}

impl Recorder {
    pub(crate) async fn record(&mut self, control: &Control, text: String) {
        tracing::info!("{text}");
        if control.env.now().since(self.minute) >= Duration::from_mins(1) {
            *self = Self { minute: control.env.now(), count: 0 };
        }
        self.count += 1;
        if let Some(own) = control.config.own().filter(|_| self.count <= EVENTS_PER_MINUTE_MAX) {
            control.record_event(own.name.clone(), text).await;
        }
    }
}

/// Records the changes of nodes and pools, as the cluster group's leader sees them. Every node
/// keeps looking, because the one that fails may be the leader.
pub(crate) struct NodeEvents(pub(crate) Rc<Control>);

#[derive(Default)]
pub(crate) struct Sightings {
    recorder: Recorder,
    last: Option<Conditions>,
    told: Conditions,
}

impl Controller for NodeEvents {
    type Key = ();
    type Memory = Sightings;
    const SCHEDULE: Schedule = Schedule::poll(ROUND);

    fn all(&self, _: &ClusterState) -> Vec<()> {
        vec![()]
    }

    async fn reconcile(
        &self,
        (): (),
        Sightings { recorder, last, told }: &mut Sightings,
    ) -> Requeue {
        let (control, now) = (&*self.0, self.0.conditions());
        let Some(last) = last.replace(now.clone()) else {
            *told = now;
            return Requeue::After(ROUND);
        };
        told.retain(|subject, _| now.contains_key(subject));
        for (subject, &condition) in
            now.iter().filter(|(key, condition)| last.get(*key) == Some(condition))
        {
            let is_news = told.insert(subject.clone(), condition) != Some(condition);
            if is_news && control.is_in_charge() {
                recorder.record(control, format!("{subject} {condition}")).await;
            }
        }
        Requeue::After(ROUND)
    }
}

impl Control {
    fn conditions(&self) -> Conditions {
        let (state, mut all) = (self.state(), Conditions::new());
        for node in state.nodes().filter(|node| node.state == NodeState::Active) {
            all.insert(format!("node {}", node.name), self.condition(node));
            for pool in state.pools_on(node.id) {
                let condition = match pool.state {
                    PoolState::Ok => match pool.disk.condition {
                        Condition::Sound => continue,
                        Condition::Slow => "has a slow disk",
                        Condition::Failing => "has a failing disk",
                    },
                    PoolState::Failed => "has failed",
                    PoolState::Lost => "is lost",
                };
                all.insert(format!("pool {} of {}", pool.id, node.name), condition);
            }
        }
        all
    }

    fn condition(&self, node: &Node) -> &'static str {
        let is_empty = || nodes::replicas_in_the_way(&self.state(), node.id).next().is_none();
        match node.duty {
            Duty::Draining if is_empty() => "is drained",
            _ if node.maintenance.is_some() => "is in maintenance",
            _ if self.admin.is_linked(node.id) => "is up",
            _ => "does not answer",
        }
    }
}
