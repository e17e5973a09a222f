//! Nodes as an administrator runs them on plain hosts: a configuration file each,
//! `ballastd format`, `ballastd run`.
//!
//! They are called `host-1` and so on. Every function here panics on failure.

use std::fs;
use std::net::TcpListener;
use std::process::Output;

use nix::sys::signal::Signal;
use serde_json::Value;

use crate::ports::reserve;
use crate::process::{Running, output, run};
use crate::scratch::{self, Scratch};
use crate::wait::{until_true, within};

const NODES_MAX: usize = 12;

#[derive(Clone, Copy)]
pub struct Ports {
    pub peer: u16,
    pub nbd: u16,
    pub grpc: u16,
    pub metrics: u16,
}

/// Up to twelve nodes, numbered from 1.
pub struct Plain {
    running: [Option<Running>; NODES_MAX],
    ports: [Ports; NODES_MAX],
    _reserved: [TcpListener; 2],
    /// The folder of their files, pools and logs.
    pub scratch: Scratch,
}

impl Plain {
    /// Only writes the configuration files for `nodes` nodes.
    pub fn described(test: &str, nodes: usize) -> Self {
        let ((first, low), (second, high)) = (reserve(), reserve());
        let (_reserved, mut free) = ([first, second], low.chain(high));
        let mut free_port = || free.next().expect("a block has enough");
        let ports = std::array::from_fn(|_| {
            let [peer, nbd, grpc, metrics] = std::array::from_fn(|_| free_port());
            Ports { peer, nbd, grpc, metrics }
        });
        let plain =
            Self { running: Default::default(), ports, _reserved, scratch: Scratch::new(test) };
        plain.describe(nodes);
        plain
    }

    /// Starts `nodes` nodes and waits until the cluster is healthy.
    pub fn running(test: &str, nodes: usize) -> Self {
        let mut plain = Self::described(test, nodes);
        plain.install(nodes);
        plain.wait_well(1, nodes);
        plain
    }

    /// Formats and starts the first `nodes` nodes.
    pub fn install(&mut self, nodes: usize) {
        for node in 1..=nodes {
            self.format(node, &[]);
            self.start(node);
        }
    }

    pub fn ports(&self, node: usize) -> Ports {
        self.ports[node - 1]
    }

    pub fn file(&self, node: usize) -> String {
        self.scratch.file(&format!("node-{node}.toml"))
    }

    /// Writes the configuration files for a cluster of `nodes` nodes.
    pub fn describe(&self, nodes: usize) {
        let listed = |node: usize| {
            let peer = self.ports(node).peer;
            format!("[[nodes]]\nid = {node}\nname = \"host-{node}\"\npeer = \"127.0.0.1:{peer}\"\n")
        };
        let all: String = (1..=nodes).map(listed).collect();
        for node in 1..=nodes {
            let Ports { nbd, grpc, metrics, .. } = self.ports(node);
            let text = format!(
                "cluster = \"0f2b5c3e-7a4d-4c1b-9e56-3d8f0a6b7c21\"\nnode = {node}\n\
                 pool = \"pool-{node}\"\ninsecure = true\n[listen]\nnbd = [\"127.0.0.1:{nbd}\"]\n\
                 grpc = \"127.0.0.1:{grpc}\"\nmetrics = \"127.0.0.1:{metrics}\"\n\
                 [volumes]\nleases = \"optional\"\nretention = \"4MiB\"\n[memory]\nlock = false\n{all}"
            );
            fs::write(self.file(node), text).expect("it can be written");
        }
    }

    /// Replaces text in a node's file.
    pub fn edit(&self, node: usize, from: &str, to: &str) {
        let text = fs::read_to_string(self.file(node)).expect("it was described");
        assert!(text.contains(from), "no {from} in {text}");
        fs::write(self.file(node), text.replace(from, to)).expect("it can be written");
    }

    /// Formats a new pool for a node, replacing any existing pool.
    pub fn format(&self, node: usize, more: &[&str]) {
        run("rm", &["-f", &self.scratch.file(&format!("pool-{node}"))]);
        let format = ["format", "--config", &self.file(node), "--create", "384MiB"];
        run(&ballastd(), &[&format, more].concat());
    }

    /// Starts a node, and does not wait for it.
    pub fn start(&mut self, node: usize) {
        let log = self.scratch.path().join(format!("log-{node}"));
        let command = [&ballastd()[..], "run", "--config", &self.file(node)];
        self.running[node - 1] = Some(Running::start(&log, &command, false));
    }

    /// Takes over a node's process that the test has started.
    pub fn adopt(&mut self, node: usize, process: Running) {
        self.running[node - 1] = Some(process);
    }

    pub fn process(&self, node: usize) -> &Running {
        self.running[node - 1].as_ref().expect("it runs")
    }

    /// Stops a node gracefully.
    pub fn stop(&mut self, node: usize) {
        let mut process = self.running[node - 1].take().expect("it runs");
        process.signal(Signal::SIGTERM);
        assert_eq!(process.wait(30), 0);
    }

    pub fn kill(&mut self, node: usize) {
        self.running[node - 1] = None;
    }

    /// Runs `ballastctl` against a node.
    pub fn ctl(&self, node: usize, words: &[&str]) -> Output {
        let program = scratch::program("ballastctl").display().to_string();
        let endpoint = format!("http://localhost:{}", self.ports(node).grpc);
        output(&program, &[&["--endpoint", &endpoint], words].concat())
    }

    /// Runs a `ballastctl` command that must succeed, and returns its output.
    #[track_caller]
    pub fn say(&self, node: usize, line: &str) -> String {
        let done = self.ctl(node, &line.split(' ').collect::<Vec<_>>());
        assert!(done.status.success(), "{line}: {done:?}");
        String::from_utf8_lossy_owned(done.stdout)
    }

    /// Like `say`, with JSON output.
    #[track_caller]
    pub fn json(&self, node: usize, line: &str) -> Value {
        serde_json::from_str(&self.say(node, &format!("{line} -o json"))).expect("it is JSON")
    }

    /// Status and body of a page of a node.
    pub fn page(&self, node: usize, path: &str) -> (u16, String) {
        let url = format!("http://127.0.0.1:{}{path}", self.ports(node).metrics);
        crate::http::get(&url).expect("it is served")
    }

    /// Waits until a node's status contains `words`, and returns the status.
    #[track_caller]
    pub fn wait_status(&self, node: usize, words: &str) -> String {
        let look = || String::from_utf8_lossy(&self.ctl(node, &["status"]).stdout).into_owned();
        let Some(status) = within(60, || Some(look()).filter(|status| status.contains(words)))
        else {
            panic!("no {words:?} in\n{}", look())
        };
        status
    }

    /// Waits until `node` reports a healthy cluster with `nodes` nodes and pools.
    #[track_caller]
    pub fn wait_well(&self, node: usize, nodes: usize) {
        let counts = format!("{nodes} of {nodes} ok");
        until_true("all is well", 60, || {
            let status = self.ctl(node, &["status", "--exit-code"]);
            status.status.success() && String::from_utf8_lossy(&status.stdout).contains(&counts)
        });
    }

    /// Runs a command of `qemu-io` on a volume, through a node.
    pub fn io(&self, node: usize, volume: &str, command: &str) {
        let uri = format!("nbd://localhost:{}/{volume}", self.ports(node).nbd);
        run("qemu-io", &["-f", "raw", "-c", command, &uri]);
    }

    /// Makes a volume of 64 MiB.
    pub fn create(&self, node: usize, volume: &str, replicas: &str) {
        self.say(
            node,
            &format!("volume create {volume} --size 64MiB --replicas {replicas} --wait"),
        );
    }
}

pub fn ballastd() -> String {
    scratch::program("ballastd").display().to_string()
}
