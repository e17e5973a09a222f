//! Plain hosts on one network, each with its own network, mount and process namespaces, its own
//! `/etc` and `/run`, and a stand-in for `systemctl`. So the guide's commands run with their real
//! paths and ports.
//!
//! Host N has the address 10.0.0.N. Every function here panics on failure.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use crate::guide::Shell;
use crate::process::{Running, run};
use crate::scratch::{self, Scratch};
use crate::wait::{until, until_true};

/// Knows only the unit `ballastd`. `$BALLASTD` is what the unit runs.
const SYSTEMCTL: &str = r#"#!/bin/bash
runs() { kill -0 "$(cat /run/ballastd.pid 2>/dev/null)" 2>/dev/null; }
if [[ $1 != enable ]] && runs; then
    kill "$(</run/ballastd.pid)"
    while runs; do sleep 0.05; done
fi
if [[ $1 != stop ]] && ! runs; then
    unset FAKETIME_SHARED # It names memory that ends with this script.
    setsid ${BALLASTD:-ballastd} run --config /etc/ballast/ballastd.toml </dev/null &>>log &
    echo $! >/run/ballastd.pid
fi
"#;

const BOOT: &str = "cd \"$0\" && mkdir -p etc work && hostname \"$1\" && ip link set lo up &&
    mount -t overlay -o lowerdir=/etc,upperdir=etc,workdir=work etc /etc &&
    mount -t tmpfs run /run && mount -t tmpfs shm /dev/shm &&
    truncate -s 384M disk && echo up && { sleep infinity & wait; }";

pub struct Site {
    hosts: Vec<Option<Running>>,
    /// Holds the namespace of the bridge.
    switch: Running,
    pub scratch: Scratch,
}

impl Site {
    pub fn new(test: &str) -> Self {
        let scratch = Scratch::new(test);
        let (bin, log) = (scratch.path().join("bin"), scratch.path().join("switch.log"));
        fs::create_dir(&bin).expect("a folder can be made");
        fs::write(bin.join("systemctl"), SYSTEMCTL).expect("a file can be written");
        fs::set_permissions(bin.join("systemctl"), PermissionsExt::from_mode(0o755))
            .expect("it is ours");
        let bridge = "ip link add name lan up type bridge && echo up && exec sleep infinity";
        let switch = Running::start(&log, &["unshare", "--net", "sh", "-c", bridge], false);
        until_true("the bridge", 20, || switch.log().contains("up"));
        Self { hosts: Vec::new(), switch, scratch }
    }

    /// Starts the next host, and returns root's shell there. The guide's disk is an empty file, and
    /// the file `../token` is shared by all hosts.
    pub fn boot(&mut self, name: &str) -> Shell {
        let (folder, number) = (self.scratch.file(name), self.hosts.len() + 1);
        fs::create_dir(&folder).expect("a folder can be made");
        let unshare = "unshare --net --mount --uts --pid --fork --kill-child --mount-proc bash -c";
        let command = Vec::from_iter(unshare.split(' ').chain([BOOT, &folder, name]));
        let host =
            Running::start(&self.scratch.path().join(format!("{name}.log")), &command, false);
        let children = format!("/proc/{0}/task/{0}/children", host.pid());
        let first = until("the host", 20, || {
            fs::read_to_string(&children).ok().filter(|_| host.log() == "up\n")
        });
        let first = first.trim();
        let cable = format!(
            "ip link add name port{number} up master lan type veth peer eth0 netns {first}"
        );
        let switch = self.switch.pid().to_string();
        run(
            "nsenter",
            &Vec::from_iter(["--net", "--target", &switch].into_iter().chain(cable.split(' '))),
        );
        self.hosts.push(Some(host));
        let launcher = ["nsenter", "--target", first, "--net", "--mount", "--uts", "--pid"];
        let mut shell =
            Shell::launched_by(launcher.map(str::to_owned).into(), folder.clone().into());
        let (bin, programs) = (self.scratch.file("bin"), scratch::binaries());
        shell.run(&format!(
            "PATH='{bin}:{}':$PATH BALLAST_MAP_DIR=$PWD/maps
            ip address add 10.0.0.{number}/24 dev eth0 && ip link set eth0 up",
            programs.display()
        ));
        shell.replace("/dev/nvme1n1", "disk");
        shell
    }

    /// Ends all processes of host `number` at once.
    pub fn power_off(&mut self, number: usize) {
        self.hosts[number - 1] = None;
    }
}
