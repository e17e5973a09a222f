//! Implements the generated `Backups` and `Workers` service traits.

use std::time::Duration;

use ballast_api::v1 as api;
use ballast_api::v1::backups_server::Backups;
use ballast_api::v1::volume_source::Source;
use ballast_api::v1::workers_server::Workers;
use ballast_node::admin::backups::{self, schedules};
use ballast_node::admin::{Admin, AdminError, CloneSource};
use ballast_node::cluster::backups::protocol::{Call, Purpose};
use ballast_node::cluster::backups::{Edit, Id, Job, Schedule};
use ballast_node::cluster::{ClusterState, Volume};
use ballast_node::node::Node;
use tonic::{Request, Response, Status};

use super::{Service, named_backups, restore, standby};
use crate::admin::change::Change;
use crate::admin::errors::status;
use crate::admin::jobs;
use crate::admin::visitor::Visitor;

/// Longest that one call waits for a job's end.
const WAIT_MAX: Duration = Duration::from_secs(10);

type Answered<T> = Result<Response<T>, Status>;

/// Asks shard 0, once it knows the cluster.
pub(super) async fn ask<T: Send + 'static>(
    service: &Service,
    question: impl AsyncFnOnce(&Admin) -> Result<T, AdminError> + Send + 'static,
) -> Result<T, Status> {
    service.check_has_joined().await?;
    service.ask(async move |node: Node| question(node.admin()).await).await?.map_err(status)
}

async fn with_job(service: &Service, job: Result<Job, Status>) -> Answered<api::JobResponse> {
    let job = job?;
    let job = ask(service, async move |admin| Ok(jobs::shown(admin, [job]).pop())).await?;
    Ok(Response::new(api::JobResponse { job }))
}

fn request_id(text: &str) -> Result<Id, Status> {
    jobs::id("request_id", text)
}

fn shown(admin: &Admin, schedule: &Schedule) -> api::Schedule {
    jobs::schedule(&admin.cluster_state(), schedule)
}

#[tonic::async_trait]
impl Backups for Service {
    async fn create_backup(
        &self,
        request: Request<api::CreateBackupRequest>,
    ) -> Answered<api::JobResponse> {
        let api::CreateBackupRequest { request_id: id, source, repository, new_series } =
            request.get_ref().clone();
        let (of, source) = match source.and_then(|source| source.source) {
            Some(Source::Volume(it)) => (it.clone(), CloneSource::Volume(it)),
            Some(Source::Snapshot(it)) => (it.clone(), CloneSource::Snapshot(it)),
            None => return Err(Status::invalid_argument("name a volume or a snapshot to back up")),
        };
        let id = request_id(&id)?;
        let change = Change::asked(&request, "create backup", format!("{of} {repository}").trim());
        let asked = ask(self, async move |admin| {
            backups::back_up(admin, id, &source, &repository, new_series).await
        });
        with_job(self, change.came_to(asked.await)).await
    }

    async fn list_backups(
        &self,
        request: Request<api::ListBackupsRequest>,
    ) -> Answered<api::ListBackupsResponse> {
        let api::ListBackupsRequest { backups: named, page_token } = request.into_inner();
        let after =
            (!page_token.is_empty()).then(|| jobs::id("page_token", &page_token)).transpose()?;
        let listed = ask(self, async move |admin| {
            let (name, listing) = backups::look_up(admin, &named, Purpose::List, after).await?;
            let id = admin.cluster_state().backups().repository(&name)?;
            Ok(jobs::page((&name, id), listing))
        });
        Ok(Response::new(listed.await?))
    }

    async fn delete_backups(
        &self,
        request: Request<api::DeleteBackupsRequest>,
    ) -> Answered<api::JobResponse> {
        let api::DeleteBackupsRequest { request_id: id, backups: named, now, force } =
            request.get_ref().clone();
        Visitor::of(&request)
            .check_is_admin_if(now || force, "delete backups at once, or by force")?;
        let (id, edit) = (request_id(&id)?, if now { Edit::DeleteAtOnce } else { Edit::Delete });
        let change = self.event(
            &request,
            if now { "delete backups at once" } else { "delete backups" },
            &named,
        );
        let asked =
            ask(self, async move |admin| backups::edit(admin, id, &named, edit, force).await);
        with_job(self, change.came_to(asked.await)).await
    }

    async fn undelete_backups(
        &self,
        request: Request<api::NamedBackupsRequest>,
    ) -> Answered<api::JobResponse> {
        let (id, named) =
            (request_id(&request.get_ref().request_id)?, request.get_ref().backups.clone());
        let change = self.event(&request, "undelete backups", &named);
        let asked = ask(self, async move |admin| {
            backups::edit(admin, id, &named, Edit::Undelete, false).await
        });
        with_job(self, change.came_to(asked.await)).await
    }

    async fn verify_backups(
        &self,
        request: Request<api::NamedBackupsRequest>,
    ) -> Answered<api::JobResponse> {
        let (id, named) =
            (request_id(&request.get_ref().request_id)?, request.get_ref().backups.clone());
        let change = Change::asked(&request, "verify backups", &named);
        with_job(
            self,
            change.came_to(
                ask(self, async move |admin| backups::verify(admin, id, &named).await).await,
            ),
        )
        .await
    }

    async fn restore_backup(
        &self,
        request: Request<api::RestoreBackupRequest>,
    ) -> Answered<api::RestoreBackupResponse> {
        restore::begin(self, request).await.map(Response::new)
    }

    async fn create_named_backup(
        &self,
        request: Request<api::CreateNamedBackupRequest>,
    ) -> Answered<api::NamedBackup> {
        named_backups::create(self, request).await.map(Response::new)
    }

    async fn get_named_backup(
        &self,
        request: Request<api::HandleRequest>,
    ) -> Answered<api::NamedBackup> {
        named_backups::get(self, request).await.map(Response::new)
    }

    async fn delete_named_backup(
        &self,
        request: Request<api::HandleRequest>,
    ) -> Answered<api::ExistedResponse> {
        named_backups::delete(self, request).await.map(Response::new)
    }

    async fn demote_volume(
        &self,
        request: Request<api::DemoteVolumeRequest>,
    ) -> Answered<api::JobResponse> {
        standby::demote(self, request).await.map(Response::new)
    }

    async fn promote_volume(
        &self,
        request: Request<api::PromoteVolumeRequest>,
    ) -> Answered<api::PromoteVolumeResponse> {
        standby::promote(self, request).await.map(Response::new)
    }

    async fn follow_backups(
        &self,
        request: Request<api::FollowBackupsRequest>,
    ) -> Answered<api::FollowBackupsResponse> {
        standby::follow(self, request).await.map(Response::new)
    }

    async fn list_repositories(
        &self,
        _request: Request<api::ListRepositoriesRequest>,
    ) -> Answered<api::ListRepositoriesResponse> {
        let list = async |admin: &Admin| {
            let one = |(name, id): (&String, &Id)| api::Repository {
                name: name.clone(),
                id: id.uuid().to_string(),
                workers: backups::workers_of(admin, name)
                    .into_iter()
                    .map(|(name, _)| name)
                    .collect(),
            };
            Ok(admin.cluster_state().backups().repositories().iter().map(one).collect())
        };
        Ok(Response::new(api::ListRepositoriesResponse { repositories: ask(self, list).await? }))
    }

    async fn forget_repository(
        &self,
        request: Request<api::ByNameRequest>,
    ) -> Answered<api::ExistedResponse> {
        let (change, name) = (
            self.event(&request, "forget repository", &request.get_ref().name),
            request.into_inner().name,
        );
        let existed = ask(self, async move |admin| backups::forget(admin, &name).await).await;
        Ok(Response::new(api::ExistedResponse {
            existed: change.came_to_if(existed, |existed| *existed)?,
        }))
    }

    async fn list_jobs(
        &self,
        _request: Request<api::ListJobsRequest>,
    ) -> Answered<api::ListJobsResponse> {
        let list = async |admin: &Admin| {
            Ok(jobs::shown(admin, admin.cluster_state().backups().jobs().cloned()))
        };
        let mut jobs = ask(self, list).await?;
        jobs.sort_unstable_by_key(|job| job.number);
        Ok(Response::new(api::ListJobsResponse { jobs }))
    }

    async fn get_job(&self, request: Request<api::GetJobRequest>) -> Answered<api::JobResponse> {
        let api::GetJobRequest { number, wait_ms } = request.into_inner();
        let wait = Duration::from_millis(wait_ms.into()).min(WAIT_MAX);
        with_job(self, ask(self, async move |admin| backups::job(admin, number, wait).await).await)
            .await
    }

    async fn cancel_job(&self, request: Request<api::GetJobRequest>) -> Answered<api::JobResponse> {
        let number = request.get_ref().number;
        let change = Change::asked(&request, "cancel job", &number.to_string());
        with_job(
            self,
            change
                .came_to(ask(self, async move |admin| backups::cancel(admin, number).await).await),
        )
        .await
    }

    async fn set_schedule(
        &self,
        request: Request<api::SetScheduleRequest>,
    ) -> Answered<api::Schedule> {
        let api::SetScheduleRequest { schedule, joining, leaving } = request.get_ref().clone();
        let schedule = jobs::schedule_asked(schedule.unwrap_or_default())?;
        let of = format!("{} at {}, keeping {}", schedule.name, schedule.cron, schedule.keep);
        let change = self.event(&request, "set schedule", &of);
        let set = async move |admin: &Admin| {
            Ok(shown(admin, &schedules::set(admin, schedule, &joining, &leaving).await?))
        };
        change.came_to(ask(self, set).await).map(Response::new)
    }

    async fn list_schedules(
        &self,
        _request: Request<api::ListSchedulesRequest>,
    ) -> Answered<api::ListSchedulesResponse> {
        let list = async |admin: &Admin| {
            Ok(admin
                .cluster_state()
                .backups()
                .schedules()
                .values()
                .map(|schedule| shown(admin, schedule))
                .collect())
        };
        Ok(Response::new(api::ListSchedulesResponse { schedules: ask(self, list).await? }))
    }

    async fn delete_schedule(
        &self,
        request: Request<api::ByNameRequest>,
    ) -> Answered<api::ExistedResponse> {
        let (change, name) = (
            self.event(&request, "delete schedule", &request.get_ref().name),
            request.into_inner().name,
        );
        let existed = ask(self, async move |admin| schedules::delete(admin, &name).await).await;
        Ok(Response::new(api::ExistedResponse {
            existed: change.came_to_if(existed, |existed| *existed)?,
        }))
    }

    async fn run_schedule(
        &self,
        request: Request<api::RunScheduleRequest>,
    ) -> Answered<api::Schedule> {
        let api::RunScheduleRequest { name, revision } = request.get_ref().clone();
        let change = Change::asked(&request, "run schedule", &name);
        let run = async move |admin: &Admin| {
            Ok(shown(admin, &schedules::run_now(admin, &name, revision).await?))
        };
        change.came_to(ask(self, run).await).map(Response::new)
    }
}

fn volume_of(state: &ClusterState, job: Option<u64>) -> Option<&Volume> {
    state.volume(state.backups().job(job?)?.volume?.volume())
}

#[tonic::async_trait]
impl Workers for Service {
    async fn work(&self, request: Request<api::WorkerMessage>) -> Answered<api::WorkerMessage> {
        let call = Call::from_bytes(request.into_inner().body);
        let call =
            call.ok_or_else(|| Status::unimplemented("ballastd is older than this worker"))?;
        let job = call.job();
        let answer =
            async move |node: Node| backups::answer(node.admin(), call).await.map_err(status);
        let answer = self.ask_near(move |state| volume_of(state, job), answer).await?;
        Ok(Response::new(api::WorkerMessage { body: answer.to_bytes() }))
    }
}
