//! The rule that keeps a node's md and LVM off raw volumes, under Debian's udev.

use ballast_e2e::cluster::Cluster;
use ballast_e2e::guide::{Section, Shell};
use ballast_e2e::nvme::lease;
use ballast_e2e::vm::{self, Guest};
use ballast_e2e::wait::until_true;

/// udev's daemon in the guest, with Debian's rules for disks.
pub struct Udev<'a>(&'a Guest);

impl Udev<'_> {
    pub fn start(guest: &Guest) -> Udev<'_> {
        guest.run("ln -sf $(command -v udevadm) /tmp/udevd\n/tmp/udevd --daemon >/dev/null 2>&1");
        Udev(guest)
    }

    /// Installs Ballast's rule as the guide says.
    pub fn add_rule(&self) {
        let guide = Section::of("install", "Requirements");
        let (file, folder) = (guide.inline("deploy/udev/"), guide.inline("/etc/udev/"));
        let rule = std::fs::read_to_string(ballast_e2e::repository().join(&file)).unwrap();
        let name = file.rsplit('/').next().unwrap();
        self.0.run(&format!("mkdir -p {folder}\ncat >{folder}/{name} <<'END'\n{rule}END"));
        self.0.run("udevadm control --reload");
    }

    /// What the rules make of a device.
    pub fn properties(&self, device: &str) -> String {
        self.0.run(&format!("udevadm trigger --settle {device}\nudevadm info {device}"))
    }

    pub fn stop(self) {
        let runs = || self.0.output("ls -l /proc/[0-9]*/exe").1.contains("/udevadm");
        assert!(runs(), "udev has ended early");
        self.0.run("udevadm control --exit");
        // Its workers finish their events first, and those change the folders.
        until_true("udev has ended", 60, || !runs());
        self.0.run("rm -rf /etc/udev /run/udev /dev/disk");
    }
}

#[test]
fn a_raid_member_in_a_volume_is_hidden_from_the_node() {
    let (guest, cluster) = (Guest::take(), Cluster::start("vm-udev"));
    // The magic number, version and own sector of an md 1.2 superblock.
    let image = r"{ head -c 4096 /dev/zero; printf '\374\116\053\251\001'; head -c 139 /dev/zero; printf '\010'; }";
    let copy =
        format!("{image} >image && truncate -s 1M image && nbdcopy image {}", cluster.uri(1));
    Shell::beside(&cluster).run(&copy);
    let udev = Udev::start(&guest);
    guest.run(&lease(&cluster, "demo", "host-1", &[]).1.replace("127.0.0.1", vm::HOST));
    let disk = "/dev/disk/by-id/nvme-uuid.*";
    until_true("the disk", 60, || guest.output(&format!("test -b {disk}")).0 == 0);
    // The guide's filter for LVM goes by this name.
    let seen = udev.properties(disk);
    assert!(seen.contains("/nvme-Ballast_") && seen.contains("TYPE=linux_raid_member"), "{seen}");
    udev.add_rule();
    let seen = udev.properties(disk);
    assert!(seen.contains("TYPE=ballast_contents") && seen.contains("RULES_FLAG=1"), "{seen}");
    udev.stop();
    guest.run("nvme disconnect-all");
}
