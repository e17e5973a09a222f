//! What status, tables, metrics and logs show an administrator, on nodes with custom names.

use std::io::{Read, Write};
use std::net::TcpStream;

use ballast_e2e::plain::{Plain, ballastd};
use ballast_e2e::process::{output, run};
use ballast_e2e::slow_link;
use ballast_e2e::wait::{until, until_true};
use nix::sys::signal::Signal;

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "no {part:?} in\n{text}");
    }
}

#[track_caller]
fn wait_log(plain: &Plain, node: usize, words: &str) -> String {
    until(words, 60, || Some(plain.process(node).log()).filter(|log| log.contains(words)))
}

fn wait_used(plain: &Plain, mib: u64) {
    let used = || plain.json(1, "volume get db")["volume"]["used_bytes"].as_u64();
    until_true("the space is counted", 60, || used() == Some(mib << 20));
}

fn move_peer(plain: &Plain, in_file_of: usize, node: usize, port: u16) {
    plain.edit(in_file_of, &format!(":{}\"", plain.ports(node).peer), &format!(":{port}\""));
}

#[test]
fn space_usage_is_reported_for_each_volume() {
    let plain = Plain::running("used", 1);
    plain.create(1, "db", "1");
    plain.io(1, "db", "write 0 12M");
    plain.io(1, "db", "discard 1M 2M");
    wait_used(&plain, 10);
    assert_has(&plain.say(1, "volume ls"), &["host-1", "10 MiB"]);
    assert_has(&plain.say(1, "pool list"), &["host-1", "/pool-1"]);
    let metrics = [
        "ballast_volume_used_bytes{volume=\"db\",shard=\"0\"} 10485760",
        "ballast_volume_size_bytes{volume=\"db\",shard=\"0\"} 67108864",
        "ballast_cluster_promised_bytes{shard=\"0\"} 67108864",
    ];
    assert_has(&plain.page(1, "/metrics").1, &metrics);
    let create = "volume create large --size 1TiB --replicas 1 --wait --why größer";
    assert_eq!(plain.json(1, create)["existed"], false);
    assert_has(&plain.say(1, create), &["Health:   ok", "It already existed"]);
    assert_has(&plain.say(1, "status --exit-code"), &["thin-provisioned"]);
    assert_has(
        &plain.process(1).log(),
        &["reason=\"größer\"", "create volume, nothing changed", "NBD client detached"],
    );
}

#[test]
fn status_reports_the_cause_and_start_of_an_outage() {
    let mut plain = Plain::running("outage", 3);
    plain.create(1, "db", "3");
    plain.wait_well(1, 3);
    plain.say(1, "volume move-leader db --node host-1");
    let exit_code = |plain: &Plain| plain.ctl(1, &["status", "--exit-code"]).status.code();
    let since = |plain: &Plain, node: &str| {
        let reasons = plain.json(1, "status")["reasons"].as_array().cloned().expect("a list");
        reasons.iter().find(|it| it["object"] == node).and_then(|it| it["since_ms"].as_u64())
    };
    plain.kill(3);
    assert_has(&plain.wait_status(1, "the replica on host-3 is unreachable"), &["2 of 3 ok"]);
    until_true("degraded", 60, || exit_code(&plain) == Some(3));
    let first = since(&plain, "host-3");
    assert_eq!(plain.page(1, "/readyz").0, 200);
    let moved = plain.ctl(1, &["volume", "move-leader", "db", "--node", "host-3"]);
    assert_has(&String::from_utf8_lossy(&moved.stderr), &["to host-3: the node is unreachable"]);

    plain.kill(2);
    plain.wait_status(1, "1 of 3 up");
    let status = plain.wait_status(1, "volume-unavailable");
    let rows = status.lines().skip_while(|line| !line.starts_with("SEVERITY")).skip(1);
    let codes: Vec<_> = rows.filter_map(|line| line.split_whitespace().nth(1)).collect();
    assert_eq!(codes, ["node-down", "node-down", "no-quorum", "volume-unavailable", "plain-text"]);
    assert_eq!(exit_code(&plain), Some(4));
    assert!(first.is_some() && since(&plain, "host-3") == first && first < since(&plain, "host-2"));
    assert_eq!(plain.json(1, "node list")["nodes"][0]["leaders"], 0);
    assert_eq!((plain.page(1, "/readyz").0, plain.page(1, "/healthz").0), (503, 200));
    assert_eq!(plain.page(1, "/readyz?exclude=majority").0, 200);
    plain.start(2);
    until_true("ready again", 60, || plain.page(1, "/readyz").0 == 200);
    let log = plain.process(1).log();
    assert!(log.contains("node=host-3") && !log.contains("node-3"), "{log}");
}

#[test]
fn a_reason_of_the_status_is_a_metric_while_it_lasts_even_if_muted() {
    let mut plain = Plain::running("reasons", 3);
    plain.say(1, "status mute node-down");
    plain.kill(3);
    let labels = "{reason=\"node-down\",severity=\"degraded\"}";
    let one_down = format!("ballast_status_reasons{labels} 1\n");
    // At most one of the two nodes leads the cluster group.
    for node in [1, 2] {
        let look = || Some(plain.page(node, "/metrics").1).filter(|page| page.contains(&one_down));
        let page = until("the reason's metric", 60, look);
        assert_has(&page, &[&format!("ballast_status_reason_seconds{labels} ")]);
        let file = plain.scratch.file("metrics.txt");
        std::fs::write(&file, page).expect("a file can be written");
        run("bash", &["-c", &format!("promtool check metrics <'{file}'")]);
    }
    plain.start(3);
    until_true("the end of the reason's metric", 60, || {
        let page = plain.page(1, "/metrics").1;
        page.contains("{reason=\"plain-text\",severity=\"ok\"} 1\n") && !page.contains(labels)
    });
}

mod long {
    use super::*;

    /// For a pool whose replica of `db` is half built.
    fn assert_export_is_in_doubt(pool: &str) {
        let file = std::fs::File::open(pool).expect("the pool file is there");
        until_true("the pool is free", 20, || file.try_lock().is_ok());
        drop(file);
        let program = ballast_e2e::scratch::program("ballast-inspect").display().to_string();
        let done = output(&program, &["export", pool, "db", &format!("{pool}.raw")]);
        assert_eq!(done.status.code(), Some(3), "{done:?}");
        assert_has(&String::from_utf8_lossy(&done.stdout), &["DOUBT", "still being built"]);
    }

    #[test]
    fn the_pool_of_a_leader_that_has_just_died_is_replaced_without_force() {
        let mut plain = Plain::running("replace-at-once", 3);
        plain.create(1, "db", "3");
        plain.say(1, "volume move-leader db --node host-3");
        plain.wait_well(1, 3);
        plain.kill(3);
        assert!(!plain.json(1, "pool replace --node host-3 --yes")["replacement"].is_null());
    }

    #[test]
    fn status_leads_through_the_replacement_of_a_disk() {
        let mut plain = Plain::running("rebuild", 3);
        plain.create(1, "db", "3");
        plain.io(1, "db", "write -P 7 0 32M");
        wait_used(&plain, 32);
        plain.kill(3);
        // A new machine, at a new address.
        move_peer(&plain, 3, 3, plain.ports(4).peer);
        plain.format(3, &[]);
        plain.start(3);
        let status =
            plain.wait_status(1, "is not the pool that the cluster has recorded for host-3");
        assert_has(&status, &["node host-3 is running", "ballastctl pool replace"]);
        plain.kill(3);
        plain.wait_status(1, "Health:      degraded");
        let replaced = plain.json(1, "pool replace --node host-3 --yes");
        let number = replaced["replacement"].to_string();
        let least = replaced["least_bytes"].as_u64().expect("the least size of the new disk");
        assert!((64 << 20..384 << 20).contains(&least), "{least} bytes for 32 MiB");
        assert_has(&plain.wait_status(1, &format!("--replacement {number}")), &["pool-lost"]);
        for other in [1, 2] {
            let slow = slow_link::from(&format!("127.0.0.1:{}", plain.ports(other).peer), 3 << 20);
            move_peer(&plain, 3, other, slow);
            let is_short = |page: &str| {
                let kept = page.lines().find(|line| line.starts_with("ballast_retained_bytes"));
                kept.and_then(|line| line.rsplit(' ').next()?.parse().ok()) < Some(16_u64 << 20)
            };
            until_true("the log is given up", 60, || is_short(&plain.page(other, "/metrics").1));
        }
        plain.format(3, &["--replacement", &number]);
        plain.start(3);
        assert_has(
            &plain.wait_status(1, "on host-3 is being rebuilt"),
            &["of 32 MiB", "/s, ", "s left"],
        );
        assert_has(&plain.say(2, "volume show db"), &["Rebuilding: on host-3", "of 32 MiB"]);
        let replicas = plain.json(1, "volume show db")["replicas"].clone();
        let new =
            replicas.as_array().and_then(|all| all.iter().find(|it| it["rebuild"].is_object()));
        assert!(new.is_some_and(|it| it["lag_bytes"] == it["rebuild"]["left_bytes"]), "{replicas}");
        let pages = plain.page(1, "/metrics").1 + &plain.page(2, "/metrics").1;
        assert_has(&pages, &["ballast_rebuild_left_bytes{volume=\"db\",peer=\"host-3\""]);
        plain.kill(3);
        assert_export_is_in_doubt(&plain.scratch.file("pool-3"));
        plain.start(3);
        plain.wait_well(1, 3);
        assert_eq!(plain.json(1, "node show host-3")["node"]["pools"], 1);
    }

    #[test]
    fn host_names_resolve_and_peers_follow_an_address_change() {
        let mut plain = Plain::described("moves", 3);
        (1..=3).for_each(|node| plain.edit(node, "127.0.0.1", "localhost"));
        plain.install(3);
        plain.wait_well(1, 3);
        assert_has(&run(&ballastd(), &["check", "--config", &plain.file(1)]), &[": answers"]);
        plain.create(1, "db", "3");
        plain.stop(3);
        let port = plain.ports(4).peer;
        move_peer(&plain, 3, 3, port);
        plain.start(3);
        plain.wait_well(1, 3);
        plain.kill(2);
        plain.io(1, "db", "write 0 1M");
        let moved = format!("localhost:{port}");
        until_true("the new address", 60, || plain.say(1, "node list").contains(&moved));
    }

    #[test]
    fn peers_report_a_misconfigured_node_and_log_it_once() {
        let mut plain = Plain::described("wrong-file", 3);
        plain.edit(3, "0f2b5c3e", "0f2b5c3f");
        plain.install(3);
        plain.wait_status(1, "has never joined: the peer belongs to cluster 0f2b5c3f");
        plain.wait_status(3, "has not joined yet: the peer belongs to cluster 0f2b5c3e");
        plain.wait_status(1, "2 of 3 up");
        let checked = output(&ballastd(), &["check", "--config", &plain.file(2)]);
        assert_has(&String::from_utf8_lossy(&checked.stdout), &["a node of cluster 0f2b5c3f"]);
        plain.stop(2);
        plain.edit(2, "host-2", "other");
        plain.start(2);
        assert_has(
            &plain.wait_status(1, "node-refused"),
            &["not \"other\": nodes cannot be renamed"],
        );
        // By now both nodes have dialled each other several times on each lane.
        let log = plain.process(1).log();
        assert_eq!(log.matches("0f2b5c3f").count(), 2, "once for each direction: {log}");
    }

    #[test]
    fn the_log_is_rate_limited_and_reports_sighup_and_a_grown_disk() {
        let mut plain = Plain::running("log", 1);
        plain.stop(1);
        run("truncate", &["-s", "+1G", &plain.scratch.file("pool-1")]);
        plain.start(1);
        plain.wait_well(1, 1);
        for _ in 0..600 {
            let mut stranger =
                TcpStream::connect(("127.0.0.1", plain.ports(1).peer)).expect("it listens");
            stranger.write_all(&[b'?'; 256]).expect("it reads");
            assert!(!matches!(stranger.read(&mut [0]), Ok(1)), "it is cut off");
        }
        plain.process(1).signal(Signal::SIGHUP);
        let log = wait_log(&plain, 1, "ignoring SIGHUP");
        assert!(
            (200..220).contains(&log.matches("did not send a peer's handshake").count()),
            "{log}"
        );
        assert_has(&log, &["the pool has grown with its disk", "1 GiB"]);
        plain.wait_well(1, 1);
    }

    #[test]
    fn format_explains_a_foreign_disk_and_a_non_utf8_config() {
        let plain = Plain::described("foreign", 1);
        let refusal = || {
            let refused = output(&ballastd(), &["format", "--config", &plain.file(1)]);
            String::from_utf8_lossy_owned(refused.stderr)
        };
        run("mkfs.ext4", &["-q", "-L", "photos", &plain.scratch.file("pool-1"), "384M"]);
        assert_has(&refusal(), &["TYPE=ext4", "LABEL=photos", "--overwrite-foreign"]);
        std::fs::write(plain.file(1), b"node = 1\n# Gr\xf6\xdfe\n").expect("it can be written");
        assert_has(&refusal(), &["in line 2: save it as UTF-8"]);
    }

    /// Detaches the loop device when dropped.
    struct LoopDevice(String);

    impl Drop for LoopDevice {
        fn drop(&mut self) {
            // The flag would outlast the detachment.
            output("blockdev", &["--setrw", &self.0]);
            output("losetup", &["--detach", &self.0]);
        }
    }

    #[test]
    fn a_device_that_is_read_only_or_used_by_its_node_is_refused_as_that() {
        let mut plain = Plain::described("device", 1);
        let file = plain.scratch.file("pool-1");
        plain.format(1, &[]);
        let device = LoopDevice(run("losetup", &["--find", "--show", &file]).trim().to_owned());
        plain.edit(1, "\"pool-1\"", &format!("\"{}\"", device.0));
        let config = plain.file(1);
        let refusal = |command| {
            let refused = output("timeout", &["60", &ballastd(), command, "--config", &config]);
            String::from_utf8_lossy(&[refused.stdout, refused.stderr].concat()).into_owned()
        };
        run("blockdev", &["--setro", &device.0]);
        assert_has(&refusal("run"), &["is read-only", "blockdev --setrw"]);
        run("blockdev", &["--setrw", &device.0]);
        plain.start(1);
        plain.wait_well(1, 1);
        assert_has(&refusal("recover"), &["in use by a running ballastd"]);
        plain.stop(1);
    }
}
