//! Finds everything that a volume or a snapshot reads, and has it verified piece by piece.

use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_cluster::{ClusterState, Snapshot, SnapshotPhase, Volume};

use super::Admin;
use super::error::AdminError;
use crate::repair::{Layer, Verified};

impl Admin {
    /// Reads and compares a piece of a volume and of its bases on all its nodes. `from` is 0, or
    /// the last piece's `next`. Call it on the volume's shard.
    ///
    /// # Errors
    /// [`AdminError`]; [`AdminError::NotRead`] when no replica can be read at all.
    pub async fn verify_volume(&self, name_or_id: &str, from: u64) -> Result<Verified, AdminError> {
        let volume = self.find_any_volume(name_or_id).await?;
        self.verify(&volume, None, from).await
    }

    /// The same for a snapshot.
    ///
    /// # Errors
    /// As [`Self::verify_volume`].
    pub async fn verify_snapshot(
        &self,
        name_or_id: &str,
        from: u64,
    ) -> Result<Verified, AdminError> {
        let (volume, snapshot) = self.snapshot_and_volume(name_or_id).await?;
        self.verify(&volume, Some(&snapshot), from).await
    }

    /// A listed snapshot by name or id, and its volume.
    pub async fn snapshot_and_volume(
        &self,
        name_or_id: &str,
    ) -> Result<(Volume, Snapshot), AdminError> {
        let find = |state: &ClusterState| match state.find_snapshot(name_or_id) {
            Some((volume, snapshot)) => Ok((volume.clone(), snapshot.clone())),
            None => Err(AdminError::SnapshotUnknown(name_or_id.to_owned())),
        };
        self.surely(find).await
    }

    async fn verify(
        &self,
        volume: &Volume,
        snapshot: Option<&Snapshot>,
        from: u64,
    ) -> Result<Verified, AdminError> {
        let not_read = |why| AdminError::NotRead(volume.name.clone(), why);
        let layers = layers(&self.cluster_state(), volume, snapshot).map_err(not_read)?;
        self.repair.verify(&layers, from).await.map_err(not_read)
    }
}

/// The volume or its snapshot, and then each base that it reads.
fn layers<'a>(
    state: &'a ClusterState,
    mut volume: &'a Volume,
    mut snapshot: Option<&'a Snapshot>,
) -> Result<Vec<Layer>, String> {
    let (mut layers, mut bytes) = (Vec::new(), volume.size_bytes);
    loop {
        match snapshot {
            Some(it) if it.phase == SnapshotPhase::Ready => bytes = bytes.min(it.size_bytes),
            Some(it) => return Err(format!("snapshot {} is not cut yet, or is lost", it.id)),
            None => {}
        }
        let (blocks, upto) =
            (bytes.div_ceil(BLOCK_SIZE_U64), snapshot.map(|snapshot| snapshot.sequence));
        layers.push(Layer { group_id: volume.part.group_id, blocks, upto });
        let depth = upto.map_or(volume.depth(), |cut| volume.depth_at(cut));
        let Some(base) = volume.base().filter(|_| depth > 0) else { return Ok(layers) };
        let gone = || format!("its base, snapshot {}, is gone", base.snapshot);
        let below = state.snapshot(base.snapshot).ok_or_else(gone)?;
        (volume, snapshot) = (below.0, Some(below.1));
    }
}
