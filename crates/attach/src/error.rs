//! The error of work that involves both the host and the cluster.

use thiserror::Error;

use crate::cluster::ClusterError;
use crate::host::HostError;

/// Why the protocol or the servers of an attachment can't be determined.
#[derive(Debug, Error)]
pub enum AttachError {
    /// An operation on the host failed, or its lease has ended.
    #[error(transparent)]
    Host(#[from] HostError),
    /// A request to the cluster failed.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
}
