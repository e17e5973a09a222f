//! Describes a change of a volume's replicas: what it does, or what it waits for.

use ballast_api::v1 as api;
use ballast_block::ReplicaId;
use ballast_cluster::replicas::{Change, Stage, clones_in_the_way};
use ballast_cluster::volumes::handle;
use ballast_cluster::{Replica, Volume};

use crate::error::Result;
use crate::report::StatusReport;

/// In words: what a change does, or else what blocks it.
type Progress = Result<String, String>;

impl StatusReport {
    /// The volume's open change.
    pub fn change(&self, volume: &Volume) -> Option<api::ReplicaChange> {
        let change = volume.part.change()?;
        let stage = match change.stage {
            Stage::Verifying => api::ChangeStage::Verifying,
            Stage::Filling => api::ChangeStage::Filling,
            Stage::MovingClones => api::ChangeStage::MovingClones,
            Stage::Switching => api::ChangeStage::Switching,
            Stage::Cancelled => api::ChangeStage::Cancelled,
        };
        let progress = self.progress(volume, change);
        Some(api::ReplicaChange {
            stage: stage.into(),
            joining_nodes: self.records(&change.add).map(|replica| replica.node.0).collect(),
            leaving_nodes: self.records(&change.drop).map(|replica| replica.node.0).collect(),
            replicas: change.replica_count,
            blocked: progress.is_err(),
            progress: progress.unwrap_or_else(|blocked| blocked),
        })
    }

    fn records(&self, ids: &[ReplicaId]) -> impl Iterator<Item = &Replica> {
        ids.iter().filter_map(|&id| self.state.replica(id))
    }

    fn progress(&self, volume: &Volume, change: &Change) -> Progress {
        let Some((_, leader)) = self.leader(volume.part.group_id) else {
            return Err("it waits for the volume to have a leader".to_owned());
        };
        // A replica that stays is waited for only while their number falls, or if it has no vote.
        let mut awaited = Vec::from_iter(volume.part.replicas_after());
        awaited.retain(|id| change.add.is_empty() || !leader.voters.contains(&id.0));
        awaited.retain(|id| !leader.caught_up.contains(&id.0));
        match change.stage {
            Stage::Verifying => Ok("verifying all replicas before any is dropped".to_owned()),
            Stage::Cancelled => Ok("the new replicas are being taken out again".to_owned()),
            Stage::Filling | Stage::MovingClones if !awaited.is_empty() => {
                let parts = self.records(&awaited).map(|replica| self.filling(replica));
                Ok(parts.collect::<Result<Vec<_>, _>>()?.join("; "))
            }
            Stage::MovingClones => self.moving_clones(volume),
            Stage::Filling | Stage::Switching => Ok("switching to the new replicas".to_owned()),
        }
    }

    fn filling(&self, replica: &Replica) -> Progress {
        let node = self.name_of(replica.node);
        let serves = self.state.pool(replica.pool).and_then(|pool| self.live_pool(pool)).is_some();
        match (self.report(replica), self.rebuild(replica)) {
            _ if !serves => Err(format!("the pool of {node} does not answer: start that node")),
            (Some(live), _) if live.cramped => {
                Err(format!("the pool of {node} is full: delete or trim other volumes there"))
            }
            _ if self.is_stalled(replica) => Err(format!(
                "the replica on {node} gets no further: see the logs of that node and of the leader"
            )),
            (_, Some(rebuild)) => Ok(format!("copying to {node}: {rebuild}")),
            _ => Ok(format!("the replica on {node} catches up")),
        }
    }

    /// The progress of the first clone that moves, unless one is blocked.
    fn moving_clones(&self, source: &Volume) -> Progress {
        let clones = clones_in_the_way(&self.state, source);
        let of_clone = |(clone, _): &(&Volume, _)| {
            let name = |text| format!("clone {}: {text}", handle(clone));
            Some(self.progress(clone, clone.part.change()?).map(name).map_err(name))
        };
        let moving = clones.iter().filter_map(of_clone).collect::<Result<Vec<_>, _>>()?;
        match (moving.first(), clones.first()) {
            (Some(first), _) => Ok(format!("clones left to move: {}; {first}", clones.len())),
            (None, Some((clone, _))) => Err(format!(
                "clone {} must move first, and has not begun: if that lasts, repair or delete it, \
                 or free space for it",
                handle(clone)
            )),
            (None, None) => Ok("switching to the new replicas".to_owned()),
        }
    }
}
