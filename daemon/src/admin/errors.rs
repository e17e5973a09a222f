//! The gRPC status of each refusal, and its length.

use std::task::{Context, Poll};

use ballast_node::admin::AdminError;
use ballast_node::admin::backups::BackupError;
use ballast_node::cluster::health::{AbandonError, Overcommitted};
use ballast_node::groups::LeaseError;
use futures_util::TryFutureExt;
use futures_util::future::MapOk;
use tonic::codegen::Service;
use tonic::codegen::http::Response;
use tonic::server::NamedService;
use tonic::{Code, Status};

/// Length of an error's text in a gRPC answer, in characters. It travels in a header, of which
/// clients take 16 KiB, and a character may be escaped to 12 bytes.
const ERROR_CHARS_MAX: usize = 1200;

/// No node of that name or number.
pub fn node_unknown(node: &str) -> Status {
    Status::not_found(format!("there is no node {node:?}: see `ballastctl node list`"))
}

/// No volume of that name or id.
pub fn volume_unknown(volume: &str) -> Status {
    Status::not_found(format!("there is no volume {volume:?}: see `ballastctl volume list`"))
}

/// No snapshot of that name or id.
pub fn snapshot_unknown(snapshot: &str) -> Status {
    status(AdminError::SnapshotUnknown(snapshot.to_owned()))
}

/// A volume would exceed the limit on provisioned size.
pub fn overcommitted(error: Overcommitted) -> Status {
    Status::resource_exhausted(error.to_string())
}

/// The status of a refusal.
pub fn status(error: AdminError) -> Status {
    let code = match &error {
        AdminError::Refused(refusal) => match refusal.code() {
            ballast_node::cluster::Code::InvalidArgument => Code::InvalidArgument,
            ballast_node::cluster::Code::NotFound => Code::NotFound,
            ballast_node::cluster::Code::AlreadyExists => Code::AlreadyExists,
            ballast_node::cluster::Code::FailedPrecondition => Code::FailedPrecondition,
            ballast_node::cluster::Code::ResourceExhausted => Code::ResourceExhausted,
            ballast_node::cluster::Code::Aborted => Code::Aborted,
            ballast_node::cluster::Code::OutOfRange => Code::OutOfRange,
        },
        AdminError::Backup(error) => of_backup(error),
        AdminError::VolumeUnknown(volume) => return volume_unknown(volume),
        AdminError::NodeUnknown(node) => return node_unknown(&node.to_string()),
        AdminError::NotTaken(LeaseError::VolumeUnknown(volume)) => {
            return volume_unknown(&volume.to_string());
        }
        AdminError::SinceIsNewer(_) => Code::InvalidArgument,
        AdminError::SnapshotUnknown(_)
        | AdminError::BookmarkUnknown { .. }
        | AdminError::PoolKept(AbandonError::NoPoolToAbandon(_)) => Code::NotFound,
        AdminError::StateFull { .. } | AdminError::TooManyDataKeys(_) => Code::ResourceExhausted,
        AdminError::NoQuorum(_)
        | AdminError::LossNotAccepted { .. }
        | AdminError::NotReady(_)
        | AdminError::SnapshotNotReady(_)
        | AdminError::CloneNotCut(_)
        | AdminError::NotHeard(_)
        | AdminError::NotRead(..)
        | AdminError::NotTaken(LeaseError::NoQuorum(_)) => Code::Unavailable,
        AdminError::NotHeld { .. } => Code::Aborted,
        AdminError::Needed(it) if !it.lasts => Code::Aborted,
        AdminError::Needed(_)
        | AdminError::LevelHeld { .. }
        | AdminError::LevelTooLow { .. }
        | AdminError::CantMove { .. }
        | AdminError::PoolKept(_)
        | AdminError::InUse { .. }
        | AdminError::DeletedInUse { .. }
        | AdminError::KeyMissing { .. }
        | AdminError::NoSuchKeyFile(_)
        | AdminError::KeyNotInUse { .. }
        | AdminError::LeaseGone { .. }
        | AdminError::NotTaken(LeaseError::NotLeased { .. }) => Code::FailedPrecondition,
    };
    Status::new(code, error.to_string())
}

fn of_backup(error: &BackupError) -> Code {
    match error {
        BackupError::NameIncomplete | BackupError::Garbled => Code::InvalidArgument,
        BackupError::Unknown(_) => Code::NotFound,
        // A worker gives its job up for good on this code.
        BackupError::TooSmall { .. } | BackupError::OlderThanLast => Code::OutOfRange,
        BackupError::TooManyQuestions => Code::ResourceExhausted,
        BackupError::WhichRepository(_)
        | BackupError::NoAnswer(_)
        | BackupError::Store(..)
        | BackupError::NoneStored(_)
        | BackupError::WouldBePlain(_)
        | BackupError::NotFinal { .. }
        | BackupError::MovedOn(_)
        | BackupError::InUse(..)
        | BackupError::Unrelated { .. }
        | BackupError::Older { .. }
        | BackupError::Foreign(_) => Code::FailedPrecondition,
        BackupError::NoWorker(_)
        | BackupError::NotCut { .. }
        | BackupError::NotHeard
        | BackupError::Io(..) => Code::Unavailable,
    }
}

/// Shortens every error of a service. Errors repeat what was asked for, and a client drops an
/// answer whose header is too long.
#[derive(Clone)]
pub struct Brief<S>(pub S);

impl<S: NamedService> NamedService for Brief<S> {
    const NAME: &'static str = S::NAME;
}

impl<S: Service<R, Response = Response<B>>, R, B> Service<R> for Brief<S> {
    type Response = Response<B>;
    type Error = S::Error;
    type Future = MapOk<S::Future, fn(Response<B>) -> Response<B>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: R) -> Self::Future {
        self.0.call(request).map_ok(|mut response| {
            if let Some(status) = Status::from_header_map(response.headers()) {
                let brief = Status::new(status.code(), shortened(status.message()));
                brief.add_header(response.headers_mut()).expect("its text is escaped");
            }
            response
        })
    }
}

/// Leaves out the middle of a long text: its start names the thing, and its end the remedy.
pub fn shortened(text: &str) -> String {
    let Some(surplus @ 1..) = text.chars().count().checked_sub(ERROR_CHARS_MAX) else {
        return text.to_owned();
    };
    let start: String = text.chars().take(ERROR_CHARS_MAX / 2).collect();
    let end: String = text.chars().skip(ERROR_CHARS_MAX / 2 + surplus).collect();
    format!("{start}...{end}")
}
