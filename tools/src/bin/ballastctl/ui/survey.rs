//! One survey of the cluster, in the words and the order of the other commands.

use std::collections::{BTreeMap, BTreeSet};

use ballast_api::{Client, v1};
use ballast_tools::time::now_ms;
use tonic::Status;

use super::limits::OVERVIEW_ROWS_MAX;
use crate::commands::status::{ReasonLine, reason_lines};
use crate::output::{natural_key, remember_names};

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
    pub async fn take(client: &Client) -> Result<Self, Status> {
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
