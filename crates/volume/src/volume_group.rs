//! A volume's group on this node: the interface that the node calls to read, write and attach.
//!
//! Steps 3 and 4 of a write begin here (`execute`). A replica that does not lead returns an error
//! with a hint; nothing is forwarded from here.
//!
//! Before: `crates/node/src/hosts/client.rs`, or `crates/node/src/hosts/mod.rs` for an operation
//! from another node. After: `crates/volume/src/write.rs` or `crates/volume/src/read.rs`.

use std::any::Any;
use std::cell::{Cell, OnceCell, Ref, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use ballast_block::buffer::BufferPool;
use ballast_block::command::ReadPart;
use ballast_block::{
    AttachmentId, ByteRange, GroupId, IoError, KeyId, NodeId, NodeShard, Payload, ReplicaId,
};
use ballast_env::Env;
use ballast_env::planted::PlantedBug;
use ballast_env::spawn::OwnedTask;
use ballast_raft_store::entry::{Command, Origin};
use ballast_raft_store::replica::{DamagedBlock, LostBlock, Replica};
use ballast_raft_store::types::{ApplyReply, Member, TypeConfig};
use ballast_secure::at_rest::Keyring;
use futures_util::future::LocalBoxFuture;
use openraft::RaftNetworkFactory;
use openraft::network::NetSnapshot;
use prost::Message;
use thiserror::Error;

use crate::acks::NotesAcks;
use crate::admission::Patch;
use crate::batching::{self, WriteBatcher};
use crate::ciphers::Ciphers;
use crate::command::{ControlReply, VolumeCommand};
use crate::group::{Group, ProposeError, RaftSettings, StartGroupError};
use crate::hold::{self, Holds};
use crate::intake::Intake;
use crate::locks::RangeLocks;
use crate::outrun::Lead;
use crate::raft_snapshot::{Checkpoint, GroupSnapshot};
use crate::read_gate::GateShut;
use crate::rewrite::Progress;
use crate::split::Operation;
use crate::stages::Stages;
use crate::state::{FoundingV1, PLANTED, VolumeState};

/// What a write waits for between its reservation and its proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Waits {
    /// Its turn on the leader's pool.
    ForItsPool,
    /// A follower on a crowded pool.
    ForAFollower,
}

/// The services that a volume group needs from its node.
pub trait NodeServices: 'static {
    /// Tries to reserve space for a write in the pools of all `members`, without waiting
    /// (hazard **full-follower**). A node that sends no space reports is ignored: it lags, and
    /// either catches up or is not part of the majority.
    fn reserve_space(&self, members: &[NodeShard], ask: SpaceRequest) -> Reservation;

    /// Queues for a reservation, so that small writes can't starve a large one. Returns
    /// [`Reservation::Wait`] when this attempt times out; a prompt retry keeps its queue position.
    fn wait_for_space(
        &self,
        members: Vec<NodeShard>,
        ask: SpaceRequest,
    ) -> LocalBoxFuture<'static, Reservation>;

    /// Keeps a reservation of `bytes` until the result is dropped. Otherwise it ends with each
    /// member's next space report, which does not know of a write that still waits here.
    fn keep_reserved(&self, members: Vec<NodeShard>, bytes: u64, waits: Waits) -> Box<dyn Any>;

    /// The node's wrapping keys.
    fn keyring(&self) -> Arc<Keyring>;

    /// Whether the cluster has abandoned that replica. It stays a voter until it has a successor.
    fn is_abandoned(&self, node: NodeId, replica: ReplicaId) -> bool;

    /// Whether a member's pool is so nearly full that writes must count the live data they add.
    fn is_scarce(&self, members: &[NodeShard]) -> bool;

    /// Reports that `bytes` of the volume were freed: they no longer count against its share of the
    /// remaining space.
    fn give_back(&self, bytes: u64);

    /// Asks the other replicas of `group_id` for a block that is damaged here.
    fn fetch_block(
        &self,
        group_id: GroupId,
        wanted: DamagedBlock,
    ) -> LocalBoxFuture<'static, Option<Payload>>;

    /// Whether the maps of all other replicas of its volume have lost that block too.
    fn is_lost_everywhere(&self, lost: LostBlock) -> LocalBoxFuture<'static, bool>;
}

/// A write's request for space. Attachment and request number identify a retry, which keeps its
/// queue position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpaceRequest {
    /// The attachment that writes.
    pub attachment: AttachmentId,
    /// The write's request number.
    pub request: u64,
    /// The space that the write takes in a pool, in bytes.
    pub bytes: u64,
    /// The live data that the write adds, in bytes. A full pool accepts only writes that add none.
    pub adds: u64,
    /// The term in which this replica leads.
    pub term: u64,
}

/// The result of a request for space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reservation {
    /// The space is reserved: propose the write.
    Taken,
    /// Not yet: space is being freed, writers are throttled to allow that, or a pool is full.
    Wait,
    /// The write has waited as long as it may, and got no space.
    Full,
}

/// Why an operation has no result here.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum ExecuteError {
    /// Ask another node; the outcome of a write is unknown, a retry must carry the same request.
    #[error("this replica does not lead")]
    NotLeader {
        /// The node to ask next, if it is known.
        hint: Option<Member>,
    },
    /// The volume's group has stopped on this node: ask another.
    #[error("the volume's group has stopped on this node")]
    Stopped,
    /// The write has had no effect: it waits for space in a pool or for earlier writes to be
    /// answered, or the volume's data key has changed. Retry with the same request number.
    #[error("not admitted yet: the write was not proposed")]
    NotAdmittedYet,
    /// The operation failed for good.
    #[error(transparent)]
    Failed(#[from] IoError),
}

impl From<ProposeError> for ExecuteError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader { hint } => ExecuteError::NotLeader { hint },
            ProposeError::Stopped => ExecuteError::Stopped,
        }
    }
}

impl From<GateShut> for ExecuteError {
    fn from(shut: GateShut) -> Self {
        ExecuteError::NotLeader { hint: shut.hint }
    }
}

/// The result of an operation.
#[derive(Clone, Debug)]
pub enum OperationReply {
    /// The bytes read, in order, and for each block with data the checksum of the part that was
    /// read (`crcs_at`). There are no checksums if all blocks were decrypted.
    Data(Vec<ReadPart>, Vec<u32>),
    /// Written and durable on a majority.
    Done,
    /// Runs of blocks: allocated or not, and how many.
    Status(Vec<(bool, u32)>),
}

pub(crate) struct Inner {
    pub(crate) group: Group,
    pub(crate) state: Rc<RefCell<VolumeState>>,
    pub(crate) holds: Holds,
    pub(crate) locks: RangeLocks,
    pub(crate) intake: Intake,
    pub(crate) lead: Lead,
    pub(crate) buffers: BufferPool,
    pub(crate) services: Rc<dyn NodeServices>,
    pub(crate) stages: Stages,
    pub(crate) batcher: Rc<WriteBatcher>,
    _batches: OnceCell<OwnedTask>,
    founding: FoundingV1,
    /// Whether the volume reads through to a base.
    pub(crate) is_clone: bool,
    pub(crate) ciphers: Ciphers,
    /// See [`VolumeGroup::take_missed_key`].
    pub(crate) missed_key: Cell<Option<KeyId>>,
    /// Set while this member runs a rewrite.
    pub(crate) progress: Cell<Option<Progress>>,
    /// See [`VolumeGroup::reads_answered`].
    pub(crate) reads: Cell<u64>,
}

/// This node's member of a volume's group. Clones share it.
pub struct VolumeGroup {
    pub(crate) inner: Rc<Inner>,
}

impl Clone for VolumeGroup {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone() }
    }
}

impl VolumeGroup {
    /// Starts `replica` as a member of its group.
    pub async fn start<N>(
        env: Env,
        replica: Replica,
        network: N,
        settings: RaftSettings,
        checkpoint: Checkpoint,
        services: Rc<dyn NodeServices>,
        buffers: BufferPool,
    ) -> Result<Self, StartGroupError>
    where
        N: RaftNetworkFactory<TypeConfig> + NotesAcks,
        N::Network: NetSnapshot<TypeConfig, SnapshotData = GroupSnapshot>,
    {
        let group_id = replica.group_id();
        let (founding, mut state) = VolumeState::of(&replica.descriptor())
            .map_err(|problem| StartGroupError::StateUnreadable { group_id, problem })?;
        state.planted = PLANTED.into_iter().find(|bug| env.is_planted(*bug));
        let (state, is_clone) = (Rc::new(RefCell::new(state)), replica.descriptor().base.is_some());
        let ciphers = Ciphers::new(services.keyring(), replica.clone(), buffers.clone());
        let group =
            Group::start(env, replica, state.clone(), network, settings, checkpoint).await?;
        let inner = Inner {
            group,
            state,
            holds: Holds::default(),
            locks: RangeLocks::default(),
            intake: Intake::default(),
            lead: Lead::default(),
            buffers,
            services,
            stages: Stages::default(),
            batcher: Rc::default(),
            _batches: OnceCell::new(),
            founding,
            is_clone,
            ciphers,
            missed_key: Cell::new(None),
            progress: Cell::new(None),
            reads: Cell::new(0),
        };
        let inner = Rc::new(inner);
        let batches = batching::run_timer(Rc::downgrade(&inner), inner.batcher.clone());
        let task = OwnedTask(inner.group.env().spawn(batches));
        inner._batches.set(task).expect("set once");
        Ok(Self { inner })
    }

    /// The Raft group.
    pub fn group(&self) -> &Group {
        &self.inner.group
    }

    /// The replicated state as it is applied here.
    pub fn state(&self) -> Ref<'_, VolumeState> {
        self.inner.state.borrow()
    }

    /// How many reads of hosts this member has answered since its start, also of snapshots.
    pub fn reads_answered(&self) -> u64 {
        self.inner.reads.get()
    }

    /// The name and size that the volume was created with.
    pub fn founding(&self) -> &FoundingV1 {
        &self.inner.founding
    }

    /// Does one operation, if this replica leads. Reads are linearizable; a write is durable on a
    /// majority and applied here when it is answered.
    pub async fn execute(
        &self,
        origin: Origin,
        operation: Operation,
    ) -> Result<OperationReply, ExecuteError> {
        // Rare paths are boxed, here and below: every command allocates and copies this future.
        if !self.inner.holds.is_empty() {
            Box::pin(hold::pass(self, &operation)).await;
        }
        match operation {
            Operation::Read(range) => self.read(&origin, range).await,
            Operation::Status(range) => Box::pin(self.status(&origin, range)).await,
            Operation::Write { offset, data, crcs } => {
                let range = ByteRange::new(offset, data.len() as u64);
                self.write(origin, range, Patch::Data(data, crcs)).await
            }
            Operation::Zero(range) => self.write(origin, range, Patch::Zeroes).await,
            Operation::Trim { start, count } => Box::pin(self.trim(origin, start, count)).await,
        }
    }

    /// Proposes a control command, and returns the state after it.
    pub async fn control(&self, command: VolumeCommand) -> Result<ControlReply, ExecuteError> {
        let command = Command::control(command.to_log());
        match self.inner.group.propose(command, None).await? {
            (_, ApplyReply::Control(bytes)) => {
                Ok(ControlReply::decode(bytes).expect("our own machine's encoding"))
            }
            (id, reply) => unreachable!("control entry {id} was answered {reply}"),
        }
    }

    /// Whether the leader of `term` serves no host yet, because the volume may have lost
    /// acknowledged writes and still has the leases of that time.
    pub fn awaits_end_of_leases(&self, term: u64) -> bool {
        self.state().leases().predates_rewind(term)
            && !self.inner.group.env().is_planted(PlantedBug::LeasesOutliveRewind)
    }

    /// Stops the member on this node.
    pub async fn stop(&self) {
        self.inner.group.stop().await;
    }
}
