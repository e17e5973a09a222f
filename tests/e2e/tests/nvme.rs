//! The NVMe/TCP target with real processes and our own host: refusals, broken hosts, many
//! connections. `vm/nvme.rs` has the Linux initiator.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use ballast_e2e::cluster::{Cluster, Options};
use ballast_e2e::nvme::{Path, Queue, crowd, lease};
use ballast_e2e::process;
use ballast_e2e::wait::until_true;
use ballast_nvme_tcp::host::{Habits, Request};
use ballast_nvme_tcp::wire::Digests;
use ballast_nvme_tcp::{Connect, Status};
use nix::sys::resource::{Resource, getrlimit, setrlimit};

fn refusal(cluster: &Cluster, connect: &Connect) -> Status {
    Queue::connect(&cluster.node(1).nvme, connect, Habits::default()).unwrap().1.status
}

fn writes_and_reads(path: &mut Path, byte: u8) {
    let data = vec![byte; 1 << 20];
    assert_eq!(
        path.io.run(Request::write(3, data.clone().into())).unwrap().status,
        Status::SUCCESS
    );
    assert!(path.io.run(Request::read(3, 256)).unwrap().data == data);
}

#[test]
fn a_volume_on_a_second_pool_is_written_in_every_way_and_read_by_nbd() {
    let more = vec!["--pools".to_owned(), "2".to_owned()];
    let cluster =
        Cluster::with("nvme-pools", &Options { volume_mib: 16, more, ..Options::default() });
    cluster.ballastctl(1, &["volume", "create", "other", "--size", "16MiB", "--wait"]);
    for volume in ["demo", "other"] {
        let (connect, _) = lease(&cluster, volume, "host-1", &[]);
        let digests = Digests { header: true, data: true };
        let by_r2t = Habits { digests, in_capsule_max: 0, piece_max: 100_000 };
        for (byte, habits) in [(1, Habits::default()), (2, by_r2t)] {
            let mut path = Path::open(&cluster.node(2).nvme, &connect, habits);
            assert_eq!(path.admin.run(Request::namespace()).unwrap().size(), Some(16 << 20));
            writes_and_reads(&mut path, byte);
            let mut status = |request| path.io.run(request).unwrap().status;
            assert_eq!(status(Request::trim(&[(3, 1), (5, 254)])), Status::SUCCESS);
            assert_eq!(status(Request::read(4096, 1)), Status::OUT_OF_RANGE);
            assert_eq!(status(Request::write_zeroes(4095, 2)), Status::OUT_OF_RANGE);
        }
        let epoch = connect.subsystem.rsplit(':').next().unwrap();
        let uri = cluster.uri_of(3, &format!("{volume}@ro,lease={epoch}"));
        let reads = ["read -P 0 0 16k", "read -P 2 16k 4k", "read -P 0 20k 2M"];
        let reads = reads.into_iter().flat_map(|read| ["-c", read]);
        let said = process::run(
            "qemu-io",
            &["-r", "-f", "raw", &uri].into_iter().chain(reads).collect::<Vec<_>>(),
        );
        assert!(!said.contains("failed"), "{said}");
    }
}

#[test]
fn only_an_ended_lease_or_another_host_is_refused_for_good() {
    let cluster = Cluster::start("nvme-refusals");
    let (connect, _) = lease(&cluster, "demo", "host-1", &[]);
    let named = |subsystem: String| Connect { subsystem, ..connect.clone() };
    let (volume, _) = connect.subsystem.split_once(":lease:").unwrap();
    assert_eq!(refusal(&cluster, &named(format!("{volume}:lease:99999"))), Status::BUSY);
    assert_eq!(refusal(&cluster, &named("nqn.other".to_owned())), Status::INVALID_PARAMETERS);
    assert_eq!(refusal(&cluster, &named(volume.to_owned())), Status::INVALID_HOST);
    let stranger = Connect { host: "nqn.stranger".to_owned(), ..connect.clone() };
    assert_eq!(refusal(&cluster, &stranger), Status::INVALID_HOST);
    let orphan = Connect { controller: Some(7), ..connect.clone() };
    assert_eq!(refusal(&cluster, &orphan), Status::INVALID_PARAMETERS);

    let mut open = Path::open(&cluster.node(1).nvme, &connect, Habits::default());
    let mut standby = Path::connect(&cluster.node(2).nvme, &connect, Habits::default());
    assert_eq!(
        standby.io.run(Request::write(0, vec![1; 4096].into())).unwrap().status,
        Status::INACCESSIBLE
    );
    assert!(open.io.run(Request::read(0, 1)).unwrap().data == vec![0; 4096]);
    cluster.ballastctl(1, &["volume", "detach", "demo", "--host", "host-1"]);
    for path in [&mut open, &mut standby] {
        assert_eq!(path.io.stream.read(&mut [0]).unwrap(), 0, "an idle queue is closed");
    }
    assert_eq!(refusal(&cluster, &connect), Status::INVALID_HOST);
}

mod long {
    use super::*;

    #[test]
    fn attach_names_the_node_that_keeps_nvme_from_being_offered() {
        let mut cluster = Cluster::start("nvme-one-without");
        let config = cluster.data().join("node-2/config.toml");
        let text = std::fs::read_to_string(&config).unwrap();
        std::fs::write(&config, text.replace("\nnvme = ", "\n# nvme = ")).unwrap();
        cluster.kill(2);
        cluster.restart(2);
        until_true("the reason", 60, || {
            let said = cluster.ballastctl(1, &["volume", "attach", "demo", "--host", "host"]);
            said.contains("not offered, because node-2 has no `listen.nvme`")
        });
    }

    #[test]
    fn broken_and_silent_hosts_hurt_no_other() {
        let cluster = Cluster::start("nvme-broken");
        let address = cluster.node(1).nvme;
        cluster.ballastctl(1, &["volume", "create", "other", "--size", "16MiB", "--wait"]);
        let mut good =
            Path::open(&address, &lease(&cluster, "demo", "good", &[]).0, Habits::default());
        let (bad, _) = lease(&cluster, "other", "bad", &[]);

        let mut mute = TcpStream::connect(&address).unwrap();
        let mut http = TcpStream::connect(&address).unwrap();
        http.write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap();
        http.set_read_timeout(Some(Duration::from_mins(1))).unwrap();
        let mut said = Vec::new();
        http.read_to_end(&mut said).unwrap();
        assert_eq!(said[0], 3, "a termination request");

        writes_and_reads(&mut Path::open(&address, &bad, Habits::default()), 9);
        // It asks for 128 MiB and reads none, then stops in the middle of a write.
        let silent = Connect { keep_alive: Duration::from_secs(5), ..bad.clone() };
        let mut silent = Path::open(&address, &silent, Habits::default());
        (0..127).for_each(|_| _ = silent.io.host.submit(Request::read(3, 256)));
        silent.io.host.submit(Request::write(3, vec![8; 8192].into()));
        let sent = silent.io.host.output.len() - 100;
        silent.io.stream.write_all(&silent.io.host.output[..sent]).unwrap();
        until_true("its end", 60, || {
            writes_and_reads(&mut good, 1);
            cluster.metric(1, "ballast_nvme_paths_timed_out_total") == 1
        });
        until_true("its memory", 60, || cluster.metric(1, "ballast_nbd_request_memory_bytes") == 0);
        let mut next = Path::open(&cluster.node(2).nvme, &bad, Habits::default());
        assert!(next.io.run(Request::read(3, 1)).unwrap().data == vec![9; 4096]);
        mute.set_read_timeout(Some(Duration::from_mins(1))).unwrap();
        assert_eq!(mute.read(&mut [0]).unwrap(), 0, "a host that never speaks is dropped");
    }

    #[test]
    fn trims_of_many_ranges_take_little_memory() {
        let cluster = Cluster::start("nvme-trims");
        let node = cluster.node(1);
        let mut path =
            Path::open(&node.nvme, &lease(&cluster, "demo", "host", &[]).0, Habits::default());
        let before = process::resident_bytes(node.pid);
        let ranges: Vec<(u64, u32)> = (0..256).map(|nth| (3 * nth, 2)).collect();
        (0..127).for_each(|_| _ = path.io.host.submit(Request::trim(&ranges)));
        (0..127).for_each(|_| assert_eq!(path.io.completion().unwrap().status, Status::SUCCESS));
        // With all ranges running at once it is 200 MiB, which the allocator keeps.
        let grown = process::resident_bytes(node.pid).saturating_sub(before) >> 20;
        assert!(grown < 80, "{grown} MiB");
    }

    #[test]
    fn a_node_takes_4096_connections_in_little_memory_and_refuses_more() {
        let (_, most) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
        setrlimit(Resource::RLIMIT_NOFILE, most, most).unwrap();
        let cluster = Cluster::with("nvme-many", &Options { volume_mib: 16, ..Options::default() });
        let node = cluster.node(1);
        let hosts: Vec<Connect> = (0..33).flat_map(|volume| crowd(&cluster, volume)).collect();
        let before = process::resident_bytes(node.pid);
        let connect = |host| Path::connect(&node.nvme, host, Habits::default());
        let mut paths = vec![Path::open(&node.nvme, &hosts[0], Habits::default())];
        paths.extend(hosts[1..2048].iter().map(connect));
        assert_eq!(cluster.metric(1, "ballast_nvme_connections"), 4096);
        let each = process::resident_bytes(node.pid).saturating_sub(before) / 4096;
        println!("resident for each idle connection: {each} bytes");
        assert!(each < 16 << 10, "{each} bytes");
        assert_eq!(refusal(&cluster, &hosts[2048]), Status::BUSY);
        assert_eq!(paths[0].io.run(Request::read(0, 1)).unwrap().status, Status::SUCCESS);
        paths.clear();
        until_true("their end", 60, || cluster.metric(1, "ballast_nvme_connections") == 0);
    }
}
