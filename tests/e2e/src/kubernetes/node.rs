//! A node of the cluster: namespaces of its own, containerd, a kubelet, and a disk.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::sync::{Mutex, MutexGuard, PoisonError};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;

use super::control::Control;
use super::leftovers::group_trees;
use super::{Place, all_nodes, repository};
use crate::process::{Running, output, run};
use crate::wait::{until, until_true};

/// Large enough for the PostgreSQL example's claim. The file is sparse.
const DISK_BYTES: u64 = 40 << 30;

/// One node. Its disk and its `/var/lib` outlive its processes, as after a power loss.
#[derive(Debug)]
pub struct Node {
    name: &'static str,
    /// The last part of its address.
    number: usize,
    place: Place,
    folder: PathBuf,
    /// The path of the kubelet's kubeconfig.
    access: String,
    running: Mutex<Option<Processes>>,
}

#[derive(Debug)]
struct Processes {
    /// The node's init process. When it exits, all other processes on the node die.
    first: u32,
    outer: Running,
    kubelet: Option<Running>,
    _containerd: Running,
}

impl Node {
    pub(super) fn start(
        place: &Place,
        control: &Control,
        name: &'static str,
        number: usize,
    ) -> Node {
        let folder = place.folder.join(name);
        fs::create_dir_all(folder.join("by-id")).expect("a folder can be made");
        let access = control.access_of(&format!("system:node:{name}"));
        let (place, running) = (place.clone(), Mutex::default());
        let node = Node { name, number, place, folder, access, running };
        node.make_network(control);
        node.make_groups();
        node.add_disk("disk", &format!("nvme-example_{number:04}"), DISK_BYTES);
        node.configure();
        node.power_on();
        node
    }

    /// Kills every process on it at once.
    pub fn power_off(&self) {
        power_off(&[self]);
    }

    /// Starts it after [`Node::power_off`].
    pub fn power_on(&self) {
        let script = repository().join("tests/e2e/kubernetes/node.sh").display().to_string();
        let (network, folder) =
            (format!("--net=/run/netns/{}", self.network()), self.folder.display().to_string());
        let own = ["--mount", "--uts", "--ipc", "--pid", "--fork", "--kill-child", "--mount-proc"];
        let command = [
            // setsid keeps the terminal's signals to the test away from the node.
            &["nsenter", &network, "setsid", "unshare", "--propagation", "private"],
            &own[..],
            &[&script, self.name, &folder],
        ];
        let outer = Running::start(&self.log("node"), &command.concat(), false);
        let first = until("the first process of a node", 30, || first_below(outer.pid()));
        let log = self.log("containerd");
        let configuration = self.file("containerd.toml");
        let containerd = enter(first, &["containerd", "--config", &configuration]);
        let containerd = Running::start(&log, &words(&containerd), false);
        let processes = Processes { first, outer, kubelet: None, _containerd: containerd };
        *self.running() = Some(processes);
        until_true("containerd", 60, || self.output(&["ctr", "version"]).status.success());
        // Its service for kubelets first recovers the old pods, and a kubelet ends if it is early.
        until_true("containerd's CRI", 60, || {
            let log = fs::read_to_string(&log).expect("it has a log");
            log.rfind("Start streaming server") > log.rfind("starting containerd")
        });
        self.import_images();
        self.start_kubelet();
    }

    /// Starts the kubelet. Pods keep running while it is down.
    pub fn start_kubelet(&self) {
        let log = self.log("kubelet");
        let kubelet = self.place.made.join("bin/kubelet").display().to_string();
        let arguments = [
            format!("--config={}", self.file("kubelet.json")),
            format!("--kubeconfig={}", self.access),
            format!("--hostname-override={}", self.name),
            format!("--node-ip={}", self.address()),
        ];
        let mut running = self.running();
        let processes = running.as_mut().expect("the node runs");
        let command = [&[&kubelet[..]], &words(&arguments)[..]].concat();
        let command = enter(processes.first, &command);
        processes.kubelet = Some(Running::start(&log, &words(&command), false));
    }

    /// Kills the kubelet, and nothing else.
    pub fn stop_kubelet(&self) {
        self.kill("kubelet");
        let mut running = self.running();
        let kubelet = running.as_mut().expect("the node runs").kubelet.take();
        kubelet.expect("the kubelet runs").wait(30);
    }

    /// Runs a command on the node itself, to its end.
    pub fn output(&self, command: &[&str]) -> Output {
        let first = self.running().as_ref().expect("the node runs").first;
        let command = enter(first, command);
        output(&command[0], &words(&command[1..]))
    }

    /// Kills a program on this node, inside or outside a pod. Other nodes' processes are not
    /// visible from there.
    pub fn kill(&self, program: &str) {
        let killed = self.output(&["sh", "-c", &format!("kill -9 $(pidof {program})")]);
        assert!(killed.status.success(), "{program} on {}: {killed:?}", self.name);
    }

    /// The host path of the node's `/var/lib`, valid even while the node is off.
    pub fn var_lib(&self) -> PathBuf {
        self.folder.join("lib")
    }

    /// The devices of the volumes that its driver has attached.
    pub fn volume_devices(&self) -> Vec<String> {
        loop_devices_below(&format!("/var/lib/ballast-csi/{}/", self.name))
    }

    /// Ignores poisoning: a failed test must not prevent the node's teardown.
    fn running(&self) -> MutexGuard<'_, Option<Processes>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn network(&self) -> String {
        format!("{}-{}", self.place.prefix, self.name)
    }

    fn address(&self) -> String {
        address_of(self.number)
    }

    fn file(&self, name: &str) -> String {
        self.folder.join(name).display().to_string()
    }

    fn log(&self, of: &str) -> PathBuf {
        self.place.folder.join(format!("{}-{of}.log", self.name))
    }

    fn make_network(&self, control: &Control) {
        let (own, control_network, name) = (self.network(), control.network(), self.name);
        run("ip", &["netns", "add", &own]);
        let ip = |network: &str, command: String| {
            run("ip", &[&["-n", network], &command.split(' ').collect::<Vec<_>>()[..]].concat());
        };
        ip(&control_network, format!("link add {name} type veth peer name eth0 netns {own}"));
        ip(&control_network, format!("link set {name} master nodes up"));
        ip(&own, format!("address add {}/24 dev eth0", self.address()));
        ip(&own, "link set lo up".into());
        ip(&own, "link set eth0 up".into());
        ip(&own, format!("route add default via {}", control.address()));
        let inside = format!("--net=/run/netns/{own}");
        run("nsenter", &[&inside, "sysctl", "-qw", "net.ipv4.ip_forward=1"]);
        // Route pod traffic to other nodes' pods, and to the API, through the nodes.
        ip(&control_network, format!("route replace {} via {}", pods(self.number), self.address()));
        for number in all_nodes().map(|node| node.0).filter(|&number| number != self.number) {
            ip(&own, format!("route replace {} via {}", pods(number), address_of(number)));
        }
    }

    /// The parent of the control groups that the kubelet creates for pods.
    fn group(&self) -> String {
        format!("{}/{}", self.place.prefix, self.name)
    }

    fn make_groups(&self) {
        for tree in group_trees() {
            let mut parent = tree.clone();
            for part in self.group().split('/') {
                let group = parent.join(part);
                fs::create_dir_all(&group).expect("a control group can be made");
                for file in ["cpuset.cpus", "cpuset.mems"] {
                    if let Ok(value) = fs::read_to_string(parent.join(file)) {
                        let _ = fs::write(group.join(file), value);
                    }
                }
                parent = group;
            }
        }
    }

    /// Creates an empty disk with this name in `/dev/disk/by-id`, and returns its device.
    pub fn add_disk(&self, file: &str, name: &str, bytes: u64) -> String {
        let file = self.file(file);
        let disk = fs::File::create(&file).expect("a file can be made");
        disk.set_len(bytes).expect("it has no bytes yet");
        let device = run("losetup", &["--find", "--show", "--direct-io=on", &file]);
        let (device, link) = (device.trim(), self.folder.join("by-id").join(name));
        let target = device.replacen("/dev/", "../../", 1);
        std::os::unix::fs::symlink(target, link).expect("a link can be made");
        device.to_owned()
    }

    /// Puts an empty disk of another name in the place of its own, while it is off.
    ///
    /// # Panics
    /// When that was done before.
    pub fn swap_disk(&self) {
        detach(&loop_devices_below(&self.file("disk")));
        for file in ["disk".to_owned(), format!("by-id/nvme-example_{:04}", self.number)] {
            fs::remove_file(self.file(&file)).expect("it is there");
        }
        self.add_disk("disk", "nvme-replacement", DISK_BYTES);
    }

    fn configure(&self) {
        let write = |name: &str, text: String| {
            fs::write(self.folder.join(name), text).expect("a file can be written");
        };
        fs::create_dir_all(self.folder.join("cni")).expect("a folder can be made");
        let ranges = json!([[{"subnet": pods(self.number)}]]);
        let addresses =
            json!({"type": "host-local", "ranges": ranges, "routes": [{"dst": "0.0.0.0/0"}]});
        let bridge =
            json!({"type": "bridge", "bridge": "pods", "isGateway": true, "ipam": addresses});
        let network = json!({"cniVersion": "0.4.0", "name": "pods", "plugins": [bridge]});
        write("cni/10-pods.conflist", network.to_string());
        let cni = self.file("cni");
        write(
            "containerd.toml",
            format!(
                "version = 2\n\
                 [plugins.\"io.containerd.grpc.v1.cri\"]\n\
                 sandbox_image = \"registry.k8s.io/pause:3.10\"\n\
                 # Root may lack the right to protect a process from the kernel's choice when memory is short.\n\
                 restrict_oom_score_adj = true\n\
                 [plugins.\"io.containerd.internal.v1.opt\"]\n\
                 path = \"/var/lib/containerd/opt\"\n\
                 [plugins.\"io.containerd.grpc.v1.cri\".cni]\n\
                 bin_dir = \"/usr/lib/cni\"\n\
                 conf_dir = \"{cni}\"\n"
            ),
        );
        write("resolv.conf", String::new());
        let kubelet = json!({
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "authentication": {"anonymous": {"enabled": true}, "webhook": {"enabled": false}},
            "authorization": {"mode": "AlwaysAllow"},
            "containerRuntimeEndpoint": "unix:///run/containerd/containerd.sock",
            "cgroupDriver": "cgroupfs",
            "cgroupRoot": format!("/{}", self.group()),
            // Both default to a minute, which would slow the expansion and statistics tests.
            "syncFrequency": "15s",
            "volumeStatsAggPeriod": "15s",
            "featureGates": {"CSIVolumeHealth": true},
            "failSwapOn": false,
            "failCgroupV1": false,
            "makeIPTablesUtilChains": false,
            "resolvConf": self.file("resolv.conf"),
            "volumePluginDir": "/var/lib/kubelet/volume-plugins",
            // A garbage-collected image could not be pulled again.
            "imageGCHighThresholdPercent": 100,
            "evictionHard": {"memory.available": "100Mi", "nodefs.available": "1%", "imagefs.available": "1%"},
        });
        write("kubelet.json", kubelet.to_string());
    }

    fn import_images(&self) {
        let mark = self.folder.join("lib/images-imported");
        if mark.exists() {
            return;
        }
        let images = fs::read_dir(self.place.made.join("images")).expect("the images are made");
        for image in images.flatten() {
            let path = image.path().display().to_string();
            let imported = self.output(&["ctr", "-n", "k8s.io", "images", "import", &path]);
            assert!(imported.status.success(), "{path}: {imported:?}");
        }
        fs::write(mark, "").expect("a file can be written");
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if self.running().is_some() {
            self.power_off();
        }
        detach(&loop_devices_below(&self.file("")));
    }
}

/// Kills every process on these nodes at once, and removes their volumes' devices, as a real power
/// loss would.
pub(super) fn power_off(nodes: &[&Node]) {
    // List the devices first: their backing files lose their paths with the node's mounts.
    let devices: Vec<String> = nodes.iter().flat_map(|node| node.volume_devices()).collect();
    let running = nodes.iter().map(|node| node.running().take().expect("the node runs"));
    let running: Vec<Processes> = running.collect();
    for processes in &running {
        // It may be gone already.
        let _ = kill(Pid::from_raw(processes.first as i32), Signal::SIGKILL);
    }
    for mut processes in running {
        processes.outer.wait(60);
    }
    detach(&devices);
}

/// The loop devices whose backing file is under `folder`, in their creator's mount namespace.
pub fn loop_devices_below(folder: &str) -> Vec<String> {
    let disks = fs::read_dir("/sys/block").into_iter().flatten().flatten();
    let below = disks.filter(|disk| {
        let file = fs::read_to_string(disk.path().join("loop/backing_file"));
        file.is_ok_and(|file| file.starts_with(folder))
    });
    below.map(|disk| format!("/dev/{}", disk.file_name().display())).collect()
}

fn detach(devices: &[String]) {
    for device in devices {
        output("losetup", &["--detach", device]);
    }
}

/// The network of this node's pods.
fn pods(number: usize) -> String {
    format!("10.244.{number}.0/24")
}

fn address_of(number: usize) -> String {
    format!("10.0.0.{number}")
}

/// Wraps `command` so that it runs in the namespaces of process `first`.
fn enter(first: u32, command: &[&str]) -> Vec<String> {
    let target = first.to_string();
    let own = ["nsenter", "--target", &target, "--mount", "--uts", "--ipc", "--net", "--pid"];
    own.iter().chain(command).map(|word| (*word).to_owned()).collect()
}

fn words(command: &[String]) -> Vec<&str> {
    command.iter().map(String::as_str).collect()
}

/// The node's init process, once it has set up the mounts and executed tini.
fn first_below(outer: u32) -> Option<u32> {
    let children = format!("/proc/{outer}/task/{outer}/children");
    let children = fs::read_to_string(children).unwrap_or_default();
    let first = children.split(' ').next()?.parse().ok()?;
    let name = fs::read_to_string(Path::new("/proc").join(format!("{first}/comm"))).ok()?;
    (name.trim() == "tini").then_some(first)
}
