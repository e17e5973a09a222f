//! `ballastctl top` and the volumes' histograms agree with what fio has done.

use ballast_e2e::plain::Plain;
use ballast_e2e::process::{Running, run};
use ballast_e2e::wait::until_true;
use serde_json::Value;

const WRITES: &str = "ballast_volume_command_seconds_count{volume=\"db\",shard=\"0\",\
    operation=\"write\"} ";

/// Starts fio's random writes to a new volume `db`.
fn writer(plain: &Plain, pace: &str) -> Running {
    plain.create(1, "db", "3");
    let line = format!(
        "fio --name=job --ioengine=nbd --uri=nbd://127.0.0.1:{}/db --size=1m --rw=randwrite \
        --bs=4k --io_size=100g --thread {pace}",
        plain.ports(1).nbd
    );
    Running::start(&plain.scratch.path().join("fio"), &Vec::from_iter(line.split(' ')), false)
}

#[test]
fn top_shows_a_volume_through_any_node_and_its_series_end_with_its_attachment() {
    let plain = Plain::running("top", 3);
    // It stays attached after its writes: the pause comes after each hundred.
    let idle = writer(&plain, "--thinktime=3600s --thinktime_blocks=100");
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
        let _fio = writer(&plain, "--rate_iops=50");
        until_true("fio writes", 60, || plain.page(1, "/metrics").1.contains(WRITES));
        let writes = plain.json(2, "top --once --interval 20")["volumes"][0]["writes"].clone();
        let rate = writes["per_second"].as_f64().unwrap();
        assert!((47.5..=52.5).contains(&rate), "{writes}");
        assert!((writes["bytes_per_second"].as_f64().unwrap() / rate - 4096.0).abs() < 1.0);
    }
}
