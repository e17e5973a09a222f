//! Begins and cancels changes of a volume's replicas. The volume's leader does the rest.

use std::time::Duration;

use ballast_block::VolumeId;
use ballast_cluster::health::Observation;
use ballast_cluster::planner::changes::{self, Observed, Wish};
use ballast_cluster::replicas::{self, Cause, Motive, ReplicaError, Step};
use ballast_cluster::volumes::{Modification, ModifyVolume, VolumeCommand, VolumeError};
use ballast_cluster::{ClusterState, Code, Command, Error, Volume};

use super::Admin;
use super::error::AdminError;
use crate::groups::Cover;

/// How often a request is planned anew because the volume's leader has taken a step meanwhile. A
/// change has only a few steps.
const PLANS_MAX: u32 = 8;

/// Longest wait for running nodes to delete dropped replicas, which takes them one write.
const DELETION_MAX: Duration = Duration::from_secs(2);

impl Admin {
    /// Begins to give a volume the replicas of `wish`, unless it has them or is getting them, and
    /// returns it. If a clone lacks its base for that, `with_source` changes the nearest source
    /// that can be changed, and returns that one. Call it on shard 0.
    pub async fn change_replicas(
        &self,
        volume: VolumeId,
        wish: Wish,
        with_source: bool,
    ) -> Result<Volume, AdminError> {
        let plan = async |volume: Volume| {
            // A node can take a new replica only when it has deleted that of the last change.
            let is_deleted = |state: &ClusterState| {
                let all = state.volumes().flat_map(|volume| &volume.part.changes.dropped);
                !all.filter_map(|&id| state.replica(id)).any(|replica| self.is_linked(replica.node))
            };
            self.cluster.until(&self.env, DELETION_MAX, is_deleted).await;
            plan_up(&self.observe_for_change(&volume).await, volume.id, wish, with_source)
        };
        self.take_step(volume, plan).await
    }

    /// The reports that the plan of a volume's change needs.
    pub(crate) async fn observe_for_change(&self, volume: &Volume) -> Observation {
        let is_alone = volume.held().is_none() && volume.snapshots.is_empty();
        self.observe(if is_alone { Cover::Group(volume.part.group_id) } else { Cover::All }).await
    }

    /// Cancels the change of a volume's replicas, or its goal for their number. Returns the volume.
    pub async fn cancel_change(&self, volume: VolumeId) -> Result<Volume, AdminError> {
        let plan = async |volume: Volume| {
            let cancel =
                volume.part.change().map(|_| volume.change_command(Step::Cancel(Cause::Asked)));
            let cancel = cancel
                .or_else(|| replace_goal(&self.cluster_state(), &volume, volume.replica_count));
            Ok((volume, cancel))
        };
        self.take_step(volume, plan).await
    }

    /// Lets the volume's open change, if it has one, go on without the blocks that no replica can
    /// read. Returns the volume.
    pub async fn skip_damaged(&self, volume: VolumeId) -> Result<Volume, AdminError> {
        self.need(Step::SkipDamaged.feature(), "--skip-damaged").await?;
        let plan = async |volume: Volume| {
            let skip = volume.part.change().map(|_| volume.change_command(Step::SkipDamaged));
            Ok((volume, skip))
        };
        self.take_step(volume, plan).await
    }

    /// Proposes the command that `plan` makes from the latest state, if it makes one.
    async fn take_step(
        &self,
        id: VolumeId,
        plan: impl AsyncFn(Volume) -> Result<(Volume, Option<Command>), Error>,
    ) -> Result<Volume, AdminError> {
        self.hear_all().await?;
        let mut plans = 1;
        loop {
            let known = self.cluster_state().volume(id).cloned();
            let (volume, command) =
                plan(known.ok_or(VolumeError::UnknownVolume { volume: id })?).await?;
            let Some(command) = command else { return Ok(volume) };
            match self.propose_about_volume(&command).await {
                Err(AdminError::Refused(it)) if it.code == Code::Aborted && plans < PLANS_MAX => {
                    plans += 1
                }
                answer => return answer,
            }
        }
    }
}

/// Plans for the volume, or else `with_source` for the nearest source that is in the way.
fn plan_up(
    seen: &Observation,
    id: VolumeId,
    wish: Wish,
    with_source: bool,
) -> Result<(Volume, Option<Command>), Error> {
    let volume = seen.state.volume(id).ok_or(VolumeError::UnknownVolume { volume: id })?;
    let planned =
        changes::plan(&seen.state, volume, wish, &Observed::of(seen, volume, Motive::Asked));
    // A source that has enough replicas is not what is missing, and must not lose any.
    let would_help = |source: &&Volume| match wish {
        Wish::Count(count) => source.replica_count < count,
        Wish::Move { from, .. } => seen.counted(source).any(|replica| replica.node == from),
        Wish::Place { from, .. } => {
            seen.counted(source).any(|replica| seen.state.place_of(replica) == from)
        }
    };
    match (planned, replicas::source_of(&seen.state, volume).filter(would_help)) {
        (Err(error), Some(source))
            if with_source && error.is(ReplicaError::NO_PLACE_BESIDE_SOURCE) =>
        {
            plan_up(seen, source.id, wish, with_source)
        }
        // It has or is getting that many, and the planner would change that.
        (Ok(None), _) => match wish {
            Wish::Count(count) => Ok((volume.clone(), replace_goal(&seen.state, volume, count))),
            _ => Ok((volume.clone(), None)),
        },
        (planned, _) => Ok((volume.clone(), planned?)),
    }
}

/// The command that sets the volume's goal to `count`, if its goal is another number.
fn replace_goal(state: &ClusterState, volume: &Volume, count: u32) -> Option<Command> {
    volume.goal.replicas.filter(|&goal| goal != count)?;
    let to = Modification { replicas: Some(count), ..Modification::default() };
    Some(Command::Volume(VolumeCommand::Modify(ModifyVolume {
        volume: volume.id,
        seen_revision: state.revision(),
        to,
    })))
}
