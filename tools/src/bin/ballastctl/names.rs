//! Node names for tables. Responses identify nodes by number, but users know them by name.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use ballast_api::{Client, v1};

/// How long a finished result waits for the names; it is useful without them.
const NAMES_MAX: Duration = Duration::from_secs(3);

/// Global, because each invocation talks to one cluster.
static NODES: OnceLock<BTreeMap<u32, String>> = OnceLock::new();

/// Asks the cluster what its nodes are called.
pub async fn learn(client: &Client) {
    let client = client.clone().with_deadline(Instant::now() + NAMES_MAX);
    if let Ok(answer) = client.list_nodes(v1::ListNodesRequest {}).await {
        NODES.get_or_init(|| answer.nodes.into_iter().map(|node| (node.id, node.name)).collect());
    }
}

/// A node's name, or its number if the name is unknown.
pub fn node_name(id: u32) -> String {
    let name = NODES.get().and_then(|nodes| nodes.get(&id));
    name.cloned().unwrap_or_else(|| format!("node {id}"))
}

/// Sorts `pvc-2` before `pvc-10`: runs of digits compare by their length first.
pub fn natural_key(name: &str) -> Vec<(usize, Vec<u8>)> {
    let runs = name.as_bytes().chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit());
    let rank = |run: &[u8]| if run[0].is_ascii_digit() { run.len() } else { usize::MAX };
    runs.map(|run| (rank(run), run.to_vec())).collect()
}
