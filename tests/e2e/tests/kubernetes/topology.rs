//! Classes with and without `allowedTopologies`, on nodes with and without a zone.

use ballast_e2e::kubernetes::{SYSTEM, until_true};
use serde_json::json;

use crate::space::{READY, Space, claim, list, of_class, on, pod};
use crate::uses::class;

const ZONE: &str = "topology.kubernetes.io/zone";

/// One node of a running installation gets a zone, so the nodes' keys differ as during an update.
pub fn zones(space: &Space) {
    let cluster = space.cluster;
    cluster.kubectl(&["label", "node", "node-c", &format!("{ZONE}=east")]);
    let driver = "--selector=app.kubernetes.io/name=ballast-csi-node";
    cluster.kubectl(&[
        "-n",
        SYSTEM,
        "delete",
        "pod",
        driver,
        "--field-selector=spec.nodeName=node-c",
    ]);
    until_true("a driver that reports its zone", READY, || {
        space.field("csinode/node-c", ".spec.drivers").contains(ZONE)
    });
    let modes = [("east-now", "Immediate"), ("east-later", "WaitForFirstConsumer")];
    for (name, mode) in modes {
        let mut class = class(name, "replicas", "1");
        class["volumeBindingMode"] = json!(mode);
        class["allowedTopologies"] =
            json!([{"matchLabelExpressions": [{"key": ZONE, "values": ["east"]}]}]);
        space.apply(&[class, of_class(name, claim(name, "1Gi", "ReadWriteOnce")), pod(name, name)]);
    }
    let affinity =
        |claim: &str| space.field(&format!("pv/{}", space.volume_of(claim)), ".spec.nodeAffinity");
    for node in ["node-a", "node-c"] {
        space.apply(&[claim(node, "1Gi", "ReadWriteOnce"), on(node, pod(node, node))]);
        space.ready(node);
        assert_eq!(affinity(node), "", "nodes that join later could not use it");
    }
    for (name, _) in modes {
        space.ready(name);
        assert_eq!(space.field(&format!("pod/{name}"), ".spec.nodeName"), "node-c");
        let affinity = affinity(name);
        assert!(affinity.contains("east") && !affinity.contains("node-c"), "{affinity}");
        let shown = cluster.ballast(&["volume", "show", &space.volume_of(name)]);
        let replicas = list(&shown["replicas"]);
        assert_eq!(replicas.map(|it| &it["node"]).collect::<Vec<_>>(), [&json!(3)]);
    }
}
