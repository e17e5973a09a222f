use std::path::PathBuf;

use ballast_api::EndpointError;
use ballast_secure::CertificateError;
use thiserror::Error;

use crate::cluster::ClusterError;
use crate::host::HostError;

#[derive(Debug, Error)]
pub enum MapError {
    #[error("mapped volumes are block devices of the host, and need root: run it with sudo")]
    NotRoot,
    #[error(
        "this kernel's NBD client is not loaded ({0}): install the kernel's modules and run \
         `modprobe nbd`; for development, --nbd fuse does without"
    )]
    NoModule(HostError),
    #[error(
        "this host has no /dev/fuse, the substitute for the kernel's NBD client: run \
         `modprobe nbd` and use --nbd kernel, or run `modprobe fuse`"
    )]
    NoFuse,
    #[error("there is no volume {0:?}: see `ballastctl volume list`")]
    NoVolume(String),
    #[error(
        "volume {volume:?} is leased to {holder:?}: unmap it there, or end the pod that uses it; if \
         that host is gone, run `ballastctl volume detach {volume} --host {holder}`"
    )]
    Leased { volume: String, holder: String },
    #[error(
        "host {host} has no lease of a volume {volume:?} that allows this, and its certificate takes \
         none: have an administrator run `ballastctl volume attach {volume} --host {host}`"
    )]
    NotGiven { volume: String, host: String },
    #[error("volume {volume:?} is mapped {how}: run `ballastctl volume unmap {volume}` first")]
    Differs { volume: String, how: &'static str },
    #[error("another ballastctl maps or unmaps volume {0:?}: try again when it has ended")]
    Busy(String),
    #[error(
        "volume {volume:?} got no device ({why}): see `ballastctl status`; if the nodes serve NBD \
         elsewhere, give --nbd-address"
    )]
    NotAttached { volume: String, why: String },
    #[error(
        "{} of volume {volume:?} is in use ({user}): unmount or close it, then try again",
        .device.display()
    )]
    InUse { volume: String, device: PathBuf, user: String },
    #[error("the device does not work any more, and can't be removed yet: {0}")]
    Dead(Box<MapError>),
    #[error(
        "what was written to volume {0:?} has not reached a node yet: see `ballastctl status` and \
         try again, or discard it with `ballastctl volume unmap {0} --force`"
    )]
    Unwritten(String),
    #[error(
        "volume {volume:?} has no device here, but its lease was not given back ({why}): run \
         `ballastctl volume unmap {volume}` when the cluster answers"
    )]
    LeaseStays { volume: String, why: Box<ClusterError> },
    #[error(
        "volume {volume:?} has no device here, but its lease was not given back ({endpoint} is of \
         another cluster): run `ballastctl volume unmap {volume}` with an --endpoint of its own \
         cluster; if that is gone for good, remove {folder:?}"
    )]
    OtherCluster { volume: String, endpoint: String, folder: PathBuf },
    #[error(
        "{what:?} is neither a volume's name nor the device of a mapping: see `ballastctl volume \
         mapped`{}",
        by_name(.without_device)
    )]
    NoMapping { what: String, without_device: Vec<String> },
    #[error("{why}; the cleanup failed too: {left}")]
    NotUndone { why: Box<MapError>, left: Box<MapError> },
    #[error(
        "{0:?} is not the record of a mapping ({1}): use the ballastctl that wrote it, or remove it \
         and see `ballastctl lease list`"
    )]
    Record(PathBuf, #[source] serde_json::Error),
    #[error(transparent)]
    Endpoint(#[from] EndpointError),
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error(transparent)]
    Host(#[from] HostError),
}

fn by_name(volumes: &[String]) -> String {
    match volumes {
        [] => String::new(),
        _ => format!(
            "; unmap by name what has no device and may hold a lease: {}",
            volumes.join(", ")
        ),
    }
}
