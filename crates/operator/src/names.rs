//! The names of objects, labels and files that several modules, the chart or administrators use.

/// The ConfigMap with the chart's values. Only Helm writes it.
pub const SETTINGS: &str = "ballast";
/// The ConfigMap with the cluster's id and the nodes' files.
pub const RECORD: &str = "ballast-cluster";
/// The ConfigMap with the CAs that all pods trust.
pub const TRUST: &str = "ballast-trust";
/// The Secret with the files of `ballastctl cluster init-ca`.
pub const AUTHORITY: &str = "ballast-ca";

/// The label of storage nodes.
pub const STORAGE_KEY: &str = "ballast.storage/storage-node";
/// The annotation with a node's address in a storage network.
pub const ADDRESS_KEY: &str = "ballast.storage/address";

/// The link to a pod's current certificate files, in its TLS directory.
pub const CURRENT: &str = "current";
