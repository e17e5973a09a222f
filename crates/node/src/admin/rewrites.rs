//! Rolls volumes back and flattens clones. Call these functions on the volume's shard.
//!
//! Whatever can refuse a request is checked before it is recorded, so a refusal changes nothing.
//! They return once the cluster group has the request; the volume's leader then carries it out
//! (`crates/node/src/groups/snapshots/mod.rs`), and the volume's record shows the end.

use std::time::Duration;

use ballast_block::limits::BASES_MAX;
use ballast_block::{NodeId, SnapshotId, VolumeId};
use ballast_cluster::health::Role;
use ballast_cluster::limits::REWRITE_POOL_PERCENT_MAX;
use ballast_cluster::snapshots::SnapshotCommand;
use ballast_cluster::{
    ClusterState, Command, FlattenVolume, Replica, Reply, RollbackVolume, Volume,
};

use super::Admin;
use super::error::AdminError;
use crate::groups::Cover;
use crate::groups::{check_room_beside, running_beside};

/// How long a node may take to notice that its client has gone.
const LEAVING_MAX: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(50);

const KEEPING_REMEDY: &str = "give `--discard` to keep no snapshot of the present contents, delete \
    newer snapshots, or restore into a new volume, which takes no space (`ballastctl volume create \
    NAME --from-snapshot SNAPSHOT`)";
const DISCARDING_REMEDY: &str = "delete newer snapshots or other volumes, or restore into a new \
    volume, which takes no space (`ballastctl volume create NAME --from-snapshot SNAPSHOT`)";
const FLATTEN_REMEDY: &str = "delete snapshots or volumes there, or trim them";
const BESIDE_REMEDY: &str = "that includes what the running rollbacks and flattens of other volumes \
    have yet to write there; free space, or try again when they have ended (`ballastctl status`)";

/// A request for a rollback.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RollbackAsk {
    /// One of the volume's snapshots, by name or id.
    pub snapshot: String,
    /// End the volume's leases and sessions.
    pub force: bool,
    /// Keep no snapshot of the present contents.
    pub discard: bool,
    /// Leave zeroes where no replica can read the snapshot.
    pub skip_damaged: bool,
    /// How many rollbacks of the volume the caller knows of. With it, a repetition of the request
    /// rolls back no second time. `None` = as many as there are now.
    pub seen_rollbacks: Option<u64>,
}

impl Admin {
    /// Begins to roll a volume back to one of its snapshots, and returns its record. A request for
    /// the rollback that is running changes nothing.
    ///
    /// # Errors
    /// [`AdminError`]. Only after [`AdminError::NoQuorum`] may the rollback still happen.
    pub async fn roll_back(
        &self,
        volume: VolumeId,
        ask: RollbackAsk,
    ) -> Result<Volume, AdminError> {
        self.hear_all().await?;
        let (known, to) =
            (self.find_volume(&volume.to_string())?, self.find_snapshot(&ask.snapshot)?);
        let command = Command::Snapshot(SnapshotCommand::RollbackVolume(RollbackVolume {
            volume,
            snapshot: to.id,
            seen_rollbacks: ask.seen_rollbacks.unwrap_or(known.rewrites.rollbacks()),
            keep: (!ask.discard).then(|| SnapshotId::from_random(self.env.random_16())),
            force: ask.force,
            skip_damaged: ask.skip_damaged,
            at_ms: self.env.wall_ms(),
        }));
        if !self.would_change(&command)? {
            return self.find_volume(&volume.to_string());
        }
        self.check_unused(&known, ask.force).await?;
        // One that takes the place of another is the way out of a mixture, so nothing refuses it.
        if known.rewrites.rolling_back().is_none() {
            if !ask.discard {
                self.state_room.check(&self.cluster_state())?;
            }
            self.check_room(&known, to.data_bytes, Some((to.id, ask.discard))).await?;
        }
        self.propose_about_volume(&command).await
    }

    /// Begins to flatten a clone, and returns its record. Changes nothing if it is being flattened,
    /// or reads no base.
    pub async fn flatten(
        &self,
        volume: VolumeId,
        skip_damaged: bool,
    ) -> Result<Volume, AdminError> {
        self.hear_all().await?;
        let known = self.find_volume(&volume.to_string())?;
        let command = |adds_bytes| {
            Command::Snapshot(SnapshotCommand::FlattenVolume(FlattenVolume {
                volume,
                skip_damaged,
                adds_bytes,
            }))
        };
        if !self.would_change(&command(0))? {
            return Ok(known);
        }
        let base =
            known.held().and_then(|id| Some(self.cluster_state().snapshot(id)?.1.data_bytes));
        let adds_bytes = self.check_room(&known, base.unwrap_or(0), None).await?;
        self.propose_about_volume(&command(adds_bytes)).await
    }

    /// Tries a command on a copy of the state, so that its refusal comes before any slow check.
    fn would_change(&self, command: &Command) -> Result<bool, AdminError> {
        let mut copy = self.cluster_state().clone();
        match copy.apply(command.clone()) {
            Reply::Refused(refusal) => Err(refusal.into()),
            _ => Ok(copy.revision() > self.cluster_state().revision()),
        }
    }

    /// Fails if the volume has no leader or, without `force`, a writer that holds no lease.
    pub(super) async fn check_unused(
        &self,
        volume: &Volume,
        force: bool,
    ) -> Result<(), AdminError> {
        let end = self.env.now().after(LEAVING_MAX);
        loop {
            match self.groups.writer_without_lease(volume).await? {
                Some(_) if force => return Ok(()),
                Some(_) if self.env.now() < end => self.env.sleep(POLL).await,
                Some(connection) => {
                    return Err(AdminError::InUse { volume: volume.name.clone(), connection });
                }
                None => return Ok(()),
            }
        }
    }

    /// Fails unless the pools have room for a flatten, or for a rollback to that snapshot which may
    /// discard the present, beside those that run. The leaders count only if `at_most` bytes would
    /// not fit. Returns the bytes that it reckons with.
    async fn check_room(
        &self,
        volume: &Volume,
        at_most: u64,
        rollback: Option<(SnapshotId, bool)>,
    ) -> Result<u64, AdminError> {
        let remedy = match rollback {
            Some((_, true)) => DISCARDING_REMEDY,
            Some((_, false)) => KEEPING_REMEDY,
            None => FLATTEN_REMEDY,
        };
        let fits = |bytes, beside: &[_], absent: &[NodeId], remedy| {
            let adds = (bytes, REWRITE_POOL_PERCENT_MAX);
            check_room_beside(&self.cluster_state(), volume, adds, beside, absent, remedy)
        };
        let mut beside = running_beside(&self.cluster_state(), volume);
        if fits(at_most, &beside, &[], remedy).is_ok() {
            return Ok(at_most);
        }
        let cost = self.groups.rewrite_cost(volume, rollback.map(|(to, _)| to)).await?;
        let freed_bytes = if matches!(rollback, Some((_, true))) { cost.freed_bytes } else { 0 };
        let (own, absent) =
            (cost.write_bytes.saturating_sub(freed_bytes), self.uncounted(volume).await);
        fits(own, &[], &absent, remedy)?;
        if own > 0 {
            for other in &mut beside {
                other.count(&self.groups).await;
            }
            fits(own, &beside, &absent, BESIDE_REMEDY)?;
        }
        Ok(own)
    }

    /// Readies a request for a snapshot of the volume. Waits for at most `limit` while the volume
    /// is too deep for one, which ends when it is flattened. Returns the nodes whose pools are not
    /// to refuse it; they are looked for only if a pool would.
    pub(super) async fn before_snapshot(&self, id: VolumeId, limit: Duration) -> Vec<NodeId> {
        let is_shallow =
            |state: &ClusterState| state.volume(id).is_none_or(|volume| volume.depth() < BASES_MAX);
        self.cluster.until(&self.env, limit, is_shallow).await;
        let tight = {
            let state = self.cluster_state();
            let is_tight = state.check_fills(id, &[]).is_err();
            state.volume(id).filter(|_| is_tight).cloned()
        };
        match tight {
            Some(volume) => self.uncounted(&volume).await,
            None => Vec::new(),
        }
    }

    /// The nodes whose replica of the volume does not count now: they don't answer, or the leader
    /// says that it is not in sync.
    async fn uncounted(&self, volume: &Volume) -> Vec<NodeId> {
        let reports = self.reports_on(Cover::Group(volume.part.group_id)).await;
        let members = || reports.values().flat_map(|node| &node.replicas);
        let leaders = members().filter(|report| {
            report.group_id == volume.part.group_id.0 && report.role() == Role::Leader
        });
        let leader =
            leaders.max_by_key(|report| report.term).filter(|report| report.says_in_sync(report));
        let state = self.cluster_state();
        let counts = |replica: &Replica| match leader {
            Some(leader) => members()
                .any(|member| member.replica == replica.id.0 && leader.says_in_sync(member)),
            None => reports.contains_key(&state.place_of(replica)),
        };
        state
            .replicas_of(volume.part.group_id)
            .filter(|replica| !counts(replica))
            .map(|replica| replica.node)
            .collect()
    }
}
