//! Nodes with several pools, one shard each. Every node serves the volumes of all shards, and an
//! additional pool can be added, fail and be replaced without affecting the others.

use std::collections::BTreeMap;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use ballast_e2e::cluster::{Cluster, Options};
use ballast_e2e::disk::FailingDisk;
use ballast_e2e::machine::Machine;
use ballast_e2e::process::{self, output, run};
use ballast_e2e::scratch;
use ballast_e2e::verify::{Verify, unix_ms};
use ballast_e2e::wait;
use nix::sys::signal::Signal;
use serde_json::Value;

const POOL_SIZE: &str = "512MiB";

/// Longest stall on other shards when a pool fails, in milliseconds. Ideally zero, but all nodes
/// share this machine.
const UNTOUCHED_STALL_MS_MAX: u64 = 500;

/// Longest stall when the leader's pool fails, in milliseconds: the same as when its node dies.
const FAILOVER_STALL_MS_MAX: u64 = 5000;

/// Starts nodes with several pools, and creates volumes until every shard has one.
fn start(test: &str, nodes: u32, pools: u32) -> (Cluster, BTreeMap<u64, String>) {
    let pools_text = pools.to_string();
    let more = ["--pools", &pools_text, "--pool-size", POOL_SIZE];
    let more = more.iter().map(|word| word.to_string()).collect();
    let cluster =
        Cluster::with(test, &Options { nodes, volume_mib: 128, more, ..Options::default() });
    // A node is ready with its first pool.
    let has_all = |node| self::pools(&cluster, 1, node).len() as u32 == pools;
    wait::until_true("the cluster has all pools", 60, || (1..=nodes).all(has_all));
    let replicas = nodes.to_string();
    for number in 0..2 * pools {
        if volumes(&cluster, 1).len() as u32 == pools {
            break;
        }
        let name = format!("more-{number}");
        let create = ["volume", "create", &name, "--size", "128MiB", "--replicas", &replicas];
        cluster.ballastctl(1, &[&create[..], &["--wait"]].concat());
        cluster.wait_in_sync(&name);
    }
    let volumes = volumes(&cluster, 1);
    assert_eq!(volumes.len() as u32, pools, "every shard has a volume: {volumes:?}");
    (cluster, volumes)
}

fn json(cluster: &Cluster, node: u32, arguments: &[&str]) -> Value {
    let text = cluster.ballastctl(node, &[arguments, &["-o", "json"]].concat());
    serde_json::from_str(&text).expect("JSON")
}

/// A volume of each shard that has any.
fn volumes(cluster: &Cluster, node: u32) -> BTreeMap<u64, String> {
    let list = json(cluster, node, &["volume", "list"]);
    let volumes = list["volumes"].as_array().expect("a list").iter();
    let one = |it: &Value| (it["shard"].as_u64().unwrap(), it["name"].as_str().unwrap().into());
    volumes.map(one).collect()
}

/// The pools of a node, by their shards.
fn pools(cluster: &Cluster, asked: u32, node: u32) -> BTreeMap<u64, Value> {
    let list = json(cluster, asked, &["pool", "list", "--node", &node.to_string()]);
    let pools = list["pools"].as_array().expect("a list").iter();
    pools.map(|pool| (pool["shard"].as_u64().unwrap(), pool.clone())).collect()
}

fn uri(cluster: &Cluster, node: u32, volume: &str) -> String {
    cluster.uri(node).replace("/demo", &format!("/{volume}"))
}

fn qemu_io(uri: &str, command: &str) {
    let printed = run("qemu-io", &["-f", "raw", "-c", command, uri]);
    assert!(!printed.contains("verification failed"), "{uri}: {printed}");
}

/// A load on one volume; the client takes the nodes in turn, beginning with the first.
fn load(cluster: &Cluster, volume: &str, nodes: [u32; 3]) -> Verify {
    let uris = nodes.map(|node| uri(cluster, node, volume));
    let uris: Vec<&str> = uris.iter().map(String::as_str).collect();
    Verify::start(&cluster.scratch, &uris, &["--expect-zeroes", "--span-mib", "32"])
}

/// The value of a metric of one shard.
fn of_shard(cluster: &Cluster, node: u32, name: &str, shard: u32) -> Option<f64> {
    let page = cluster.try_metrics(node)?;
    let label = format!("shard=\"{shard}\"");
    let mut lines = page.lines();
    let line = lines.find(|line| {
        let rest = line.strip_prefix(name);
        rest.is_some_and(|rest| rest.starts_with('{') && rest.contains(&label))
    })?;
    line.rsplit(' ').next()?.parse().ok()
}

fn pool_file(cluster: &Cluster, node: u32, shard: u32) -> PathBuf {
    let name = if shard == 0 { "pool".to_owned() } else { format!("pool-{shard}") };
    cluster.data().join(format!("node-{node}/{name}"))
}

fn config_file(cluster: &Cluster, node: u32) -> PathBuf {
    cluster.data().join(format!("node-{node}/config.toml"))
}

/// Stops a node gracefully.
fn stop(cluster: &mut Cluster, id: u32) {
    let pid = cluster.node(id).pid;
    cluster.signal(id, Signal::SIGTERM);
    wait::until_true("the node ends", 60, || !process::is_alive(pid));
    cluster.kill(id);
}

#[test]
fn volumes_of_both_shards_are_served_through_every_node() {
    let (mut cluster, volumes) = start("shards", 3, 2);
    for node in 1..=3 {
        let pools = pools(&cluster, 1, node);
        assert_eq!(pools.keys().copied().collect::<Vec<_>>(), [0, 1], "{pools:?}");
        assert!(pools.values().all(|pool| pool["state"] == "ok"), "{pools:?}");
    }
    for (shard, volume) in &volumes {
        let shown = json(&cluster, 2, &["volume", "show", volume]);
        assert_eq!(shown["volume"]["shard"], *shard);
        assert_eq!(shown["volume"]["health"], "ok", "{shown}");
        let ours = |node| pools(&cluster, 1, node)[shard]["id"].clone();
        let replicas = shown["replicas"].as_array().unwrap();
        for replica in replicas {
            assert_eq!(replica["pool_id"], ours(replica["node"].as_u64().unwrap() as u32));
        }
        for node in 1..=3 {
            qemu_io(&uri(&cluster, node, volume), &format!("write -P {node} {}M 1M", 64 + node));
            qemu_io(
                &uri(&cluster, node % 3 + 1, volume),
                &format!("read -P {node} {}M 1M", 64 + node),
            );
        }
    }
    let mut loads =
        [load(&cluster, &volumes[&0], [1, 2, 3]), load(&cluster, &volumes[&1], [2, 1, 3])];
    let progress = |loads: &mut [Verify; 2]| loads.iter_mut().for_each(|one| one.progress(200, 60));
    progress(&mut loads);
    // A node that serves no client dies: hosts notice nothing.
    cluster.kill(3);
    progress(&mut loads);
    assert!(loads.iter().all(|one| one.lost.is_empty()), "a client's connection broke");
    cluster.restart(3);
    volumes.values().for_each(|volume| cluster.wait_in_sync(volume));
    cluster.kill_all();
    (1..=3).for_each(|id| cluster.start_node(id));
    (1..=3).for_each(|id| cluster.wait_node(id));
    progress(&mut loads);
    for one in loads {
        one.finish().assert_ok();
    }
    for (shard, volume) in &volumes {
        cluster.wait_in_sync(volume);
        for node in 1..=3 {
            qemu_io(&uri(&cluster, 1, volume), &format!("read -P {node} {}M 1M", 64 + node));
            assert_eq!(of_shard(&cluster, node, "ballast_shard_up", *shard as u32), Some(1.0));
            cluster.move_leader(volume, node);
        }
    }
    // Leadership has just moved, and a replica counts as in sync only once it has learned that.
    let mut status = Value::Null;
    let is_well = wait::within(60, || {
        status = json(&cluster, 3, &["status"]);
        let well = (&6.into(), &Value::Array(vec![]));
        ((&status["counts"]["pools_ok"], &status["reasons"]) == well).then_some(())
    });
    assert!(is_well.is_some(), "{status}");
}

/// Moves node 2's pool of shard 1 onto a disk that can fail.
fn on_failing_disk(cluster: &mut Cluster) -> FailingDisk {
    stop(cluster, 2);
    let pool = pool_file(cluster, 2, 1);
    let behind = pool.with_extension("behind");
    std::fs::rename(&pool, &behind).expect("a file can be renamed");
    let disk = FailingDisk::over(&cluster.scratch, &behind);
    put_pool_1_at(cluster, "pool-1", &disk.path.display().to_string());
    cluster.restart(2);
    disk
}

/// Changes the path of shard 1's pool in node 2's configuration.
fn put_pool_1_at(cluster: &Cluster, from: &str, to: &str) {
    let config = config_file(cluster, 2);
    let text = std::fs::read_to_string(&config).expect("a file can be read");
    let (from, to) = (format!("\"{from}\""), format!("\"{to}\""));
    assert!(text.contains(&from), "{from} is not in {text}");
    std::fs::write(&config, text.replace(&from, &to)).expect("a file can be written");
}

mod long {
    use super::*;

    #[test]
    fn a_lost_second_pool_stops_only_its_shard_and_is_replaced() {
        let (mut cluster, volumes) = start("shard-lost", 3, 2);
        let mut loads =
            [load(&cluster, &volumes[&0], [1, 3, 2]), load(&cluster, &volumes[&1], [1, 3, 2])];
        let progress =
            |loads: &mut [Verify; 2]| loads.iter_mut().for_each(|one| one.progress(200, 60));
        progress(&mut loads);
        let lost = pools(&cluster, 1, 2)[&1]["id"].as_str().unwrap().to_owned();
        stop(&mut cluster, 2);
        let pool = pool_file(&cluster, 2, 1);
        let file =
            std::fs::File::options().write(true).open(&pool).expect("the pool file is there");
        file.write_all_at(&[0; 1 << 20], 0).expect("writable");
        drop(file);

        // The node rejoins, reports the failure, and serves all volumes from its other shard.
        cluster.restart(2);
        wait::until_true("the shard's end is seen", 60, || {
            of_shard(&cluster, 2, "ballast_pool_failed", 1) == Some(1.0)
        });
        assert_eq!(of_shard(&cluster, 2, "ballast_shard_up", 1), Some(0.0));
        assert_eq!(of_shard(&cluster, 2, "ballast_shard_up", 0), Some(1.0));
        for (asked, code) in [(2, "shard-ended"), (1, "pool-failed"), (2, "pool-failed")] {
            wait::until_true(code, 60, || cluster.ballastctl(asked, &["status"]).contains(code));
            let pools = pools(&cluster, asked, 2);
            assert_eq!(
                (&pools[&0]["state"], &pools[&1]["state"]),
                (&"ok".into(), &"failed".into())
            );
        }
        // The only writer is the load, on node 1.
        for volume in volumes.values() {
            let reader = format!("{}@ro", uri(&cluster, 2, volume));
            run("qemu-io", &["-r", "-f", "raw", "-c", "read 64M 1M", &reader]);
        }
        progress(&mut loads);
        cluster.wait_in_sync(&volumes[&0]);

        // Formatting leaves the other pools alone, and creates only the requested one.
        std::fs::remove_file(&pool).expect("the pool file is there");
        let program = scratch::program("ballastd").display().to_string();
        let config = config_file(&cluster, 2).display().to_string();
        let format = ["format", "--config", &config, "--create", POOL_SIZE];
        let refused = output(&program, &format);
        assert!(!refused.status.success() && !pool.exists(), "{refused:?}");
        let told = json(&cluster, 1, &["pool", "replace", "--node", "2", "--pool", &lost, "--yes"]);
        assert_eq!((&told["shard"], &told["without_number"]), (&1.into(), &true.into()), "{told}");
        run(&program, &[&format[..], &["--shard", "1"]].concat());
        stop(&mut cluster, 2);
        cluster.restart(2);
        for volume in volumes.values() {
            cluster.wait_in_sync(volume);
        }
        // The replacement must vote: without it there would be no majority now.
        cluster.kill(3);
        progress(&mut loads);
        for one in loads {
            one.finish().assert_ok();
        }
    }

    #[test]
    fn a_second_pool_failing_under_load_stops_only_its_shard_and_is_replaced() {
        let (mut cluster, volumes) = start("shard-fails", 3, 2);
        let disk = on_failing_disk(&mut cluster);
        volumes.values().for_each(|volume| cluster.wait_in_sync(volume));
        let mut loads =
            [load(&cluster, &volumes[&0], [1, 3, 2]), load(&cluster, &volumes[&1], [1, 3, 2])];
        let progress =
            |loads: &mut [Verify; 2]| loads.iter_mut().for_each(|one| one.progress(200, 60));
        progress(&mut loads);
        // The worst case: the failing pool holds the leader.
        cluster.move_leader(&volumes[&1], 2);
        progress(&mut loads);
        let node = cluster.node(2);
        let machine = Machine::watch();
        let from = unix_ms();
        disk.fail();
        wait::until_true("the shard's end is seen", 60, || {
            of_shard(&cluster, 2, "ballast_pool_failed", 1) == Some(1.0)
        });
        progress(&mut loads);
        for (asked, code) in [(2, "shard-ended"), (1, "pool-failed"), (2, "pool-failed")] {
            wait::until_true(code, 60, || cluster.ballastctl(asked, &["status"]).contains(code));
        }
        progress(&mut loads);
        let to = unix_ms();
        assert_ne!(cluster.leader(&volumes[&1]), 2);
        assert!(process::is_alive(node.pid) && cluster.node(2).pid == node.pid, "the node stays");
        assert!(cluster.is_ready(2));
        assert_eq!(of_shard(&cluster, 2, "ballast_shard_up", 1), Some(0.0));
        assert_eq!(of_shard(&cluster, 2, "ballast_shard_up", 0), Some(1.0));
        let failed = pools(&cluster, 1, 2);
        assert_eq!((&failed[&0]["state"], &failed[&1]["state"]), (&"ok".into(), &"failed".into()));
        cluster.wait_in_sync(&volumes[&0]);
        cluster.move_leader(&volumes[&0], 2);

        let lost = failed[&1]["id"].as_str().expect("an id");
        let told = json(&cluster, 1, &["pool", "replace", "--node", "2", "--pool", lost, "--yes"]);
        assert_eq!((&told["shard"], &told["without_number"]), (&1.into(), &true.into()), "{told}");
        put_pool_1_at(&cluster, &disk.path.display().to_string(), "pool-1");
        let config = config_file(&cluster, 2).display().to_string();
        let program = scratch::program("ballastd").display().to_string();
        run(&program, &["format", "--config", &config, "--create", POOL_SIZE, "--shard", "1"]);
        stop(&mut cluster, 2);
        cluster.restart(2);
        drop(disk);
        volumes.values().for_each(|volume| cluster.wait_in_sync(volume));
        assert!(loads.iter().all(|one| one.lost.is_empty()), "a client's connection broke");
        // The replacement must vote: without it there would be no majority now.
        cluster.kill(3);
        progress(&mut loads);
        let reports = loads.map(Verify::finish);
        reports.iter().for_each(|report| report.assert_ok());
        let stalls = reports.map(|report| report.longest_stall_on(&machine, from, to));
        println!("stalls in ms of volumes on shards 0 and 1 (0: under 100): {stalls:?}");
        assert!(
            stalls[0] <= UNTOUCHED_STALL_MS_MAX && stalls[1] <= FAILOVER_STALL_MS_MAX,
            "{stalls:?}"
        );
    }

    #[test]
    fn a_second_pool_that_is_not_accepted_does_not_blame_the_other_nodes() {
        let (mut cluster, _) = start("shard-unexpected", 3, 2);
        stop(&mut cluster, 2);
        std::fs::remove_file(pool_file(&cluster, 2, 1)).expect("the pool file is there");
        let program = scratch::program("ballastd").display().to_string();
        let config = config_file(&cluster, 2).display().to_string();
        run(&program, &["format", "--config", &config, "--create", POOL_SIZE, "--shard", "1"]);
        cluster.restart(2);
        let status = || cluster.ballastctl(2, &["status"]);
        wait::until_true("the refusal shows", 30, || status().contains("shard-refused"));
        let said = status();
        let mut failed = said.lines().filter(|line| line.contains("pool-failed"));
        assert!(said.contains("pool replace"), "{said}");
        assert!(failed.all(|line| line.contains("(shard-1) of node-2")), "{said}");
    }

    #[test]
    fn pools_serve_in_any_order() {
        let (mut cluster, volumes) = start("shard-order", 1, 3);
        for (shard, volume) in &volumes {
            qemu_io(&uri(&cluster, 1, volume), &format!("write -P {} 1M 1M", shard + 7));
        }
        let config = config_file(&cluster, 1);
        let text = std::fs::read_to_string(&config).expect("a file can be read");
        let line = text.lines().find(|line| line.starts_with("pools = ")).expect("several");
        for order in ["['pool-1', 'pool', 'pool-2']", "['pool', 'pool-2', 'pool-1']"] {
            stop(&mut cluster, 1);
            std::fs::write(&config, text.replace(line, &format!("pools = {order}")))
                .expect("a file can be written");
            cluster.restart(1);
            for (shard, volume) in &volumes {
                cluster.wait_in_sync(volume);
                qemu_io(&uri(&cluster, 1, volume), &format!("read -P {} 1M 1M", shard + 7));
            }
        }
    }
}
