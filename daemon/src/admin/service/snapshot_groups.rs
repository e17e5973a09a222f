//! Implements the generated `SnapshotGroups` service trait.

use ballast_api::v1::snapshot_groups_server::SnapshotGroups;
use ballast_api::{timeout_of, v1 as api};
use ballast_node::admin::snapshot_groups::{self, Created};
use ballast_node::cluster::snapshot_groups::SnapshotGroup;
use ballast_node::cluster::snapshots::SnapshotCommand;
use ballast_node::cluster::{ClusterState, check_snapshot_name};
use tonic::{Request, Response, Status};

use super::Service;
use super::backups::ask;
use crate::admin::ancestry::Clones;
use crate::admin::change::Change;
use crate::admin::jobs;
use crate::admin::visitor::Visitor;
use crate::admin::volumes::ready_max;

/// The most members, with their clones and leases, before the last group of a page. Keeps a reply
/// well under 4 MiB, the message limit of most clients.
const PAGE_NAMES_MAX: usize = 2000;

type Answered<T> = Result<Response<T>, Status>;

fn shown(state: &ClusterState, group: &SnapshotGroup) -> api::SnapshotGroup {
    let mut members = Vec::from_iter(group.snapshots(state));
    members.sort_by_key(|(volume, _)| (&volume.name, volume.id));
    let clones = Clones::of(state, members.iter().map(|(_, snapshot)| *snapshot));
    let all = group.members.iter().map(|member| member.snapshot.snapshot());
    let deleted = all.filter(|id| members.iter().all(|(_, snapshot)| snapshot.id != *id));
    api::SnapshotGroup {
        id: group.id.uuid().to_string(),
        name: group.name.clone(),
        created_at_ms: group.created_at_ms,
        snapshots: members
            .iter()
            .map(|(volume, snapshot)| clones.snapshot(volume, snapshot))
            .collect(),
        deleted_snapshot_ids: deleted.map(|id| id.to_string()).collect(),
    }
}

/// The groups after the one named `after`.
fn page(state: &ClusterState, after: &str, size: u32) -> api::ListSnapshotGroupsResponse {
    let mut rest = state.snapshot_groups().listed().skip_while(|group| *group.name <= *after);
    let (mut groups, mut names) = (Vec::new(), 0);
    while (size == 0 || groups.len() < size as usize)
        && names < PAGE_NAMES_MAX
        && let Some(group) = rest.next()
    {
        let more = group
            .snapshots(state)
            .map(|(_, snapshot)| snapshot.clones as usize + snapshot.leases.len());
        names += group.members.len() + more.sum::<usize>();
        groups.push(shown(state, group));
    }
    let next_page_token = rest.next().and(groups.last()).map(|group| group.name.clone());
    api::ListSnapshotGroupsResponse { groups, next_page_token: next_page_token.unwrap_or_default() }
}

#[tonic::async_trait]
impl SnapshotGroups for Service {
    async fn create_snapshot_group(
        &self,
        request: Request<api::CreateSnapshotGroupRequest>,
    ) -> Answered<api::CreateSnapshotGroupResponse> {
        let api::CreateSnapshotGroupRequest { name, volumes, request_id } =
            request.get_ref().clone();
        let id = jobs::optional_id(&request_id)?;
        let of = format!("{name} of {}", volumes.join(", "));
        let change = Change::asked(&request, "create snapshot group", &of);
        let ready_max = ready_max(timeout_of(&request));
        let created = ask(self, async move |admin| {
            let Created { group, effort } =
                snapshot_groups::create_for(admin, id, &name, &volumes, ready_max).await?;
            let group = Some(shown(&admin.cluster_state(), &group));
            Ok(api::CreateSnapshotGroupResponse { group, existed: effort.is_none() })
        });
        change.came_to_if(created.await, |response| !response.existed).map(Response::new)
    }

    async fn get_snapshot_group(
        &self,
        request: Request<api::GetSnapshotGroupRequest>,
    ) -> Answered<api::GetSnapshotGroupResponse> {
        let api::GetSnapshotGroupRequest { group, fresh } = request.into_inner();
        self.check_is_not_refused().await?;
        let found = ask(self, async move |admin| {
            if fresh {
                admin.hear_all().await?;
            }
            let group = snapshot_groups::find(admin, &group).await?;
            Ok(Some(shown(&admin.cluster_state(), &group)))
        });
        Ok(Response::new(api::GetSnapshotGroupResponse { group: found.await? }))
    }

    async fn list_snapshot_groups(
        &self,
        request: Request<api::ListSnapshotGroupsRequest>,
    ) -> Answered<api::ListSnapshotGroupsResponse> {
        let api::ListSnapshotGroupsRequest { page_size, page_token, fresh } = request.into_inner();
        if !page_token.is_empty() && check_snapshot_name(&page_token).is_err() {
            let problem = format!("page token {page_token:?} is none of this server");
            return Err(Status::invalid_argument(problem));
        }
        let listed = ask(self, async move |admin| {
            if fresh {
                admin.hear_all().await?;
            }
            Ok(page(&admin.cluster_state(), &page_token, page_size))
        });
        listed.await.map(Response::new)
    }

    async fn delete_snapshot_group(
        &self,
        request: Request<api::DeleteSnapshotGroupRequest>,
    ) -> Answered<api::DeleteSnapshotGroupResponse> {
        let api::DeleteSnapshotGroupRequest { group, force } = request.get_ref().clone();
        Visitor::of(&request).check_is_admin_if(force, "delete by force")?;
        let what = if force { "delete snapshot group by force" } else { "delete snapshot group" };
        let change = Change::asked(&request, what, &group);
        let deleted = ask(self, async move |admin| {
            let group = snapshot_groups::delete(admin, &group, force).await?;
            let (state, members) =
                (admin.cluster_state(), group.iter().flat_map(|group| &group.members));
            let staying =
                members.filter_map(|member| Some(state.snapshot(member.snapshot.snapshot())?.1));
            let clones = Clones::of(&state, staying).all();
            Ok(api::DeleteSnapshotGroupResponse { deleted: group.is_some(), clones })
        });
        change.came_to_if(deleted.await, |response| response.deleted).map(Response::new)
    }
}

#[cfg(test)]
mod tests {
    use ballast_block::Sequence;
    use ballast_node::cluster::snapshot_groups::{
        Begin, Confirm, ConfirmedCut, SnapshotGroupCommand,
    };
    use ballast_node::cluster::{Command, CutReport, SnapshotsApplied};
    use uuid::Uuid;

    use super::*;
    use crate::admin::volumes::tests::with_snapshots;

    /// Adds the group `g-NUMBER` of all volumes.
    fn add_group(state: &mut ClusterState, number: u128) {
        let (id, mut cuts) = (Uuid::from_u128(number).into(), Vec::new());
        let volumes = state.volumes().map(|volume| volume.id.0.into()).collect();
        state.apply(SnapshotGroupCommand::Begin(Begin { id, volumes, ..Begin::default() }).into());
        for member in state.snapshot_groups().get(id).unwrap().members.clone() {
            let volume = state.volume(member.volume.volume()).unwrap();
            let cut = CutReport {
                snapshot: member.snapshot.snapshot(),
                sequence: Sequence(0),
                size_bytes: volume.size_bytes,
                content: Default::default(),
                data_bytes: 0,
                at_ms: None,
            };
            state.apply(Command::Snapshot(SnapshotCommand::Applied(SnapshotsApplied {
                volume: volume.id,
                revision: volume.snapshot_revision,
                cuts: vec![cut],
                absent: Vec::new(),
                ended: false,
                at_ms: 0,
                rewrites: None,
            })));
            cuts.push(ConfirmedCut { snapshot: member.snapshot, sequence: 0, at_ms: 0 });
        }
        let confirm = Confirm { id, name: format!("g-{number:02}"), cuts, ..Confirm::default() };
        state.apply(SnapshotGroupCommand::Confirm(confirm).into());
    }

    #[test]
    fn pages_go_by_name_and_are_bounded_by_their_members() {
        let mut state = with_snapshots(32, 0);
        (0..70).rev().for_each(|number| add_group(&mut state, number));
        for (after, size, first, count, token) in [
            ("", 2, "g-00", 2, "g-01"),
            ("g-01-gone", 0, "g-02", 63, "g-64"),
            ("g-64", 5, "g-65", 5, ""),
        ] {
            let api::ListSnapshotGroupsResponse { groups, next_page_token } =
                page(&state, after, size);
            assert_eq!((&*groups[0].name, groups.len(), &*next_page_token), (first, count, token));
            assert!(groups[0].snapshots.is_sorted_by_key(|snapshot| &snapshot.volume));
        }
    }
}
