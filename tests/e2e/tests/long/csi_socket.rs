//! A host reaches the storage node beside it by its Unix socket, and the others by TCP.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;

use ballast_csi_shim::v1::volume_capability::access_mode::Mode;
use ballast_e2e::cluster::{Cluster, Options};
use nix::sys::signal::Signal;

use crate::csi_driver::{Driver, HOST, Used, block};

/// A staged and published raw volume.
struct Pod<'a> {
    driver: &'a Driver,
    used: &'a Used,
    device: File,
}

impl<'a> Pod<'a> {
    fn start(driver: &'a Driver, used: &'a Used) -> Pod<'a> {
        driver.stage(used).expect("it is staged");
        let path = driver.publish(used, "pod").expect("it is published");
        let device = File::options().read(true).write(true).open(path).expect("it is opened");
        Pod { driver, used, device }
    }

    /// Fills the block of this number with the number.
    fn write(&self, number: u8) {
        self.device.write_all_at(&[number; 4096], u64::from(number) * 4096).expect("it is written");
        self.device.sync_all().expect("it is on the volume");
    }

    fn log(&self) -> String {
        let log = format!("state/attach/{}/link.log", self.used.volume.volume_id);
        fs::read_to_string(self.driver.file(&log)).expect("a link has a log")
    }

    /// The servers that the link has used, in order.
    fn servers(&self) -> Vec<String> {
        let server = |after: &str| Some(after.split(' ').next()?.to_owned());
        self.log().split("server=").skip(1).filter_map(server).collect()
    }

    fn end(self) {
        drop(self.device);
        self.driver.unpublish(self.used, "pod").expect("it is unpublished");
        self.driver.unstage(self.used).expect("it is unstaged");
    }
}

#[test]
fn io_goes_over_the_socket_and_over_tcp_when_its_node_dies_or_hangs() {
    let mut cluster =
        Cluster::with("csi-socket", &Options { volume_mib: 16, ..Options::default() });
    let path = cluster.data().join("node-1/nbd.sock").display().to_string();
    let mut driver = Driver::new(&cluster.scratch, "csi", "all", HOST);
    driver.use_socket(&path);
    driver.start(&cluster.nodes(), None);
    let used = driver.create("data", 16, block(Mode::SingleNodeWriter));
    let socket = format!("unix:{path}");
    let others = [2, 3].map(|id| cluster.node(id).nbd.replace("nbd://", "").replace('/', ""));

    for (number, signal) in [(1, Signal::SIGKILL), (3, Signal::SIGSTOP)] {
        cluster.wait_in_sync("data");
        let pod = Pod::start(&driver, &used);
        pod.write(number);
        assert_eq!(pod.servers(), [&*socket], "{}", pod.log());
        cluster.signal(1, signal);
        pod.write(number + 1);
        assert!(pod.servers().last().is_some_and(|it| others.contains(it)), "{}", pod.log());
        pod.end();
        cluster.kill(1);
        if signal == Signal::SIGKILL {
            cluster.restart(1);
        }
    }

    // The socket is still there, and nobody serves it.
    let pod = Pod::start(&driver, &used);
    assert!(others.contains(&pod.servers()[0]), "{}", pod.log());
    for number in 1..=4 {
        let mut found = [0; 4096];
        pod.device.read_exact_at(&mut found, u64::from(number) * 4096).expect("it is read");
        assert_eq!(found, [number; 4096]);
    }
    pod.end();
    driver.assert_nothing_left();
}
