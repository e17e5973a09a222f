//! Many hosts read one volume.

use ballast_e2e::cluster::{Cluster, Options};
use ballast_e2e::process::run;
use serde_json::Value;

#[test]
fn nine_readers_read_a_third_from_each_replica() {
    let cluster = Cluster::with("readers", &Options::volume(16));
    run("qemu-io", &["-f", "raw", "-c", "write 0 1M", &cluster.uri(1)]);
    let attach = |host: u32| {
        let line = format!("volume attach demo --host h{host} --mode readers -o json");
        serde_json::from_str::<Value>(&cluster.ballastctl(1, &Vec::from_iter(line.split(' '))))
            .unwrap()
    };
    cluster.wait_in_sync("demo");
    for granted in Vec::from_iter((0..9).map(attach)) {
        let uri = granted["uri"].as_str().unwrap();
        run("qemu-img", &["bench", "-f", "raw", "-c", "200", "-d", "4", uri]);
    }
    let reads = [1, 2, 3].map(|id| cluster.metric(id, "ballast_replica_reads_total"));
    assert!(reads.iter().all(|it| (540..=660).contains(it)), "{reads:?}");
}
