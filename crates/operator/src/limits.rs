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
