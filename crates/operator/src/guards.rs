//! The guards, which make `kubectl drain` wait. No I/O.
//!
//! A drain ignores DaemonSets, so each node that the cluster needs gets one small pod beside its
//! `ballastd`. It is ready while that node is in sync, and a disruption budget lets one be unready.
//! An evicted guard can't return to a cordoned node, so it holds the next drain back until its node
//! is in service again, or no longer needed.

use std::collections::BTreeMap;

use ballast_api::v1 as api;
use ballast_kubernetes::list;
use serde_json::{Value, json};

use crate::nodes::StorageNode;

/// Selects all guards.
pub const GUARDS: &str = "app.kubernetes.io/name=ballast-guard";

/// The name of their disruption budget.
pub const BUDGET: &str = "ballast-guard";

const NODE_ID_KEY: &str = "ballast.storage/node-id";
/// The chart's checksum of the guard's template.
const REVISION: &str = "/metadata/annotations/ballast.storage~1revision";

/// The beginnings of the taints by which a node is taken out of service. A guard that tolerated one
/// would return at once after its eviction.
const OUT_OF_SERVICE: [&str; 4] = [
    "node.kubernetes.io/",
    "ToBeDeletedByClusterAutoscaler",
    "karpenter.sh/",
    "node.cloudprovider.kubernetes.io/",
];

/// A change of a guard's Deployment.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    Create(Value),
    Replace(Value),
    Delete,
}

/// The chart's template with an owner, so that the guards end with their budget.
pub fn owned_by(budget: &Value, template: &Value) -> Value {
    let (mut template, uid) = (template.clone(), &budget["metadata"]["uid"]);
    template["metadata"]["ownerReferences"] = json!([{"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "name": BUDGET, "uid": uid}]);
    template
}

/// What makes the `existing` Deployments those that `members` need, by their names.
pub fn plan<'a>(
    members: &[api::Node],
    nodes: &[StorageNode],
    existing: impl Iterator<Item = &'a Value>,
    template: &Value,
) -> BTreeMap<String, Step> {
    let needed = members.iter().filter(|member| member.replicas > 0 || !member.learner);
    let mut steps = BTreeMap::new();
    for member in needed {
        let name = format!("ballast-guard-{}", member.id);
        let node = nodes.iter().find(|node| node.name == member.name);
        steps.insert(name.clone(), Step::Create(deployment(&name, member, node, template)));
    }
    for old in existing {
        let name = old["metadata"]["name"].as_str().unwrap_or_default();
        let step = match steps.remove(name) {
            Some(Step::Create(new)) if is_current(old, &new) => continue,
            Some(Step::Create(mut new)) => {
                new["metadata"]["resourceVersion"] = old["metadata"]["resourceVersion"].clone();
                Step::Replace(new)
            }
            _ => Step::Delete,
        };
        steps.insert(name.to_owned(), step);
    }
    steps
}

/// Compares only what can change: Kubernetes adds defaults to all the rest.
fn is_current(old: &Value, new: &Value) -> bool {
    let [had, has] =
        [old, new].map(|guard| list(&guard["spec"]["template"]["spec"]["tolerations"]));
    old.pointer(REVISION) == new.pointer(REVISION) && had.eq(has)
}

fn deployment(
    name: &str,
    member: &api::Node,
    node: Option<&StorageNode>,
    template: &Value,
) -> Value {
    let (mut guard, id) = (template.clone(), json!(member.id.to_string()));
    guard["metadata"]["name"] = name.into();
    guard["spec"]["selector"]["matchLabels"][NODE_ID_KEY] = id.clone();
    guard["spec"]["template"]["metadata"]["labels"][NODE_ID_KEY] = id;
    let pod = &mut guard["spec"]["template"]["spec"];
    // With `nodeName` it would pass the scheduler, and so the cordon.
    let term = json!({"key": "metadata.name", "operator": "In", "values": [member.name]});
    pod["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"] =
        json!({"nodeSelectorTerms": [{"matchFields": [term]}]});
    let keys =
        node.into_iter().flat_map(|node| &node.taints).filter_map(|taint| taint["key"].as_str());
    let lasting = keys.filter(|key| !OUT_OF_SERVICE.iter().any(|prefix| key.starts_with(prefix)));
    pod["tolerations"] = lasting.map(|key| json!({"key": key, "operator": "Exists"})).collect();
    guard
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::nodes::tests::object;

    fn template(revision: &str) -> Value {
        json!({"metadata": {"annotations": {"ballast.storage/revision": revision}}})
    }

    fn member(id: u32, replicas: u32, learner: bool) -> api::Node {
        api::Node { id, name: format!("n{id}"), replicas, learner, ..Default::default() }
    }

    fn created(steps: BTreeMap<String, Step>) -> Vec<Value> {
        let object = |step| if let Step::Create(it) = step { it } else { panic!("{step:?}") };
        steps.into_values().map(object).collect()
    }

    #[test]
    fn a_node_has_a_guard_while_it_has_a_replica_or_a_vote() {
        let members = [member(1, 0, false), member(2, 4, true), member(3, 0, true)];
        let made = created(plan(&members, &[], [].iter(), &template("old")));
        let names = Vec::from_iter(made.iter().map(|guard| &guard["metadata"]["name"]));
        assert_eq!(names, ["ballast-guard-1", "ballast-guard-2"]);
        assert!(plan(&members, &[], made.iter(), &template("old")).is_empty());
        let steps =
            plan(&[member(1, 0, true), member(2, 4, true)], &[], made.iter(), &template("new"));
        assert_matches!(Vec::from_iter(steps.values())[..], [Step::Delete, Step::Replace(_)]);
    }

    #[test]
    fn a_guard_tolerates_a_dedicated_node_but_not_a_cordon() {
        let mut node = object("n1", "10.0.0.1");
        node["spec"]["taints"] =
            json!([{"key": "storage"}, {"key": "node.kubernetes.io/unschedulable"}]);
        let nodes = [StorageNode::read(&node).unwrap()];
        let made = created(plan(&[member(1, 1, false)], &nodes, [].iter(), &template("")));
        let tolerations = &made[0]["spec"]["template"]["spec"]["tolerations"];
        assert_eq!(*tolerations, json!([{"key": "storage", "operator": "Exists"}]));
        let before = created(plan(&[member(1, 1, false)], &[], [].iter(), &template("")));
        let steps = plan(&[member(1, 1, false)], &nodes, before.iter(), &template(""));
        assert_matches!(steps["ballast-guard-1"], Step::Replace(_), "the taint came later");
    }
}
