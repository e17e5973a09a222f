//! Reads from Kubernetes' API what CSI does not carry: whether a class has `allowedTopologies`,
//! which nodes those are, and a node's zone. Never writes there.
//!
//! `docs/decisions/0025-allowed-topologies.md` says why the driver asks, and why through `curl`.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::process::{Output, Stdio};

use serde_json::Value;
use thiserror::Error;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use crate::limits::KUBERNETES_TIME;

/// The label with a node's zone.
pub const ZONE_KEY: &str = "topology.kubernetes.io/zone";

/// Where a pod has its service account's `token` and `ca.crt`.
const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// The annotation that overrides a claim's `storageClassName`.
const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";

const OBJECT: &str = "application/json";
/// A short row for each object. The whole nodes of a large cluster would not fit the pod's memory.
const TABLE: &str = "application/json;as=Table;g=meta.k8s.io;v=v1";

/// The exit codes of `curl` for a connection that was refused, broke or took too long.
const CONNECTION_FAILED: [i32; 10] = [6, 7, 16, 18, 28, 35, 52, 55, 56, 92];

/// Why a question has no answer.
#[derive(Debug, Error)]
pub enum KubernetesError {
    /// The same question may be answered later.
    #[error("Kubernetes' API does not answer ({0}): try again")]
    Silent(String),
    /// Asking again would not help.
    #[error("Kubernetes' API can't be read ({0}): check the driver's image and permissions")]
    Unusable(String),
}

/// The API of one cluster.
#[derive(Clone, Debug)]
pub struct Kubernetes {
    url: String,
    account: PathBuf,
}

impl Kubernetes {
    /// `account` is a folder with `token` and `ca.crt`.
    pub fn new(url: String, account: PathBuf) -> Kubernetes {
        Kubernetes { url, account }
    }

    /// The API as this pod reaches it; `None` outside a pod.
    pub fn of_this_pod() -> Option<Kubernetes> {
        let host = std::env::var("KUBERNETES_SERVICE_HOST").ok()?;
        let port = std::env::var("KUBERNETES_SERVICE_PORT").ok()?;
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        Some(Kubernetes::new(format!("https://{host}:{port}"), ACCOUNT.into()))
    }

    /// The zone of a node, if it has one.
    pub(crate) async fn zone(&self, node: &str) -> Result<Option<String>, KubernetesError> {
        let node = self.get(&format!("api/v1/nodes/{}", escaped(node)), OBJECT).await?;
        let zone = node["metadata"]["labels"][ZONE_KEY].as_str();
        Ok(zone.filter(|zone| !zone.is_empty()).map(str::to_owned))
    }

    /// The nodes that a claim's class allows today; `None` if it has no `allowedTopologies`.
    pub(crate) async fn allowed_nodes(
        &self,
        namespace: &str,
        claim: &str,
    ) -> Result<Option<BTreeSet<String>>, KubernetesError> {
        let (namespace, claim) = (escaped(namespace), escaped(claim));
        let path = format!("api/v1/namespaces/{namespace}/persistentvolumeclaims/{claim}");
        let claim = self.get(&path, OBJECT).await?;
        let class = claim["metadata"]["annotations"][CLASS_ANNOTATION].as_str();
        let Some(class) = class.or(claim["spec"]["storageClassName"].as_str()) else {
            return Ok(None);
        };
        let path = format!("apis/storage.k8s.io/v1/storageclasses/{}", escaped(class));
        let class = self.get(&path, OBJECT).await?;
        let mut allowed: Option<BTreeSet<String>> = None;
        for term in list(&class["allowedTopologies"]).map(selector).filter(|it| !it.is_empty()) {
            let path = format!("api/v1/nodes?includeObject=None&labelSelector={}", escaped(&term));
            let table = self.get(&path, TABLE).await?;
            let names = list(&table["rows"]).filter_map(|row| row["cells"][0].as_str());
            allowed.get_or_insert_default().extend(names.map(str::to_owned));
        }
        Ok(allowed)
    }

    async fn get(&self, path: &str, form: &str) -> Result<Value, KubernetesError> {
        let silent = |why: &str| KubernetesError::Silent(format!("{path}: {}", why.trim()));
        let unusable = |why: &str| KubernetesError::Unusable(format!("{path}: {}", why.trim()));
        // The kubelet renews the token, so read it each time.
        let token = tokio::fs::read_to_string(self.account.join("token")).await;
        let token = token.map_err(|error| unusable(&format!("no token: {error}")))?;
        let headers = format!("Accept: {form}\nAuthorization: Bearer {}\n", token.trim());
        let output = self.curl(path, &headers).await.map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => unusable("curl is missing"),
            _ => silent(&format!("curl: {error}")),
        })?;
        let complaint = String::from_utf8_lossy(&output.stderr);
        match output.status.code() {
            Some(0) => {}
            Some(code) if !CONNECTION_FAILED.contains(&code) => return Err(unusable(&complaint)),
            _ => return Err(silent(&complaint)),
        }
        let reply = String::from_utf8_lossy(&output.stdout);
        let (body, status) = reply.rsplit_once('\n').unwrap_or_default();
        match status.parse::<u16>() {
            Ok(200) => serde_json::from_str(body).map_err(|error| unusable(&error.to_string())),
            // 401: the token has expired, and the kubelet is about to renew it.
            Ok(401 | 429 | 500..) => Err(silent(&format!("status {status}"))),
            _ => Err(unusable(&format!("status {status}"))),
        }
    }

    /// Prints the body, and then the status on a line of its own.
    async fn curl(&self, path: &str, headers: &str) -> io::Result<Output> {
        let mut curl = Command::new("curl")
            .args(["--disable", "--silent", "--show-error", "--globoff", "--noproxy", "*"])
            // On the command line, every user of the host could read the token.
            .args(["--header", "@-", "--write-out", "\n%{http_code}"])
            .args(["--max-time", &KUBERNETES_TIME.as_secs().to_string(), "--cacert"])
            .arg(self.account.join("ca.crt"))
            .arg(format!("{}/{path}", self.url))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        curl.stdin.take().expect("it is piped").write_all(headers.as_bytes()).await?;
        curl.wait_with_output().await
    }
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// One term of `allowedTopologies` as a label selector.
fn selector(term: &Value) -> String {
    let one = |expression: &Value| {
        let values: Vec<&str> = list(&expression["values"]).filter_map(Value::as_str).collect();
        Some(format!("{} in ({})", expression["key"].as_str()?, values.join(",")))
    };
    list(&term["matchLabelExpressions"]).filter_map(one).collect::<Vec<_>>().join(",")
}

/// A text as one part of a URL.
fn escaped(text: &str) -> String {
    let one = |byte: u8| match byte.is_ascii_alphanumeric() || b"-._".contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    text.bytes().map(one).collect()
}
