//! Finds the block for which a read fails because a map has lost it. That map may be a base's.

use std::rc::Rc;

use ballast_block::{BlockRange, SnapshotId};
use ballast_extent_map::RunContent;

use crate::replica::core::ReplicaInner;
use crate::replica::read::ReadTarget;
use crate::replica::{ReadError, Replica};

/// A block that one replica's own map has lost.
#[derive(Clone)]
pub struct LostBlock {
    pub replica: Replica,
    /// Its snapshot that lacks the block; `None` is the head.
    pub snapshot: Option<SnapshotId>,
    pub block: u64,
}

impl LostBlock {
    /// The first block in `range` of the head, or of a snapshot, that `replica` or a base has
    /// lost. A snapshot or a base that is not here has lost nothing: it may still come.
    pub async fn first(
        replica: &Replica,
        snapshot: Option<SnapshotId>,
        range: BlockRange,
    ) -> Option<Self> {
        let mut left = range;
        while left.count > 1 {
            let half = BlockRange::new(left.start, left.count / 2);
            left = match layer_with_loss(&replica.inner, snapshot, half).await {
                Some(_) => half,
                None => BlockRange::new(half.end(), left.count - half.count),
            };
        }
        let (inner, snapshot) = layer_with_loss(&replica.inner, snapshot, left).await?;
        Some(Self { replica: Replica { inner }, snapshot, block: left.start })
    }

    /// Whether that map lacks the block now.
    pub async fn is_lost(&self) -> bool {
        let range = BlockRange::new(self.block, 1);
        let runs = self.replica.inner.runs(target_of(self.snapshot), range).await;
        matches!(runs, Err(ReadError::MapLost(_)))
    }
}

fn target_of(snapshot: Option<SnapshotId>) -> ReadTarget {
    snapshot.map_or(ReadTarget::Head, ReadTarget::Snapshot)
}

/// The topmost replica and snapshot that a read of `range` needs, and that has lost some of it.
async fn layer_with_loss(
    replica: &Rc<ReplicaInner>,
    snapshot: Option<SnapshotId>,
    range: BlockRange,
) -> Option<(Rc<ReplicaInner>, Option<SnapshotId>)> {
    let runs = match replica.runs(target_of(snapshot), range).await {
        Err(ReadError::MapLost(_)) => return Some((replica.clone(), snapshot)),
        runs => runs.ok()?,
    };
    let (base, holder) = replica.base()?;
    for run in runs.into_iter().filter(|run| run.what == RunContent::Inherited) {
        let inherited = BlockRange::new(run.start, run.count);
        let found = Box::pin(layer_with_loss(&holder, Some(base.snapshot), inherited)).await;
        if found.is_some() {
            return found;
        }
    }
    None
}
