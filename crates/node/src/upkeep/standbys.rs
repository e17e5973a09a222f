//! Has each standby look for a newer backup, while this node leads the cluster group.
//!
//! A look is a question to a worker, and no job: most find nothing, and leave nothing in the log.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ballast_block::VolumeId;
use ballast_cluster::backups::standby;
use ballast_cluster::{ClusterState, Volume};
use ballast_env::clock::Instant;
use futures_util::{StreamExt, stream};

use super::Upkeep;
use crate::admin::backups::standby::keep_up;
use crate::limits::STANDBY_LOOKS_MAX;

const ROUND: Duration = Duration::from_secs(1);

/// Time between two looks of a standby. Each reads one catalog.
const LOOK_EVERY: Duration = Duration::from_secs(30);

/// The same after one that has failed, so that a worker's restart is soon forgotten.
const RETRY_AFTER: Duration = Duration::from_secs(10);

impl Upkeep {
    /// For shard 0.
    pub(crate) async fn run_standbys(self: Rc<Self>) {
        let mut next: BTreeMap<VolumeId, Instant> = BTreeMap::new();
        loop {
            self.env.sleep(ROUND).await;
            let is_unused = self.cluster.state().backups().repositories().is_empty();
            if is_unused || !self.admin.is_ready() || !self.leads_cluster() {
                continue;
            }
            next.retain(|_, at| *at > self.env.now());
            let due = due(&self.cluster.state(), &next);
            let look = async |volume: Volume| {
                let pause =
                    if keep_up(&self.admin, &volume).await { LOOK_EVERY } else { RETRY_AFTER };
                (volume.id, self.env.now().after(pause))
            };
            let looks = stream::iter(due).map(look).buffered(STANDBY_LOOKS_MAX);
            next.extend(looks.collect::<Vec<_>>().await);
        }
    }
}

fn due(state: &ClusterState, later: &BTreeMap<VolumeId, Instant>) -> Vec<Volume> {
    let follows = |volume: &&Volume| {
        volume.is_live() && volume.following().is_some_and(|standby| !standby.is_in_doubt)
    };
    let is_due = |volume: &&Volume| {
        !later.contains_key(&volume.id) && standby::job_of(state, volume.id).is_none()
    };
    state.volumes().filter(follows).filter(is_due).cloned().collect()
}
