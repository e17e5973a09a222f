//! Asks a replica of a volume how much space each snapshot takes. Node reports carry only the sum,
//! so that they don't grow with the number of snapshots.

use std::collections::BTreeMap;

use ballast_block::{GroupId, NodeShard, SnapshotId};
use prost::Message;

use super::Groups;
use super::ask_leader::call;
use crate::peers::calls::{Call, Tag, refused};
use crate::peers::connection::PeerError;
use crate::peers::links::Lane;

/// The bytes that a replica charges to each of its snapshots.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct SnapshotBytesV1 {
    #[prost(message, repeated, tag = "1")]
    charges: Vec<ChargeV1>,
}

#[derive(Clone, PartialEq, Message)]
struct ChargeV1 {
    #[prost(bytes = "vec", tag = "1")]
    snapshot: Vec<u8>,
    #[prost(uint64, tag = "2")]
    bytes: u64,
}

/// Asks what a volume's snapshots take on a node's replica.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct SnapshotBytesAskV1 {}

impl Call for SnapshotBytesAskV1 {
    const TAG: Tag = Tag::SnapshotBytes;
    const LANE: Lane = Lane::Control;
    type Reply = SnapshotBytesV1;
}

impl Groups {
    /// The bytes of each snapshot, from the first whole replica that answers; the leader is asked
    /// first. The error has each node's reason.
    pub(crate) async fn snapshot_bytes(
        &self,
        group_id: GroupId,
    ) -> Result<BTreeMap<SnapshotId, u64>, String> {
        let candidates = self.leader_candidates(group_id);
        let mut nodes = candidates.members;
        nodes.sort_by_key(|&node| (Some(node) != candidates.believed, node != self.place()));
        let mut reasons = Vec::new();
        for node in nodes {
            match self.snapshot_bytes_at(node, group_id).await {
                Ok(bytes) => return Ok(bytes),
                Err(error) => reasons.push(format!("{node}: {error}")),
            }
        }
        Err(reasons.join("; "))
    }

    async fn snapshot_bytes_at(
        &self,
        node: NodeShard,
        group_id: GroupId,
    ) -> Result<BTreeMap<SnapshotId, u64>, PeerError> {
        let SnapshotBytesV1 { charges } = match node == self.place() {
            true => self.snapshot_bytes_here(group_id)?,
            false => call(self, node, group_id, &SnapshotBytesAskV1 {}).await?,
        };
        let entry = |ChargeV1 { snapshot, bytes }| {
            let id = snapshot.try_into().map_err(|_| refused("a snapshot's id is damaged"))?;
            Ok((SnapshotId::from_bytes(id), bytes))
        };
        charges.into_iter().map(entry).collect()
    }

    /// The answering side of [`Self::snapshot_bytes`].
    pub(crate) fn snapshot_bytes_here(
        &self,
        group_id: GroupId,
    ) -> Result<SnapshotBytesV1, PeerError> {
        let member = self.volume_group(group_id).ok_or(PeerError::ReplicaNotHere)?;
        let reported =
            self.cluster.state().volume_of_group(group_id).map(|it| it.snapshots_reported);
        if !member.group().is_whole() || Some(member.state().snapshots().revision()) < reported {
            return Err(refused("its replica is catching up"));
        }
        let charge =
            |(id, bytes): (SnapshotId, u64)| ChargeV1 { snapshot: id.as_bytes().into(), bytes };
        let charges = member.group().replica().snapshot_bytes().into_iter().map(charge).collect();
        Ok(SnapshotBytesV1 { charges })
    }
}
