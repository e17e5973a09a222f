//! What keeps the operator from its work, or from a part of it.

use ballast_api::EndpointError;
use ballast_kubernetes::KubernetesError;
use thiserror::Error;

use crate::limits::STORAGE_NODES_MAX;
use crate::nodes::{ADDRESS_KEY, STORAGE_KEY};
use crate::record::RECORD;
use crate::settings::SETTINGS;

/// Something that an administrator may have to mend. The next round tries again.
#[derive(Debug, Error)]
#[allow(missing_docs, reason = "the messages say it, and the fields are what they name")]
pub enum Problem {
    #[error(transparent)]
    Kubernetes(#[from] KubernetesError),
    #[error(transparent)]
    Endpoint(#[from] EndpointError),
    #[error(
        "{key} in the ConfigMap {SETTINGS} is not valid ({problem}): correct the chart's values"
    )]
    Settings { key: &'static str, problem: String },
    #[error("the value `settings` is no valid TOML, so the nodes keep their files: {0}")]
    Shared(String),
    #[error("no id or key can be drawn ({0}): the pod needs /proc and /dev/urandom")]
    NoEntropy(std::io::Error),
    #[error(
        "the value `cluster` is {given}, but the installed cluster is {running}, and its id never \
         changes: correct the value, which is ignored until then"
    )]
    OtherId { given: String, running: String },
    #[error("node {node} is in cluster {theirs}, and the value `cluster` is {given}: correct it")]
    OtherCluster { node: String, theirs: String, given: String },
    #[error("no node has the label {STORAGE_KEY}=true: label those that are to store volumes")]
    NoNodes,
    #[error("node {0} is left out: a cluster has at most {STORAGE_NODES_MAX} storage nodes")]
    TooManyNodes(String),
    #[error("node {0} has no InternalIP, or its {ADDRESS_KEY} is no IP address: correct that")]
    NoAddress(String),
    #[error(
        "the cluster is created once ballastd waits on all labelled nodes. See its log on: {}",
        .0.join(", ")
    )]
    NotAllWait(Vec<String>),
    #[error(
        "no node of cluster {0} answers. With the value `cluster` none is created: label the nodes \
         that have its pools, or run `ballastctl cluster create` if it is new"
    )]
    NotFound(String),
    #[error(
        "no cluster is created, because the PersistentVolume {0} belongs to an earlier one. Set the \
         value `cluster` to its id, and label its nodes. If it is gone for good, delete its \
         PersistentVolumes"
    )]
    OldVolumes(String),
    #[error("node {node} has not created the cluster: {answer}")]
    NotCreated { node: String, answer: String },
    #[error(
        "node {0} was asked to create the cluster, and has lost its label: put it back. If that node \
         is gone for good, delete the ConfigMap {RECORD} and the ballastd pods"
    )]
    FounderGone(String),
    #[error(
        "the cluster does not answer, so its guards stay. Only if all its pools are gone, delete the \
         ConfigMap {RECORD} and the ballastd pods for a new one. The last node said: {0}"
    )]
    MembersUnknown(String),
}
