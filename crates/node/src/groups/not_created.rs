//! Has the cluster place a new volume's replica elsewhere when this pool can't create it.
//!
//! `reconcile` notes the failures, and cancels a change that waits for one. The planner moves such
//! a replica of a volume that is ready.

use std::time::Duration;

use ballast_block::{Feature, ReplicaId};
use ballast_cluster::changes::Step;
use ballast_cluster::{ReplicaState, Volume, VolumePhase};

use super::Groups;

/// Longer than the others take to form the group without the replica, and short enough for the
/// request that waits for the volume.
const PATIENCE: Duration = Duration::from_secs(10);

pub(crate) async fn place_elsewhere(groups: &Groups) {
    let failed = Vec::from_iter(groups.not_created.borrow().iter().map(|(&id, it)| (id, it.0)));
    for (replica, since) in failed {
        let Some(volume) = new_volume_of(groups, replica) else { continue };
        // An earlier placement of a new volume never formed a group, and may hold the last slot.
        let mut earlier = groups.pool.replicas().into_iter();
        if let Some(old) = earlier.find(|it| it.group_id() == volume.group_id && it.id() < replica)
            && groups.pool.drop_replica(old.id()).await.is_ok()
        {
            continue;
        }
        if groups.env.now().since(since) < PATIENCE {
            continue;
        }
        let nodes = Vec::from_iter(groups.cluster.state().nodes().map(|it| it.id));
        let absent = nodes.into_iter().filter(|&node| !groups.links.reaches(node)).collect();
        // A later round tries again.
        let command = volume.change_command(Step::NotCreated { replica, absent });
        let _ = groups.cluster.propose(&command).await;
    }
}

/// The replica's volume, if that is being created and waits for a replica which has never run.
fn new_volume_of(groups: &Groups, id: ReplicaId) -> Option<Volume> {
    let state = groups.cluster.state();
    let replica = state.replica(id).filter(|it| it.state == ReplicaState::Creating)?;
    let volume = state.volume_of_group(replica.group_id)?;
    // After a recovery, the cluster may have forgotten that the replica serves.
    let has_run = groups.pool.replica(id).and_then(|it| it.last()).is_some_and(|it| it.index > 0);
    let is_new = volume.phase == VolumePhase::Creating && !has_run;
    (is_new && state.level().has(Feature::ReplicaLimits)).then(|| volume.clone())
}
