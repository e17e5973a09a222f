//! Who may call what. A call without a row is refused.
//!
//! What depends on a request's fields is checked where that is served: `force`, `raise` and
//! `keepDeleted` by [`Visitor::check_is_admin_if`], and a host's leases in `service/hosts.rs`.

use std::task::{Context, Poll};

use ballast_node::cluster::security::Traffic;
use ballast_node::security::{DATES_CHECKED_EVERY, Denial};
use ballast_secure::Role::{self, Admin, Backup, Controller, Host, Node, Reader};
use futures_util::future::{BoxFuture, FutureExt, ready};
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Request, Response};
use tonic::server::NamedService;
use tonic::{Code, Status};

use super::visitor::Visitor;
use crate::process::wall_ms;

/// For probes: it needs no certificate, and tells nothing of volumes.
const OPEN: &str = "Health";

const TABLE: [(&[Role], &[&str]); 7] = [
    (
        &[Reader, Node, Controller, Host, Admin],
        &["ClusterLevel", "GetStatus", "GetVolume", "ListNodes"],
    ),
    (
        &[Reader, Node, Controller, Admin],
        &[
            "CheckStop",
            "GetDiagnostics",
            "GetJob",
            "GetLoad",
            "GetNamedBackup",
            "GetNode",
            "GetPlan",
            "GetSecurity",
            "GetSnapshot",
            "GetSnapshotGroup",
            "GetSurvey",
            "ListBackups",
            "ListEvents",
            "ListJobs",
            "ListKeys",
            "ListLeases",
            "ListPools",
            "ListReplicas",
            "ListRepositories",
            "ListSchedules",
            "ListSnapshotGroups",
            "ListSnapshots",
            "ListTrash",
            "ListVolumes",
        ],
    ),
    (&[Controller, Host, Admin], &["AcquireLease", "CloneVolume", "DeleteVolume", "ReleaseLease"]),
    (
        &[Controller, Admin],
        &[
            "AcquireSnapshotLease",
            "ChangeReplicas",
            "CreateBackup",
            "CreateCluster",
            "CreateEncryptedVolume",
            "CreateNamedBackup",
            "CreateSnapshot",
            "CreateSnapshotGroup",
            "CreateVolume",
            "DeleteBackups",
            "DeleteNamedBackup",
            "DeleteSnapshot",
            "DeleteSnapshotGroup",
            "FlattenVolume",
            "ListChangedBlocks",
            "ModifyVolume",
            "ReleaseSnapshotLease",
            "ResizeVolume",
            "RestoreBackup",
            "RollbackVolume",
        ],
    ),
    (&[Backup, Admin], &["Work"]),
    (&[Host, Admin], &["RevealLeaseSecrets", "SetVolumeContent"]),
    (
        &[Admin],
        &[
            "AcceptLoss",
            "CancelJob",
            "ConfirmKey",
            "CordonNode",
            "DeleteSchedule",
            "DemoteVolume",
            "DrainNode",
            "FollowBackups",
            "ForgetRepository",
            "MoveLeader",
            "MuteStatus",
            "PausePlanner",
            "PromoteVolume",
            "PurgeVolume",
            "Readmit",
            "RekeyVolume",
            "RemoveNode",
            "ReplacePool",
            "RequireTls",
            "RestoreVolume",
            "RetirePool",
            "Revoke",
            "RewrapKey",
            "RunSchedule",
            "SetKeepDeleted",
            "SetMaintenance",
            "SetSchedule",
            "UndeleteBackups",
            "VerifyBackups",
            "VerifySnapshot",
            "VerifyVolume",
        ],
    ),
];

/// The calls that need a role, and that this one may make.
pub fn calls_of(role: Role) -> impl Iterator<Item = &'static str> {
    TABLE.iter().filter(move |(roles, _)| roles.contains(&role)).flat_map(|row| row.1).copied()
}

fn check(visitor: &Visitor, method: &str) -> Result<(), Status> {
    let Visitor { caller, security, .. } = visitor;
    if method == OPEN {
        return Ok(());
    }
    security.check(Traffic::Admin, caller, wall_ms()).map_err(|denial| match denial {
        Denial::Revoked(_) | Denial::Void(_) => visitor.refuse(Code::PermissionDenied, denial),
        _ => visitor.refuse(Code::Unauthenticated, denial),
    })?;
    match TABLE.iter().find(|(_, methods)| methods.contains(&method)) {
        Some((roles, _)) if roles.contains(&caller.role()) => Ok(()),
        Some((roles, _)) => {
            let why = format!("{caller} may not call {method}: the role {} may", roles[0]);
            Err(visitor.refuse(Code::PermissionDenied, why))
        }
        None => Err(Status::unimplemented("")),
    }
}

/// Returns once a call that has begun would be refused. Its client decides when the request's body
/// arrives, so a check at the start alone would let it keep a call for after the certificate's end.
async fn until_refused(visitor: Visitor, method: String) -> Status {
    loop {
        tokio::time::sleep(DATES_CHECKED_EVERY).await;
        if let Err(refusal) = check(&visitor, &method) {
            return refusal;
        }
    }
}

/// Lets only those calls reach a service that the table allows, and only for as long as it does. No
/// request is read before that.
#[derive(Clone)]
pub struct Guarded<S>(pub S);

impl<S: NamedService> NamedService for Guarded<S> {
    const NAME: &'static str = S::NAME;
}

impl<S, B> Service<Request<B>> for Guarded<S>
where
    S: Service<Request<B>, Response = Response<Body>, Future: Send + 'static>,
    S::Error: Send + 'static,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Response<Body>, S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let visitor: &Visitor = request.extensions().get().expect("every connection has one");
        let method = request.uri().path().rsplit('/').next().unwrap_or_default();
        if let Err(refusal) = check(visitor, method) {
            return ready(Ok(refusal.into_http())).boxed();
        }
        let refused = until_refused(visitor.clone(), method.to_owned());
        let answered = self.0.call(request);
        Box::pin(async move {
            tokio::select! {
                biased;
                refusal = refused => Ok(refusal.into_http()),
                answer = answered => answer,
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use std::future::{Pending, pending};
    use std::time::Duration;

    use ballast_block::ClusterId;
    use ballast_node::security::Caller;
    use ballast_secure::Certified;

    use super::*;

    /// As a service that waits for a request's body.
    struct Waiting(u32);

    impl Service<Request<()>> for Waiting {
        type Response = Response<Body>;
        type Error = ();
        type Future = Pending<Result<Response<Body>, ()>>;

        fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), ()>> {
            Poll::Ready(Ok(()))
        }

        fn call(&mut self, _: Request<()>) -> Self::Future {
            self.0 += 1;
            pending()
        }
    }

    #[tokio::test]
    async fn an_open_call_ends_with_its_certificate_unless_that_is_a_hosts() {
        let (mut guarded, expires) = (Guarded(Waiting(0)), wall_ms() / 1000 + 2);
        let mut call = |identity: &str| {
            let (cluster, identity) = (ClusterId::from_bytes([1; 16]), identity.parse().unwrap());
            let caller = Caller::Certified(Certified { cluster, identity, issued: 0, expires });
            let visitor = Visitor { caller, from: "".into(), security: Default::default() };
            guarded.call(Request::post("/Admin/GetStatus").extension(visitor).body(()).unwrap())
        };
        let (of_host, of_admin) = (call("host/h"), call("admin/a"));
        assert_eq!(guarded.0.0, 2, "both have begun");
        let answer = tokio::select! {
            biased;
            _ = of_host => panic!("no date stops a host"),
            answer = of_admin => answer.unwrap(),
            () = tokio::time::sleep(Duration::from_secs(30)) => panic!("it goes on"),
        };
        assert!(wall_ms() / 1000 > expires);
        let status = Status::from_header_map(answer.headers()).unwrap();
        assert!(status.code() == Code::Unauthenticated && status.message().contains("has expired"));
    }

    #[test]
    fn every_method_has_one_row_and_one_without_is_refused() {
        let proto = concat!(
            include_str!("../../../crates/api/proto/ballast/v1/admin.proto"),
            include_str!("../../../crates/api/proto/ballast/v1/backups.proto"),
            include_str!("../../../crates/api/proto/ballast/v1/snapshot_groups.proto"),
            include_str!("../../../crates/api/proto/ballast/v1/survey.proto")
        );
        let calls = proto.lines().filter_map(|line| line.strip_prefix("  rpc ")?.split('(').next());
        let mut calls = Vec::from_iter(calls);
        let mut rows = Vec::from_iter(TABLE.iter().flat_map(|row| row.1).copied().chain([OPEN]));
        calls.sort_unstable();
        rows.sort_unstable();
        assert_eq!(rows, calls);
        let root = Visitor { caller: Caller::Local, from: "".into(), security: Default::default() };
        assert!(calls.iter().all(|method| check(&root, method).is_ok()));
        assert_eq!(check(&root, "Surprise").unwrap_err().code(), Code::Unimplemented);
    }
}
