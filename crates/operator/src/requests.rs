//! CertificateSigningRequests, and who gets which certificate by one. No I/O.
//!
//! Kubernetes' API checks the sender's token, and writes its account and its pod's node into the
//! object, where nobody can change them. Nothing else in a request counts but its key.

use ballast_kubernetes::list;
use ballast_secure::{CertificateError, Identity, IdentityError, Role};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use thiserror::Error;

use crate::nodes::{STORAGE_KEY, StorageNode};

/// Their collection.
pub const REQUESTS: &str = "apis/certificates.k8s.io/v1/certificatesigningrequests";

/// Marks those that are for the operator.
pub const SIGNER: &str = "ballast.storage/cluster";

const NODE_OF_TOKEN: &str = "authentication.kubernetes.io/node-name";

/// Why a request gets no certificate.
#[derive(Debug, Error)]
pub enum Refusal {
    #[error("{0:?} is not the account of Ballast's storage pods or of its node plugin")]
    Stranger(String),
    #[error("the token is of no pod, so it names no node")]
    NoNode,
    #[error("node {0} is no storage node: it needs the label {STORAGE_KEY}=true and an address")]
    NoStorageNode(String),
    #[error(transparent)]
    Name(#[from] IdentityError),
    #[error(transparent)]
    Certificate(#[from] CertificateError),
}

/// What has become of a request.
pub enum Outcome {
    Pending,
    Signed(Vec<u8>),
    Refused(String),
}

/// A field in Base64; empty if it is anything else.
pub fn decoded(field: &Value) -> Vec<u8> {
    STANDARD.decode(field.as_str().unwrap_or_default()).unwrap_or_default()
}

pub fn encoded(bytes: &[u8]) -> Value {
    STANDARD.encode(bytes).into()
}

/// The object for a request in PEM.
pub fn new(request: &[u8]) -> Value {
    json!({
        "apiVersion": "certificates.k8s.io/v1",
        "kind": "CertificateSigningRequest",
        "metadata": {"generateName": "ballast-"},
        "spec": {"signerName": SIGNER, "request": encoded(request), "usages": ["client auth"]},
    })
}

pub fn condition<'a>(request: &'a Value, kind: &str) -> Option<&'a Value> {
    list(&request["status"]["conditions"]).find(|condition| condition["type"] == kind)
}

pub fn add_condition(request: &mut Value, kind: &str, message: &str) {
    let new = json!({"type": kind, "status": "True", "reason": "Ballast", "message": message});
    let all = list(&request["status"]["conditions"]).cloned().chain([new]).collect();
    request["status"]["conditions"] = all;
}

pub fn outcome(request: &Value) -> Outcome {
    let chain = decoded(&request["status"]["certificate"]);
    match condition(request, "Failed").or(condition(request, "Denied")) {
        Some(it) => Outcome::Refused(it["message"].as_str().unwrap_or_default().to_owned()),
        None if chain.is_empty() => Outcome::Pending,
        None => Outcome::Signed(chain),
    }
}

/// The sender's identity, and its further addresses.
pub fn sender(
    request: &Value,
    namespace: &str,
    nodes: &[StorageNode],
) -> Result<(Identity, Vec<String>), Refusal> {
    let user = request["spec"]["username"].as_str().unwrap_or_default();
    let role = match user.strip_prefix(&format!("system:serviceaccount:{namespace}:")) {
        Some("ballastd") => Role::Node,
        Some("ballast-csi-node") => Role::Host,
        _ => return Err(Refusal::Stranger(user.to_owned())),
    };
    let name = request["spec"]["extra"][NODE_OF_TOKEN][0].as_str().ok_or(Refusal::NoNode)?;
    let addresses = match (role, nodes.iter().find(|node| node.name == name)) {
        (Role::Node, None) => return Err(Refusal::NoStorageNode(name.to_owned())),
        (Role::Node, Some(node)) => vec![node.address.to_string()],
        _ => Vec::new(),
    };
    Ok((Identity::new(role, name)?, addresses))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nodes::tests::object;

    #[test]
    fn account_and_node_decide_and_no_other_account_gets_anything() {
        let nodes = [StorageNode::read(&object("a", "10.0.0.1")).unwrap()];
        for (account, node, expected) in [
            ("ours:ballastd", Some("a"), "node/a"),
            ("ours:ballast-csi-node", Some("a"), "host/a"),
            ("ours:ballast-csi-node", Some("b"), "host/b"),
            ("ours:ballastd", Some("b"), "no storage node"),
            ("ours:ballastd", None, "of no pod"),
            ("ours:default", Some("a"), "is not the account"),
            ("ours-too:ballastd", Some("a"), "is not the account"),
        ] {
            let user = format!("system:serviceaccount:{account}");
            let request = json!({"spec": {"username": user, "extra": {NODE_OF_TOKEN: [node]}}});
            let said = sender(&request, "ours", &nodes)
                .map_or_else(|error| error.to_string(), |sender| sender.0.to_string());
            assert!(said.contains(expected), "{account}: {said}");
        }
    }
}
