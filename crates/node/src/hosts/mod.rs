//! Serves volumes to hosts: NBD and NVMe connections, and the routing of their commands to each
//! volume's leader.
//!
//! Owns connections, sessions and request memory. Never decides whether a write is applied. Reads
//! and writes forwarded by other nodes pass through here, from `crates/node/src/server.rs` to
//! `crates/volume/src/volume_group.rs` (step 2 of a write).

mod client;
pub(crate) mod job_rate;
mod meters;
mod nbd;
mod nvme;
pub(crate) mod operate;
mod repeats;
mod socket;
mod throttle;

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use ballast_block::buffer::BufferPool;
use ballast_block::{ByteRange, Epoch, GroupId, ShardId, SnapshotId};
use ballast_cluster::Volume;
use ballast_env::Env;
use ballast_env::clock::timeout;
use ballast_env::network::Address;
use ballast_raft_store::entry::Origin;
use ballast_session::RequestMemory;
use ballast_volume::operation::{ExecuteError, Operation, OperationReply};
use ballast_volume::volume_group::VolumeGroup;
use futures_util::{Stream, StreamExt};
use tokio::sync::{Notify, Semaphore, watch};

pub use self::client::job::JobClient;
pub use self::meters::BUCKET_BOUNDS_US;
use self::meters::Meters;
pub(crate) use self::meters::{KINDS, Times};
use self::nbd::exports::SizesTold;
use self::nbd::sessions::Sessions;
pub(crate) use self::nvme::{OpenPathsV1, PortalAskV1};
use self::operate::{OperateV1, SnapshotQuery};
use self::repeats::Repeats;
use self::socket::CLOSING_MAX;
use self::throttle::Throttles;
use crate::cluster_group::ClusterGroup;
use crate::config::NodeConfig;
use crate::context::{ShardContext, until_stopped};
use crate::groups::Groups;
use crate::pace::Pace;
use crate::peers::connection::PeerError;
use crate::peers::links::Links;
use crate::peers::wire::Frame;

/// Requests of one shard to open an NVMe path that run at a time: each may wake a volume.
const NVME_PATHS_OPENING_MAX: usize = 32;

pub struct Hosts {
    env: Env,
    config: Rc<NodeConfig>,
    shard: ShardId,
    buffers: BufferPool,
    stopping: watch::Sender<bool>,
    links: Rc<Links>,
    cluster: Rc<ClusterGroup>,
    groups: Rc<Groups>,
    pace: Rc<Pace>,
    pub(crate) meters: Meters,
    throttles: Throttles,
    repeats: Repeats,
    nbd_connections: Cell<usize>,
    nbd_sessions: Sessions,
    nbd_sizes: SizesTold,
    closed: Notify,
    nvme: nvme::Paths,
    /// Bounds the requests to open an NVMe path: a node that ends may leave a thousand volumes.
    nvme_opening: Semaphore,
    pub request_memory: Rc<RequestMemory>,
    nbd_addresses: RefCell<Vec<Address>>,
}

impl Hosts {
    pub(crate) fn new(context: &ShardContext, groups: &Rc<Groups>) -> Rc<Self> {
        Rc::new(Self {
            env: context.env.clone(),
            config: context.config.clone(),
            shard: context.shard,
            buffers: context.buffers.clone(),
            stopping: context.stopping.clone(),
            links: groups.links.clone(),
            cluster: groups.cluster.clone(),
            groups: groups.clone(),
            pace: context.pace.clone(),
            meters: Meters::default(),
            throttles: Throttles::default(),
            repeats: Repeats::default(),
            nbd_connections: Cell::new(0),
            nbd_sessions: RefCell::default(),
            nbd_sizes: SizesTold::default(),
            closed: Notify::new(),
            nvme: nvme::Paths::default(),
            nvme_opening: Semaphore::new(NVME_PATHS_OPENING_MAX),
            request_memory: RequestMemory::new(context.config.request_memory),
            nbd_addresses: RefCell::default(),
        })
    }

    /// Waits until all client connections are closed, for at most `CLOSING_MAX`.
    pub(crate) async fn all_closed(&self) {
        let closed = async {
            while self.nbd_connections.get() + self.nvme.connections.get() > 0 {
                self.closed.notified().await;
            }
        };
        timeout(&self.env, CLOSING_MAX, closed).await;
    }

    /// Lets a closed connection's commands finish, unless the node stops. A dropped write would
    /// release its range lock while its entry is still in flight.
    async fn let_finish(&self, running: &mut (impl Stream + Unpin)) {
        until_stopped(&self.stopping, async { while running.next().await.is_some() {} }).await;
    }

    pub(crate) fn nbd_addresses(&self) -> Vec<Address> {
        self.nbd_addresses.borrow().clone()
    }

    /// The other shard of this node that should serve a volume's new host, if it can take one.
    fn better_shard(&self, volume: &Volume) -> Option<ShardId> {
        let shard = self.cluster.state().shard_for(self.config.node, &volume.part);
        (shard != self.shard && self.links.channels.reserve(shard).is_ok()).then_some(shard)
    }

    /// The shard that a volume's new host must wait for. Served from here, its requests would be
    /// forwarded for as long as it stays.
    fn awaited_shard(&self, volume: &Volume) -> Option<ShardId> {
        let shard = self.cluster.state().shard_for(self.config.node, &volume.part);
        let is_starting = shard != self.shard && self.links.channels.is_starting(shard);
        is_starting.then_some(shard)
    }

    /// Runs an operation that another node routed here, if this node leads the volume, or any
    /// replica may answer.
    pub(crate) async fn answer_operation(
        &self,
        frame: &Frame,
        ask: OperateV1,
    ) -> Result<(operate::OperateReplyV1, Vec<bytes::Bytes>), PeerError> {
        let start = self.env.now();
        let mut is_read = true;
        let result = if let Some((snapshot, query)) = operate::decode_query(&ask)? {
            self.query_here(frame.group_id, snapshot, query).await
        } else if let Some((epoch, range)) = operate::decode_reader(&ask) {
            self.read_here(frame.group_id, epoch, range).await
        } else {
            let (origin, operation) = operate::decode(&ask, &frame.payload)?;
            is_read = only_reads(&operation);
            match self.groups.volume_group(frame.group_id) {
                Some(member) => self.execute_forwarded(&member, origin, operation).await,
                None => Err(ExecuteError::Stopped),
            }
        };
        if !ask.is_for_job {
            let now = self.env.now();
            self.pace.note_command(now, now.since(start), is_read);
        }
        Ok(operate::encode_reply(ask.start, result))
    }

    async fn execute_forwarded(
        &self,
        member: &VolumeGroup,
        origin: Origin,
        operation: Operation,
    ) -> Result<OperationReply, ExecuteError> {
        let is_read = only_reads(&operation);
        if is_read && origin.holder == self.config.node {
            // The volume would trust its leader lease for this node's writer. But that one is on
            // another shard, and may have had answers from a newer leader.
            member.group().confirm_leadership().await?;
        }
        let Some(term) = member.group().leading_term().filter(|_| !is_read) else {
            return member.execute(origin, operation).await;
        };
        let key = (member.group_id(), term, origin.attachment, origin.request);
        let _attempt = self.repeats.begin(key).await.ok_or(ExecuteError::Stopped)?;
        match member.has_applied(&origin) {
            true => Ok(OperationReply::Done),
            false => member.execute(origin, operation).await,
        }
    }

    /// Has this shard's replica read under a lease for readers.
    async fn read_here(
        &self,
        group_id: GroupId,
        epoch: Epoch,
        range: ByteRange,
    ) -> Result<OperationReply, ExecuteError> {
        let member = self.groups.volume_group(group_id).ok_or(ExecuteError::Stopped)?;
        member.read_for_reader(epoch, range).await
    }

    /// Asks this node's replica about a snapshot.
    async fn query_here(
        &self,
        group_id: GroupId,
        snapshot: SnapshotId,
        query: SnapshotQuery,
    ) -> Result<OperationReply, ExecuteError> {
        let member = self.groups.volume_group(group_id).ok_or(ExecuteError::Stopped)?;
        match query {
            SnapshotQuery::Read(range) => member.read_snapshot(snapshot, range).await,
            SnapshotQuery::Status(range) => member.snapshot_status(snapshot, range).await,
        }
    }
}

/// Counts a connection against its limit until dropped. A node that stops waits for that.
struct Counted {
    hosts: Rc<Hosts>,
    count: fn(&Hosts) -> &Cell<usize>,
}

impl Counted {
    fn new(hosts: &Rc<Hosts>, count: fn(&Hosts) -> &Cell<usize>) -> Self {
        count(hosts).update(|open| open + 1);
        Self { hosts: hosts.clone(), count }
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        (self.count)(&self.hosts).update(|open| open - 1);
        self.hosts.closed.notify_waiters();
    }
}

fn only_reads(operation: &Operation) -> bool {
    matches!(operation, Operation::Read(_) | Operation::Status(_))
}
