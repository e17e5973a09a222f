//! NVMe/TCP beside NBD: two volumes of one cluster take turns under the same client. Then the cost
//! of idle NVMe connections. With `tls`, TLS beside plain text instead, and with `encrypted` also
//! encryption at rest. Prints Markdown tables, and judges nothing.

mod client;
mod tls;

use std::time::{Duration, Instant};

use ballast_benches::turn_read_cache_off;
use ballast_e2e::cluster::{Cluster, MIB, Options};
use ballast_e2e::nvme::{Path, crowd, lease};
use ballast_e2e::{nbd, process};
use ballast_nvme_tcp::Connect;
use ballast_nvme_tcp::host::{Habits, Request};
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use crate::client::{Client, Protocol, VOLUME_BYTES, Work};

const TURN: Duration = Duration::from_millis(200);

const FILL: Work = Work { name: "128k write, QD8", writes: true, bytes: 128 << 10, depth: 8 };

/// Reads come first, while both volumes lie on the disk as they were filled.
const WORKS: [Work; 6] = [
    Work { name: "128k read, QD8", writes: false, bytes: 128 << 10, depth: 8 },
    Work { name: "4k read, QD1", writes: false, bytes: 4096, depth: 1 },
    Work { name: "4k read, QD32", writes: false, bytes: 4096, depth: 32 },
    Work { name: "4k write, QD1", writes: true, bytes: 4096, depth: 1 },
    Work { name: "4k write, QD32", writes: true, bytes: 4096, depth: 32 },
    FILL,
];

fn main() {
    let mut words = std::env::args().skip(1).peekable();
    let secured = words.next_if(|it| it == "tls" || it == "encrypted");
    let rounds = words.next().map_or(15, |it| it.parse().expect("a number of rounds"));
    // Each side gets both places on the disk, so that they favour neither.
    if let Some(encrypts) = secured.map(|it| it == "encrypted") {
        let passes = [false, true].map(|first| tls::pass(first, encrypts, rounds));
        return compare(["plain", if encrypts { "encrypted" } else { "TLS" }], passes);
    }
    compare(["NBD", "NVMe"], [["demo", "twin"], ["twin", "demo"]].map(|it| pass(it, rounds)));
    idle();
}

/// Seconds of CPU that all threads of these processes have used.
fn cpu(pids: &[u32]) -> f64 {
    let threads = pids.iter().flat_map(|pid| std::fs::read_dir(format!("/proc/{pid}/task")));
    let nanoseconds = |thread: std::fs::DirEntry| {
        let text = std::fs::read_to_string(thread.path().join("schedstat")).ok()?;
        text.split(' ').next()?.parse::<f64>().ok()
    };
    threads.flatten().flatten().filter_map(nanoseconds).sum::<f64>() / 1e9
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// For each of two sides: requests a second, and the nodes' CPU for each in microseconds.
type Turn = [[f64; 2]; 2];

fn compare([a, b]: [&str; 2], passes: [[Vec<Turn>; WORKS.len()]; 2]) {
    println!(
        "| work | {a}, a second | {b}, a second | ratio | {a}, CPU us | {b}, CPU us | ratio |"
    );
    println!("|---|--:|--:|--:|--:|--:|--:|");
    for (index, work) in WORKS.iter().enumerate() {
        let mean = |of: &dyn Fn(&Turn) -> f64| {
            passes.iter().map(|pass| median(pass[index].iter().map(of))).product::<f64>().sqrt()
        };
        let cells = |figure: usize, digits: usize| {
            let [first, second] = [0, 1].map(|side| mean(&|turn| turn[side][figure]));
            let ratio = mean(&|turn| turn[1][figure] / turn[0][figure]);
            format!("{first:.digits$} | {second:.digits$} | {ratio:.2}")
        };
        println!("| {} | {} | {} |", work.name, cells(0, 0), cells(1, 1));
    }
}

/// Runs all works on a new cluster, NBD on the first volume and NVMe on the second.
fn pass(volumes: [&str; 2], rounds: usize) -> [Vec<Turn>; WORKS.len()] {
    let more = ["--pool-size", "2560MiB"].map(str::to_owned).to_vec();
    let options = Options { volume_mib: VOLUME_BYTES / MIB, more, ..Options::default() };
    let mut cluster = Cluster::with("protocols-bench", &options);
    turn_read_cache_off(&mut cluster);
    let size = format!("{VOLUME_BYTES}B");
    cluster.ballastctl(1, &["volume", "create", "twin", "--size", &size, "--wait"]);
    let by_nbd = nbd::Connection::open(&cluster.uri_of(1, volumes[0])).expect("it opens");
    let (connect, _) = lease(&cluster, volumes[1], "host", &[]);
    let Path { mut admin, io } = Path::open(&cluster.node(1).nvme, &connect, Habits::default());
    let mut clients =
        [Client::new(Protocol::Nbd, by_nbd.into_stream()), Client::new(Protocol::Nvme, io.stream)];
    let demo = usize::from(volumes[1] == "demo");
    for side in [demo, 1 - demo] {
        cluster.move_leader(volumes[side], 1);
        fill(&mut clients[side]);
    }
    // Linux does this within three seconds of its first I/O. Until then a majority confirms reads.
    for request in [Request::ana_log(), Request::keep_alive(), Request::keep_alive()] {
        admin.run(request).expect("the node answers");
    }
    let pids: Vec<u32> = cluster.nodes().iter().map(|node| node.pid).collect();
    take_turns(&mut clients, rounds, &pids)
}

fn fill(client: &mut Client) {
    let mut filled = 0;
    while filled < VOLUME_BYTES {
        filled += client.run(FILL, TURN) * FILL.bytes as u64;
    }
}

fn take_turns(clients: &mut [Client; 2], rounds: usize, pids: &[u32]) -> [Vec<Turn>; WORKS.len()] {
    WORKS.map(|work| (0..rounds).map(|round| turn(clients, work, round % 2, pids)).collect())
}

fn turn(clients: &mut [Client; 2], work: Work, first: usize, pids: &[u32]) -> Turn {
    let mut turn = Turn::default();
    for side in [first, 1 - first] {
        let (begun, before) = (Instant::now(), cpu(pids));
        let count = clients[side].run(work, TURN) as f64;
        turn[side] = [count / begun.elapsed().as_secs_f64(), (cpu(pids) - before) * 1e6 / count];
    }
    turn
}

/// 2,048 paths to one node: 64 hosts for each of 32 volumes without leases, so most are standbys.
fn idle() {
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE).expect("Linux has it");
    setrlimit(Resource::RLIMIT_NOFILE, most, most).expect("it is within the hard limit");
    let cluster =
        Cluster::with("protocols-idle", &Options { volume_mib: 16, ..Options::default() });
    let node = cluster.node(1);
    let hosts: Vec<Connect> = (0..32).flat_map(|volume| crowd(&cluster, volume)).collect();
    let before = process::resident_bytes(node.pid);
    let connect = |host| Path::connect(&node.nvme, host, Habits::default());
    let mut paths: Vec<Path> = hosts.iter().map(connect).collect();
    let each = process::resident_bytes(node.pid).saturating_sub(before) / 4096;
    let mut share = |has_keep_alives: bool| {
        let (begun, before) = (Instant::now(), cpu(&[node.pid]));
        for second in 1..=8 {
            for path in paths.iter_mut().filter(|_| has_keep_alives) {
                path.admin.run(Request::keep_alive()).expect("it answers");
            }
            std::thread::sleep(
                (second * Duration::from_millis(1500)).saturating_sub(begun.elapsed()),
            );
        }
        100.0 * (cpu(&[node.pid]) - before) / begun.elapsed().as_secs_f64()
    };
    // The volumes go to sleep meanwhile.
    let (_, silent, kept) = (share(false), share(false), share(true));
    println!(
        "\n| 4,096 idle connections | measured |\n|---|--:|\n| memory for each | {each} bytes |"
    );
    println!("| the node's CPU | {silent:.1}% of a core |");
    println!("| with a keep-alive on each path every 1.5 s | {kept:.1}% of a core |");
}
