//! Installs and uninstalls Ballast as `docs/guide/install.md` describes.

use std::fs;

use serde_json::json;

use super::{Cluster, NODES, repository, until_true};
use crate::process::{output, run};
use crate::scratch;

/// Ballast's namespace.
pub const SYSTEM: &str = "ballast-system";

/// Storage and driver on each node, and two controllers.
const PODS: usize = 2 * NODES.len() + 2;

/// Seconds to wait for the pods: a container's restart backoff grows to five minutes.
const INSTALL: u64 = 400;

const STORAGE: &str = "--selector=app.kubernetes.io/name=ballastd";
const OVERLAY: &str = "tests/e2e/kubernetes/overlay";

impl Cluster {
    /// The first installation, on empty disks.
    ///
    /// # Panics
    /// When a pod does not get ready.
    pub fn install(&self) {
        let label = ["ballast.storage/storage-node=true"];
        self.kubectl(&[&["label", "node"], &NODES[..], &label].concat());
        self.apply_manifests();
        until_true("a storage node that asks for its pool", INSTALL, || {
            let logs = self.try_kubectl(&["-n", SYSTEM, "logs", STORAGE]);
            String::from_utf8_lossy(&logs.stdout).contains("never formatted")
        });
        let example = read("deploy/examples/format-pool.yaml");
        for name in NODES {
            let file = self.write(&format!("format-{name}.yaml"), &example.replace("node-a", name));
            self.kubectl(&["apply", "-f", &file]);
        }
        for name in NODES {
            let pod = format!("pod/ballast-format-{name}");
            let done = "--for=jsonpath={.status.phase}=Succeeded";
            self.kubectl(&["-n", SYSTEM, "wait", done, &pod, "--timeout=120s"]);
            self.kubectl(&["-n", SYSTEM, "delete", &pod]);
        }
        // Pods that started before their pool existed are in restart backoff.
        self.kubectl(&["-n", SYSTEM, "delete", "pod", STORAGE]);
        self.await_installed();
    }

    /// The installation restarts the storage pods, after which the level may wait a day to rise.
    pub fn raise_level(&self) {
        self.kubectl(&["ballast", "cluster", "level", "--raise"]);
    }

    /// The snapshot API, its controller, and the driver's part of it.
    pub fn install_snapshots(&self) {
        let definitions = path("deploy/snapshot-controller/crds.yaml");
        self.kubectl(&["create", "-f", &definitions]);
        self.kubectl(&["wait", "--for=condition=Established", "-f", &definitions]);
        self.kubectl(&["apply", "-f", &path("deploy/snapshot-controller/controller.yaml")]);
        self.kubectl(&["apply", "-k", &path("deploy/snapshots")]);
    }

    /// `kubectl apply -k`.
    pub fn apply_manifests(&self) {
        self.kubectl(&["apply", "-k", &path(OVERLAY)]);
    }

    /// `kubectl delete -k`, until the namespace is gone.
    pub fn delete_manifests(&self) {
        self.kubectl(&["delete", "-k", &path(OVERLAY), "--timeout=180s"]);
    }

    /// Renders the Helm chart with these extra values, patches it like the manifests, and applies
    /// it.
    pub fn apply_chart(&self, values: &str) {
        let values =
            self.write("values.yaml", &(read("tests/e2e/kubernetes/values.yaml") + values));
        let helm = build_check("./chart", "chart");
        self.write("chart.yaml", &run(&helm, &[&path("deploy/helm"), &values]));
        let patch = read(&format!("{OVERLAY}/csi-node.yaml"));
        let both = json!({"resources": ["chart.yaml"], "patches": [{"patch": patch}]});
        self.write("kustomization.yaml", &both.to_string());
        self.kubectl(&["create", "namespace", SYSTEM]);
        self.kubectl(&[
            "label",
            "namespace",
            SYSTEM,
            "pod-security.kubernetes.io/enforce=privileged",
        ]);
        self.kubectl(&["apply", "-k", &self.control.file("")]);
    }

    /// Waits until all of Ballast's pods are ready and the cluster is healthy.
    #[track_caller]
    pub fn await_installed(&self) {
        let ready = "jsonpath={.items[*].status.conditions[?(@.type==\"Ready\")].status}";
        until_true("the readiness of all of Ballast's pods", INSTALL, || {
            self.kubectl(&["-n", SYSTEM, "get", "pods", "-o", ready]) == ["True"; PODS].join(" ")
        });
        self.await_health();
    }

    pub(super) fn write(&self, name: &str, text: &str) -> String {
        let file = self.control.file(name);
        fs::write(&file, text).expect("a file can be written");
        file
    }
}

/// A program of `deploy/check`, built by Go; its modules are pinned by go.sum.
///
/// # Panics
/// When it can't be built.
pub fn build_check(package: &str, name: &str) -> String {
    let program = scratch::root().join(name).display().to_string();
    fs::create_dir_all(scratch::root()).expect("a folder can be made");
    let sources = path("deploy/check");
    let go = if output("which", &["go"]).status.success() { "go" } else { "/usr/local/go/bin/go" };
    run("env", &["GOFLAGS=-mod=readonly", go, "build", "-C", &sources, "-o", &program, package]);
    program
}

pub(super) fn path(in_repository: &str) -> String {
    repository().join(in_repository).display().to_string()
}

pub(super) fn read(in_repository: &str) -> String {
    fs::read_to_string(path(in_repository)).expect(in_repository)
}
