//! Drops the replicas that a volume's goal has no place for, on the node that plans.
//!
//! One that leaves may have the only good copy of a block. So all of the volume is verified first,
//! which repairs that, and it keeps its replicas while one can't be read.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ballast_block::VolumeId;
use ballast_cluster::Volume;
use ballast_cluster::planner::changes::{self, Observed, Wish};
use ballast_cluster::replicas::Motive;
use ballast_cluster::volumes::handle;
use ballast_env::clock::Instant;
use ballast_env::planted::PlantedBug;

use super::Upkeep;
use super::events::Recorder;
use crate::admin::AdminError;

const ROUND: Duration = Duration::from_secs(1);

/// After an attempt, a volume is left alone for so many times as long as that took, and for this
/// long at least. Lasting damage must not keep its disks busy.
const REST_FACTOR: u32 = 10;
const REST_MIN: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
enum Obstacle {
    #[error(transparent)]
    Admin(#[from] AdminError),
    #[error("a replica can't be read, or they differ: see `ballastctl volume verify`")]
    NotSound,
    #[error("its goal or its replicas have changed, or the planner is paused")]
    Outdated,
}

impl Upkeep {
    pub(crate) async fn run_reductions(self: Rc<Self>) {
        let (mut resting, mut recorder) =
            (BTreeMap::<VolumeId, Instant>::new(), Recorder::default());
        loop {
            self.env.sleep(ROUND).await;
            let start = self.env.now();
            resting.retain(|_, until| *until > start);
            let next = self.to_reduce.take().into_iter().find(|id| !resting.contains_key(id));
            let volume = next.and_then(|id| self.cluster.state().volume(id).cloned());
            let Some((count, volume)) =
                volume.and_then(|volume| Some((volume.goal.replicas?, volume)))
            else {
                continue;
            };
            let what = match reduce(&self, &volume, count).await {
                Ok(()) => format!("is verified, and keeps {count} of its replicas"),
                Err(obstacle) => format!("keeps all its replicas for now: {obstacle}"),
            };
            recorder.record(&self, format!("goal: volume {} {what}", handle(&volume))).await;
            let rest = (self.env.now().since(start) * REST_FACTOR).max(REST_MIN);
            resting.insert(volume.id, self.env.now().after(rest));
        }
    }
}

async fn reduce(upkeep: &Upkeep, volume: &Volume, count: u32) -> Result<(), Obstacle> {
    let admin = &upkeep.admin;
    let is_same = |current: &&Volume| {
        (current.goal, &current.replicas) == (volume.goal, &volume.part.replicas)
    };
    let mut next = (!upkeep.env.is_planted(PlantedBug::ReducedUnverified)).then_some(0);
    while let Some(from) = next {
        let found = admin.verify_volume(&volume.id.to_string(), from).await?;
        if !(found.unrepaired.is_empty() && found.differing.is_empty() && found.left_out.is_empty())
        {
            return Err(Obstacle::NotSound);
        }
        let state = admin.cluster_state();
        if state.is_planner_paused() || state.volume(volume.id).filter(is_same).is_none() {
            return Err(Obstacle::Outdated);
        }
        next = found.next;
    }
    let seen = admin.observe_for_change(volume).await;
    let now = seen.state.volume(volume.id).filter(is_same).ok_or(Obstacle::Outdated)?;
    let observed = Observed::of(&seen, now, Motive::Goal);
    let begin = changes::plan(&seen.state, now, Wish::Count(count), &observed);
    Ok(admin.decide(begin.map_err(AdminError::from)?.ok_or(Obstacle::Outdated)?).await?)
}
