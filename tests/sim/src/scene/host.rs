//! A host of a scripted scenario. Checks nothing itself: it reports all I/O to the scene's oracle.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use ballast_block::{BlockRange, Epoch, NodeId};
use ballast_cluster::LeaseMode;
use ballast_control::Node;
use ballast_env::clock::timeout;

use super::{Asked, Judge, PATIENCE_MS, Scene};
use crate::admin::ByName;
use crate::admin::lease_request;
use crate::ballast::{Ballast, volume_name};
use crate::env::SimEnv;
use crate::host::nbd::{Command, NbdClient, NbdError};
use crate::machine::Machine;
use crate::oracle::{Outcome, Value, stamp};
use crate::world::World;

/// A host driven by a script. The oracle checks everything it observes.
pub struct ScriptHost {
    world: World,
    volume: u64,
    unit: u64,
    machine: Machine,
    env: SimEnv,
    ballast: Ballast,
    judge: Rc<Judge>,
    /// The lease that it attaches under; none before it has taken one.
    lease: Cell<Option<Taken>>,
    client: RefCell<Option<(Rc<NbdClient>, u64)>>,
}

#[derive(Clone, Copy)]
struct Taken {
    epoch: Epoch,
    shared: bool,
}

impl ScriptHost {
    /// Creates a host on `machine` for the scene's current volume.
    pub(super) fn new(scene: &Scene, machine: Machine, env: SimEnv) -> Self {
        Self {
            world: scene.world.clone(),
            volume: scene.volume.get(),
            unit: scene.unit.get(),
            machine,
            env,
            ballast: scene.ballast.clone(),
            judge: scene.judge.clone(),
            lease: Cell::new(None),
            client: RefCell::default(),
        }
    }

    /// Takes the volume's lease through a node, and returns whether that succeeded within
    /// `limit_ms`. With `force`, the previous holder must be fenced by then.
    pub async fn take_lease(
        &self,
        through: NodeId,
        mode: LeaseMode,
        force: bool,
        limit_ms: u64,
    ) -> bool {
        let host = format!("host-{}", self.id().0);
        let ask = lease_request(&host, mode, force);
        let began = self.judge.oracle.attach_begins();
        let asked = Asked::new(&self.world);
        let (state, ballast, world) = (asked.state.clone(), self.ballast.clone(), &self.world);
        let lease = ballast.lease(world.clone(), through, self.volume as usize, ask);
        self.machine.inject(async move {
            state.replace(Some(lease.await));
        });
        let Some(epoch) = asked.within(limit_ms).await.flatten() else { return false };
        let shared = mode == LeaseMode::Writers;
        if !shared {
            self.judge.oracle.attached(self.volume, began);
        }
        self.lease.set(Some(Taken { epoch, shared }));
        true
    }

    /// Ends its lease, through a node.
    pub async fn release_lease(&self, scene: &Scene, through: NodeId) {
        let epoch = self.lease.take().expect("it has one").epoch;
        let (host, name) = (format!("host-{}", self.id().0), volume_name(self.volume as usize));
        let release = move |node: Node| async move {
            node.control().release_named(&name, &host, Some(epoch), None).await
        };
        assert_eq!(scene.ask(through, release).await, Ok(true));
    }

    fn export(&self) -> String {
        let name = volume_name(self.volume as usize);
        match self.lease.get() {
            None => name,
            Some(lease) => format!("{name}@lease={}", lease.epoch.get()),
        }
    }

    /// Tries once to reconnect, as a client unaware of any takeover would. The oracle keeps the old
    /// attachment, so a write that succeeds after a newer one was admitted is a violation.
    pub async fn reconnect(&self, through: NodeId) -> bool {
        let Some(client) = self.try_connect(through, &self.export()).await else { return false };
        let number = self.client.borrow().as_ref().expect("it was attached").1;
        self.client.replace(Some((client, number)));
        true
    }

    /// Tries once to attach as a writer, and returns whether the node accepted.
    pub async fn can_attach(&self, through: NodeId) -> bool {
        self.try_connect(through, &self.export()).await.is_some()
    }

    /// Begins to attach as a writer, and hangs up after `patience_ms`.
    pub async fn abandon_attaching(&self, through: NodeId, patience_ms: u64) {
        let (env, export) = (self.env.clone(), self.export());
        let target = self.ballast.nbd_address(through);
        self.machine.inject(async move {
            let connecting = NbdClient::connect(&env, &target, &export, true);
            timeout(&env, Duration::from_millis(patience_ms), connecting).await;
        });
        self.pause(patience_ms).await;
    }

    /// Tries once to attach as a writer under `epoch`, which may be another host's lease.
    pub async fn can_attach_under(&self, through: NodeId, epoch: Epoch) -> bool {
        let export = format!("{}@lease={}", volume_name(self.volume as usize), epoch.get());
        self.try_connect(through, &export).await.is_some()
    }

    /// The lease that it has taken last.
    pub fn epoch(&self) -> Option<Epoch> {
        self.lease.get().map(|taken| taken.epoch)
    }

    /// Begins any `work` in its process. The oracle sees nothing of it.
    pub fn does<T: 'static, F: Future<Output = T> + 'static>(
        &self,
        work: impl FnOnce(SimEnv) -> F,
    ) -> Asked<T> {
        let (asked, work) = (Asked::new(&self.world), work(self.env.clone()));
        let state = asked.state.clone();
        self.machine.inject(async move { _ = state.replace(Some(work.await)) });
        asked
    }

    /// Its machine.
    pub fn id(&self) -> NodeId {
        self.machine.id()
    }

    /// Lets time pass.
    pub async fn pause(&self, ms: u64) {
        self.world.sleep_ms(ms).await;
    }

    /// Attaches as the volume's writer through a node, retrying until that succeeds.
    pub async fn attach(&self, through: NodeId) {
        // Holders of a shared lease do not fence each other.
        let alone = self.lease.get().is_none_or(|lease| !lease.shared);
        self.connect(through, self.export(), alone).await;
    }

    /// Attaches as a writer with the `hold` option, for clients that retry unanswered requests.
    pub async fn attach_holding(&self, through: NodeId) {
        let export = self.export();
        let joint = if export.contains('@') { ',' } else { '@' };
        self.connect(through, format!("{export}{joint}hold"), true).await;
    }

    /// Reads the volume through a node from now on.
    pub async fn attach_reader(&self, through: NodeId) {
        let export = format!("{}@ro", volume_name(self.volume as usize));
        self.connect(through, export, false).await;
    }

    /// The same under its lease.
    pub async fn attach_leased_reader(&self, through: NodeId) {
        self.connect(through, self.export().replace('@', "@ro,"), false).await;
    }

    /// Tries once to attach as a reader, and returns whether the node accepted.
    pub async fn can_attach_reader(&self, through: NodeId) -> bool {
        let export = format!("{}@ro", volume_name(self.volume as usize));
        self.try_connect(through, &export).await.is_some()
    }

    async fn connect(&self, through: NodeId, export: String, fences: bool) {
        self.client.replace(None);
        let end = self.world.now_ms() + PATIENCE_MS;
        loop {
            let began = self.judge.oracle.attach_begins();
            if let Some(client) = self.try_connect(through, &export).await {
                let attached = || self.judge.oracle.attached(self.volume, began);
                let number = if fences { attached() } else { u64::MAX };
                self.client.replace(Some((client, number)));
                return;
            }
            assert!(self.world.now_ms() < end, "{through} lets no host in");
            self.world.sleep_ms(50).await;
        }
    }

    async fn try_connect(&self, through: NodeId, export: &str) -> Option<Rc<NbdClient>> {
        let made = Asked::new(&self.world);
        let (state, env, export) = (made.state.clone(), self.env.clone(), export.to_owned());
        let target = self.ballast.nbd_address(through);
        self.machine.inject(async move {
            let client = NbdClient::connect(&env, &target, &export, true).await;
            state.replace(Some(client.ok().map(Rc::new)));
        });
        made.within(PATIENCE_MS).await.flatten()
    }

    /// Tries once to open any export for [`ScriptHost::ask`], and returns its size.
    ///
    /// # Errors
    /// The server's refusal.
    pub async fn open(&self, through: NodeId, export: &str) -> Result<u64, String> {
        let made = Asked::new(&self.world);
        let (state, env, export) = (made.state.clone(), self.env.clone(), export.to_owned());
        let target = self.ballast.nbd_address(through);
        self.machine.inject(async move {
            state.replace(Some(NbdClient::connect_for_status(&env, &target, &export).await));
        });
        let client = made.within(PATIENCE_MS).await.expect("a handshake ends");
        let client = Rc::new(client.map_err(|error| error.to_string())?);
        self.client.replace(Some((client.clone(), u64::MAX)));
        Ok(client.size())
    }

    /// Runs a command that the oracle is not told of.
    pub async fn ask(&self, command: Command) -> Result<Vec<u8>, NbdError> {
        let asked = Asked::new(&self.world);
        let state = asked.state.clone();
        self.run(command, move |answer| drop(state.replace(Some(answer))));
        asked.within(PATIENCE_MS).await.expect("a command ends")
    }

    fn run(&self, command: Command, told: impl FnOnce(Result<Vec<u8>, NbdError>) + 'static) {
        let client = self.client.borrow().clone().expect("attached").0;
        self.machine.inject(async move { told(client.run(command).await) });
    }

    /// Offset and length in bytes.
    fn bytes_of(&self, range: BlockRange) -> (u64, u32) {
        (range.start * self.unit, range.count * self.unit as u32)
    }

    fn begin(&self, range: BlockRange, zeroes: bool) -> Asked<Outcome> {
        let attachment = self.client.borrow().as_ref().expect("attached").1;
        let oracle = &self.judge.oracle;
        let id = oracle.write_begins_under(attachment, self.volume, range, zeroes);
        let (offset, length) = self.bytes_of(range);
        let command = if zeroes {
            Command::Trim { offset, length }
        } else {
            let mut data = vec![0; length as usize];
            for (block, bytes) in (range.start..).zip(data.chunks_mut(self.unit as usize)) {
                stamp::put(bytes, self.volume, block, id);
            }
            Command::Write { offset, data }
        };
        let asked = Asked::new(&self.world);
        let (state, judge) = (asked.state.clone(), self.judge.clone());
        self.run(command, move |answer| {
            let outcome = match answer {
                Ok(_) => Outcome::Done,
                Err(error) if error.is_refusal() => Outcome::Refused,
                Err(_) => Outcome::Unknown,
            };
            judge.note(judge.oracle.write_ends(id, outcome));
            state.replace(Some(outcome));
        });
        asked
    }

    /// Begins to write a range.
    pub fn write(&self, range: BlockRange) -> Asked<Outcome> {
        self.begin(range, false)
    }

    /// Begins to trim a range.
    pub fn trim(&self, range: BlockRange) -> Asked<Outcome> {
        self.begin(range, true)
    }

    /// Writes a range, which must succeed.
    pub async fn must_write(&self, range: BlockRange) {
        let outcome = self.write(range).within(PATIENCE_MS).await;
        assert_eq!(outcome, Some(Outcome::Done), "write of {range}");
    }

    /// Begins to read a range. The result is `None` after an error.
    pub fn read(&self, range: BlockRange) -> Asked<Option<Vec<Value>>> {
        let token = self.judge.oracle.read_begins(self.volume, range);
        let (offset, length) = self.bytes_of(range);
        let asked = Asked::new(&self.world);
        let (state, judge, volume) = (asked.state.clone(), self.judge.clone(), self.volume);
        self.run(Command::Read { offset, length }, move |answer| {
            let values = answer.ok().map(|bytes| {
                judge.note(judge.oracle.read_ends(token, &bytes));
                // Unrecognised contents were recorded as a violation above.
                let values = judge.oracle.recognise(volume, range, &bytes);
                values.unwrap_or_else(|_| vec![Value::Zero; range.count as usize])
            });
            state.replace(Some(values));
        });
        asked
    }
}
