//! `ballastctl top` and the volumes' histograms agree with what fio has done.

use ballast_e2e::plain::Plain;
use ballast_e2e::process::{Running, run};
use ballast_e2e::wait::until_true;
use serde_json::Value;

const WRITES: &str = "ballast_volume_command_seconds_count{volume=\"db\",shard=\"0\",\
    operation=\"write\"} ";

#[test]
fn top_shows_a_volume_through_any_node_and_its_series_end_with_its_attachment() {
    let plain = Plain::running("top", 3);
    plain.create(1, "db", "3");
    let uri = format!("--uri=nbd://127.0.0.1:{}/db", plain.ports(1).nbd);
    // It stays attached after its writes: the pause comes after each hundred.
    let fio = "fio --name=job --ioengine=nbd --size=1m --rw=randwrite --bs=4k --io_size=100g \
        --thinktime=3600s --thinktime_blocks=100 --thread";
    let line = Vec::from_iter(fio.split(' ').chain([&*uri]));
    let idle = Running::start(&plain.scratch.path().join("fio"), &line, false);
    let page = || plain.page(1, "/metrics").1;
    until_true("a hundred writes", 60, || page().contains(&format!("{WRITES}100\n")));
    let file = plain.scratch.file("metrics.txt");
    std::fs::write(&file, page()).unwrap();
    run("bash", &["-c", &format!("promtool check metrics <'{file}'")]);
    let loads = plain.json(3, "top --once --interval 1");
    assert_eq!(
        (&loads["volumes"][0]["volume"], &loads["volumes"][0]["node"]),
        (&"db".into(), &1.into())
    );
    assert_eq!(loads["volumes"][0]["writes"]["p99"], Value::Null);
    assert_eq!(plain.json(3, "top --once --interval 1 --node 2")["volumes"][0], Value::Null);
    drop(idle);
    until_true("the series end", 60, || !page().contains("ballast_volume_command_seconds"));
}

mod long {
    use super::*;

    #[test]
    fn top_shows_the_rate_of_fio() {
        let plain = Plain::running("top-rate", 3);
        plain.create(1, "db", "3");
        let uri = format!("--uri=nbd://127.0.0.1:{}/db", plain.ports(1).nbd);
        let fio = "fio --name=job --ioengine=nbd --size=1m --rw=randwrite --bs=4k --io_size=100g \
            --rate_iops=50 --thread";
        let line = Vec::from_iter(fio.split(' ').chain([&*uri]));
        let _fio = Running::start(&plain.scratch.path().join("fio"), &line, false);
        until_true("fio writes", 60, || plain.page(1, "/metrics").1.contains(WRITES));
        let writes = plain.json(2, "top --once --interval 20")["volumes"][0]["writes"].clone();
        let rate = writes["per_second"].as_f64().unwrap();
        assert!((47.5..=52.5).contains(&rate), "{writes}");
        assert!((writes["bytes_per_second"].as_f64().unwrap() / rate - 4096.0).abs() < 1.0);
    }
}
