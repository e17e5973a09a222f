//! What a volume's group needs from its node: space, keys, and copies of damaged blocks.

use std::any::Any;
use std::sync::Arc;

use ballast_block::{AttachmentId, GroupId, NodeId, NodeShard, Payload, ReplicaId};
use ballast_raft_store::replica::{DamagedBlock, LostBlock};
use ballast_secure::at_rest::Keyring;
use futures_util::future::LocalBoxFuture;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Waits {
    /// A slot of the I/O scheduler of the leader's pool.
    ForItsPool,
    /// A follower on a congested pool.
    ForAFollower,
}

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
    pub attachment: AttachmentId,
    pub request: u64,
    /// The space that the write takes in a pool, in bytes.
    pub bytes: u64,
    /// The live data that the write adds, in bytes. A full pool accepts only writes that add none.
    pub adds: u64,
    /// The term in which this replica leads.
    pub term: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reservation {
    /// The space is reserved: propose the write.
    Taken,
    /// Not yet: space is being freed, writers are throttled to allow that, or a pool is full.
    Wait,
    /// The write has waited as long as it may, and got no space.
    Full,
}
