//! What a new replica begins with, and the order in which a clone's replica and its base appear on
//! a pool.
//!
//! Where the base is here, a checkpoint has it before the clone's replica is made, so that a crash
//! leaves no clone without it (hazard **missing-base**). Where the replica of the base's volume
//! still fills, the clone's is made at once: it votes and acknowledges, and serves once the base
//! has arrived. So does a new replica of a flattened clone, until it has the end of the flatten.

use std::collections::BTreeSet;
use std::time::Duration;

use ballast_block::SnapshotId;
use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_cluster::{Replica, SnapshotContent, Volume};
use ballast_env::clock::timeout;
use ballast_env::planted::PlantedBug;
use ballast_raft_store::pool::{Base, ReplicaDescriptor};
use ballast_volume::command::SetContentV1;
use ballast_volume::content::Content;
use ballast_volume::state::FoundingV1;
use prost::Message;

use super::Groups;

/// Longest wait for a follower to apply a cut that its leader has reported: a few heartbeats.
const CUT_MAX: Duration = Duration::from_millis(500);

/// Creates a volume's replica on this node's pool, unless it exists. `awaited` has the bases that
/// this round has waited for: the other clones of one that is late don't wait again.
///
/// # Errors
/// The pool's error, as text.
pub(super) async fn make_replica(
    groups: &Groups,
    replica: &Replica,
    volume: &Volume,
    awaited: &mut BTreeSet<SnapshotId>,
) -> Result<(), String> {
    if groups.pool.replica(replica.id).is_some() {
        return Ok(());
    }
    let descriptor = descriptor(replica, volume);
    if let Some(base) = descriptor.base.as_ref().filter(|_| volume.base().is_some()) {
        if groups.pool.holder_of(base).is_none() && awaited.insert(base.snapshot) {
            wait_for_cut(groups, base).await;
        }
        let holder = groups.pool.holder_of(base);
        if let Some(holder) = holder
            && !groups.env.is_planted(PlantedBug::CloneBeforeCheckpoint)
        {
            holder.save_snapshot(base.snapshot).await.map_err(|error| error.to_string())?;
        }
    }
    groups.pool.create_replica(descriptor).await.map(drop).map_err(|error| error.to_string())
}

/// Depends only on what never changes in `volume`: a replica that is made years later begins alike.
fn descriptor(replica: &Replica, volume: &Volume) -> ReplicaDescriptor {
    let content = volume.founding_base().map(|base| {
        SetContentV1::of(&match &base.content {
            SnapshotContent::Blank => Content::Blank,
            SnapshotContent::Filesystem(fs_type) => Content::Filesystem(fs_type.clone()),
            SnapshotContent::Raw => Content::Raw,
        })
    });
    let is_encrypted = volume.encryption.as_ref().is_some_and(|it| it.from_birth);
    let (name, size) = (volume.name.clone(), volume.founded_bytes);
    let founding = FoundingV1 { name, size, content, is_encrypted };
    let base = volume.founding_base().map(|base| Base {
        volume: base.volume,
        snapshot: base.snapshot,
        blocks: base.size_bytes / BLOCK_SIZE_U64,
    });
    let bytes = founding.encode_to_vec().into();
    ReplicaDescriptor {
        replica: replica.id,
        group_id: replica.group_id,
        volume: volume.id,
        bytes,
        base,
    }
}

/// Waits briefly for the replica of the base's volume to apply the cut, unless it still fills.
async fn wait_for_cut(groups: &Groups, base: &Base) {
    let group_id = groups.cluster.state().volume(base.volume).map(|source| source.group_id);
    let Some(source) = group_id.and_then(|id| groups.group(id)) else { return };
    let own = source.replica().id();
    let votes = source.replica().membership().voter_ids().any(|id| id == own.0);
    if votes && source.is_whole() {
        let mut applied = source.applied();
        let cut = applied.wait_for(|_| source.replica().has_snapshot(base.snapshot));
        timeout(&groups.env, CUT_MAX, cut).await;
    }
}
