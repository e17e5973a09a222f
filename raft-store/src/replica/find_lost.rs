//! Finds the block for which a read fails because a map has lost it. That map may be a base's.

use ballast_block::{BlockRange, SnapshotId};
use ballast_extent_map::RunContent;

use crate::replica::core::ReplicaInner;
use crate::replica::read::ReadTarget;
use crate::replica::{ReadError, Replica};

impl Replica {
    /// The first block in `range` of the head, or of a snapshot, that this pool's maps have lost.
    /// A snapshot or a base that is not here has lost nothing: it may still come.
    pub async fn first_lost(&self, snapshot: Option<SnapshotId>, range: BlockRange) -> Option<u64> {
        let target = snapshot.map_or(ReadTarget::Head, ReadTarget::Snapshot);
        let mut left = range;
        while left.count > 1 {
            let half = BlockRange::new(left.start, left.count / 2);
            left = match has_lost(&self.inner, target, half).await {
                true => half,
                false => BlockRange::new(half.end(), left.count - half.count),
            };
        }
        has_lost(&self.inner, target, left).await.then_some(left.start)
    }
}

async fn has_lost(replica: &ReplicaInner, target: ReadTarget, range: BlockRange) -> bool {
    let runs = match replica.runs(target, range).await {
        Ok(runs) => runs,
        Err(error) => return matches!(error, ReadError::MapLost(_)),
    };
    let Some((base, holder)) = replica.base() else { return false };
    for run in runs.into_iter().filter(|run| run.what == RunContent::Inherited) {
        let inherited = BlockRange::new(run.start, run.count);
        if Box::pin(has_lost(&holder, ReadTarget::Snapshot(base.snapshot), inherited)).await {
            return true;
        }
    }
    false
}
