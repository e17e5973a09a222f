use thiserror::Error;

use crate::cluster::ClusterError;
use crate::host::HostError;

/// Why the protocol or the servers of an attachment can't be determined.
#[derive(Debug, Error)]
pub enum AttachError {
    #[error(transparent)]
    Host(#[from] HostError),
    #[error(transparent)]
    Cluster(#[from] ClusterError),
}
