//! Node names for tables. Responses identify nodes by number, but users know them by name.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use ballast_api::{Client, v1};

/// How long a finished result waits for the names; it is useful without them.
const NAMES_MAX: Duration = Duration::from_secs(3);

/// The most names that a sentence lists.
const NAMES_LISTED: usize = 5;

/// Global, because each invocation talks to one cluster.
static NODES: Mutex<BTreeMap<u32, String>> = Mutex::new(BTreeMap::new());

/// Asks the cluster what its nodes are called.
pub async fn learn(client: &Client) {
    let client = client.clone().with_deadline(Instant::now() + NAMES_MAX);
    if let Ok(answer) = client.list_nodes(v1::ListNodesRequest {}).await {
        remember(&answer.nodes);
    }
}

/// Takes the names from a list that the caller has.
pub fn remember(nodes: &[v1::Node]) {
    let names = nodes.iter().map(|node| (node.id, node.name.clone()));
    NODES.lock().expect("nobody panics with it").extend(names);
}

/// A node's name, or its number if the name is unknown.
pub fn node_name(id: u32) -> String {
    let name = NODES.lock().expect("nobody panics with it").get(&id).cloned();
    name.unwrap_or_else(|| format!("node {id}"))
}

/// Sorts `pvc-2` before `pvc-10`: runs of digits compare by their length first.
pub fn natural_key(name: &str) -> Vec<(usize, Vec<u8>)> {
    let runs = name.as_bytes().chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit());
    let rank = |run: &[u8]| if run[0].is_ascii_digit() { run.len() } else { usize::MAX };
    runs.map(|run| (rank(run), run.to_vec())).collect()
}

/// The first few of `names`, and how many more there are.
pub fn some_names(names: &[String]) -> String {
    match names.split_at_checked(NAMES_LISTED) {
        Some((first, more @ [_, ..])) => format!("{} and {} more", first.join(", "), more.len()),
        _ => names.join(", "),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_list_of_names_is_cut_short() {
        let names = |count: u32| (1..=count).map(|n| format!("v{n}")).collect::<Vec<_>>();
        assert_eq!(some_names(&names(5)), "v1, v2, v3, v4, v5");
        assert_eq!(some_names(&names(300)), "v1, v2, v3, v4, v5 and 295 more");
    }
}
