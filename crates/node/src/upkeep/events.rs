//! Records what becomes of nodes and pools, as the cluster group's leader sees it.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ballast_cluster::nodes::{self, Duty};
use ballast_cluster::pools::Condition;
use ballast_cluster::{Node, NodeState, PoolState};
use ballast_env::clock::Instant;

use super::Upkeep;

/// A change is recorded when two looks this far apart agree, so a quick restart is none.
const ROUND: Duration = Duration::from_secs(5);

/// Events a minute that a shard records of nodes, and as many of moves, so that a large drain does
/// not push all others out at once. The log has the rest.
const EVENTS_PER_MINUTE_MAX: u32 = 10;

/// The end of a sentence about each subject.
type Conditions = BTreeMap<String, &'static str>;

/// Logs events, and records a few a minute.
#[derive(Default)]
pub(super) struct Recorder {
    minute: Instant,
    count: u32,
}

impl Recorder {
    pub(super) async fn record(&mut self, upkeep: &Upkeep, text: String) {
        tracing::info!("{text}");
        if upkeep.env.now().since(self.minute) >= Duration::from_mins(1) {
            *self = Self { minute: upkeep.env.now(), count: 0 };
        }
        self.count += 1;
        if let Some(own) = upkeep.config.own().filter(|_| self.count <= EVENTS_PER_MINUTE_MAX) {
            upkeep.admin.record(own.name.clone(), text).await;
        }
    }
}

impl Upkeep {
    /// Every node keeps looking, because the one that fails may be the leader.
    pub(crate) async fn run_events(self: Rc<Self>) {
        self.env.sleep(ROUND).await;
        let (mut recorder, mut last) = (Recorder::default(), self.conditions());
        let mut told = last.clone();
        loop {
            self.env.sleep(ROUND).await;
            let now = self.conditions();
            told.retain(|subject, _| now.contains_key(subject));
            for (subject, &condition) in
                now.iter().filter(|(key, condition)| last.get(*key) == Some(condition))
            {
                let is_news = told.insert(subject.clone(), condition) != Some(condition);
                if is_news && self.admin.is_ready() && self.leads_cluster() {
                    recorder.record(&self, format!("{subject} {condition}")).await;
                }
            }
            last = now;
        }
    }

    fn conditions(&self) -> Conditions {
        let (state, mut all) = (self.cluster.state(), Conditions::new());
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
        let is_empty =
            || nodes::replicas_in_the_way(&self.cluster.state(), node.id).next().is_none();
        match node.duty {
            Duty::Draining if is_empty() => "is drained",
            _ if node.maintenance.is_some() => "is in maintenance",
            _ if self.admin.is_linked(node.id) => "is up",
            _ => "does not answer",
        }
    }
}
