//! Installs, updates and uninstalls Ballast with the commands of the guide.
//!
//! Where the guide has its reader edit a file, this edits the cluster's copy of `deploy`.

use std::fs;

use serde_json::json;

use super::{Cluster, NODES, repository, until_true};
use crate::guide::{Section, Shell};
use crate::process::{output, run};
use crate::scratch;

pub const SYSTEM: &str = "ballast-system";

/// Storage and driver on each node, and two controllers.
const PODS: usize = 2 * NODES.len() + 2;

/// Seconds to wait for the pods: a container's restart backoff grows to five minutes.
const INSTALL: u64 = 400;

const STORAGE: &str = "--selector=app.kubernetes.io/name=ballastd";

/// The second tag that `scripts/kubernetes.sh` gives our image.
pub const NEW_TAG: &str = "next";

fn section(heading: &str) -> Section {
    Section::for_kubernetes("install", heading)
}

fn listed(heading: &str) -> Section {
    Section::for_kubernetes("listed-nodes", heading)
}

/// The commands that install listed nodes, of which no single installation runs all.
struct Steps {
    label: String,
    annotate: String,
    kustomize: String,
    helm: [String; 3],
    format: [String; 4],
    skip_backoff: String,
    checks: [String; 2],
}

impl Steps {
    fn read() -> Steps {
        let mut guide = listed("Install");
        Steps {
            label: guide.take(),
            annotate: guide.take(),
            kustomize: guide.take(),
            helm: std::array::from_fn(|_| guide.take()),
            format: std::array::from_fn(|_| guide.take()),
            skip_backoff: guide.take(),
            checks: guide.all(),
        }
    }
}

impl Cluster {
    /// The first installation, on empty disks.
    pub fn install(&self) {
        self.copy_deploy();
        self.label_nodes();
        self.apply_manifests();
        until_true("a storage node that asks for its pool", INSTALL, || {
            let logs = self.try_kubectl(&["-n", SYSTEM, "logs", STORAGE]);
            String::from_utf8_lossy(&logs.stdout).contains("as on an unformatted disk")
        });
        let (steps, example) = (Steps::read(), "deploy/examples/format-pool.yaml");
        for name in NODES {
            self.write(example, &read(example).replace("node-a", name));
            let mut shell = self.shell("default");
            shell.replace("node-a", name);
            for command in &steps.format {
                shell.run(command);
            }
        }
        let mut shell = self.shell("default");
        let deleted = shell.run(&steps.skip_backoff);
        assert_eq!(deleted.lines().count(), NODES.len(), "{deleted}");
        self.await_installed();
        let [pods, ..] = steps.checks.map(|command| shell.run(&command));
        assert_eq!(pods.matches("Running").count(), PODS, "{pods}");
    }

    /// Copies `deploy`, lets its nodes do without TLS, and patches the node driver's manifest and
    /// the chart's copy of it.
    pub fn copy_deploy(&self) {
        run("cp", &["-a", &path("deploy"), &self.control.file("deploy")]);
        let config = "deploy/kubernetes/config.yaml";
        self.write(config, &read(config).replace("# insecure = true", "insecure = true"));
        let (driver, patch) =
            ("deploy/kubernetes/csi-node.yaml", read("tests/e2e/kubernetes/csi-node.yaml"));
        let both = json!({"resources": [driver], "patches": [{"patch": patch}]});
        self.write("kustomization.yaml", &both.to_string());
        let patched = self.kubectl(&["kustomize", &self.control.file("")]);
        self.write(driver, &patched);
        self.write("deploy/helm/copies/kubernetes/csi-node.yaml", &patched);
    }

    /// Makes all nodes storage nodes.
    pub fn label_nodes(&self) {
        let (steps, mut shell) = (Steps::read(), self.shell("default"));
        shell.run(&steps.label);
        shell.run(&steps.annotate);
    }

    /// Raises the feature level now, unless it has risen by itself.
    pub fn raise_level(&self) {
        self.shell("default").follow(&mut section("Feature level"), 2);
    }

    /// The snapshot API, its controller, and the driver's part of it.
    ///
    /// # Panics
    /// When the cluster has that API already.
    pub fn install_snapshots(&self) {
        let (mut guide, mut shell) = (listed("Snapshots"), self.shell("default"));
        let (look, define) = (guide.take(), guide.take());
        let missing = shell.run_failing(&look);
        assert!(missing.contains("NotFound"), "{missing}");
        shell.run(&define);
        shell.follow(&mut guide, 5);
        shell.run(&look);
        let again = shell.run_failing(&define);
        assert!(again.contains("AlreadyExists"), "definitions that exist are left alone: {again}");
    }

    /// Removes the driver's part of snapshots. The API stays.
    pub fn delete_snapshotter(&self) {
        self.uninstall("kubectl delete -k deploy/snapshots");
    }

    /// Installs with kustomize.
    pub fn apply_manifests(&self) {
        self.shell("default").run(&Steps::read().kustomize);
    }

    /// Updates to another tag with kustomize, and waits for the rollout.
    pub fn update_manifests(&self) {
        let file = "deploy/kubernetes/kustomization.yaml";
        let old = concat!("newTag: ", env!("CARGO_PKG_VERSION"));
        self.write(file, &read(file).replace(old, &format!("newTag: {NEW_TAG}")));
        let [apply, wait, _helm] = listed("Update").all();
        let mut shell = self.shell("default");
        shell.run(&apply);
        shell.run(&wait);
        assert!(self.is_updated(), "the rollout has left an old storage pod");
    }

    /// Uninstalls with kustomize, until the namespace is gone.
    pub fn delete_manifests(&self) {
        self.uninstall("kubectl delete -k");
    }

    /// Packages the chart with the guide's script, and has Helm render that package. No image can
    /// be built here, so `podman` only prints its arguments, which come first in the result.
    pub fn render_package(&self, image: &str) -> String {
        let mut shell = self.shell_with_values("");
        shell.run("printf '#!/bin/sh\\necho podman $*\\n' >podman && chmod +x podman");
        let built = shell.run(&format!("PATH=.:$PATH {} {image} .", path("scripts/image.sh")));
        let package = concat!("ballast-", env!("CARGO_PKG_VERSION"), ".tgz");
        built + &shell.run(&format!("helm template {package} --values my-cluster.yaml"))
    }

    /// Installs with Helm.
    pub fn install_chart(&self) {
        let mut shell = self.shell_with_values("");
        for command in Steps::read().helm {
            shell.run(&command);
        }
    }

    /// Updates to another tag and these extra values with Helm, until all storage pods are new.
    pub fn upgrade_chart(&self, values: &str) {
        let [_apply, _wait, upgrade] = listed("Update").all();
        self.shell_with_values(&format!("image: {{tag: {NEW_TAG}}}\n{values}")).run(&upgrade);
        until_true("storage pods with the new image", INSTALL, || self.is_updated());
    }

    /// Takes `nodes` out of the values for `disks`, and waits for the rollout.
    pub fn change_to_operator(&self) {
        let values = read("tests/e2e/kubernetes/values.yaml");
        let (cluster, _nodes) = values.split_once("nodes:").expect("they come last");
        let mut shell = self.shell("default");
        shell.write(
            "my-cluster.yaml",
            &format!("{cluster}tls: off\ndisks: [/dev/disk/by-id/nvme-*]\n"),
        );
        let [_apply, wait, upgrade] = listed("Update").all();
        shell.run(&upgrade);
        shell.run(&wait);
    }

    /// What Helm says to an upgrade with `--set` of this, which it must refuse.
    pub fn refused_upgrade(&self, setting: &str) -> String {
        let [_apply, _wait, upgrade] = listed("Update").all();
        self.shell_with_values("").run_failing(&format!("{upgrade} --set '{setting}'"))
    }

    /// Tries an uninstallation that must be refused, keeps the release, and returns the reason.
    pub fn refused_uninstall(&self) -> String {
        let (guide, mut shell) = (section("Uninstall"), self.shell("default"));
        shell.run_failing(&guide.inline("helm uninstall"));
        let reason = shell.run(&guide.inline("kubectl -n ballast-system logs"));
        shell.run(&guide.inline("helm rollback").replace("REVISION", "1"));
        shell.run(&guide.inline("kubectl -n ballast-system delete job"));
        reason
    }

    /// Uninstalls with Helm.
    ///
    /// # Panics
    /// When Helm leaves the driver or its pods' controllers.
    pub fn uninstall_chart(&self) {
        self.uninstall("helm uninstall");
        let kinds = "csidrivers,daemonsets,deployments";
        // Kubernetes deletes the guards a moment after their owner.
        until_true("the end of all that Helm has made", INSTALL, || {
            self.kubectl(&["-n", SYSTEM, "get", kinds, "-o", "name"]).is_empty()
        });
    }

    /// Deletes what Helm leaves.
    pub fn delete_namespace(&self) {
        self.uninstall("kubectl delete namespace");
    }

    fn shell_with_values(&self, more: &str) -> Shell {
        let (shell, nodes) = (self.shell("default"), read("tests/e2e/kubernetes/values.yaml"));
        shell.write("my-cluster.yaml", &format!("{nodes}tls: off\nnvme: true\n{more}"));
        shell
    }

    /// Runs the command of "Uninstall" that begins with these words. Nothing may block it.
    fn uninstall(&self, words: &str) {
        let command = section("Uninstall").inline(words);
        self.shell("default").run(&format!("timeout 180 {command}"));
    }

    fn is_updated(&self) -> bool {
        let images = "jsonpath={.items[*].spec.containers[0].image}";
        let images = self.kubectl(&["-n", SYSTEM, "get", "pods", STORAGE, "-o", images]);
        images.matches(&format!(":{NEW_TAG}")).count() == NODES.len()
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

/// A program of `deploy/check`, built by Go; each has a go.sum of its own.
pub fn build_check(package: &str, name: &str) -> String {
    let program = scratch::root().join(name).display().to_string();
    fs::create_dir_all(scratch::root()).expect("a folder can be made");
    let sources = path(&format!("deploy/check/{package}"));
    let go = if output("which", &["go"]).status.success() { "go" } else { "/usr/local/go/bin/go" };
    run("env", &["GOFLAGS=-mod=readonly", go, "build", "-C", &sources, "-o", &program]);
    program
}

pub(super) fn path(in_repository: &str) -> String {
    repository().join(in_repository).display().to_string()
}

pub(super) fn read(in_repository: &str) -> String {
    fs::read_to_string(path(in_repository)).expect(in_repository)
}
