//! The operator's limits, each with its unit and reason.

use std::time::Duration;

/// Labelled nodes that get a configuration: as many as a cluster takes. Their files then fill a
/// tenth of what a ConfigMap may hold.
pub const STORAGE_NODES_MAX: usize = 100;

/// Time between rounds until the cluster runs, while somebody waits for the installation.
pub const FOUNDING_PAUSE: Duration = Duration::from_secs(1);

/// Longest time between later rounds. Each has one node collect the reports of all.
pub const ROUND_PAUSE: Duration = Duration::from_secs(10);

/// How long one node may take to say whether it has a cluster, or which nodes that has.
pub const ANSWER_TIME: Duration = Duration::from_secs(10);

/// Certificate requests in one answer. Any node can send some of 1.5 MiB, and they must fit the
/// pod's memory.
pub const PAGE_REQUESTS: u32 = 20;

/// How long a certificate lasts. It is renewed after a third of that, so the operator may be down
/// for twenty days before the controller's calls are refused.
pub const LIFETIME: Duration = Duration::from_hours(720);

/// Seconds between two requests of a pod. Kubernetes keeps each for an hour.
pub const ASK_AGAIN_SECONDS: u64 = 30;

/// Seconds between two renewals for age, in case the node's clock takes every certificate for old.
pub const RENEW_AGAIN_SECONDS: u64 = 3600;
