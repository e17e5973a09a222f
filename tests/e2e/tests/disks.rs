//! Disks of different classes that grow, are retired, slow down and fail, as `docs/guide/pools.md`
//! says.

use std::path::Path;

use ballast_e2e::disk::FailingDisk;
use ballast_e2e::guide::{Section, Shell};
use ballast_e2e::plain::Plain;
use ballast_e2e::verify::Verify;
use ballast_e2e::wait::until_true;
use serde_json::Value;

fn pool(plain: &Plain, node: usize) -> Value {
    plain.json(2, &format!("pool list --node {node}"))["pools"][0].clone()
}

fn nodes_of(plain: &Plain, volume: &str) -> Vec<u64> {
    let replicas = plain.json(2, &format!("volume show {volume}"))["replicas"].clone();
    let mut nodes =
        Vec::from_iter(replicas.as_array().unwrap().iter().map(|it| it["node"].as_u64().unwrap()));
    nodes.sort_unstable();
    nodes
}

fn load(plain: &Plain, node: usize) -> Verify {
    Verify::start(&plain.scratch, &[&format!("nbd://127.0.0.1:{}/db", plain.ports(node).nbd)], &[])
}

#[test]
fn disks_have_classes_grow_and_are_retired_under_load_as_the_guide_says() {
    let mut plain = Plain::described("disks", 5);
    for (node, class) in (1..).zip(["ssd", "ssd", "ssd", "hdd", "ssd"]) {
        plain.edit(node, "[listen]", &format!("disk_class = \"{class}\"\n[listen]"));
    }
    plain.install(5);
    plain.wait_well(1, 5);
    plain.say(1, "node cordon host-5");
    let mut shell = Shell::new(&plain.scratch, &format!("localhost:{}", plain.ports(2).grpc));
    shell.replace("100GiB", "8MiB").replace("node-a", "host-3");
    until_true("the classes", 30, || (1..=5).all(|node| pool(&plain, node)["class"].is_string()));
    let said = shell.follow(&mut Section::of("pools", "Classes of disks"), 2);
    assert!(said.contains("hdd") && said.contains("Disks"), "{said}");
    assert_eq!(nodes_of(&plain, "db"), [1, 2, 3]);
    let refusal = shell.run_failing("ballastctl volume create slow --size 8MiB --disks hdd");
    assert!(refusal.contains("to have hdd disks"), "{refusal}");

    let mut load = load(&plain, 2);
    load.progress(100, 60);
    let mut retiring = Section::of("pools", "Retiring a disk");
    assert!(shell.follow(&mut retiring, 1).contains("no node is left"));
    assert_eq!(pool(&plain, 3)["retired"], false);
    plain.say(1, "node uncordon host-5");
    shell.follow(&mut retiring, 1);
    assert_eq!(nodes_of(&plain, "db"), [1, 2, 5]);
    plain.wait_status(1, "of host-3 is retired; it is empty");
    shell.run("ballastctl disk retire --node node-a --cancel");
    assert_eq!(pool(&plain, 3)["retired"], false);

    let before = pool(&plain, 1)["capacity_bytes"].as_u64().unwrap();
    shell.replace("/var/lib/ballast/pool", "pool-1").replace("200GiB", "768MiB");
    shell.follow(&mut Section::of("pools", "Enlarging a pool"), 1);
    plain.stop(1);
    plain.start(1);
    until_true("it grows", 60, || pool(&plain, 1)["capacity_bytes"].as_u64() > Some(2 * before));
    load.progress(100, 60);
    load.finish().assert_ok();
    plain.wait_well(1, 5);
    plain.say(1, "volume verify db");
}

mod long {
    use super::*;
    use crate::nodes::{created, shared_file, start_with};

    /// Four nodes, of which the first has its pool behind nbdkit's filters and leads `db`.
    fn behind_filters(test: &str, parameters: &[&str]) -> (Plain, FailingDisk) {
        let mut plain = Plain::running(test, 4);
        plain.say(1, "volume create db --size 32MiB --prefer 1,2,3 --wait");
        plain.stop(1);
        let behind = plain.scratch.file("pool-1");
        let disk = FailingDisk::filtered(&plain.scratch, Path::new(&behind), parameters);
        plain.edit(1, "\"pool-1\"", &format!("{:?}", disk.path));
        plain.start(1);
        plain.wait_well(1, 4);
        plain.say(1, "volume move-leader db --node 1");
        (plain, disk)
    }

    fn until_another_leads(plain: &Plain) {
        let leader = || plain.json(2, "volume show db")["volume"]["leader_node"].as_u64();
        until_true("another node leads", 10, || leader() > Some(1));
    }

    #[test]
    fn leaders_leave_a_slow_disk() {
        let (mut plain, _disk) = behind_filters("slow-disk", &["delay-write=200ms"]);
        let mut load = load(&plain, 1);
        until_true("it is noticed", 90, || pool(&plain, 1)["condition"] == "slow");
        until_another_leads(&plain);
        plain.wait_status(2, "disk-slow");
        assert!(plain.page(1, "/metrics").1.contains("ballast_pool_disk_slow{shard=\"0\"} 1"));
        load.progress(100, 60);
        load.finish().assert_ok();
        plain.kill(1);
    }

    #[test]
    fn a_disk_whose_reads_fail_is_emptied() {
        let (mut plain, disk) = behind_filters("failing-reads", &["error-pread-rate=50%"]);
        plain.io(1, "db", "write -P 7 0 24M");
        disk.fail();
        plain.ctl(2, &["volume", "verify", "db"]);
        plain.wait_status(2, "disk-failing");
        until_another_leads(&plain);
        plain.wait_status(2, "it is empty, and can be replaced");
        assert_eq!(plain.ctl(2, &["status", "--exit-code"]).status.code(), Some(3));
        assert!(plain.page(1, "/metrics").1.contains("ballast_pool_disk_failing{shard=\"0\"} 1"));
        plain.kill(1);
        plain.io(4, "db", "read -P 7 0 24M");
        plain.say(4, "volume verify db");
    }

    #[test]
    fn a_pool_file_follows_the_size_in_the_configuration() {
        let mut plain = created("file-size", 1);
        plain.create(1, "db", "1");
        plain.io(1, "db", "write -P 7 0 1M");
        for (size, mib) in [("512MiB", 512), ("256MiB", 512), ("900TiB", 512)] {
            plain.stop(1);
            let file = shared_file(&plain).replace("256MiB", size);
            start_with(&mut plain, 1, &file);
            plain.wait_well(1, 1);
            let pool = std::fs::metadata(plain.scratch.file("host-1/pool")).unwrap();
            assert_eq!(pool.len(), mib << 20, "{size}");
            plain.io(1, "db", "read -P 7 0 1M");
        }
        assert!(plain.process(1).log().contains("the pool's file is not enlarged"));
    }
}
