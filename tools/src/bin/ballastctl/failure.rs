//! Why a command has failed, and the exit code for that.

use std::io;

use ballast_api::EndpointError;
use ballast_attach::map::MapError;
use ballast_secure::at_rest::KeyFileError;
use ballast_secure::{CertificateError, IdentityError, TokenError};
use thiserror::Error;
use tonic::{Code, Status};

#[derive(Debug, Error)]
pub enum Failure {
    /// The cluster has rejected a request, or no node has answered.
    #[error("{}", status_text(.0))]
    Status(Box<Status>),
    #[error("{0}")]
    Usage(String),
    #[error("{0}")]
    Failed(String),
    /// The command has stopped waiting for work that the cluster continues.
    #[error("{0}")]
    Unfinished(String),
    /// The command has a result, which is printed as usual, and the result shows a problem.
    #[error("{problem}")]
    Found { output: String, problem: String, finding: Finding },
    #[error(
        "the node's response has no {0}: ballastctl and ballastd are incompatible. Use the same \
         version of both"
    )]
    MissingField(&'static str),
    #[error("{0} (--endpoint or BALLAST_ENDPOINT)")]
    Endpoint(#[from] EndpointError),
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Token(#[from] TokenError),
    #[error(transparent)]
    KeyFile(#[from] KeyFileError),
    #[error(transparent)]
    Map(#[from] MapError),
    #[error("cannot read from the terminal: {0}. Give --yes to skip the confirmation")]
    Terminal(#[source] io::Error),
    #[error("cannot start the async runtime: {0}. Free some memory or file descriptors")]
    Runtime(#[source] io::Error),
    #[error("cannot write to standard output: {0}")]
    Output(#[source] io::Error),
}

/// The kind of problem in a command's result, with its exit code.
#[derive(Clone, Copy, Debug)]
pub enum Finding {
    CheckFailed = 1,
    /// The cluster is degraded, or a job has found or passed on damage.
    Degraded = 3,
    Unavailable = 4,
}

impl Finding {
    pub fn with(self, output: String, problem: impl Into<String>) -> Failure {
        Failure::Found { output, problem: problem.into(), finding: self }
    }
}

impl Failure {
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Usage(_) | Self::Endpoint(_) | Self::Identity(_) => 2,
            Self::Found { finding, .. } => *finding as u8,
            _ => 1,
        }
    }

    /// Whether no node could answer, which leaves the outcome of a request unknown.
    pub fn is_unavailable(&self) -> bool {
        matches!(self, Self::Status(status) if status.code() == Code::Unavailable)
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        Self::Status(Box::new(status))
    }
}

/// A field that every response of its kind has.
pub fn required<T>(field: Option<T>, name: &'static str) -> Result<T, Failure> {
    field.ok_or(Failure::MissingField(name))
}

/// The cluster's error message, or the status code if the message is empty.
fn status_text(status: &Status) -> String {
    match (status.code(), status.message()) {
        (code, "") => format!("the node returned {code:?} without a message: see the node's log"),
        (_, message) => message.to_owned(),
    }
}
