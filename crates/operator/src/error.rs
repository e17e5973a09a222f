//! What keeps the operator from its work, or from a part of it.

use std::collections::BTreeSet;

use ballast_api::EndpointError;
use ballast_kubernetes::KubernetesError;
use ballast_secure::CertificateError;
use thiserror::Error;

use crate::limits::STORAGE_NODES_MAX;
use crate::names::{ADDRESS_KEY, AUTHORITY, RECORD, SETTINGS, STORAGE_KEY, TRUST};

/// Something that an administrator may have to fix. The next round tries again.
#[derive(Debug, Error)]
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
        "no node of cluster {0} answers. None is created under a known id: label the nodes \
         that have its pools, or run `ballastctl cluster create` if it is new"
    )]
    NotFound(String),
    #[error(
        "no cluster is created, because the PersistentVolume {0:?} belongs to an earlier one. Set the \
         value `cluster` to its id, and label its nodes. If it is gone for good, delete its \
         PersistentVolumes"
    )]
    OldVolumes(String),
    #[error("node {node} has not created the cluster: {answer}")]
    NotCreated { node: String, answer: String },
    #[error(
        "node {0} was asked to create the cluster, and has lost its label: put it back. If that node \
         is gone for good, delete the ConfigMaps {RECORD} and {TRUST}, and the ballastd pods"
    )]
    FounderGone(String),
    #[error(
        "the cluster can't be asked, so its guards stay ({0}). After a change of the CA that ends \
         by itself. Only if all its pools are gone, delete the ConfigMaps {RECORD} and {TRUST}, and \
         the ballastd pods, for a new one"
    )]
    MembersUnknown(String),
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    #[error("the ConfigMap {RECORD} has {0:?} for the cluster's id: delete it")]
    NoId(String),
    #[error(
        "no certificate is issued, because the Secret {AUTHORITY} lacks the ca.pem and ca-key.pem \
         of `ballastctl cluster init-ca`: correct it, or delete it for a new CA"
    )]
    NoAuthority,
    #[error("the request got no certificate, and is made again: {0}")]
    NotSigned(String),
    #[error(
        "the new certificate does not fit the ConfigMap {TRUST} as this pod sees it: the kubelet \
         should update that within two minutes"
    )]
    TrustBehind,
    #[error("the stored certificate stays until the new CA has spread, which takes ten minutes")]
    Spreading,
}

/// Logs each problem once, when it appears.
#[derive(Default)]
pub struct ProblemLog(BTreeSet<String>);

impl ProblemLog {
    pub fn report(&mut self, problems: &[Problem]) {
        let problems = BTreeSet::from_iter(problems.iter().map(ToString::to_string));
        for problem in problems.difference(&self.0) {
            tracing::warn!(target: "ballast_operator", "{problem}");
        }
        if problems.is_empty() && !self.0.is_empty() {
            tracing::info!(target: "ballast_operator", "no problem is left");
        }
        self.0 = problems;
    }
}
