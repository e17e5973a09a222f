//! Grants and ends leases of volumes, and sets what a volume holds, each on the volume's shard.

use ballast_api::v1 as api;
use ballast_node::cluster::LeaseOwner;
use ballast_node::security::Caller;
use ballast_secure::Role;
use tonic::{Request, Response, Status};

use super::asking::unavailable;
use super::{Service, hosts};
use crate::admin::change::Change;
use crate::admin::leases;
use crate::admin::visitor::Visitor;

fn owner(caller: &Caller, is_for_own_device: bool) -> LeaseOwner {
    match caller.identity() {
        _ if !is_for_own_device || caller.role() != Role::Admin => LeaseOwner::Nobody,
        Some(identity) => LeaseOwner::Admin(identity.to_string()),
        // Root on a storage node shows no certificate here, and may have one for the device.
        None => LeaseOwner::Unknown,
    }
}

pub(super) async fn acquire(
    service: &Service,
    request: Request<api::AcquireLeaseRequest>,
) -> Result<Response<api::AcquireLeaseResponse>, Status> {
    let (visitor, asked) = (Visitor::of(&request), request.get_ref());
    visitor.check_is_admin_if(asked.force, "take a lease by force")?;
    hosts::check_copy(service, visitor, &asked.volume, Some(&asked.host)).await?;
    let owner = owner(&visitor.caller, asked.for_own_device);
    let api::AcquireLeaseRequest { volume, host, force, reason, .. } = request.get_ref();
    let what = if *force { "grant lease by force" } else { "grant lease" };
    let change = Change::asked(&request, what, &format!("{volume} for {host}"));
    let mut change = change.because(reason).recorded_by(force.then(|| service.access.first()));
    let request = request.into_inner();
    let granted = async {
        let (volume, shard) = service.volume_at(&request.volume).await?;
        change.name(&volume);
        shard
            .ask(|node| leases::acquire(node, volume, request, owner))
            .await
            .map_err(unavailable)?
    };
    let granted = granted.await;
    let (volume, lease) = change.came_to(granted)?;
    let (lease, volume) = (Some(lease), Some(service.shown(&volume).await?));
    Ok(Response::new(api::AcquireLeaseResponse { lease, volume }))
}

pub(super) async fn release(
    service: &Service,
    request: Request<api::ReleaseLeaseRequest>,
) -> Result<Response<api::ReleaseLeaseResponse>, Status> {
    let asked = request.get_ref();
    hosts::check_copy(service, Visitor::of(&request), &asked.volume, Some(&asked.host)).await?;
    let api::ReleaseLeaseRequest { volume, host, .. } = request.get_ref();
    let mut change = Change::asked(&request, "end lease", &format!("{volume} for {host}"));
    let request = request.into_inner();
    let released = async {
        let (volume, shard) = service.volume_at(&request.volume).await?;
        change.name(&volume);
        shard.ask(|node| leases::release(node, volume, request)).await.map_err(unavailable)?
    };
    let released = released.await;
    change.came_to_if(released, |response| response.released).map(Response::new)
}

pub(super) async fn set_content(
    service: &Service,
    request: Request<api::SetVolumeContentRequest>,
) -> Result<Response<api::SetVolumeContentResponse>, Status> {
    hosts::check_content(service, &request).await?;
    let (volume, content) = (&request.get_ref().volume, request.get_ref().content());
    let change = (content != api::VolumeContent::Unspecified)
        .then(|| Change::asked(&request, "set content", &format!("{volume} to {content:?}")));
    let request = request.into_inner();
    let answered = async {
        let (volume, shard) = service.volume_at(&request.volume).await?;
        shard.ask(|node| leases::set_content(node, volume, request)).await.map_err(unavailable)?
    };
    match change {
        Some(change) => {
            change.came_to_if(answered.await, |response| !response.refused).map(Response::new)
        }
        None => answered.await.map(Response::new),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_administrator_owns_a_lease_and_only_for_its_own_device() {
        let caller = |identity: &str| Caller::Authenticated(identity.parse().unwrap());
        assert_eq!(owner(&caller("admin/a"), true), LeaseOwner::Admin("admin/a".to_owned()));
        assert_eq!(owner(&caller("admin/a"), false), LeaseOwner::Nobody);
        assert_eq!(owner(&caller("controller/a"), true), LeaseOwner::Nobody);
        assert_eq!(owner(&Caller::Local, true), LeaseOwner::Unknown);
        assert_eq!(owner(&Caller::Local, false), LeaseOwner::Nobody);
    }
}
