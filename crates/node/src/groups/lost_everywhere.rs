//! Finds out whether the maps of all replicas have lost a block, so that no repair will bring it
//! back. Whoever needs that block then gets an error instead of waiting.

use std::collections::BTreeSet;

use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_block::limits::VOLUME_BYTES_MAX;
use ballast_block::{BlockRange, Feature, GroupId, NodeId, ReplicaId, SnapshotId};
use prost::Message;

use super::Groups;
use super::fetch::FETCH_MAX;
use crate::peers::calls::{FlagV1, Tag, decode, refused};
use crate::peers::connection::PeerError;
use crate::peers::links::Lane;
use crate::peers::wire::{Frame, Kind};

/// Asks whether the receiver's maps have lost a block.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct HasLostV1 {
    /// The id of a snapshot; none for the head.
    #[prost(bytes = "vec", optional, tag = "1")]
    snapshot: Option<Vec<u8>>,
    #[prost(uint64, tag = "2")]
    block: u64,
}

/// Whether every other replica says that it has lost the block. One that does not answer may have
/// it.
pub(super) async fn have_all_others_lost(
    groups: &Groups,
    group_id: GroupId,
    snapshot: Option<SnapshotId>,
    block: u64,
) -> bool {
    let Some(others) = who_may_have_it(groups, group_id) else { return false };
    let ask = HasLostV1 { snapshot: snapshot.map(|id| id.as_bytes().into()), block };
    for (node, to) in others {
        let frame =
            Frame { group_id, to, ..Frame::plain(Kind::Call, 0, Tag::HasLost.message(&ask)) };
        let reply = groups.links.call(node, Lane::Data, frame, FETCH_MAX).await;
        if !reply.and_then(|reply| decode::<FlagV1>(reply.body)).is_ok_and(|it| it.flag) {
            return false;
        }
    }
    true
}

/// The other replicas that are not lost; `None` if they can't be asked. This node's log and its
/// copy of the cluster's state may each be old, so both count.
fn who_may_have_it(groups: &Groups, group_id: GroupId) -> Option<BTreeSet<(NodeId, ReplicaId)>> {
    let mut all = BTreeSet::from_iter(groups.other_members(&groups.group(group_id)?));
    let state = groups.cluster.state();
    state.volume_of_group(group_id).filter(|_| state.level().has(Feature::LostPages))?;
    all.extend(state.replicas_of(group_id).map(|it| (it.node, it.id)));
    all.retain(|&(node, id)| node != groups.config.node && !groups.is_given_up(id));
    Some(all)
}

/// The receiver's side.
pub(crate) async fn answer(
    groups: &Groups,
    frame: &Frame,
    ask: HasLostV1,
) -> Result<FlagV1, PeerError> {
    let group = groups.addressed_by(frame)?;
    let snapshot = ask.snapshot.map(|id| id.try_into().map(SnapshotId::from_bytes)).transpose();
    let snapshot = snapshot.map_err(|_| refused("a snapshot's id has the wrong length"))?;
    if ask.block >= VOLUME_BYTES_MAX / BLOCK_SIZE_U64 {
        return Err(refused("no volume has that block"));
    }
    let lost = group.replica().first_lost(snapshot, BlockRange::new(ask.block, 1)).await;
    Ok(FlagV1 { flag: lost.is_some() })
}
