//! Why a request to the cluster failed.

use thiserror::Error;
use tonic::{Code, Status};

/// Why a request to the cluster failed.
#[derive(Debug, Error)]
pub enum ClusterError {
    /// No such volume.
    #[error("there is no volume {0:?}: see `ballastctl volume list`")]
    VolumeUnknown(String),
    /// The volume is still being created.
    #[error("volume {name:?} is still being created: {waits_for}")]
    VolumeNotReady {
        name: String,
        /// What has to happen first.
        waits_for: String,
    },
    /// The host was granted a lease while this call was unpublishing it.
    #[error(
        "the leases of volume {0:?} changed while this call ran: call again if it is still wanted"
    )]
    LeasesChanged(String),
    /// The cluster's reply lacks a required field.
    #[error(
        "the cluster's answer has no {0}: this program and ballastd are \
         incompatible; use one version"
    )]
    AnswerIncomplete(&'static str),
    /// The cluster refused, or could not be asked.
    #[error("{}", .0.message())]
    Refused(Box<Status>),
}

impl ClusterError {
    /// Whether the cluster answered with this code.
    pub fn is(&self, code: Code) -> bool {
        matches!(self, ClusterError::Refused(status) if status.code() == code)
    }
}

impl From<Status> for ClusterError {
    fn from(status: Status) -> Self {
        ClusterError::Refused(Box::new(status))
    }
}
