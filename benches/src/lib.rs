//! What several benchmarks share.

use ballast_e2e::cluster::Cluster;

/// Restarts node 1 without its read cache, which would favour one of two volumes.
///
/// # Panics
/// If `ballastd dev` has not made the cluster.
pub fn turn_read_cache_off(cluster: &mut Cluster) {
    let config = cluster.data().join("node-1/config.toml");
    let text = std::fs::read_to_string(&config).expect("`ballastd dev` wrote it");
    assert!(text.contains("[memory]\n"));
    let text = text.replace("[memory]\n", "[memory]\nread_cache = \"0\"\n");
    std::fs::write(&config, text).expect("it can be written");
    cluster.kill(1);
    cluster.restart(1);
    cluster.wait_in_sync("demo");
}
