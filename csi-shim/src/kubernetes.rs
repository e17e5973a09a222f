//! Reads from Kubernetes' API what CSI does not carry: a claim's class, the nodes of its
//! `allowedTopologies`, and a node's zone. Never writes there.
//!
//! `docs/decisions/0025-allowed-topologies.md` says why the driver asks.

use std::collections::BTreeSet;

pub use ballast_kubernetes::{Kubernetes, KubernetesError, ZONE_KEY};
use ballast_kubernetes::{escaped, list};
use serde_json::Value;

/// The annotation that overrides a claim's `storageClassName`.
const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";

/// The zone of a node, if it has one.
pub(crate) async fn zone(api: &Kubernetes, node: &str) -> Result<Option<String>, KubernetesError> {
    let node = api.get(&format!("api/v1/nodes/{}", escaped(node))).await?;
    let zone = node["metadata"]["labels"][ZONE_KEY].as_str();
    Ok(zone.filter(|zone| !zone.is_empty()).map(str::to_owned))
}

/// The name of a claim's StorageClass, if it has one.
pub(crate) async fn class_of(
    api: &Kubernetes,
    namespace: &str,
    claim: &str,
) -> Result<Option<String>, KubernetesError> {
    let (namespace, claim) = (escaped(namespace), escaped(claim));
    let path = format!("api/v1/namespaces/{namespace}/persistentvolumeclaims/{claim}");
    let claim = api.get(&path).await?;
    let class = claim["metadata"]["annotations"][CLASS_ANNOTATION].as_str();
    Ok(class.or(claim["spec"]["storageClassName"].as_str()).map(str::to_owned))
}

/// The nodes that a class allows today; `None` if it has no `allowedTopologies`.
pub(crate) async fn allowed_nodes(
    api: &Kubernetes,
    class: &str,
) -> Result<Option<BTreeSet<String>>, KubernetesError> {
    let path = format!("apis/storage.k8s.io/v1/storageclasses/{}", escaped(class));
    let class = api.get(&path).await?;
    let mut allowed: Option<BTreeSet<String>> = None;
    for term in
        list(&class["allowedTopologies"]).map(selector).filter(|selector| !selector.is_empty())
    {
        let path = format!("api/v1/nodes?includeObject=None&labelSelector={}", escaped(&term));
        // The whole nodes of a large cluster would not fit the pod's memory.
        let table = api.get_table(&path).await?;
        let names = list(&table["rows"]).filter_map(|row| row["cells"][0].as_str());
        allowed.get_or_insert_default().extend(names.map(str::to_owned));
    }
    Ok(allowed)
}

/// One term of `allowedTopologies` as a label selector.
fn selector(term: &Value) -> String {
    let one = |expression: &Value| {
        let values: Vec<&str> = list(&expression["values"]).filter_map(Value::as_str).collect();
        Some(format!("{} in ({})", expression["key"].as_str()?, values.join(",")))
    };
    list(&term["matchLabelExpressions"]).filter_map(one).collect::<Vec<_>>().join(",")
}
