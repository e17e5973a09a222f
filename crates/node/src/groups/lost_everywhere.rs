//! Finds out whether the maps of all replicas of a volume have lost a block, so that no repair will
//! bring it back. Whoever needs that block then gets an error instead of waiting.

use std::collections::BTreeSet;

use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_block::limits::VOLUME_BYTES_MAX;
use ballast_block::{GroupId, NodeShard, ReplicaId, Sequence, SnapshotId};
use ballast_raft_store::replica::LostBlock;
use prost::Message;

use super::fetch::FETCH_MAX;
use super::{Groups, catch_up};
use crate::peers::calls::{Call, Callee, FlagV1, Tag, refused};
use crate::peers::connection::PeerError;
use crate::peers::links::Lane;
use crate::peers::wire::Frame;

/// Asks whether the receiver's map has lost a block.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct HasLostV1 {
    /// The id of a snapshot; none for the head.
    #[prost(bytes = "vec", optional, tag = "1")]
    snapshot: Option<Vec<u8>>,
    #[prost(uint64, tag = "2")]
    block: u64,
    /// The write that the receiver must have applied. Having the snapshot is enough, so it is 0
    /// with one.
    #[prost(uint64, tag = "3")]
    sequence: u64,
}

impl Call for HasLostV1 {
    const TAG: Tag = Tag::HasLost;
    const LANE: Lane = Lane::Data;
    type Reply = FlagV1;
}

/// Whether every other replica says that it has lost the block too. One that does not answer may
/// have it.
pub(super) async fn is_lost_everywhere(groups: &Groups, lost: &LostBlock) -> bool {
    let group_id = lost.replica.group_id();
    let Some(others) = who_may_have_it(groups, group_id) else { return false };
    let ask = HasLostV1 {
        snapshot: lost.snapshot.map(|id| id.as_bytes().into()),
        block: lost.block,
        sequence: if lost.snapshot.is_some() { 0 } else { lost.replica.applied_sequence().0 },
    };
    for (node, to) in others {
        let reply = groups.links.ask(Callee::replica(node, group_id, to), &ask, FETCH_MAX).await;
        if !reply.is_ok_and(|it| it.flag) {
            return false;
        }
    }
    // This replica may have got it from one that has lost it since.
    lost.is_lost().await
}

/// The other replicas that are not abandoned; `None` if they can't be asked. This node's log and
/// its copy of the cluster's state may each be old, so both count.
fn who_may_have_it(groups: &Groups, group_id: GroupId) -> Option<BTreeSet<(NodeShard, ReplicaId)>> {
    let mut all = BTreeSet::from_iter(groups.other_members(&groups.group(group_id)?));
    let state = groups.cluster.state();
    state.volume_of_group(group_id)?;
    all.extend(state.members_of(group_id).map(|it| (state.place_of(it), it.id)));
    all.retain(|&(place, id)| {
        place != groups.place() && !groups.is_abandoned(group_id, place.node, id)
    });
    Some(all)
}

/// The receiver's side.
pub(crate) async fn answer(
    groups: &Groups,
    frame: &Frame,
    ask: HasLostV1,
) -> Result<FlagV1, PeerError> {
    let group = groups.holder_addressed_by(frame)?;
    let replica = group.replica().clone();
    let snapshot = ask.snapshot.map(|id| id.try_into().map(SnapshotId::from_bytes)).transpose();
    let snapshot = snapshot.map_err(|_| refused("a snapshot's id has the wrong length"))?;
    if ask.block >= VOLUME_BYTES_MAX / BLOCK_SIZE_U64 {
        return Err(refused("no volume has that block"));
    }
    let votes = replica.last_membership().voter_ids().any(|id| id == replica.id().0);
    // A replacement can't be filled from maps that have all lost something, and a diverged
    // replica gives its map to nobody.
    if !votes && replica.applied_sequence() == Sequence(0) || replica.has_diverged() {
        return Ok(FlagV1 { flag: true });
    }
    // While this replica is behind, the log may still bring the block.
    let flag = catch_up(&groups.env, &group, Sequence(ask.sequence)).await
        && LostBlock { replica, snapshot, block: ask.block }.is_lost().await;
    Ok(FlagV1 { flag })
}
