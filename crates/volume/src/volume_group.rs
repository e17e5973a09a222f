//! A volume's group on this node: the interface that the node calls to read, write and attach.
//!
//! A replica that does not lead returns an error with a hint; nothing is forwarded from here.
//!
//! Before: `crates/node/src/hosts/client/part.rs`, or `crates/node/src/hosts/mod.rs` for an
//! operation from another node. After: `crates/volume/src/write/mod.rs` or
//! `crates/volume/src/read/mod.rs`.

use std::cell::{Cell, OnceCell, Ref, RefCell};
use std::rc::Rc;
use std::time::Duration;

use ballast_block::buffer::BufferPool;
use ballast_block::{BlockRange, ByteRange, Epoch, GroupId, KeyId, SnapshotId};
use ballast_env::Env;
use ballast_env::spawn::OwnedTask;
use ballast_raft_store::entry::Origin;
use ballast_raft_store::replica::{Goal, ReadPart, Replica};
use ballast_raft_store::types::{Rejection, TypeConfig};
use ballast_secure::at_rest::DataKey;
use openraft::RaftNetworkFactory;
use openraft::network::NetSnapshot;

use crate::ciphers::{Ciphers, Locked};
use crate::context::{Stages, VolumeContext};
use crate::limits::DATA_KEYS_MAX;
use crate::operation::{ExecuteError, Operation, OperationReply};
use crate::raft::acks::NotesAcks;
use crate::raft::machine::{Checkpoint, GroupSnapshot};
use crate::raft::{Group, RaftSettings, StartGroupError};
use crate::services::NodeServices;
use crate::state::command::{ControlReply, VolumeCommand};
use crate::state::keys::SetKeysV1;
use crate::state::{FoundingV1, PLANTED, VolumeState};
use crate::write::rewrite::{self, Cost, Progress};
use crate::write::{Patch, WritePath, run_batch_timer};

/// This node's member of a volume's group. Clones share the member.
#[derive(Clone)]
pub struct VolumeGroup {
    pub(crate) context: Rc<VolumeContext>,
    pub(crate) writes: Rc<WritePath>,
}

impl VolumeGroup {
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
        let context = Rc::new(VolumeContext {
            group,
            state,
            buffers,
            services,
            stages: Stages::default(),
            batch_timer: OnceCell::new(),
            founding,
            is_clone,
            ciphers,
            missed_key: Cell::new(None),
            reads_answered: Cell::new(0),
        });
        let writes = Rc::<WritePath>::default();
        let timer = run_batch_timer(Rc::downgrade(&context), writes.clone());
        context.batch_timer.set(OwnedTask(context.group.env().spawn(timer))).expect("set once");
        Ok(Self { context, writes })
    }

    pub async fn stop(&self) {
        self.group().stop().await;
    }

    pub fn group(&self) -> &Group {
        &self.context.group
    }

    pub fn replica(&self) -> &Replica {
        self.group().replica()
    }

    pub fn group_id(&self) -> GroupId {
        self.group().id()
    }

    pub fn leads(&self) -> bool {
        self.group().leads()
    }

    /// The replicated state as it is applied here.
    pub fn state(&self) -> Ref<'_, VolumeState> {
        self.context.state()
    }

    /// The name and size that the volume was created with.
    pub fn founding(&self) -> &FoundingV1 {
        &self.context.founding
    }

    /// Runs one operation, if this replica leads. Reads are linearizable; a write is durable on a
    /// majority and applied here when it is answered.
    pub async fn execute(
        &self,
        origin: Origin,
        operation: Operation,
    ) -> Result<OperationReply, ExecuteError> {
        let (volume, writes) = (&*self.context, &*self.writes);
        // Rare paths are boxed, here and below: every command allocates and copies this future.
        match operation {
            Operation::Read(range) => volume.read(&origin, range).await,
            Operation::Status(range) => Box::pin(volume.status(&origin, range)).await,
            Operation::Write { offset, data, crcs } => {
                let range = ByteRange::new(offset, data.len() as u64);
                writes.write(volume, origin, range, Patch::Data(data, crcs)).await
            }
            Operation::Zero(range) => writes.write(volume, origin, range, Patch::Zeroes).await,
            Operation::Trim { start, count } => {
                Box::pin(writes.trim(volume, origin, start, count)).await
            }
        }
    }

    /// Proposes a control command, and returns the state after it.
    pub async fn control(&self, command: VolumeCommand) -> Result<ControlReply, ExecuteError> {
        self.context.control(command).await
    }

    /// Whether this replica leads, and has applied the write already.
    pub fn has_applied(&self, origin: &Origin) -> bool {
        self.group().leading_term().is_some()
            && self.state().certain_rejection(origin) == Some(Rejection::Duplicate)
    }

    /// Whether the leader of `term` serves no host yet, because the volume may have lost
    /// acknowledged writes and still has the leases of that time.
    pub fn awaits_end_of_leases(&self, term: u64) -> bool {
        self.context.awaits_end_of_leases(term)
    }

    /// How many reads of hosts this member has answered since its start, also of snapshots.
    pub fn reads_answered(&self) -> u64 {
        self.context.reads_answered.get()
    }

    /// Reads what the volume holds for as long as the readers' lease `epoch` is in force, whether
    /// this replica leads or not. Only the leader knows if the lease still is (hazard
    /// **stale-reader**). Any error means only that the leader should be asked.
    pub async fn read_for_reader(
        &self,
        epoch: Epoch,
        range: ByteRange,
    ) -> Result<OperationReply, ExecuteError> {
        self.context.read_for_reader(epoch, range).await
    }

    /// Reads a snapshot on this replica, whether it leads or not. [`ExecuteError::NotLeader`]
    /// without a hint means that another replica should be asked.
    pub async fn read_snapshot(
        &self,
        id: SnapshotId,
        range: ByteRange,
    ) -> Result<OperationReply, ExecuteError> {
        self.context.read_snapshot(id, range).await
    }

    /// Which blocks of a snapshot are allocated. Fails like [`Self::read_snapshot`].
    pub async fn snapshot_status(
        &self,
        id: SnapshotId,
        range: BlockRange,
    ) -> Result<OperationReply, ExecuteError> {
        self.context.snapshot_status(id, range).await
    }

    /// Runs the volume's rewrites until none is left or this member no longer leads. Returns at
    /// once if another task runs them.
    pub async fn run_rewrites(&self) {
        rewrite::run(&self.context, &self.writes).await;
    }

    pub fn progress(&self) -> Option<Progress> {
        self.writes.rewrite_progress.get()
    }

    /// Counts what a rewrite would write from block `from` on, for about `patience`. Reads only
    /// maps, and does not wake a quiesced group.
    pub async fn cost(
        &self,
        goal: Goal,
        from: u64,
        patience: Duration,
    ) -> Result<Cost, ExecuteError> {
        rewrite::cost(&self.context, goal, from, patience).await
    }

    /// Decrypts what was read from this member's replica, from block `start` on. A decrypted part
    /// has no checksums: only one that goes to a peer or into an entry needs new ones.
    pub fn decrypt(&self, start: u64, parts: &mut [ReadPart]) -> Result<(), Locked> {
        self.context.decrypt(start, parts)
    }

    /// The wrapping key that this member has lacked as the leader since the last call. Another
    /// member may have that key.
    pub fn take_missed_key(&self) -> Option<KeyId> {
        self.context.missed_key.take()
    }

    /// Whether this member can't encrypt a write: it lacks the wrapping key, and has not unwrapped
    /// the data key while it had that.
    pub fn is_locked(&self) -> bool {
        matches!(self.context.ciphers.newest(self.state().keys()), Err(Locked::Missing(_)))
    }

    /// Commits the volume's data keys as `wrapper` wraps them. With `asked`, adds a new one under
    /// that number of the cluster's. Changes nothing if other keys were committed meanwhile.
    /// Fails with `NotAdmittedYet` while snapshots keep too many keys.
    pub async fn set_keys(&self, wrapper: &KeyId, asked: Option<u64>) -> Result<(), ExecuteError> {
        if asked.is_some() && self.state().keys().count() >= DATA_KEYS_MAX {
            return Err(ExecuteError::NotAdmittedYet);
        }
        let command =
            self.wrap_keys(wrapper, asked).map_err(|locked| self.context.locked(&locked))?;
        self.control(VolumeCommand::SetKeys(command)).await?;
        self.context.ciphers.keep_all(self.state().keys());
        Ok(())
    }

    fn wrap_keys(&self, id: &KeyId, asked: Option<u64>) -> Result<SetKeysV1, Locked> {
        let (state, ciphers, group) = (self.state(), &self.context.ciphers, self.group());
        let (keys, volume) = (state.keys(), group.replica().descriptor().volume);
        let wrapper = ciphers.ring().find(id).ok_or_else(|| Locked::Missing(id.clone()))?;
        let random = || group.env().random_u64();
        let old = keys.all().iter().map(|key| Ok((key.number, ciphers.unwrap(keys, key)?)));
        let new = asked.map(|_| Ok((keys.newest() + 1, DataKey::draw(random))));
        let wrap =
            |(number, key): (u32, DataKey)| (number, wrapper.wrap(&key, volume, number, random));
        Ok(SetKeysV1 {
            seen: keys.changes(),
            asked: asked.unwrap_or(keys.asked()),
            wrapper: id.clone().into(),
            wrapped: old.chain(new).map(|key| key.map(wrap)).collect::<Result<_, Locked>>()?,
        })
    }
}
