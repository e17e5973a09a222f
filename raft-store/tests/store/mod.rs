//! Pools and replicas for tests, and a state machine over a replica.

pub mod model;
pub mod node;
pub mod restart;
pub mod snapshots;

use std::cell::RefCell;
use std::io;
use std::path::Path;
use std::rc::Rc;

use ballast_block::{
    AlignedBuf, BLOCK_SIZE, BlockRange, ClusterId, GroupId, NodeId, Payload, ReplicaId, Sequence,
    VolumeId,
};
use ballast_raft_store::entry::{Body, Command, Origin, Targets};
use ballast_raft_store::format::PoolGeometry;
use ballast_raft_store::pool::{
    FormatOptions, OpenPoolError, Pool, PoolExpectation, RecoveryReport, ReplicaDescriptor,
};
use ballast_raft_store::replica::{InstallState, ReadContent, ReadError, Replica, ResyncBase};
use ballast_raft_store::types::{
    ApplyReply, Entry, EntryPayload, LogId, StoredMembership, TypeConfig,
};
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use openraft::storage::{
    EntryResponder, IOFlushed, RaftLogStorage, RaftSnapshotBuilder, RaftStateMachine,
};
use openraft::type_config::TypeConfigExt;
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf, StoredMembershipOf};

use crate::support::AsEnv;

pub const CLUSTER: ClusterId = ClusterId(uuid::Uuid::from_u128(0xc1));
pub const NODE: NodeId = NodeId(3);

/// Makes the smallest pool.
pub async fn format(env: &impl AsEnv, path: &Path) {
    let create = Some(PoolGeometry::BYTES_MIN);
    let options = FormatOptions { cluster: CLUSTER, node: NODE, create, overwrite_foreign: false };
    Pool::format(&env.as_env(), path, options).await.expect("format");
}

pub async fn open(env: &impl AsEnv, path: &Path) -> Result<(Pool, RecoveryReport), OpenPoolError> {
    let expect = PoolExpectation { cluster: CLUSTER, node: NODE, pool: None };
    Pool::open(env.as_env(), path, expect).await
}

pub fn descriptor(id: u64) -> ReplicaDescriptor {
    ReplicaDescriptor {
        base: None,
        replica: ReplicaId(id),
        group_id: GroupId(id + 100),
        volume: VolumeId::default(),
        bytes: Bytes::from_static(b"descriptor of the layer above"),
    }
}

/// Blocks in which every word encodes `stamp` and the block's index.
pub fn blocks(count: u32, stamp: u64) -> Payload {
    let mut buffer = AlignedBuf::zeroed(count as usize * BLOCK_SIZE);
    for (nth, word) in buffer.as_chunks_mut::<8>().0.iter_mut().enumerate() {
        let block = (nth * 8 / BLOCK_SIZE) as u64;
        word.copy_from_slice(&(stamp.wrapping_mul(1 << 16) + block).to_le_bytes());
    }
    buffer.freeze()
}

/// A minimal state machine in place of the layer above: its state is a write count and a digest.
pub struct Machine {
    pub replica: Replica,
    pub state: Rc<RefCell<State>>,
    snapshot: Rc<RefCell<Option<SnapshotMetaOf<TypeConfig>>>>,
    /// Keeps the pool open.
    _pool: Pool,
}

impl Clone for Machine {
    fn clone(&self) -> Self {
        Self {
            replica: self.replica.clone(),
            state: self.state.clone(),
            snapshot: self.snapshot.clone(),
            _pool: self._pool.clone(),
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct State {
    pub sequence: u64,
    /// A digest of all that was applied, in order.
    pub digest: u64,
}

impl State {
    fn encode(&self) -> Bytes {
        [self.sequence.to_le_bytes(), self.digest.to_le_bytes()].concat().into()
    }

    fn decode(bytes: &[u8]) -> Self {
        let number = |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().unwrap());
        Self { sequence: number(0), digest: number(8) }
    }

    pub fn note(&mut self, entry: &Entry) {
        let mut bytes = Vec::new();
        ballast_raft_store::entry::encode(entry, &mut bytes);
        self.digest =
            self.digest.rotate_left(5) ^ u64::from(ballast_block::checksum::crc32(&bytes));
    }
}

impl Machine {
    pub fn new(pool: Pool, replica: Replica) -> Self {
        let restored = replica.applied_state();
        let born = State { sequence: replica.descriptor().first_sequence().0, digest: 0 };
        let state = if restored.is_empty() { born } else { State::decode(&restored) };
        let state = Rc::new(RefCell::new(state));
        assert_eq!(state.borrow().sequence, replica.applied_sequence().0);
        let source = state.clone();
        replica.set_state_source(Rc::new(move || source.borrow().encode()));
        replica.set_excerpt(Default::default());
        Self { replica, state, snapshot: Rc::default(), _pool: pool }
    }

    pub fn apply_one(&self, entry: Entry) -> ApplyReply {
        let id = entry.log_id;
        let state = &mut *self.state.borrow_mut();
        state.note(&entry);
        match entry.payload {
            EntryPayload::Blank => self.replica.apply_other(id, None, None),
            EntryPayload::Membership(membership) => {
                self.replica.apply_other(id, Some(membership), None);
            }
            EntryPayload::Normal(command) => match command.body {
                Body::Write { .. } => {
                    let decide = |(_, is_accepted): (_, bool)| {
                        state.sequence += u64::from(is_accepted);
                        is_accepted.then_some(Sequence(state.sequence))
                    };
                    let sequences: Vec<_> = writes_of(&command).into_iter().map(decide).collect();
                    self.replica.apply_writes(id, &sequences);
                }
                Body::Trim { start, count } => {
                    state.sequence += 1;
                    let sequence = Sequence(state.sequence);
                    self.replica.apply_trim(id, sequence, start, count);
                }
                Body::Control(bytes) => match snapshots::change_of(&bytes) {
                    Some(change) => self.replica.apply_snapshot_change(id, &change),
                    None => self.replica.apply_other(id, None, None),
                },
            },
        }
        ApplyReply::Applied(Sequence(state.sequence))
    }
}

impl RaftSnapshotBuilder<TypeConfig> for Machine {
    type SnapshotData = ();

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<TypeConfig, ()>> {
        let (last_log_id, last_membership) = self.applied_state().await?;
        self._pool.checkpoint().await.map_err(io::Error::other)?;
        let meta = SnapshotMetaOf::<TypeConfig> { last_log_id, last_membership };
        *self.snapshot.borrow_mut() = Some(meta.clone());
        Ok(SnapshotOf::<TypeConfig, ()> { meta, snapshot: () })
    }
}

impl RaftStateMachine<TypeConfig> for Machine {
    type SnapshotData = ();
    type SnapshotBuilder = Self;

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<LogId>, StoredMembershipOf<TypeConfig>)> {
        Ok((self.replica.applied(), self.replica.membership()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin,
    {
        while let Some(entry) = entries.next().await {
            let (entry, responder) = entry?;
            self.replica.wait_for_map_memory().await.map_err(io::Error::other)?;
            let reply = self.apply_one(entry);
            if let Some(responder) = responder {
                responder.send(reply);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<TypeConfig>,
        (): (),
    ) -> io::Result<()> {
        let membership: StoredMembership = meta.last_membership.clone();
        let applied = meta.last_log_id.expect("of something");
        let resync = self.replica.resync(ResyncBase::Applied).await.map_err(io::Error::other)?;
        let (sequence, state) = (Sequence(self.state.borrow().sequence), Bytes::new());
        let install = InstallState { applied, membership, state, sequence };
        resync.install(install).await.map_err(io::Error::other)?;
        *self.snapshot.borrow_mut() = Some(meta.clone());
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<TypeConfig, ()>>> {
        let meta = self.snapshot.borrow().clone();
        Ok(meta.map(|meta| SnapshotOf::<TypeConfig, ()> { meta, snapshot: () }))
    }
}

/// An entry of term 1.
pub fn entry(index: u64, payload: EntryPayload) -> Entry {
    Entry { log_id: ballast_raft_store::types::log_id(1, index), payload }
}

pub fn write(index: u64, start: u64, payload: Payload) -> Entry {
    entry(index, EntryPayload::Normal(Command::write(Origin::default(), start, payload)))
}

/// The request number of a write that the stand-in for the layer above refuses.
pub const REFUSED: u64 = u64::MAX;

/// The blocks of each write of a command, and whether it is to be applied.
pub fn writes_of(command: &Command) -> Vec<(BlockRange, bool)> {
    match &command.body {
        Body::Write { targets: Targets::One(range), .. } => {
            vec![(*range, command.origin.request != REFUSED)]
        }
        Body::Write { targets: Targets::Joined(writes), .. } => {
            writes.iter().map(|write| (write.range, write.request != REFUSED)).collect()
        }
        _ => Vec::new(),
    }
}

/// Joins writes, each a request number, a first block and a length, which share out `payload`.
pub fn joined(writes: &[(u64, u64, u32)], mut payload: Payload) -> EntryPayload {
    let write = |&(request, start, count): &(u64, u64, u32)| {
        let origin = Origin { request, ..Origin::default() };
        Command::write(origin, start, payload.split_to(count as usize * BLOCK_SIZE))
    };
    let writes: Vec<_> = writes.iter().map(write).collect();
    EntryPayload::Normal(Command::join(&writes, &Default::default()))
}

/// Appends and returns when it is durable.
pub async fn append(replica: &Replica, entries: Vec<Entry>) -> io::Result<()> {
    let (send, receive) = TypeConfig::oneshot();
    replica.log().append(entries, IOFlushed::signal(send)).await?;
    receive.await.map_err(io::Error::other)?
}

/// Reads a range and puts it together; holes are zeroes.
pub async fn read(replica: &Replica, start: u64, count: u32) -> Result<Vec<u8>, ReadError> {
    let mut bytes = Vec::new();
    for part in replica.read(BlockRange::new(start, count)).await? {
        match part.content {
            ReadContent::Hole => bytes.resize(bytes.len() + part.count as usize * BLOCK_SIZE, 0),
            ReadContent::Data(payload) => bytes.extend_from_slice(&payload),
        }
    }
    assert_eq!(bytes.len(), count as usize * BLOCK_SIZE);
    Ok(bytes)
}
