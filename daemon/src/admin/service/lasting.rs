//! Removes nodes, abandons pools and raises the feature level: the changes that can't be undone.

use ballast_api::{timeout_of, v1 as api};
use ballast_node::node::Node;
use tonic::{Request, Response, Status};

use super::Service;
use crate::admin::visitor::Visitor;
use crate::admin::{errors, nodes, pools};

pub(super) async fn remove_node(
    service: &Service,
    request: Request<api::RemoveNodeRequest>,
) -> Result<Response<api::RemoveNodeResponse>, Status> {
    let api::RemoveNodeRequest { node: name, dead } = request.get_ref().clone();
    let what = if dead { "remove dead node" } else { "remove node" };
    let (change, timeout) = (service.event(&request, what, &name), timeout_of(&request));
    let removed = async {
        let id = service.ask(async move |node| nodes::find(&node, &name).await).await??;
        let seen = match dead {
            true => Some(
                service.status_report_after(|seen| nodes::waits_for_election(seen, id)).await?.seen,
            ),
            false => None,
        };
        service.ask(move |node| nodes::remove(node, id, seen, timeout)).await?
    };
    change.came_to(removed.await).map(Response::new)
}

pub(super) async fn replace_pool(
    service: &Service,
    request: Request<api::ReplacePoolRequest>,
) -> Result<Response<api::ReplacePoolResponse>, Status> {
    let api::ReplacePoolRequest { node, force, reason, .. } = request.get_ref();
    let what = if *force { "abandon pool by force" } else { "abandon pool" };
    let status_report = service
        .status_report_after(|seen| pools::waits_for_election(seen, request.get_ref()))
        .await?;
    let asked = pools::to_replace(&status_report, request.get_ref());
    let pool = asked.as_ref().map_or_else(|_| String::new(), |asked| asked.pool.to_string());
    let change = service.event(&request, what, format!("{pool} of {node}").trim());
    let change = change.because(reason);
    let replaced = match asked {
        Ok(asked) => {
            service.ask(|node| pools::replace(node, status_report.seen, asked)).await.flatten()
        }
        Err(refused) => Err(refused),
    };
    change.came_to(replaced).map(Response::new)
}

pub(super) async fn level(
    service: &Service,
    request: Request<api::ClusterLevelRequest>,
) -> Result<Response<api::ClusterLevelResponse>, Status> {
    Visitor::of(&request).check_is_admin_if(request.get_ref().raise, "raise the level")?;
    let api::ClusterLevelRequest { raise, without } = request.get_ref().clone();
    let of =
        if without.is_empty() { String::new() } else { format!("without {}", without.join(", ")) };
    let change = raise.then(|| service.event(&request, "raise feature level", &of));
    let asked = async move |node: Node| {
        if raise {
            // The error lists the nodes, because `node list` is refused during a migration.
            let find = |name: &String| {
                let state = node.admin().cluster_state();
                state.find_node(name).map(|node| node.id).ok_or_else(|| {
                    let known =
                        Vec::from_iter(state.nodes().map(|node| node.name.as_str())).join(", ");
                    Status::not_found(format!("there is no node {name:?}: the nodes are {known}"))
                })
            };
            let without = without.iter().map(find).collect::<Result<_, _>>()?;
            node.admin().raise_level(&without).await.map_err(errors::status)?;
        }
        Ok(node.admin().level().await)
    };
    // Unlike other calls, this one is answered while the cluster waits for its migration.
    service.access.check_serves().map_err(Status::unavailable)?;
    let now = service.access.first().ask(asked).await.map_err(super::unavailable).flatten();
    let now = match change {
        Some(change) => change.came_to(now)?,
        None => now?,
    };
    Ok(Response::new(api::ClusterLevelResponse {
        level: now.level.0,
        next: now.next.map_or(0, |next| next.0),
        in_the_way: now.in_the_way.iter().map(ToString::to_string).collect(),
    }))
}
