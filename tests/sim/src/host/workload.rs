//! A simulated host's workload: reads, writes and trims of one volume at a given queue depth, each
//! reported to the oracle.
//!
//! A host tries its targets in turn until one accepts it, times out slow requests, and moves to the
//! next target when its connection breaks. A host with one connection never retries a request; a
//! host with several retries as Linux does.

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::time::Duration;

use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_block::{BlockRange, Epoch};
use ballast_env::clock::Clock;
use ballast_env::network::Address;
use futures_util::StreamExt;
use futures_util::future::LocalBoxFuture;

use crate::coverage::Mark;
use crate::env::SimEnv;
use crate::host::islands::{self, Layout};
use crate::host::multi_conn::{MultiConn, Numbering, Tag};
use crate::host::nbd::{Command, NbdClient, NbdError};
use crate::host::nvme::{self, Multipath};
use crate::oracle::{Oracle, Outcome, Violation, WriteId, stamp};
use crate::rng::Rng;

/// How long a host waits for its lease before it asks again: longer than an election.
const LEASE_PATIENCE: Duration = Duration::from_secs(12);

/// Least time before an NVMe host abandons an association for a slow command.
const NVME_PATIENCE: Duration = Duration::from_secs(3);

/// Period and length of the rests of hosts that take them, in milliseconds.
const REST_EVERY_MS: u64 = 4_000;
const REST_MS: u64 = 1_500;

/// Mean time between two requests of a host that idles, in milliseconds.
const IDLE_MS: u64 = 40;

/// Reads in flight when everything is read back.
const READ_BACK_DEPTH: usize = 16;

/// What a host does, and how fast.
#[derive(Clone, Debug)]
pub struct Mix {
    /// Requests in flight.
    pub depth: u64,
    /// The host's block size in bytes: Ballast's block size, or a sector.
    pub unit: u64,
    /// Blocks of the volume that it uses, from the start: few make conflicts likely.
    pub blocks: u64,
    /// Whether those are scattered over the volume instead ([`islands`]).
    pub scattered: bool,
    /// Smallest request in blocks.
    pub request_blocks_min: u64,
    /// Largest request in blocks.
    pub request_blocks_max: u64,
    /// Of a million requests, how many read.
    pub read_rate: u64,
    /// Of a million requests, how many trim or write zeroes.
    pub zero_rate: u64,
    /// Longest pause between two requests of one slot, in milliseconds.
    pub pause_ms_max: u64,
    /// How long a host waits for an answer before it drops the connection, in milliseconds.
    pub patience_ms: u64,
    /// Whether it rests now and then, at the same time as all others.
    pub rests: bool,
    /// Whether it only reads, through the export for readers.
    pub reader: bool,
    /// Replies after which the host yields the volume to another for a while; 0: never.
    pub leave_after: u64,
    /// Connections that a writer has at a time, used as Linux uses them; 0: one, and no request is
    /// ever repeated.
    pub conns: u64,
    /// Whether such a writer hides from servers that a request has moved to another connection.
    pub moves_hidden: bool,
    /// Whether writers take the volume's lease by force before they connect.
    pub leased: bool,
    /// Whether such writers use NVMe, with a path to each node.
    pub nvme: bool,
}

impl Mix {
    /// How the host's blocks lie in its volume.
    pub fn layout(&self) -> Layout {
        Layout { unit: self.unit, scattered: self.scattered }
    }
}

/// Takes a volume's lease by force for the named host, as an administrator would. Returns the epoch
/// once the previous holder is fenced, or `None` on failure.
pub type Lessor = Rc<dyn Fn(&str) -> LocalBoxFuture<'static, Option<Epoch>>>;

/// How a host reaches its volume.
#[derive(Clone)]
enum Path {
    /// One connection.
    Plain(Rc<NbdClient>),
    /// Several, in one session.
    MultiConn(Rc<MultiConn>),
    /// NVMe paths under one lease.
    Nvme(Rc<Multipath>),
}

impl Path {
    fn is_lost(&self, env: &SimEnv) -> bool {
        match self {
            Path::Plain(client) => client.is_lost(),
            Path::MultiConn(conns) => conns.are_over(env),
            Path::Nvme(paths) => paths.is_refused(),
        }
    }

    fn size(&self) -> u64 {
        match self {
            Path::Plain(client) => client.size(),
            Path::MultiConn(conns) => conns.size(),
            // It may not have been told yet.
            Path::Nvme(_) => u64::MAX,
        }
    }
}

/// A host that uses one volume, shared with the scenario that watches it.
pub struct Host {
    oracle: Rc<Oracle>,
    rng: Rng,
    volume: u64,
    export: String,
    targets: Vec<Address>,
    mix: Mix,
    lessor: Option<Lessor>,
    /// The lease that the host believes it holds.
    epoch: Cell<Option<Epoch>>,
    /// The last lease granted to the host.
    granted: Cell<Option<Epoch>>,
    path: RefCell<Option<(Path, u64)>>,
    /// Free request tags.
    tags: RefCell<Vec<Tag>>,
    /// Ranges being written. Hosts that retry requests avoid overlapping writes.
    writing: RefCell<Vec<BlockRange>>,
    connecting: tokio::sync::Mutex<u64>,
    /// Requests that succeeded or were refused for lack of space.
    answered: Cell<u64>,
    /// The value of `answered` at which the host yields the volume.
    leave_at: Cell<u64>,
    in_flight: Cell<u64>,
    /// See [`Host::idle_until`].
    idle_until_ms: Cell<u64>,
    stopping: Cell<bool>,
    least_patience_ms: Cell<u64>,
    violation: RefCell<Option<Violation>>,
}

impl Host {
    /// A host that will use `export` (the oracle's `volume`) at any of `targets`.
    pub fn new(
        oracle: Rc<Oracle>,
        rng: Rng,
        (volume, export): (u64, &str),
        targets: Vec<Address>,
        mix: Mix,
        lessor: Option<Lessor>,
    ) -> Rc<Self> {
        let first = rng.below(targets.len() as u64);
        Rc::new(Self {
            oracle,
            rng,
            volume,
            export: if mix.reader { format!("{export}@ro") } else { export.to_owned() },
            targets,
            lessor: lessor.filter(|_| mix.leased && !mix.reader),
            mix,
            epoch: Cell::new(None),
            granted: Cell::new(None),
            path: RefCell::new(None),
            tags: RefCell::default(),
            writing: RefCell::default(),
            connecting: tokio::sync::Mutex::new(first),
            answered: Cell::new(0),
            leave_at: Cell::new(u64::MAX),
            in_flight: Cell::new(0),
            idle_until_ms: Cell::new(0),
            stopping: Cell::new(false),
            least_patience_ms: Cell::new(0),
            violation: RefCell::new(None),
        })
    }

    /// The host's process: runs until [`Host::stop`] and then until nothing is in flight.
    pub async fn run(self: Rc<Self>, env: SimEnv) {
        let slots = (0..self.mix.depth).map(|_| {
            let (host, env) = (self.clone(), env.clone());
            async move {
                while !host.stopping.get() {
                    host.rest(&env).await;
                    host.one_request(&env).await;
                    let pause = host.rng.between(0, host.mix.pause_ms_max);
                    let idle = host.idle_until_ms.get().saturating_sub(env.world().now_ms());
                    let idle = idle.min(host.rng.below(2 * IDLE_MS * host.mix.depth));
                    env.sleep(Duration::from_millis(pause.max(idle))).await;
                }
            }
        });
        futures_util::future::join_all(slots).await;
    }

    async fn rest(&self, env: &SimEnv) {
        let rests = if self.mix.rests { REST_MS } else { 0 };
        let left = rests.saturating_sub(env.world().now_ms() % REST_EVERY_MS);
        if left > 0 {
            env.sleep(Duration::from_millis(left)).await;
        }
    }

    /// Throttles the host until `world_ms`: requests that meet no fault cost much and find little.
    pub fn idle_until(&self, world_ms: u64) {
        self.idle_until_ms.set(world_ms);
    }

    /// No new requests from now on.
    pub fn stop(&self) {
        self.stopping.set(true);
    }

    /// Requests that succeeded or were refused for lack of space.
    pub fn answered(&self) -> u64 {
        self.answered.get()
    }

    /// The oracle's number of its volume.
    pub fn volume(&self) -> u64 {
        self.volume
    }

    /// The first guarantee that this host saw broken.
    pub fn violation(&self) -> Option<Violation> {
        self.violation.borrow().clone()
    }

    /// Reads everything that was ever written, `longest` blocks at a time, retrying failed reads.
    pub async fn read_back(&self, env: &SimEnv, longest: u64) {
        // The old connections died with the host's previous process.
        self.path.replace(None);
        let ranges = futures_util::stream::iter(self.to_read_back(longest));
        let read = |range| async move {
            while self.violation().is_none() && !self.read(env, range).await {
                env.sleep(Duration::from_millis(100)).await;
            }
        };
        ranges.for_each_concurrent(READ_BACK_DEPTH, read).await;
    }

    /// The reads that [`Host::read_back`] makes.
    pub fn to_read_back(&self, longest: u64) -> Vec<BlockRange> {
        self.mix.layout().reads_of(self.oracle.written(self.volume, longest as u32))
    }

    async fn one_request(&self, env: &SimEnv) {
        let count = self
            .rng
            .between(self.mix.request_blocks_min, self.mix.request_blocks_max.min(self.mix.blocks));
        let start = self.rng.below(self.mix.blocks - count + 1);
        let range = BlockRange::new(start, count as u32);
        let kind = self.rng.below(1_000_000);
        if kind < self.mix.read_rate || self.mix.reader {
            self.read(env, self.contiguous(range)).await;
        } else {
            let zeroes = kind < self.mix.read_rate + self.mix.zero_rate;
            let range = if zeroes { self.one_moment(range) } else { self.contiguous(range) };
            self.write(env, range, zeroes).await;
        }
    }

    /// The longest part of `range` that is contiguous in the volume.
    fn contiguous(&self, range: BlockRange) -> BlockRange {
        let parts = islands::split(range).take_while(|_| self.mix.scattered);
        parts.max_by_key(|part| part.count).unwrap_or(range)
    }

    /// The part of `range` that can be trimmed atomically: whole Ballast blocks, or sectors within
    /// one block. Partial blocks at the ends would become separate writes.
    fn one_moment(&self, range: BlockRange) -> BlockRange {
        let per_block = BLOCK_SIZE_U64 / self.mix.unit;
        let (start, end) =
            (range.start.next_multiple_of(per_block), range.end() / per_block * per_block);
        if start < end {
            return BlockRange::new(start, (end - start) as u32);
        }
        let left = per_block - range.start % per_block;
        BlockRange::new(range.start, range.count.min(left as u32))
    }

    async fn read(&self, env: &SimEnv, range: BlockRange) -> bool {
        let Some((path, _)) = self.connected(env).await else { return false };
        let token = self.oracle.read_begins(self.volume, range);
        let (offset, length) = self.mix.layout().bytes_of(range);
        let command = Command::Read { offset, length };
        let coverage = env.world().coverage();
        let deposed = coverage.count(Mark::DeposedLeader);
        let answer = self.ask(env, path, command).await;
        let is_beside = coverage.count(Mark::DeposedLeader) > deposed;
        coverage.mark_if(is_beside, Mark::ReadBesideDeposedLeader);
        let Ok(bytes) = answer else { return false };
        let ended = self.oracle.read_ends(token, &bytes);
        self.judge(env, ended);
        true
    }

    fn judge(&self, env: &SimEnv, outcome: Result<(), Violation>) {
        if let Err(violation) = outcome {
            env.world().note(format!("VIOLATION {violation}"));
            self.violation.borrow_mut().get_or_insert(violation);
        }
    }

    async fn write(&self, env: &SimEnv, range: BlockRange, zeroes: bool) {
        let Some((path, attachment)) = self.connected(env).await else { return };
        if self.mix.conns > 0 && self.writing.borrow().iter().any(|busy| busy.overlaps(&range)) {
            return env.sleep(Duration::from_millis(1)).await;
        }
        self.writing.borrow_mut().push(range);
        let id = self.oracle.write_begins_under(attachment, self.volume, range, zeroes);
        env.world().note(format!("{} {id:?} begins {range}", self.export));
        let command = self.write_command(id, range, zeroes);
        let coverage = env.world().coverage();
        let crashes = coverage.count(Mark::Crash);
        let answer = self.ask(env, path, command).await;
        let at = self.writing.borrow().iter().position(|busy| *busy == range);
        self.writing.borrow_mut().swap_remove(at.expect("it is being written"));
        let outcome = match answer {
            Ok(_) => Outcome::Done,
            Err(error) if error.is_refusal() => Outcome::Refused,
            Err(_) => Outcome::Unknown,
        };
        env.world().note(format!("{} {id:?} ends {outcome:?}", self.export));
        let has_crashed = coverage.count(Mark::Crash) > crashes;
        coverage.mark_if(has_crashed && range.count > 1, Mark::CrashDuringWrite);
        coverage.mark_if(outcome == Outcome::Done, Mark::WriteDone);
        coverage.mark_if(outcome == Outcome::Refused, Mark::WriteHeld);
        coverage.mark_if(self.oracle.is_fenced(id), Mark::FencedWrite);
        let ended = self.oracle.write_ends(id, outcome);
        self.judge(env, ended);
    }

    fn write_command(&self, id: WriteId, range: BlockRange, zeroes: bool) -> Command {
        let (offset, length) = self.mix.layout().bytes_of(range);
        if zeroes && self.rng.chance(500_000) {
            return Command::Trim { offset, length };
        }
        if zeroes {
            return Command::WriteZeroes { offset, length };
        }
        let mut data = vec![0; length as usize];
        for (block, bytes) in (range.start..).zip(data.chunks_mut(self.mix.unit as usize)) {
            stamp::put(bytes, self.volume, block, id);
        }
        Command::Write { offset, data }
    }

    /// Runs one command. On a timeout the host drops the connection and all replies pending on it.
    async fn ask(&self, env: &SimEnv, path: Path, command: Command) -> Result<Vec<u8>, NbdError> {
        self.in_flight.set(self.in_flight.get() + 1);
        let outcome = match &path {
            Path::Plain(client) => tokio::select! {
                biased;
                outcome = client.run(command) => outcome,
                () = env.sleep(self.patience()) => Err(NbdError::Lost),
            },
            Path::MultiConn(_) => self.ask_again_and_again(env, command).await,
            Path::Nvme(paths) => paths.run(command, self.patience().max(NVME_PATIENCE)).await,
        };
        self.in_flight.set(self.in_flight.get() - 1);
        match (&outcome, path) {
            (Ok(_), _) => self.answered.set(self.answered.get() + 1),
            (Err(error), _) if error.is_refusal() => self.answered.set(self.answered.get() + 1),
            // An I/O error makes a host look for another path.
            (Err(_), Path::Plain(client)) => self.disconnect(&client),
            (Err(_), Path::MultiConn(_) | Path::Nvme(_)) => {}
        }
        outcome
    }

    /// Resends an unanswered command on another connection, or in the next session, for as long as
    /// the host holds the lease under which it first sent it.
    async fn ask_again_and_again(
        &self,
        env: &SimEnv,
        command: Command,
    ) -> Result<Vec<u8>, NbdError> {
        let epoch = self.epoch.get();
        let known = self.tags.borrow_mut().pop();
        let mut tag = known.unwrap_or_else(|| self.new_tag());
        let mut repeated = false;
        let outcome = loop {
            let path = self.connected(env).await;
            if self.epoch.get() != epoch {
                break Err(NbdError::Lost);
            }
            let Some((Path::MultiConn(conns), _)) = path else { continue };
            conns.lose_some(env);
            match conns.run(env, &mut tag, command.clone(), self.patience()).await {
                Err(NbdError::Lost) => repeated = true,
                // Only the last attempt failed; an earlier one may have taken effect.
                Err(_) if repeated => break Err(NbdError::Lost),
                outcome => break outcome,
            }
        };
        self.tags.borrow_mut().push(tag);
        outcome
    }

    fn new_tag(&self) -> Tag {
        let number = self.in_flight.get();
        let (queue, tag) = ((number % self.mix.conns) as u16, number as u16);
        Tag { queue, tag, count: self.rng.draw() as u32 }
    }

    /// Makes it wait for an answer at least that long from now on.
    pub fn wait_at_least(&self, ms: u64) {
        self.least_patience_ms.set(ms);
    }

    fn patience(&self) -> Duration {
        Duration::from_millis(self.mix.patience_ms.max(self.least_patience_ms.get()))
    }

    /// Connect timeout. A server may take a second to reject a lease that it does not know yet.
    fn open_patience(&self) -> Duration {
        let least = if self.lessor.is_some() { Duration::from_secs(2) } else { Duration::ZERO };
        self.patience().max(least)
    }

    fn disconnect(&self, client: &Rc<NbdClient>) {
        let mut current = self.path.borrow_mut();
        if let Some((Path::Plain(used), _)) = current.as_ref()
            && Rc::ptr_eq(used, client)
        {
            *current = None;
        }
    }

    /// Returns the connection, reconnecting if needed. `None` if this attempt failed.
    async fn connected(&self, env: &SimEnv) -> Option<(Path, u64)> {
        let mut next = self.connecting.lock().await;
        if self.answered.get() >= self.leave_at.get() && !self.stopping.get() {
            self.leave_at.set(u64::MAX);
            self.path.replace(None);
            env.sleep(Duration::from_millis(self.rng.between(50, 1_000))).await;
        }
        let current = self.path.borrow().clone();
        match current {
            Some(current) if !current.0.is_lost(env) => return Some(current),
            Some((Path::MultiConn(conns), _)) => conns.abandon(env),
            Some((Path::Nvme(_), _)) => self.epoch.set(None),
            _ => {}
        }
        self.path.replace(None);
        let export = self.export_name(env).await?;
        let target = self.targets[*next as usize % self.targets.len()].clone();
        *next += 1;
        let began = self.oracle.attach_begins();
        let made = tokio::select! {
            biased;
            made = self.open(env, &target, &export) => {
                self.note_refusal(&made);
                made.ok()
            }
            () = env.sleep(self.open_patience()) => None,
        };
        let Some(path) = made else {
            env.sleep(Duration::from_millis(self.rng.between(1, 200))).await;
            return None;
        };
        assert!(path.size() >= self.mix.blocks * self.mix.unit, "the export is smaller");
        env.world().note(format!("{} connected to {target}", self.export));
        // A retried request spans attachments: a new one fences earlier attempts, not the request.
        let fences = !self.mix.reader && self.mix.conns == 0;
        let attached = || self.oracle.attached(self.volume, began);
        let attachment = if fences { attached() } else { u64::MAX };
        if self.mix.leave_after > 0 && self.mix.conns == 0 {
            self.leave_at.set(self.answered.get() + self.mix.leave_after);
        }
        let made = (path, attachment);
        self.path.replace(Some(made.clone()));
        Some(made)
    }

    async fn open(&self, env: &SimEnv, target: &Address, export: &str) -> io::Result<Path> {
        if let Some(epoch) = self.epoch.get().filter(|_| self.mix.nvme && self.mix.conns > 0) {
            let listed =
                nvme::discover(env, target, epoch).await.ok_or(io::ErrorKind::NotConnected)?;
            let subsystem = listed.ok_or(io::ErrorKind::ConnectionRefused)?;
            let paths = Multipath::start(env, Rng::new(self.rng.draw()), &self.targets, subsystem);
            return Ok(Path::Nvme(Rc::new(paths)));
        }
        let structured = self.rng.chance(500_000);
        if self.mix.conns == 0 || self.mix.reader {
            let client = NbdClient::connect(env, target, export, structured).await?;
            return Ok(Path::Plain(Rc::new(client)));
        }
        let session = self.rng.draw();
        let joint = if export.contains('@') { ',' } else { '@' };
        let mut clients = Vec::new();
        for conn in 0..self.mix.conns {
            let export = format!("{export}{joint}session={session:016x},lane={conn}");
            clients.push(NbdClient::connect(env, target, &export, false).await?);
        }
        let rng = Rng::new(self.rng.draw());
        let numbering = match self.rng.chance(250_000) {
            _ if self.mix.moves_hidden => Numbering::Hidden,
            true => Numbering::Little,
            false => Numbering::Big,
        };
        Ok(Path::MultiConn(Rc::new(MultiConn::new(rng, clients, numbering))))
    }

    /// The name to connect to; takes the lease first, where the host needs one and has none.
    async fn export_name(&self, env: &SimEnv) -> Option<String> {
        let Some(lessor) = &self.lessor else { return Some(self.export.clone()) };
        if self.epoch.get().is_none() {
            let began = self.oracle.attach_begins();
            let taken = tokio::select! {
                biased;
                taken = lessor(&format!("host-{}", env.node().0)) => taken,
                () = env.sleep(LEASE_PATIENCE) => None,
            };
            if taken.is_some() {
                // A new lease fences the previous holder even if this host never connects. If this
                // host held the lease all along, its writes in flight stay valid.
                if self.granted.replace(taken) != taken {
                    self.oracle.attached(self.volume, began);
                }
            } else {
                env.sleep(Duration::from_millis(self.rng.between(50, 500))).await;
            }
            env.world().note(format!("{} lease {taken:?}", self.export));
            self.epoch.set(taken);
        }
        self.epoch.get().map(|epoch| format!("{}@lease={}", self.export, epoch.get()))
    }

    /// A server that refuses the export may do so because another host has the lease now.
    fn note_refusal(&self, made: &io::Result<Path>) {
        if made.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused) {
            self.epoch.set(None);
        }
    }
}
