//! An NVMe device with one path to each node, modelled on Linux.
//!
//! The commands of a lost association are sent again at once on the best open path, while
//! the old sockets may live on for seconds and still deliver them. Paths reconnect for ever, unless
//! a refusal is final.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use ballast_block::Epoch;
use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_env::clock::{Clock, timeout};
use ballast_env::network::Address;
use ballast_env::spawn::OwnedTask;
use ballast_nvme_tcp::host::{Completion, Habits, Request};
use ballast_nvme_tcp::names::{DISCOVERY, PORT, Subsystem, host_nqn};
use ballast_nvme_tcp::wire::Digests;
use ballast_nvme_tcp::{AnaState, Connect, Status};
use tokio::sync::watch;

use crate::env::SimEnv;
use crate::host::nbd::{Command, NbdError};
use crate::host::nvme_queue::Queue;
use crate::rng::Rng;

/// What the CSI driver sets.
const KEEP_ALIVE: Duration = Duration::from_secs(3);
const RECONNECT_MS_MAX: u64 = 2_000;

/// How long an association may take to stand.
const CONNECT_MAX: Duration = Duration::from_secs(10);

/// Longest time that a node may still hold connections that the host has abandoned.
const ZOMBIE_MS_MAX: u64 = 3_000;

/// Commands per million that are stuck in the socket when the host abandons their association.
const STUCK_RATE: u64 = 3_000;

/// A device, and the tasks that keep its paths connected.
pub struct Multipath {
    device: Rc<Device>,
    path_tasks: RefCell<Vec<Option<OwnedTask>>>,
}

struct Device {
    env: SimEnv,
    rng: Rng,
    connect: Connect,
    habits: Habits,
    stuck_rate: Cell<u64>,
    size: Cell<u64>,
    scans: Cell<u64>,
    losses: Cell<u64>,
    paths: watch::Sender<Vec<Path>>,
}

#[derive(Clone)]
enum Path {
    Connecting,
    Live(Rc<Association>, AnaState),
    /// It was refused for good.
    Removed,
}

struct Association {
    admin: Queue,
    io: Queue,
    abandoned: watch::Sender<bool>,
}

/// The NVMe port of the node that has this address for NBD.
pub fn portal(nbd: &Address) -> Address {
    let Address::Tcp(nbd) = nbd else { panic!("hosts reach nodes by TCP") };
    Address::Tcp(std::net::SocketAddr::new(nbd.ip(), PORT))
}

fn good(completion: Completion) -> Option<Completion> {
    (completion.status == Status::SUCCESS).then_some(completion)
}

/// Asks a node's discovery controller for the subsystem of this host's lease. The inner `None`
/// means that the node lists no such lease.
pub async fn discover(env: &SimEnv, node: &Address, lease: Epoch) -> Option<Option<Subsystem>> {
    let (subsystem, host) = (DISCOVERY.to_owned(), host_nqn(&format!("host-{}", env.node().0)));
    let connect = Connect { subsystem, host, controller: None, keep_alive: Duration::ZERO };
    let queue = Queue::open(env, &portal(node), Habits::default()).await?;
    good(queue.run(Request::connect(&connect, true)).await?)?;
    good(queue.run(Request::enable(true)).await?)?;
    let log = good(queue.run(Request::log(0x70, 16 << 10)).await?)?.data;
    let name = |entry: &[u8]| {
        Subsystem::parse(str::from_utf8(&entry[256..512]).ok()?.trim_end_matches('\0'))
    };
    Some(log.chunks(1024).filter_map(name).find(|it| it.lease == Some(lease)))
}

impl Multipath {
    /// Begins to connect to the nodes that serve NBD at `nodes`.
    pub fn start(env: &SimEnv, rng: Rng, nodes: &[Address], subsystem: Subsystem) -> Self {
        let (subsystem, host) =
            (subsystem.to_string(), host_nqn(&format!("host-{}", env.node().0)));
        let habits = Habits {
            digests: Digests { header: rng.chance(300_000), data: rng.chance(300_000) },
            in_capsule_max: *rng.pick(&[0, 8 << 10, 1 << 20, 1 << 20]),
            piece_max: *rng.pick(&[6 << 10, 1 << 20]),
        };
        let device = Rc::new(Device {
            env: env.clone(),
            rng,
            connect: Connect { subsystem, host, controller: None, keep_alive: KEEP_ALIVE },
            habits,
            stuck_rate: Cell::new(STUCK_RATE),
            size: Cell::new(0),
            scans: Cell::new(0),
            losses: Cell::new(0),
            paths: watch::Sender::new(vec![Path::Connecting; nodes.len()]),
        });
        let keep =
            |(index, node)| Some(OwnedTask(env.spawn(device.clone().keep(index, portal(node)))));
        Self { path_tasks: RefCell::new(nodes.iter().enumerate().map(keep).collect()), device }
    }

    /// Loses no association by itself from now on.
    pub fn behave(&self) {
        self.device.stuck_rate.set(0);
    }

    /// Disconnects a path for good.
    pub fn remove(&self, index: usize) {
        self.path_tasks.borrow_mut()[index] = None;
        self.device.set(index, Path::Removed);
    }

    /// Each path's state; `None` while it is not connected.
    pub fn states(&self) -> Vec<Option<AnaState>> {
        let state = |path: &Path| if let Path::Live(_, state) = path { Some(*state) } else { None };
        self.device.paths.borrow().iter().map(state).collect()
    }

    /// The size in bytes that a node has told last.
    pub fn size(&self) -> u64 {
        self.device.size.get()
    }

    /// How often a node has told the size.
    pub fn scans(&self) -> u64 {
        self.device.scans.get()
    }

    /// How many associations have ended.
    pub fn losses(&self) -> u64 {
        self.device.losses.get()
    }

    /// Whether the lease is over. One final refusal is enough, as it is for the CSI driver.
    pub fn is_refused(&self) -> bool {
        let (paths, path_tasks) = (self.device.paths.borrow(), self.path_tasks.borrow());
        paths
            .iter()
            .zip(&*path_tasks)
            .any(|(path, kept)| matches!(path, Path::Removed) && kept.is_some())
    }

    /// Runs a command, on as many associations as it takes. One that has not answered after
    /// `patience` is abandoned.
    ///
    /// # Errors
    /// [`NbdError::Lost`] if the outcome is unknown; else the error that NBD would give.
    pub async fn run(&self, command: Command, patience: Duration) -> Result<Vec<u8>, NbdError> {
        let (device, request) = (&self.device, request_of(command));
        let mut is_repeated = false;
        loop {
            let association = self.usable().await.ok_or(NbdError::Lost)?;
            let mut abandoned = association.abandoned.subscribe();
            let completion = if device.rng.chance(device.stuck_rate.get()) {
                device.haunt(association.clone(), Some(request.clone()));
                None
            } else {
                tokio::select! {
                    biased;
                    _ = abandoned.wait_for(|&it| it) => None,
                    ran = timeout(&device.env, patience, association.io.run(request.clone())) => ran.flatten(),
                }
            };
            match completion {
                Some(done) if done.status == Status::SUCCESS => return Ok(done.data.to_vec()),
                // An earlier attempt may have taken effect.
                Some(done) if done.status.is_final() && is_repeated => return Err(NbdError::Lost),
                Some(done) if done.status == Status::NO_SPACE => return Err(NbdError::Errno(28)),
                Some(done) if done.status.is_final() => return Err(NbdError::Errno(5)),
                Some(_) => {}
                None => _ = association.abandoned.send_replace(true),
            }
            is_repeated = true;
        }
    }

    /// Waits for a path that takes I/O. `None` once the lease is over.
    async fn usable(&self) -> Option<Rc<Association>> {
        let mut paths = self.device.paths.subscribe();
        while !self.is_refused() {
            let usable = |path: &Path| match path {
                Path::Live(it, state)
                    if *state != AnaState::Inaccessible && !*it.abandoned.borrow() =>
                {
                    Some((*state as u8, it.clone()))
                }
                _ => None,
            };
            // Among equals any will do, as with the policies round-robin and queue-depth.
            let rank = |it: &(u8, _)| (it.0, self.device.rng.draw());
            let best = paths.borrow_and_update().iter().filter_map(usable).min_by_key(rank);
            if let Some((_, association)) = best {
                return Some(association);
            }
            paths.changed().await.ok()?;
        }
        None
    }
}

fn request_of(command: Command) -> Request {
    let blocks =
        |offset: u64, length: u32| (offset / BLOCK_SIZE_U64, length / BLOCK_SIZE_U64 as u32);
    match command {
        Command::Write { offset, data } => Request::write(offset / BLOCK_SIZE_U64, data.into()),
        Command::Read { offset, length } => {
            let (start, count) = blocks(offset, length);
            Request::read(start, count)
        }
        // Write Zeroes can name fewer blocks than a trim.
        Command::WriteZeroes { offset, length } if blocks(offset, length).1 <= 1 << 16 => {
            let (start, count) = blocks(offset, length);
            Request::write_zeroes(start, count)
        }
        Command::Trim { offset, length } | Command::WriteZeroes { offset, length } => {
            Request::trim(&[blocks(offset, length)])
        }
        Command::Flush => Request::flush(),
        Command::BlockStatus { .. } => panic!("NVMe has no such command"),
    }
}

impl Device {
    fn set(&self, index: usize, path: Path) {
        self.paths.send_modify(|paths| paths[index] = path);
    }

    /// Keeps the sockets of an association that was abandoned, and sends `stuck` at their end.
    fn haunt(&self, association: Rc<Association>, stuck: Option<Request>) {
        let (env, delay) = (self.env.clone(), self.rng.between(0, ZOMBIE_MS_MAX));
        self.env.spawn(async move {
            env.sleep(Duration::from_millis(delay)).await;
            if let Some(request) = stuck {
                timeout(&env, KEEP_ALIVE, association.io.run(request)).await;
            }
        });
    }

    async fn keep(self: Rc<Self>, index: usize, portal: Address) {
        loop {
            match timeout(&self.env, CONNECT_MAX, self.associate(&portal)).await.flatten() {
                Some(Ok(association)) => {
                    let association = Rc::new(association);
                    let mut abandoned = association.abandoned.subscribe();
                    tokio::select! {
                        biased;
                        _ = abandoned.wait_for(|&it| it) => {}
                        () = association.io.lost() => {}
                        _ = self.keep_alive(&association) => {}
                        _ = self.follow_events(index, &association) => {}
                    }
                    association.abandoned.send_replace(true);
                    self.losses.set(self.losses.get() + 1);
                    self.set(index, Path::Connecting);
                    if self.rng.chance(self.stuck_rate.get() * 100) {
                        self.haunt(association, None);
                    }
                }
                Some(Err(status)) if status.is_final() => return self.set(index, Path::Removed),
                Some(Err(_)) | None => {}
            }
            self.env.sleep(Duration::from_millis(self.rng.between(100, RECONNECT_MS_MAX))).await;
        }
    }

    async fn associate(&self, portal: &Address) -> Option<Result<Association, Status>> {
        let has_flow_control = self.rng.chance(500_000);
        let admin = Queue::open(&self.env, portal, self.habits).await?;
        let connected = admin.run(Request::connect(&self.connect, has_flow_control)).await?;
        if connected.status != Status::SUCCESS {
            return Some(Err(connected.status));
        }
        good(admin.run(Request::enable(true)).await?)?;
        let connect = Connect { controller: Some(connected.result as u16), ..self.connect.clone() };
        let io = Queue::open(&self.env, portal, self.habits).await?;
        Some(match io.run(Request::connect(&connect, has_flow_control)).await?.status {
            Status::SUCCESS => Ok(Association { admin, io, abandoned: watch::Sender::new(false) }),
            status => Err(status),
        })
    }

    async fn keep_alive(&self, association: &Association) -> Option<()> {
        loop {
            self.env.sleep(KEEP_ALIVE / 2).await;
            timeout(&self.env, KEEP_ALIVE, association.admin.run(Request::keep_alive())).await??;
        }
    }

    /// Uses a path only once it has told the namespace's size, as Linux does.
    ///
    /// # Panics
    /// When an open path turns into a standby, or the namespace shrinks.
    async fn follow_events(&self, index: usize, association: &Rc<Association>) -> Option<()> {
        let admin = &association.admin;
        good(admin.run(Request::allow_events()).await?)?;
        let (mut state, mut has_namespace, mut scans) = (AnaState::Inaccessible, false, true);
        loop {
            let known = self.size.get();
            if scans && let Some(size) = admin.run(Request::namespace()).await?.size() {
                assert!(size >= known, "the namespace shrinks from {known} to {size} bytes");
                self.size.set(size.max(self.size.get()));
                self.scans.set(self.scans.get() + 1);
                has_namespace = true;
            }
            let now =
                admin.run(Request::ana_log()).await?.ana_state().expect("it is never refused");
            assert!(
                now != AnaState::Inaccessible || state == now,
                "an open path is a standby again"
            );
            state = now;
            let shown = if has_namespace { state } else { AnaState::Inaccessible };
            self.set(index, Path::Live(association.clone(), shown));
            scans = !admin.run(Request::event()).await?.is_ana_event();
        }
    }
}
