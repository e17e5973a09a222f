//! Serves the calls of the API: checks the caller's role, runs the call's `Handler` on shard 0,
//! and writes the audit line.
//!
//! [`Server`] is shared by all threads of a process, and knows no transport. A handler is never
//! dropped. It learns that its caller has gone only in `Context::unless_caller_leaves`.

mod audit;
mod context;
pub(crate) mod hosts;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use ballast_api::rpc::Rpc;
use ballast_block::{NodeId, ShardId};
use ballast_cluster::security::Traffic;
use ballast_cluster::{Coded, Error};
use ballast_node::security::{Caller, Denial, Security};
use ballast_secure::Role;
use bytes::Bytes;
use futures_util::future::{BoxFuture, LocalBoxFuture};
use prost::{DecodeError, Message};
use tokio::sync::{oneshot, watch};

use self::audit::AuditLine;
use crate::control::Node;
use crate::error::{RequestError, Result};
use crate::status::Watcher;

pub use self::audit::AUDIT_MODULE;
pub(crate) use self::audit::Audit;
pub(crate) use self::context::{Context, Needs};

/// The roles of most calls. A refusal names the first role of a call's list.
pub(crate) const ALL_BUT_WORKERS: &[Role] =
    &[Role::Reader, Role::Node, Role::Controller, Role::Host, Role::Admin];
pub(crate) const READERS: &[Role] = &[Role::Reader, Role::Node, Role::Controller, Role::Admin];
pub(crate) const CONTROLLERS_AND_HOSTS: &[Role] = &[Role::Controller, Role::Host, Role::Admin];
pub(crate) const CONTROLLERS: &[Role] = &[Role::Controller, Role::Admin];
pub(crate) const HOSTS: &[Role] = &[Role::Host, Role::Admin];
pub(crate) const ADMINS: &[Role] = &[Role::Admin];

/// The server's side of one call.
pub(crate) trait Handler: Rpc {
    /// Who may make the call.
    const ROLES: &[Role];

    const NEEDS: Needs = Needs::Migrated;

    /// What the request asks for that only the role `admin` may do, such as "delete by force".
    fn admin_only(_request: &Self::Request) -> Option<&'static str> {
        None
    }

    /// The audit line of a request that changes something.
    fn audit(_request: &Self::Request) -> Option<Audit> {
        None
    }

    async fn run(cx: &Context, request: Self::Request) -> Result<Self::Response>;
}

/// Work for a shard's thread.
pub type Job = Box<dyn FnOnce(Node) -> LocalBoxFuture<'static, ()> + Send>;

/// What the server needs of the process around the shards.
pub trait Process: Send + Sync {
    /// The node's shards in order, each with whether it serves.
    fn shards(&self) -> Vec<(ShardId, Result<(), ShardDown>)>;

    /// Runs `job` on a shard's thread, and waits for its end. Dropping the future does not stop it.
    fn run_on(&self, shard: ShardId, job: Job) -> BoxFuture<'_, Result<(), ShardDown>>;

    /// Runs `work` on a thread where it delays neither hosts nor probes.
    fn run_blocking(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'_, ()>;

    fn wall_ms(&self) -> u64;

    /// Says why the node answers no request, if it has no id yet, or is starting or stopping.
    fn check_serves(&self) -> Result<(), String>;

    /// The node's id, and whether it has no pool and waits to join a cluster. Its id is then 0.
    fn membership(&self) -> (NodeId, bool);

    /// Makes a new cluster of this node, and waits until that can be used. Returns false if the
    /// node belongs to a cluster already.
    fn create_cluster(&self) -> BoxFuture<'_, Result<bool, String>>;

    /// The parts of a support bundle, by name.
    fn diagnostics(&self) -> BoxFuture<'_, BTreeMap<String, String>>;
}

#[derive(Clone, Debug, thiserror::Error)]
pub enum ShardDown {
    #[error("{0} is starting")]
    Starting(ShardId),
    /// The shard is stopping or has stopped.
    #[error("{0} is stopping")]
    Stopping(ShardId),
    /// The shard could not start, or its pool failed.
    #[error("{0} has stopped: {1}")]
    Ended(ShardId, String),
}

impl From<ShardDown> for Error {
    fn from(down: ShardDown) -> Self {
        RequestError::NodeNotServing(format!("{down}: try another node")).into()
    }
}

#[derive(Debug, thiserror::Error, Coded)]
pub enum CallError {
    #[code(Unimplemented)]
    #[error("")]
    UnknownCall,
    #[code(Internal)]
    #[error(transparent)]
    RequestNotDecoded(DecodeError),
    #[code(Unauthenticated)]
    #[error(transparent)]
    NotAuthenticated(Denial),
    #[code(PermissionDenied)]
    #[error(transparent)]
    CertificateRevoked(Denial),
    #[code(PermissionDenied)]
    #[error("{0} may not call {1}: the call needs the role {2}")]
    CallNotAllowed(Caller, &'static str, Role),
    #[code(PermissionDenied)]
    #[error("{0} may not {1}: this needs the role admin")]
    NeedsRoleAdmin(Caller, &'static str),
    #[code(Unavailable)]
    #[error("the caller stopped waiting for the response")]
    CallerLeft,
}

/// Who makes a call, and what its metadata says.
#[derive(Clone, Debug)]
pub struct Origin {
    pub caller: Caller,
    /// The client's address.
    pub from: String,
    pub user_agent: String,
    /// Why the caller asks for a change, for the audit line.
    pub reason: String,
    /// How long the caller waits for the answer.
    pub timeout: Option<Duration>,
}

impl Origin {
    pub fn new(caller: Caller, from: String) -> Self {
        Self { caller, from, user_agent: String::new(), reason: String::new(), timeout: None }
    }
}

/// A call's entry in the server's table.
pub(crate) struct Route {
    name: &'static str,
    path: &'static str,
    /// `None`: anybody may call, also without a certificate.
    roles: Option<&'static [Role]>,
    decode: fn(Bytes) -> Result<Decoded, DecodeError>,
}

/// A request that is ready to run.
struct Decoded {
    admin_only: Option<&'static str>,
    audit: Option<Audit>,
    run: Box<dyn FnOnce(Call) -> BoxFuture<'static, Result<Bytes>> + Send>,
}

/// A call in progress, as any thread sees it.
#[derive(Clone)]
pub(crate) struct Call {
    pub(crate) server: Server,
    pub(crate) origin: Origin,
    pub(crate) audit: AuditLine,
    /// Closed when the caller no longer waits for the answer.
    pub(crate) caller_waits: watch::Sender<()>,
}

pub(crate) trait Routed {
    const ROUTE: Route;
}

impl<H: Handler> Routed for H {
    const ROUTE: Route = Route {
        name: H::NAME,
        path: H::PATH,
        roles: Some(H::ROLES),
        decode: |bytes| {
            let request = H::Request::decode(bytes)?;
            let (admin_only, audit) = (H::admin_only(&request), H::audit(&request));
            Ok(Decoded {
                admin_only,
                audit,
                run: Box::new(|call| Box::pin(on_first_shard::<H>(call, request))),
            })
        },
    };
}

async fn on_first_shard<H: Handler>(call: Call, request: H::Request) -> Result<Bytes> {
    let server = call.server.clone();
    server.process().check_serves().map_err(RequestError::NodeNotServing)?;
    let run = async move |node| {
        let cx = Context::new(node, call);
        cx.check(H::NEEDS)?;
        H::run(&cx, request).await.inspect(|_| cx.record_as_event())
    };
    // A long list is encoded here, off the shard's thread.
    Ok(server.ask(ShardId(0), run).await??.encode_to_vec().into())
}

/// The server's side of a call that is answered also while shard 0 does not serve. Its request has
/// no fields.
pub(crate) trait ProcessHandler: Rpc {
    const AUDITED_AS: Option<&'static str> = None;

    fn run(call: Call) -> impl Future<Output = Result<Self::Response>> + Send;
}

impl Route {
    pub(crate) const fn in_process<H: ProcessHandler>(roles: Option<&'static [Role]>) -> Self {
        let decode = |_| {
            let run = |call| -> BoxFuture<'static, _> {
                Box::pin(async { Ok(H::run(call).await?.encode_to_vec().into()) })
            };
            let audit = H::AUDITED_AS.and_then(|action| Audit::change(action, ""));
            Ok(Decoded { admin_only: None, audit, run: Box::new(run) })
        };
        Self { name: H::NAME, path: H::PATH, roles, decode }
    }
}

/// Answers the calls for one process. Clones share it.
#[derive(Clone)]
pub struct Server(Arc<Shared>);

struct Shared {
    process: Box<dyn Process>,
    security: Arc<Security>,
    routes: &'static [Route],
    watcher: Watcher,
    /// Whether all shards were found to have caught up since the start.
    has_caught_up: AtomicBool,
}

impl Server {
    pub(crate) fn new(
        process: Box<dyn Process>,
        security: Arc<Security>,
        routes: &'static [Route],
    ) -> Self {
        let (watcher, has_caught_up) = Default::default();
        Self(Arc::new(Shared { process, security, routes, watcher, has_caught_up }))
    }

    /// Checks that the caller may make the call of that HTTP path now. A listener asks before it
    /// reads the request, and again while the call lasts.
    pub fn admit(&self, path: &str, origin: &Origin) -> Result<()> {
        self.route(path, origin).map(drop)
    }

    fn route(&self, path: &str, origin: &Origin) -> Result<&'static Route> {
        let (route, caller) =
            (self.0.routes.iter().find(|route| route.path == path), &origin.caller);
        if let Some(open) = route.filter(|route| route.roles.is_none()) {
            return Ok(open);
        }
        let checked = self.0.security.check(Traffic::Admin, caller, self.process().wall_ms());
        checked.map_err(|denial| match denial {
            Denial::Revoked(_)
            | Denial::Void(_)
            | Denial::OtherKey(_)
            | Denial::CaDropped(..)
            | Denial::TokenRevoked(_) => self.refuse(origin, CallError::CertificateRevoked(denial)),
            _ => self.refuse(origin, CallError::NotAuthenticated(denial)),
        })?;
        let route = route.ok_or(CallError::UnknownCall)?;
        match route.roles.filter(|roles| !roles.contains(&caller.role())) {
            Some(roles) => Err(self
                .refuse(origin, CallError::CallNotAllowed(caller.clone(), route.name, roles[0]))),
            None => Ok(route),
        }
    }

    /// Answers the encoded request of a call with the encoded response.
    pub fn serve(
        &self,
        path: String,
        origin: Origin,
        request: Bytes,
    ) -> BoxFuture<'static, Result<Bytes>> {
        let server = self.clone();
        Box::pin(async move {
            let decoded = (server.route(&path, &origin)?.decode)(request);
            let Decoded { admin_only, audit, run } =
                decoded.map_err(CallError::RequestNotDecoded)?;
            server.check_admin_only(&origin, admin_only)?;
            let (audit, outcome) = AuditLine::begin(audit, &origin);
            let (caller_waits, _waiting) = watch::channel(());
            let answer = run(Call { server, origin, audit, caller_waits }).await;
            outcome.log(answer.as_ref().err());
            answer
        })
    }

    pub(crate) fn check_admin_only(
        &self,
        origin: &Origin,
        action: Option<&'static str>,
    ) -> Result<()> {
        match action.filter(|_| origin.caller.role() != Role::Admin) {
            Some(action) => {
                Err(self.refuse(origin, CallError::NeedsRoleAdmin(origin.caller.clone(), action)))
            }
            None => Ok(()),
        }
    }

    /// [`Self::serve`] for a caller in this process.
    pub async fn call<R: Rpc>(&self, origin: Origin, request: R::Request) -> Result<R::Response> {
        let answer = self.serve(R::PATH.to_owned(), origin, request.encode_to_vec().into()).await?;
        Ok(R::Response::decode(answer).expect("this process has encoded it"))
    }

    /// Logs and counts the refusal of a caller, and returns it.
    pub(crate) fn refuse(&self, origin: &Origin, why: impl Into<Error>) -> Error {
        let why = why.into();
        self.0.security.note_refusal(Traffic::Admin, &origin.from, &origin.caller, &why);
        why
    }

    /// The calls that need a role, and that `role` may make.
    pub(crate) fn calls_of(&self, role: Role) -> impl Iterator<Item = &'static str> {
        let allows = move |route: &&Route| route.roles.is_some_and(|roles| roles.contains(&role));
        self.0.routes.iter().filter(allows).map(|route| route.name)
    }

    pub(crate) fn process(&self) -> &dyn Process {
        &*self.0.process
    }

    pub(crate) fn watcher(&self) -> &Watcher {
        &self.0.watcher
    }

    pub(crate) fn has_caught_up(&self) -> &AtomicBool {
        &self.0.has_caught_up
    }

    /// Runs `question` on a shard's thread.
    pub(crate) async fn ask<T: Send + 'static>(
        &self,
        shard: ShardId,
        question: impl AsyncFnOnce(Node) -> T + Send + 'static,
    ) -> Result<T, ShardDown> {
        let (reply, answer) = oneshot::channel();
        let job: Job = Box::new(|node| Box::pin(async { drop(reply.send(question(node).await)) }));
        self.process().run_on(shard, job).await?;
        answer.await.map_err(|_| ShardDown::Stopping(shard))
    }

    /// Does work that grows with the number of volumes, off the threads of shards and listeners.
    pub(crate) async fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let (reply, answer) = oneshot::channel();
        self.process().run_blocking(Box::new(|| drop(reply.send(work())))).await;
        match answer.await {
            Ok(result) => result,
            // The process is ending, and has dropped the work.
            Err(_) => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests;
