//! Many clients with deep queues share a node's request memory.

use std::fs;
use std::process::{Child, Command, Stdio};

use ballast_e2e::cluster::{Cluster, MIB, Options};
use ballast_e2e::process::{peak_resident_bytes, resident_bytes, run};
use ballast_e2e::wait;

/// The minimum for a node with one pool: one request of the maximum size.
const REQUESTS_MIB: u64 = 32;
/// Each client wants 32 MiB in flight, 256 MiB in total.
const CLIENTS: usize = 8;
/// Allowed memory growth: the request memory, as much again in idle pooled buffers, the log cache,
/// and allocator overhead.
const GROWTH: u64 = 256 * MIB;

fn fio(name: &str, uri: &str, work: &str) -> Child {
    Command::new("fio")
        .args(["--ioengine=nbd", "--bs=1m", "--iodepth=32", "--size=256m", "--time_based"])
        .args(["--runtime=6", "--thread"])
        .args([&format!("--name={name}"), &format!("--uri={uri}"), &format!("--rw={work}")])
        .stdout(Stdio::null())
        .spawn()
        .expect("fio starts")
}

#[test]
fn many_deep_queues_stay_within_the_memory_for_requests() {
    let one = Options { nodes: 1, volume_mib: 256, ..Options::default() }.large_pools();
    let mut cluster = Cluster::with("memory", &one);
    let config = cluster.data().join("node-1/config.toml");
    cluster.kill(1);
    let text = fs::read_to_string(&config).expect("a node has a configuration");
    let requests = format!("lock = false\nrequests = \"{REQUESTS_MIB}MiB\"\n");
    fs::write(&config, text.replace("lock = false\n", &requests)).expect("it can be changed");
    cluster.restart(1);
    cluster.wait_in_sync("demo");
    let uri = cluster.uri(1);
    let fill = ["--ioengine=nbd", "--name=fill", "--rw=write", "--bs=1m", "--iodepth=16"];
    run("fio", &[&fill[..], &["--size=256m", &format!("--uri={uri}")]].concat());

    let before = resident_bytes(cluster.node(1).pid);
    let mut clients: Vec<Child> = (1..CLIENTS)
        .map(|number| fio(&format!("reader-{number}"), &format!("{uri}@ro"), "randread"))
        .collect();
    clients.push(fio("writer", &uri, "randwrite"));
    let (mut held, mut waiting, mut resident) = (0, 0, 0);
    wait::sample_until("the clients", 60, || {
        held = held.max(cluster.metric(1, "ballast_nbd_request_memory_bytes"));
        waiting = waiting.max(cluster.metric(1, "ballast_nbd_request_memory_waiting"));
        resident = resident.max(resident_bytes(cluster.node(1).pid));
        clients.iter_mut().all(|client| client.try_wait().expect("it is ours").is_some())
    });
    println!("held at most {held}, {waiting} waited; resident {before}, then at most {resident}");
    for client in &mut clients {
        assert!(client.wait().expect("it is ours").success(), "a client failed");
    }
    assert!(waiting > 1, "nobody waited: the test asked for too little");
    // Reply headers are counted once they exist, not reserved in advance.
    assert!(held <= (REQUESTS_MIB + 1) * MIB, "{held} bytes held");
    assert!(resident < before + GROWTH, "memory grew from {before} to {resident}");
    // The node frees a request's memory after sending the reply, maybe after the client exits.
    wait::until_true("all memory is given back", 20, || {
        cluster.metric(1, "ballast_nbd_request_memory_bytes") == 0
    });
}

/// These sizes leave nearly half of a pooled buffer unused, and fill the log cache: the budget in
/// docs/internals/memory.md gives it 64 MiB.
#[test]
fn writes_of_awkward_sizes_stay_within_the_budget_of_the_log_cache() {
    for (size, all) in [("--bs=132k", "--size=66m"), ("--bs=20k", "--size=60m")] {
        let cluster = Cluster::with(
            "memory-sizes",
            &Options { nodes: 1, ..Options::volume(128) }.large_pools(),
        );
        let (uri, pid) = (format!("--uri={}", cluster.uri(1)), cluster.node(1).pid);
        let before = resident_bytes(pid);
        run(
            "fio",
            &["--ioengine=nbd", "--name=awkward", "--rw=write", "--iodepth=4", size, all, &uri],
        );
        let grown = resident_bytes(pid).saturating_sub(before);
        assert!(grown < 100 * MIB, "{size}: memory grew by {} MiB", grown / MIB);
    }
}

/// As from a partition that begins at an odd sector. The leader merges each write in a second
/// buffer, and all 256 can be in flight at once.
#[test]
fn a_deep_queue_of_unaligned_writes_stays_within_the_budget() {
    let one = Options { nodes: 1, ..Options::volume(128) }.large_pools();
    let cluster = Cluster::with("memory-unaligned", &one);
    let (uri, pid) = (format!("--uri={}", cluster.uri(1)), cluster.node(1).pid);
    let before = resident_bytes(pid);
    let load = ["--rw=randwrite", "--iodepth=256", "--bs=128k", "--offset=512", "--size=120m"];
    run("fio", &[&["--ioengine=nbd", "--name=unaligned", &uri], &load[..]].concat());
    let grown = peak_resident_bytes(pid).saturating_sub(before);
    // A connection's requests and the log cache have 64 MiB each, and two sizes of idle buffers 20.
    assert!(grown < 160 * MIB, "memory grew by {} MiB", grown / MIB);
}
