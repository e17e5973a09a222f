//! The operator's limits, each with its unit and reason.

use std::time::Duration;

/// Labelled nodes that get a configuration: as many as a cluster takes. Their files then fill a
/// tenth of what a ConfigMap may hold.
pub const STORAGE_NODES_MAX: usize = 100;

/// Addresses in `join`. One node that runs is enough, and every start asks all of them.
pub const JOIN_ADDRESSES_MAX: usize = 8;

/// PersistentVolumes in one answer: a cluster may have more than fit the pod's memory.
pub const PAGE_OBJECTS: usize = 500;

/// Time between rounds until the cluster runs, while somebody waits for the installation.
pub const FOUNDING_PAUSE: Duration = Duration::from_secs(1);

/// Time between later rounds. Each has one node collect the reports of all.
pub const ROUND_PAUSE: Duration = Duration::from_secs(10);

/// How long one node may take to say whether it has a cluster, or which nodes that has.
pub const ANSWER_TIME: Duration = Duration::from_secs(10);

/// How long a certificate lasts. It is renewed after a third of that, so the operator may be down
/// for twenty days before the controller's calls are refused.
pub const LIFETIME: Duration = Duration::from_hours(720);

/// Seconds from a new CA to its first use. A kubelet takes up to 90 to show a changed ConfigMap.
pub const SPREAD_SECONDS: u64 = 600;

/// CAs that are trusted at a time. A further one takes the place of the oldest.
pub const AUTHORITIES_MAX: usize = 8;

/// Requests in one answer. Any node can send some of 1.5 MiB, and they must fit the pod's memory.
pub const PAGE_REQUESTS: usize = 20;

/// Requests that one round answers: a few seconds of work, after which the guards have their turn.
pub const ANSWERS_MAX: usize = 200;

/// Seconds between two requests of a pod. Kubernetes keeps each for an hour.
pub const ASK_AGAIN_SECONDS: u64 = 30;

/// Seconds between two renewals for age, in case the node's clock takes every certificate for old.
pub const RENEW_AGAIN_SECONDS: u64 = 3600;
