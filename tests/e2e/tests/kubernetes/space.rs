//! A namespace of a test, and the objects that most tests make.

use ballast_e2e::guide::Shell;
use ballast_e2e::kubernetes::{Cluster, until_true};
use serde_json::{Value, json};

/// Seconds for a pod to be ready: Kubernetes looks at some things only once a minute.
pub const READY: u64 = 150;

/// A test's own namespace.
pub struct Space<'a> {
    pub cluster: &'a Cluster,
    pub name: String,
}

impl<'a> Space<'a> {
    pub fn new(cluster: &'a Cluster, test: &str) -> Space<'a> {
        let name = format!("test-{test}");
        cluster.kubectl(&["create", "namespace", &name]);
        // The API rejects pods until the default service account exists.
        cluster.kubectl(&[
            "-n",
            &name,
            "wait",
            "--for=create",
            "serviceaccount/default",
            "--timeout=120s",
        ]);
        Space { cluster, name }
    }

    /// Deletes the namespace and its contents, as a user would. Nothing may block the deletion.
    pub fn remove(&self) {
        self.cluster.kubectl(&["delete", "namespace", &self.name, "--timeout=180s"]);
    }

    #[track_caller]
    pub fn kubectl(&self, arguments: &[&str]) -> String {
        self.cluster.kubectl(&[&["-n", &self.name], arguments].concat())
    }

    #[track_caller]
    pub fn apply(&self, objects: &[Value]) {
        self.cluster.apply(&self.name, objects);
    }

    /// The shell of somebody who follows the guide in this namespace.
    pub fn reader(&self) -> Shell {
        self.cluster.shell(&self.name)
    }

    /// Waits until an object is deleted.
    #[track_caller]
    pub fn gone(&self, object: &str) {
        self.kubectl(&["wait", "--for=delete", object, &format!("--timeout={READY}s")]);
    }

    /// Waits for a pod.
    #[track_caller]
    pub fn ready(&self, pod: &str) {
        let pod = format!("pod/{pod}");
        let (condition, limit) = ("--for=condition=Ready", format!("--timeout={READY}s"));
        self.kubectl(&["wait", condition, &pod, &limit]);
    }

    /// What a script in a pod's first container prints.
    #[track_caller]
    pub fn shell(&self, pod: &str, script: &str) -> String {
        self.kubectl(&["exec", pod, "--", "sh", "-c", script]).trim().to_owned()
    }

    /// A field of an object, by its path.
    #[track_caller]
    pub fn field(&self, object: &str, path: &str) -> String {
        self.kubectl(&["get", object, "-o", &format!("jsonpath={{{path}}}")])
    }

    /// Waits for an event that has this text.
    #[track_caller]
    pub fn told(&self, text: &str) {
        let path = "jsonpath={range .items[*]}{.message}{\"\\n\"}{end}";
        until_true(&format!("an event with {text:?}"), READY, || {
            self.kubectl(&["get", "events", "-o", path]).contains(text)
        });
    }

    #[track_caller]
    pub fn delete(&self, object: &str) {
        self.kubectl(&["delete", object, "--timeout=120s"]);
    }

    /// Asks for another size of a claim.
    pub fn resize(&self, claim: &str, size: &str) {
        let patch = json!({"spec": {"resources": {"requests": {"storage": size}}}});
        self.kubectl(&["patch", "pvc", claim, "-p", &patch.to_string()]);
    }

    /// Waits until no node has this PersistentVolume.
    #[track_caller]
    pub fn detached(&self, volume: &str) {
        until_true("a volume that no node has any more", READY, || {
            !self.field("volumeattachments", ".items[*].spec.source").contains(volume)
        });
    }

    /// The PersistentVolume of a claim.
    pub fn volume_of(&self, claim: &str) -> String {
        self.field(&format!("pvc/{claim}"), ".spec.volumeName")
    }
}

impl Drop for Space<'_> {
    /// After a failed test, prints diagnostics and frees its resources for the next test.
    fn drop(&mut self) {
        if std::thread::panicking() {
            let seen = self.cluster.try_kubectl(&["-n", &self.name, "get", "pods,pvc,events"]);
            eprintln!("{}", String::from_utf8_lossy(&seen.stdout));
            self.cluster.try_kubectl(&["delete", "namespace", &self.name, "--wait=false"]);
        }
    }
}

/// The path of a file of `deploy/examples`.
pub fn example(name: &str) -> String {
    ballast_e2e::repository().join("deploy/examples").join(name).display().to_string()
}

/// The elements of a JSON array; empty if it is absent.
pub fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// A claim of the storage class `ballast`.
pub fn claim(name: &str, size: &str, access: &str) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": {"name": name},
        "spec": {
            "storageClassName": "ballast",
            "accessModes": [access],
            "resources": {"requests": {"storage": size}},
        },
    })
}

/// A pod with a shell that has the claim's file system at `/data`.
pub fn pod(name: &str, claim: &str) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": name},
        "spec": {
            "terminationGracePeriodSeconds": 1,
            "containers": [{
                "name": "shell",
                "image": "docker.io/library/debian:bookworm-slim",
                "command": ["sleep", "infinity"],
                "volumeMounts": [{"name": "data", "mountPath": "/data"}],
            }],
            "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": claim}}],
        },
    })
}

/// Pins the pod to a node.
pub fn on(node: &str, mut pod: Value) -> Value {
    pod["spec"]["nodeSelector"] = json!({"kubernetes.io/hostname": node});
    pod
}

/// Sets the claim's storage class.
pub fn of_class(class: &str, mut claim: Value) -> Value {
    claim["spec"]["storageClassName"] = class.into();
    claim
}

/// Binds the claim to an existing volume.
pub fn of_volume(volume: &str, mut claim: Value) -> Value {
    claim["spec"]["volumeName"] = volume.into();
    claim
}
