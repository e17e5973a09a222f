//! A step-by-step NVMe/TCP host on blocking sockets. Never reconnects, and sends no keep-alives.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use ballast_nvme_tcp::host::{Completion, Habits, HostQueue, Request};
use ballast_nvme_tcp::{AnaState, Connect, Status};
use serde_json::Value;

use crate::cluster::Cluster;

const PATIENCE: Duration = Duration::from_mins(1);

/// Leases a volume to `host`. Returns the Connect of its admin queue, and the line to paste.
#[track_caller]
pub fn lease(cluster: &Cluster, volume: &str, host: &str, more: &[&str]) -> (Connect, String) {
    let words = [&["volume", "attach", volume, "--host", host, "-o", "json"], more].concat();
    let granted: Value = serde_json::from_str(&cluster.ballastctl(1, &words)).expect("JSON");
    let text = |key: &str| granted["nvme"][key].as_str().expect("all nodes serve NVMe").to_owned();
    let (subsystem, host, keep_alive) = (text("subsystem"), text("host_nqn"), Duration::ZERO);
    (Connect { subsystem, host, controller: None, keep_alive }, text("command"))
}

/// Creates a small volume without a lease, and returns as many hosts as a node takes for it.
#[track_caller]
pub fn crowd(cluster: &Cluster, number: usize) -> Vec<Connect> {
    let volume = format!("crowded-{number}");
    cluster.ballastctl(1, &["volume", "create", &volume, "--size", "1MiB", "--wait"]);
    let (leased, _) = lease(cluster, &volume, "host", &[]);
    cluster.ballastctl(1, &["volume", "detach", &volume, "--host", "host"]);
    let subsystem = leased.subsystem.split(":lease:").take(1).collect();
    let connect = Connect { subsystem, ..leased };
    (0..64).map(|host| Connect { host: format!("nqn.host-{host}"), ..connect.clone() }).collect()
}

pub struct Queue {
    pub stream: TcpStream,
    pub host: HostQueue,
}

impl Queue {
    /// Opens a connection, and returns it with the answer to `connect`.
    pub fn connect(
        address: &str,
        connect: &Connect,
        habits: Habits,
    ) -> io::Result<(Queue, Completion)> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        let mut queue = Queue { stream, host: HostQueue::new(habits) };
        let connected = queue.run(Request::connect(connect, false))?;
        Ok((queue, connected))
    }

    /// Sends a command, and waits for the next completion.
    ///
    /// # Errors
    /// The socket's, or the target's termination request.
    pub fn run(&mut self, request: Request) -> io::Result<Completion> {
        self.host.submit(request);
        self.completion()
    }

    /// Sends what waits, and waits for the next completion.
    pub fn completion(&mut self) -> io::Result<Completion> {
        let mut space = [0; 16 << 10];
        loop {
            if let Some(completion) = self.host.next_completion().map_err(io::Error::other)? {
                return Ok(completion);
            }
            self.stream.write_all(&self.host.output.split())?;
            match self.stream.read(&mut space)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                count => self.host.input.extend_from_slice(&space[..count]),
            }
        }
    }
}

/// An association.
pub struct Path {
    pub admin: Queue,
    pub io: Queue,
}

impl Path {
    /// Connects both queues.
    #[track_caller]
    pub fn connect(address: &str, connect: &Connect, habits: Habits) -> Path {
        let (mut admin, connected) = Queue::connect(address, connect, habits).expect("it listens");
        assert_eq!(connected.status, Status::SUCCESS);
        assert_eq!(admin.run(Request::enable(true)).expect("it answers").status, Status::SUCCESS);
        let connect = Connect { controller: Some(connected.result as u16), ..connect.clone() };
        let (io, connected) = Queue::connect(address, &connect, habits).expect("it listens");
        assert_eq!(connected.status, Status::SUCCESS);
        Path { admin, io }
    }

    /// Like [`Path::connect`], and waits until the path is open.
    #[track_caller]
    pub fn open(address: &str, connect: &Connect, habits: Habits) -> Path {
        let mut path = Path::connect(address, connect, habits);
        crate::wait::until_true("an open path", 60, || path.is_open());
        path
    }

    /// Whether the path takes I/O.
    #[track_caller]
    pub fn is_open(&mut self) -> bool {
        let log = self.admin.run(Request::ana_log()).expect("it answers");
        log.ana_state().expect("it is never refused") != AnaState::Inaccessible
    }
}
