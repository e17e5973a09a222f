//! Requests to Kubernetes' API from a pod, with objects as JSON. Knows no kind of object.
//!
//! `docs/decisions/0025-allowed-topologies.md` says why they go through `curl`.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::process::{Output, Stdio};
use std::time::Duration;

use nix::sys::memfd::{MFdFlags, memfd_create};
use serde_json::Value;
use thiserror::Error;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

/// The label with a node's zone.
pub const ZONE_KEY: &str = "topology.kubernetes.io/zone";

/// The longest wait for one answer. A few fit into the provisioner's 60 s.
const ANSWER_TIME: Duration = Duration::from_secs(10);

/// Where a pod has its service account's `token` and `ca.crt`.
const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

const OBJECT: &str = "application/json";
const TABLE: &str = "application/json;as=Table;g=meta.k8s.io;v=v1";

/// The exit codes of `curl` for a connection that was refused, broke or took too long.
const CONNECTION_FAILED: [i32; 10] = [6, 7, 16, 18, 28, 35, 52, 55, 56, 92];

/// Why a request was not carried out.
#[derive(Debug, Error)]
pub enum KubernetesError {
    /// The same request may be answered later.
    #[error("Kubernetes' API does not answer ({0}): try again")]
    Silent(String),
    /// The path of an object that does not exist.
    #[error("Kubernetes has no {0}")]
    NotFound(String),
    /// The path of an object that was made or changed since it was read.
    #[error("somebody else has just written {0}: read it again")]
    Conflict(String),
    /// Asking again would not help.
    #[error("Kubernetes' API can't be used ({0}): check the pod's image and permissions")]
    Unusable(String),
}

/// The API of one cluster. Paths have no leading slash.
///
/// # Errors
/// Each request fails with a [`KubernetesError`].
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

    /// An object, or a list of them.
    pub async fn get(&self, path: &str) -> Result<Value, KubernetesError> {
        self.request("GET", path, OBJECT, None).await
    }

    /// A list with only a short row for each object.
    pub async fn get_table(&self, path: &str) -> Result<Value, KubernetesError> {
        self.request("GET", path, TABLE, None).await
    }

    /// Adds an object to the collection at `path`, unless one has its name. Returns it as stored.
    pub async fn create(&self, path: &str, object: &Value) -> Result<Value, KubernetesError> {
        self.request("POST", path, OBJECT, Some(object)).await
    }

    /// Replaces an object, unless it has changed since the `resourceVersion` that `object` names.
    /// Returns it as stored.
    pub async fn replace(&self, path: &str, object: &Value) -> Result<Value, KubernetesError> {
        self.request("PUT", path, OBJECT, Some(object)).await
    }

    /// Deletes an object.
    pub async fn delete(&self, path: &str) -> Result<(), KubernetesError> {
        self.request("DELETE", path, OBJECT, None).await.map(drop)
    }

    async fn request(
        &self,
        method: &str,
        path: &str,
        form: &str,
        body: Option<&Value>,
    ) -> Result<Value, KubernetesError> {
        let silent = |why: &str| KubernetesError::Silent(format!("{path}: {}", why.trim()));
        let unusable = |why: &str| KubernetesError::Unusable(format!("{path}: {}", why.trim()));
        // The kubelet renews the token, so read it each time.
        let token = tokio::fs::read_to_string(self.account.join("token")).await;
        let token = token.map_err(|error| unusable(&format!("no token: {error}")))?;
        let headers = format!("Accept: {form}\nAuthorization: Bearer {}\n", token.trim());
        let output = self.curl(method, path, &headers, body).await;
        let output = output.map_err(|error| match error.kind() {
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
        let body = serde_json::from_str::<Value>(body);
        match status.parse::<u16>() {
            Ok(200..=202) => body.map_err(|error| unusable(&error.to_string())),
            Ok(404) => Err(KubernetesError::NotFound(path.to_owned())),
            Ok(409) => Err(KubernetesError::Conflict(path.to_owned())),
            // 401: the token has expired, and the kubelet is about to renew it.
            Ok(401 | 429 | 500..) => Err(silent(&format!("status {status}"))),
            _ => {
                let body = body.unwrap_or_default();
                let message = body["message"].as_str().unwrap_or_default();
                Err(unusable(&format!("status {status} {message}")))
            }
        }
    }

    /// Prints the answer's body, and then its status on a line of its own.
    async fn curl(
        &self,
        method: &str,
        path: &str,
        headers: &str,
        body: Option<&Value>,
    ) -> io::Result<Output> {
        let mut curl = Command::new("curl");
        curl.args(["--disable", "--silent", "--show-error", "--globoff", "--noproxy", "*"])
            // On the command line, every user of the host could read the token.
            .args(["--header", "@-", "--write-out", "\n%{http_code}", "--request", method])
            .args(["--max-time", &ANSWER_TIME.as_secs().to_string(), "--cacert"])
            .arg(self.account.join("ca.crt"))
            .arg(format!("{}/{path}", self.url));
        let body = body.map(in_memory).transpose()?;
        if let Some(file) = &body {
            let name = format!("@/proc/{}/fd/{}", std::process::id(), file.as_raw_fd());
            curl.args(["--header", "Content-Type: application/json", "--data-binary", &name]);
        }
        let curl = curl.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut curl = curl.kill_on_drop(true).spawn()?;
        curl.stdin.take().expect("it is piped").write_all(headers.as_bytes()).await?;
        curl.wait_with_output().await
    }
}

/// A file with an object. That may be too long for an argument, and a pod has no folder to write.
fn in_memory(object: &Value) -> io::Result<File> {
    let mut file = File::from(memfd_create("body", MFdFlags::MFD_CLOEXEC)?);
    file.write_all(object.to_string().as_bytes())?;
    Ok(file)
}

/// The elements of an array; none if it is absent.
pub fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// A text as one part of a URL.
pub fn escaped(text: &str) -> String {
    let one = |byte: u8| match byte.is_ascii_alphanumeric() || b"-._".contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    text.bytes().map(one).collect()
}
