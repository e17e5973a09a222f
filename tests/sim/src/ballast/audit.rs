//! Compares the snapshots and clones of a quiet cluster between replicas, and counts what is live.
//!
//! A mistake in a resync shows only in an old snapshot on one replica, which hosts may never read.
//! So this module reads every snapshot on every replica.

use std::collections::{BTreeMap, BTreeSet};

use ballast_block::command::ReadPart;
use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_block::limits::TRANSFER_BYTES_MAX;
use ballast_block::{ByteRange, NodeId, SnapshotId};
use ballast_cluster::{Volume, VolumePhase};
use ballast_raft_store::replica::ReadError;
use ballast_volume::operation::OperationReply;
use ballast_volume::volume_group::VolumeGroup;

use super::Ballast;
use super::digest::{digest, digest_of};
use crate::world::World;

/// Pause between two attempts, in milliseconds.
const AGAIN_MS: u64 = 200;

enum Finding {
    /// May pass once the cluster has settled.
    NotYet(String),
    Wrong(String),
}

/// The digests of a replica's snapshots, and under `None` that of a clone itself.
type Sums = BTreeMap<Option<SnapshotId>, u64>;

impl Ballast {
    /// Waits up to `limit_ms` until every replica has exactly the snapshots of the cluster's state,
    /// then compares their contents. The `rotten` node, whose disk may have damage that is never
    /// repaired, is compared only as far as it can be read.
    pub async fn audit(
        &self,
        world: &World,
        rotten: Option<NodeId>,
        limit_ms: u64,
    ) -> Result<(), String> {
        let end = world.now_ms() + limit_ms;
        loop {
            match self.audit_once(world, rotten).await {
                Ok(()) => return Ok(()),
                Err(Finding::Wrong(what)) => return Err(what),
                Err(Finding::NotYet(what)) if world.now_ms() >= end => {
                    return Err(format!("after {limit_ms} ms still: {what}"));
                }
                Err(Finding::NotYet(_)) => world.sleep_ms(AGAIN_MS).await,
            }
        }
    }

    async fn audit_once(&self, world: &World, rotten: Option<NodeId>) -> Result<(), Finding> {
        let is_up = |id: &NodeId| world.machine(*id).is_some_and(|it| it.is_running());
        let up: Vec<NodeId> = self.nodes().filter(is_up).collect();
        let nodes = up.iter().filter_map(|id| self.running(*id));
        let newest = nodes.max_by_key(|node| node.admin().cluster_state().revision());
        let newest = newest.ok_or_else(|| Finding::NotYet("no node runs".to_owned()))?;
        let volumes: Vec<Volume> = newest.admin().cluster_state().volumes().cloned().collect();
        let mut settled = Vec::new();
        for volume in volumes.iter().filter(|it| has_history(it)) {
            settled.push((volume, self.settled_replicas(volume, &up, rotten)?));
        }
        for (volume, nodes) in settled {
            self.compare_sums(world, volume, &nodes, rotten).await?;
        }
        for id in up {
            self.count_live(world, id).await?;
        }
        Ok(())
    }

    /// The nodes whose replicas of the volume are settled, if that is all of them.
    fn settled_replicas(
        &self,
        volume: &Volume,
        up: &[NodeId],
        rotten: Option<NodeId>,
    ) -> Result<Vec<NodeId>, Finding> {
        let member = |id| {
            Some((
                id,
                self.shard(id, self.shard_with(id, volume.id))?
                    .volume_group(volume.part.group_id)?,
            ))
        };
        let members: Vec<_> = up.iter().copied().filter_map(member).collect();
        let applied = members.iter().map(|(_, member)| member.group().replica().applied()).max();
        let mut nodes = Vec::new();
        for (id, member) in members {
            let is_behind = Some(member.group().replica().applied()) != applied;
            let problem = unsettled(volume, &member).or(is_behind.then(|| "is behind".to_owned()));
            match problem {
                None => nodes.push(id),
                Some(_) if Some(id) == rotten => {}
                Some(problem) => {
                    return Err(Finding::NotYet(format!("{} on {id} {problem}", volume.name)));
                }
            }
        }
        let excused = rotten.is_some_and(|id| !nodes.contains(&id));
        if nodes.len() + usize::from(excused) < volume.replica_count as usize {
            return Err(Finding::NotYet(format!("{} runs only on {nodes:?}", volume.name)));
        }
        Ok(nodes)
    }

    async fn compare_sums(
        &self,
        world: &World,
        volume: &Volume,
        nodes: &[NodeId],
        rotten: Option<NodeId>,
    ) -> Result<(), Finding> {
        let (name, group_id) = (&volume.name, volume.part.group_id);
        let with_head = volume.ancestry.is_some() && !volume.headless;
        let mut first = BTreeMap::new();
        for &id in nodes {
            let read =
                self.call(world, id, self.shard_with(id, volume.id), move |node| async move {
                    sums(&node.volume_group(group_id).ok_or("has stopped")?, with_head).await
                });
            let sums = match read.await.unwrap_or_else(|| Err("is down".to_owned())) {
                Ok(sums) => sums,
                Err(_) if Some(id) == rotten => continue,
                Err(problem) => return Err(Finding::NotYet(format!("{name} on {id} {problem}"))),
            };
            for (snapshot, sum) in sums {
                let (other, expected) = *first.entry(snapshot).or_insert((id, sum));
                if sum != expected {
                    let what =
                        snapshot.map_or("the clone".to_owned(), |it| format!("snapshot {it}"));
                    return Err(Finding::Wrong(format!("{name}: {what} differs on {other}, {id}")));
                }
            }
        }
        Ok(())
    }

    /// Checks that the segments of each pool keep exactly the blocks that its maps and logs hold.
    async fn count_live(&self, world: &World, id: NodeId) -> Result<(), Finding> {
        for shard in self.shards() {
            let counted = self.call(world, id, shard, |node| async move {
                // Only a checkpoint disposes of the map of an installed resync.
                node.pool().checkpoint().await?;
                node.pool().count_live().await
            });
            match counted.await {
                Some(Ok(Some((held, live)))) if held == live => {}
                other => {
                    let what = format!("{id} {shard}: blocks that are held, and live: {other:?}");
                    return Err(Finding::NotYet(what));
                }
            }
        }
        Ok(())
    }
}

fn has_history(volume: &Volume) -> bool {
    volume.phase != VolumePhase::Deleting
        && (volume.snapshot_revision > 0 || volume.ancestry.is_some())
}

/// What the replica lacks to be compared.
fn unsettled(volume: &Volume, member: &VolumeGroup) -> Option<String> {
    let (replica, state) = (member.group().replica(), member.state());
    if replica.is_draining() || !replica.condition().may_take_lead() {
        return Some(format!("is {:?}", replica.condition()));
    }
    let recorded: BTreeSet<SnapshotId> = volume.snapshots.iter().map(|it| it.id).collect();
    let cut: BTreeMap<_, _> =
        state.snapshots().iter().map(|(id, cut)| (id, cut.sequence)).collect();
    if !cut.keys().eq(&recorded) {
        return Some(format!("has the snapshots {cut:?} in its state, the cluster {recorded:?}"));
    }
    let held = replica.snapshots();
    (held != cut).then(|| format!("has the snapshots {held:?} in its map, {cut:?} in its state"))
}

async fn sums(member: &VolumeGroup, with_head: bool) -> Result<Sums, String> {
    let cuts: Vec<_> = member.state().snapshots().iter().map(|(id, cut)| (id, cut.size)).collect();
    let mut sums = Sums::new();
    for (id, size) in cuts {
        sums.insert(Some(id), snapshot_sum(member, id, size).await?);
    }
    if with_head {
        let (applied, size) = (member.group().applied_id(), member.state().size());
        match digest(member, size / BLOCK_SIZE_U64).await {
            Ok(_) if member.group().applied_id() != applied => return Err("goes on".to_owned()),
            Ok(sum) => drop(sums.insert(None, sum)),
            // Only a leader repairs the head's damaged blocks on demand.
            Err(ReadError::Damaged { .. }) => {}
            Err(error) => return Err(format!("can't be read: {error}")),
        }
    }
    Ok(sums)
}

async fn snapshot_sum(member: &VolumeGroup, id: SnapshotId, size: u64) -> Result<u64, String> {
    let (mut sum, mut at) = (0, 0);
    while at < size {
        let range = ByteRange::new(at, (size - at).min(TRANSFER_BYTES_MAX as u64));
        let parts = match member.read_snapshot(id, range).await {
            Ok(OperationReply::Data(parts, _)) => parts,
            other => return Err(format!("can't read snapshot {id} at {at}: {other:?}")),
        };
        for part in parts {
            if let ReadPart::Data(data) = &part {
                sum ^= digest_of(at / BLOCK_SIZE_U64, data);
            }
            at += part.len();
        }
    }
    Ok(sum)
}
