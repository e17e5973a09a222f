//! The guide's units that mount a volume at boot. The guest has no systemd, so the host's checks
//! each unit, and the guest runs its commands.

use ballast_e2e::cluster::Cluster;
use ballast_e2e::guide::{Section, Shell};
use ballast_e2e::vm::{self, Guest};
use ballast_e2e::wait::until_true;

use super::udev::Udev;

const ENDPOINTS: &str = "http://10.0.0.1:7431,http://10.0.0.2:7431,http://10.0.0.3:7431";

/// Makes the addresses that the nodes announce work in the guest. Returns the relays' process ids.
fn relay(guest: &Guest, cluster: &Cluster) -> String {
    let addresses = cluster.nodes().into_iter().flat_map(|it| [it.grpc, it.nbd, it.nvme]);
    let start = |address: String| {
        let (port, host) = (address.rsplit(':').next().unwrap(), vm::HOST);
        let socat = format!("socat TCP-LISTEN:{port},bind=127.0.0.1,fork TCP:{host}:{port}");
        let pid = guest.run(&format!("{socat} >/dev/null 2>&1 &\necho $!"));
        until_true("the relay", 60, || guest.run("ss -ltn").contains(&format!(":{port} ")));
        pid.trim().to_owned()
    };
    addresses.map(start).collect::<Vec<_>>().join(" ")
}

/// What systemd would run for the unit's lines that begin with `key`.
fn script(unit: &str, key: &str) -> String {
    let values = |key| unit.lines().filter_map(move |line: &str| line.strip_prefix(key));
    let variables = values("Environment=").map(|it| format!("export {it}\n"));
    let commands = values(key).map(|it| it.replace("$$", "$").replace("%H", "guest") + "\n");
    variables.chain(commands).collect()
}

/// Starts and stops the unit twice. `reboot` takes away what a reboot would.
fn keeps_a_file(test: &str, unit: &[String], reboot: &str) {
    let (guest, cluster) = (Guest::take(), Cluster::start(test));
    let mut shell = Shell::beside(&cluster);
    shell.run(&format!("mkfs.ext4 -q -b 4096 image 16M && nbdcopy image {}", cluster.uri(1)));
    let id = shell.run("ballastctl -o json volume show demo | jq -er .volume.id");
    let unit = unit.join("\n").replace(" db", " demo").replace("VOLUME-ID", id.trim());
    let unit = unit.replace(ENDPOINTS, &cluster.node(1).grpc);
    // systemd looks for programs only in the system's folders.
    shell.write("demo.service", &unit.replace("=ballastctl", "=true"));
    assert_eq!(shell.run("systemd-analyze verify --man=no ./demo.service 2>&1").trim(), "");

    let (relays, udev) = (relay(&guest, &cluster), Udev::start(&guest));
    guest.run("mkdir -p /mnt");
    for step in ["echo kept >/mnt/file", "grep kept /mnt/file"] {
        guest.run(&script(&unit, "ExecStart="));
        guest.run(step);
        guest.run(&script(&unit, "ExecStop="));
        guest.run(&format!("test ! -e /mnt/file\n{reboot}\nudevadm settle"));
    }
    udev.stop();
    guest.run(&format!("kill {relays}"));
}

#[test]
fn the_unit_for_nbd_mounts_a_volume() {
    keeps_a_file("vm-boot-nbd", &Section::of("plain-host", "At boot").all::<12>(), "");
}

#[test]
fn the_unit_for_nvme_mounts_a_volume() {
    let unit = Section::of("plain-host", "By NVMe").all::<9>();
    keeps_a_file("vm-boot-nvme", &unit, "nvme disconnect-all");
}
