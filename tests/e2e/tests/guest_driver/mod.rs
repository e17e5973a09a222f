//! Runs a cluster and the CSI controller on this host, and the Node service and a writer in a guest
//! with the kernel's NBD and NVMe clients.

use std::ops::Deref;

use ballast_csi_shim::steps::{self, Step};
use ballast_csi_shim::v1::NodeGetInfoRequest;
use ballast_e2e::cluster::{Cluster, Node, Options};
use ballast_e2e::vm::{self, Guest, Held};
use ballast_e2e::wait::{until, until_true};
use ballast_e2e::{process, slow_link};

use crate::csi_driver::{Driver, HOST, Used};

/// Seconds that a writer may stall when its server is lost. Covers detection, Linux resending
/// requests in flight (`crates/attach/src/limits.rs`), and the slowness of emulation.
const STALL: f64 = 30.0;

/// Matches the kernel's messages for failed disk or file system requests.
const FAILED: &str = "I/O error|EXT4-fs error|EXT4-fs warning|XFS.*(error|orrupt)";

/// Where the guest finds the first node as if it were its own.
pub const SOCKET: &str = "/run/nbd.sock";

/// A cluster, and a driver whose Node service runs in a guest. Paths are the same on both sides.
pub struct InGuest {
    driver: Driver,
    pub cluster: Cluster,
    pub guest: Held,
    /// Storage nodes, and where the guest finds their NBD servers.
    servers: Vec<(u32, String)>,
    connections: Option<u16>,
    has_socket: bool,
    /// Whether the driver that starts next may use NVMe.
    pub has_nvme: bool,
    /// Further words of its command line.
    pub flags: &'static str,
    /// Commands of the shell that starts it.
    pub variables: String,
}

/// How the guest's kernel gets to the servers.
#[derive(Default)]
pub struct Way {
    /// `--nbd-connections`, if it is given.
    pub connections: Option<u16>,
    /// Per-connection rate limit towards the server, if any.
    pub bytes_a_second: Option<usize>,
    /// Whether the driver gets `--nbd-socket`. Nothing is there until [`InGuest::serve_socket`].
    pub has_socket: bool,
    /// Whether the driver may use NVMe.
    pub has_nvme: bool,
}

impl Deref for InGuest {
    type Target = Driver;

    fn deref(&self) -> &Driver {
        &self.driver
    }
}

impl InGuest {
    /// Starts three nodes, the controller, and the node's service in the guest.
    #[track_caller]
    pub fn start(test: &str) -> InGuest {
        InGuest::start_by(test, &Way::default())
    }

    /// Like [`InGuest::start`], with the given connection settings.
    #[track_caller]
    pub fn start_by(test: &str, way: &Way) -> InGuest {
        let guest = Guest::take();
        let cluster = Cluster::with(test, &Options { volume_mib: 16, ..Options::default() });
        let mut driver = Driver::new(&cluster.scratch, "csi", "controller", HOST);
        driver.start(&cluster.nodes(), None);
        driver.send_node_calls_to(guest.relay());
        let server = |node: &Node| {
            let direct = node.nbd.trim_start_matches("nbd://").trim_end_matches('/');
            let port = direct.rsplit(':').next().expect("an address has a port").to_owned();
            let slow = way.bytes_a_second.map(|speed| slow_link::to(direct, speed).to_string());
            (node.id, format!("{}:{}", vm::HOST, slow.unwrap_or(port)))
        };
        let servers = cluster.nodes().iter().map(server).collect();
        let Way { connections, has_socket, has_nvme, .. } = *way;
        let started = InGuest {
            driver,
            cluster,
            guest,
            servers,
            connections,
            has_socket,
            has_nvme,
            flags: "",
            variables: String::new(),
        };
        started.start_node();
        started
    }

    /// Runs a script in the guest, and returns what it printed.
    #[track_caller]
    pub fn run(&self, script: &str) -> String {
        self.guest.run(script)
    }

    /// Starts the node's service and waits until it answers. Its log goes to the guest's console.
    #[track_caller]
    pub fn start_node(&self) {
        self.start_node_stopping_at(None);
    }

    /// Like [`InGuest::start_node`], but the service stops itself at `step`.
    #[track_caller]
    pub fn start_node_stopping_at(&self, step: Option<Step>) {
        let stop_at = step.map(|step| format!("export {}={step:?};", steps::STOP_AT));
        let stop_at = stop_at.unwrap_or_default() + &self.variables;
        let (daemons, nbd) = self.addresses();
        let connections = self.connections.map(|count| format!("--nbd-connections {count}"));
        let connections = connections.unwrap_or_default();
        let (state, pid) = (self.file("state"), self.file("node.pid"));
        let socket = if self.has_socket { format!("--nbd-socket {SOCKET}") } else { String::new() };
        let port = |node: Node| format!("{}={}", node.id, node.nvme.replace("127.0.0.1", vm::HOST));
        let ports: Vec<String> = self.cluster.nodes().into_iter().map(port).collect();
        let nvme = if self.has_nvme { "auto" } else { "off" };
        let nvme = format!("--nvme {nvme} --nvme-address {} {}", ports.join(","), self.flags);
        // A background process that inherited the shell's output would keep the connection open.
        self.run(&format!(
            "mkdir -p {state}
            (sh -c '{stop_at} echo $$ >{pid}; exec ballast-csi --mode node --endpoint unix:///run/csi.sock \
                --ballast {daemons} --node-id {HOST} --state-dir {state} --nbd kernel \
                --nbd-address {nbd} {connections} {socket} {nvme}' 2>&1 | cat) >/dev/console 2>&1 &"
        ));
        until_true("the driver in the guest", 60, || {
            let request = NodeGetInfoRequest {};
            self.node(async |mut it| it.node_get_info(request).await).is_ok()
        });
    }

    /// Relays the driver's socket to the first node, and returns the relay's process.
    #[track_caller]
    pub fn serve_socket(&self) -> String {
        let relay = self.run(&format!(
            "socat UNIX-LISTEN:{SOCKET},fork TCP:{},nodelay >/dev/null 2>&1 &
            echo $!
            until [ -S {SOCKET} ]; do usleep 10000; done",
            self.servers[0].1
        ));
        relay.trim().to_owned()
    }

    /// Whether the record of a volume's device names the socket as its server.
    #[track_caller]
    pub fn is_on_socket(&self, used: &Used) -> bool {
        let record = format!("{}/attach/{}", self.file("state"), used.volume.volume_id);
        self.run(&format!("sed -n 3p {record}")).trim() == format!("unix:{SOCKET}")
    }

    /// The nodes' admin and NBD addresses as the guest sees them, each list comma-separated.
    pub fn addresses(&self) -> (String, String) {
        let nodes = self.cluster.nodes();
        let daemons: Vec<&str> = nodes.iter().map(|node| &node.grpc[..]).collect();
        let daemons = daemons.join(",").replace("127.0.0.1", vm::HOST);
        let nbd: Vec<&str> = self.servers.iter().map(|(_, address)| &address[..]).collect();
        (daemons, nbd.join(","))
    }

    /// Kills the node's service.
    #[track_caller]
    pub fn kill_node(&self) {
        let pid = self.file("node.pid");
        self.run(&format!(
            "pid=$(cat {pid})
            kill -9 $pid
            while [ -e /proc/$pid/exe ]; do usleep 10000; done"
        ));
    }

    /// Makes a call, kills the Node service once it has stopped at `step`, and restarts it.
    #[track_caller]
    pub fn killed_at(&self, step: Step, call: impl FnOnce(&Driver) + Send) {
        self.stopped_at(step, call, || self.kill_node());
        self.start_node();
    }

    /// Lets a Node service go on that has stopped at a step.
    pub fn resume_node(&self) {
        self.run(&format!("kill -CONT $(cat {})", self.file("node.pid")));
    }

    /// Makes a call, and runs `act` once the Node service has stopped at `step`.
    #[track_caller]
    pub fn stopped_at(&self, step: Step, call: impl FnOnce(&Driver) + Send, act: impl FnOnce()) {
        self.kill_node();
        self.start_node_stopping_at(Some(step));
        let state = format!("grep State: /proc/$(cat {})/status", self.file("node.pid"));
        let driver = &self.driver;
        std::thread::scope(|scope| {
            let caller = scope.spawn(move || call(driver));
            until_true("the step", 60, || {
                assert!(!caller.is_finished(), "the call ended without {step:?}");
                self.run(&state).contains("T (stopped)")
            });
            act();
        });
    }

    /// What the guest wrote on its console so far: the node's service logs there.
    pub fn console(&self) -> String {
        self.guest.console()
    }

    /// The storage node that the guest's kernel is connected to.
    #[track_caller]
    pub fn serving(&self) -> u32 {
        until("a connection of the guest's kernel", 60, || self.served_by().first().copied())
    }

    /// The storage nodes that the guest's kernel, or driver, has NBD connections to.
    #[track_caller]
    pub fn served_by(&self) -> Vec<u32> {
        let peers: Vec<String> = self.connections().into_iter().map(|(_, peer)| peer).collect();
        let servers = self.servers.iter();
        servers.filter(|(_, address)| peers.contains(address)).map(|(node, _)| *node).collect()
    }

    /// The local and remote address of each NBD connection of the guest's kernel or driver.
    #[track_caller]
    pub fn connections(&self) -> Vec<(String, String)> {
        let all = self.run("ss -tnH state established | awk '{ print $3, $4 }'");
        let is_ours = |far: &str| self.servers.iter().any(|(_, address)| address == far);
        let ends = all.lines().filter_map(|line| line.split_once(' '));
        let ends = ends.map(|(near, far)| (near.to_owned(), far.to_owned()));
        let mut ends: Vec<_> = ends.filter(|(_, far)| is_ours(far)).collect();
        ends.sort();
        ends
    }

    /// Nothing of any volume is left, in the guest or the cluster: no mount, device, record, lease.
    /// Then the node's service is ended, too.
    #[track_caller]
    pub fn end(self) {
        let looks = format!(
            "grep -E '/dev/nbd|{}' /proc/self/mounts || true
            ls /sys/block/nbd*/pid /sys/class/nvme/*/state 2>/dev/null || true
            find {} ! -type d",
            self.file(""),
            self.file("state")
        );
        assert_eq!(self.run(&looks), "", "left in the guest");
        until_true("no lease on node 1", 20, || {
            let leases = self.cluster.ballastctl(1, &["lease", "list", "-o", "json"]);
            !leases.contains("\"host\"")
        });
        self.kill_node();
    }
}

/// Writes numbered 4 KiB blocks, syncing each before the next.
pub struct Writer<'a> {
    host: &'a InGuest,
    /// The data file.
    file: String,
    /// A line after each block, with its number and the time.
    log: String,
    /// Creating this file stops the writer.
    stop: String,
}

impl Writer<'_> {
    /// Starts writing to a file in `folder`.
    #[track_caller]
    pub fn start<'a>(host: &'a InGuest, folder: &str) -> Writer<'a> {
        let Writer { file, log, stop, .. } = Writer::of(host, folder);
        host.run(&format!(
            "dmesg -c >/dev/null
            rm -f {file} {log} {stop}
            {{
                i=0
                while [ ! -e {stop} ]; do
                    printf '%4095d\\n' $i |
                        dd of={file} bs=4k seek=$i conv=notrunc,fsync iflag=fullblock status=none ||
                        {{ echo failed >>{log}; exit 1; }}
                    i=$((i + 1))
                    read -r time idle </proc/uptime
                    echo \"$i $time\" >>{log}
                done
                echo stopped >>{log}
            }} >/dev/console 2>&1 &"
        ));
        Writer::running(host, folder)
    }

    /// The writer that was started in `folder`, once it has gone on.
    #[track_caller]
    pub fn running<'a>(host: &'a InGuest, folder: &str) -> Writer<'a> {
        let writer = Writer::of(host, folder);
        writer.goes_on();
        writer
    }

    fn of<'a>(host: &'a InGuest, folder: &str) -> Writer<'a> {
        let (log, stop) = (format!("{folder}.log"), format!("{folder}.stop"));
        Writer { host, file: format!("{folder}/blocks"), log, stop }
    }

    /// The lines of the writer's log.
    pub fn log(&self) -> Vec<String> {
        let log = self.host.run(&format!("cat {} 2>/dev/null || true", self.log));
        log.lines().map(str::to_owned).collect()
    }

    #[track_caller]
    fn written(&self) -> usize {
        let log = self.log();
        assert!(!log.iter().any(|line| line == "failed"), "the writer got an error");
        log.len()
    }

    /// Waits for ten blocks more.
    #[track_caller]
    pub fn goes_on(&self) {
        let before = self.written();
        until_true("writes", 60, || self.written() >= before + 10);
    }

    /// Stops the writer. Asserts that no request failed, no stall was too long, and the data is
    /// intact.
    #[track_caller]
    pub fn stop(&self, what: &str) {
        self.host.run(&format!("touch {}", self.stop));
        until_true("the writer's end", 60, || {
            self.log().last().is_some_and(|line| line == "stopped" || line == "failed")
        });
        let errors = self.host.run(&format!("dmesg | grep -E '{FAILED}' || true"));
        assert_eq!(errors, "", "{what}: the kernel saw errors");
        let blocks = self.written() - 1;
        let read = format!("echo 3 >/proc/sys/vm/drop_caches\nsha256sum <{}", self.file);
        let wanted = format!("for ((i = 0; i < {blocks}; i++)); do printf '%4095d\\n' $i; done");
        let wanted = process::run("bash", &["-c", &format!("({wanted}) | sha256sum")]);
        assert_eq!(self.host.run(&read), wanted, "{what}: {blocks} blocks");
        let stall = longest_stall(&self.log());
        println!("{what}: {blocks} blocks, longest stall {stall:.1} s");
        assert!(stall < STALL, "{what}: a stall of {stall:.1} s");
    }
}

fn longest_stall(log: &[String]) -> f64 {
    let times = log.iter().filter_map(|line| line.split_once(' ')?.1.parse::<f64>().ok());
    let times: Vec<f64> = times.collect();
    times.array_windows().map(|[a, b]| b - a).fold(0.0, f64::max)
}
