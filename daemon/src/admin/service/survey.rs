//! Implements the generated `Surveys` service trait: many answers from one status report.

use std::collections::BTreeSet;

use ballast_api::v1 as api;
use ballast_api::v1::surveys_server::Surveys;
use ballast_node::cluster::health::Redundancy;
use ballast_node::cluster::volumes::handle;
use tonic::{Request, Response, Status};

use super::{Service, moves};
use crate::admin::status::{Watcher, with_conditions, without_conditions};
use crate::admin::status_report::{StatusReport, count};
use crate::admin::visitor::Visitor;
use crate::admin::{pools, roles};

#[tonic::async_trait]
impl Surveys for Service {
    async fn get_survey(
        &self,
        request: Request<api::GetSurveyRequest>,
    ) -> Result<Response<api::GetSurveyResponse>, Status> {
        self.check_has_joined().await?;
        let (watcher, caller) = (self.watcher.clone(), &Visitor::of(&request).caller);
        let found = self.status_report().await?.study(move |seen| survey(seen, &watcher)).await?;
        Ok(Response::new(api::GetSurveyResponse {
            caller: caller.to_string(),
            allowed_calls: roles::calls_of(caller.role()).map(str::to_owned).collect(),
            ..found
        }))
    }
}

fn survey(mut seen: StatusReport, watcher: &Watcher) -> Result<api::GetSurveyResponse, Status> {
    let status = watcher.status(&mut seen);
    let troubled = BTreeSet::from_iter(status.reasons.iter().map(|reason| reason.object.clone()));
    let brief = |volume| {
        // Conditions are reasons, and finding none again would take as long as all the rest.
        if !troubled.contains(&handle(volume)) && seen.redundancy(volume) == Redundancy::Ok {
            return without_conditions(&seen, volume);
        }
        let mut shown = with_conditions(&seen, volume);
        shown.conditions.iter_mut().for_each(|condition| condition.message = String::new());
        shown
    };
    let rebuilding = seen.state.replicas().filter(|replica| seen.rebuild(replica).is_some());
    let needs = seen.needs().into_iter().map(|(node, (groups, first))| {
        (node.0, api::Need { groups: count(groups), example: first.to_string() })
    });
    let mut survey = api::GetSurveyResponse {
        status: Some(status),
        nodes: seen.state.nodes().map(|node| seen.node(node)).collect(),
        pools: pools::list(&seen, &api::ListPoolsRequest::default())?.pools,
        volumes: seen.state.volumes().filter(|volume| !volume.is_deleted()).map(brief).collect(),
        rebuilding: rebuilding.map(|replica| seen.replica(replica)).collect(),
        needed_nodes: needs.collect(),
        ..Default::default()
    };
    match moves::wanted(seen, &api::GetPlanRequest::default()) {
        Ok(plan) => survey.plan = Some(plan),
        Err(refusal) => survey.plan_problem = refusal.message().to_owned(),
    }
    Ok(survey)
}
