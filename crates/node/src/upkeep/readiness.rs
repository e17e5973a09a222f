//! Whether a shard has caught up since its start, so that the next node may stop.
//!
//! A replica that was reliable once counts from then on: neither load nor a failing key source must
//! make a node unready, because a rollout replaces all unready pods at once.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ballast_block::{GroupId, ShardId};
use ballast_cluster::health::Observation;
use ballast_cluster::volumes::handle;
use ballast_cluster::{Replica, VolumePhase};
use ballast_env::clock::Instant;
use ballast_env::planted::PlantedBug;
use futures_util::future::join_all;
use thiserror::Error;

use super::Upkeep;
use crate::groups::Cover;

/// After this long without a leader, or with a key that no node has, a volume is not waited for. It
/// would otherwise block the update that repairs it. A few lost reports do not last so long.
const OUTAGE_MAX: Duration = Duration::from_mins(5);

/// How long the writer of a volume is given to connect its NVMe path again, if it has one.
const PATHS_MAX: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum NotInSync {
    #[error("the cluster has not accepted the pool of {0} yet: see `ballastctl status`")]
    Pool(ShardId),
    #[error("this node is not in sync with the cluster's voters yet: see `ballastctl status`")]
    Voter,
    #[error(
        "replicas on this node are not in sync yet ({count}): see `ballastctl volume show \
         {first}`"
    )]
    Replicas { count: usize, first: String },
    #[error("this node lacks the key of volume {0}: see `ballastctl key status`")]
    Key(String),
    #[error("waiting up to 10 s for hosts to reconnect their NVMe paths")]
    Paths,
}

#[derive(Default)]
pub(super) struct Readiness {
    is_reached: Cell<bool>,
    /// Until then: the groups whose member here has been reliable.
    caught_up: RefCell<BTreeSet<GroupId>>,
    /// Since when each check has found these without a leader, or with a key that no node has.
    outages: RefCell<BTreeMap<GroupId, Instant>>,
}

impl Upkeep {
    /// Checks that each replica here that counts has been reliable since the start. Wakes none.
    pub async fn check_caught_up(&self) -> Result<(), NotInSync> {
        if self.readiness.is_reached.get() {
            return Ok(());
        }
        if !self.admin.is_ready() {
            return Err(NotInSync::Pool(self.shard));
        }
        if !self.env.is_planted(PlantedBug::ReadyBeforeInSync) {
            self.check_members(&self.observe_with_all_keys().await)?;
            self.check_paths()?;
        }
        self.readiness.is_reached.set(true);
        self.readiness.caught_up.take();
        Ok(())
    }

    /// Only shard 0 hears from all nodes anyway, and any node may have a locked volume's key.
    async fn observe_with_all_keys(&self) -> Observation {
        let mut seen = self.admin.observe(Cover::All).await;
        if self.shard != ShardId(0) && seen.state.volumes().any(|volume| seen.is_locked(volume)) {
            let places = seen.state.nodes().map(|node| node.id.first_shard());
            let unheard =
                Vec::from_iter(places.filter(|&place| seen.shard_report(place).is_none()));
            let asks = unheard
                .into_iter()
                .map(async |place| Some((place, self.groups.report_of(place, Cover::NODE).await?)));
            seen.add(join_all(asks).await.into_iter().flatten().collect());
        }
        seen
    }

    fn check_members(&self, seen: &Observation) -> Result<(), NotInSync> {
        let (own, mut caught_up) = (self.links.identity(), self.readiness.caught_up.borrow_mut());
        // An older copy of the state may lack replicas.
        let is_known =
            seen.state.pool(own.pool).is_some_and(|pool| pool.incarnation == own.incarnation);
        if !is_known && !own.is_stand_in {
            return Err(NotInSync::Pool(self.shard));
        }
        let (now, before) = (self.env.now(), self.readiness.outages.take());
        let mut behind = Vec::new();
        for volume in seen.state.volumes().filter(|volume| volume.phase == VolumePhase::Ready) {
            let is_here = |replica: &&Replica| {
                replica.pool == own.pool
                    || own.is_stand_in && seen.state.place_of(replica) == own.place()
            };
            let Some(replica) = seen.counted(volume).find(is_here) else { continue };
            let group_id = volume.part.group_id;
            let (is_leaderless, mut since) = (seen.leader(group_id).is_none(), now);
            if is_leaderless || seen.is_key_lost(volume) {
                since = before.get(&group_id).copied().unwrap_or(now);
                self.readiness.outages.borrow_mut().insert(group_id, since);
            }
            let is_given_up = now.since(since) >= OUTAGE_MAX;
            // A replica catches up without a key, so the data is still waited for.
            if seen.is_reliable(volume, replica) || is_given_up && seen.is_good(replica) {
                caught_up.insert(group_id);
            }
            if !(caught_up.contains(&group_id) || is_given_up && is_leaderless) {
                behind.push((volume, replica));
            }
        }
        if let Some((volume, _)) =
            behind.iter().find(|(volume, replica)| seen.lacks_key(volume, replica))
        {
            return Err(NotInSync::Key(handle(volume)));
        }
        let votes =
            own.member.is_some() && seen.state.node(own.node).is_some_and(|node| node.votes);
        match behind.first() {
            Some((first, _)) => {
                Err(NotInSync::Replicas { count: behind.len(), first: handle(first) })
            }
            None if votes && !seen.is_member_in_sync(own.node) => Err(NotInSync::Voter),
            None => Ok(()),
        }
    }

    fn check_paths(&self) -> Result<(), NotInSync> {
        let may_come =
            self.config.nvme_listen.is_some() && self.env.now().since(self.opened) < PATHS_MAX;
        let all = self.groups.volume_groups();
        let mut written = all.iter().filter(|member| member.state().writer().is_some());
        match may_come && written.any(|member| !self.hosts.has_path(member.group_id())) {
            true => Err(NotInSync::Paths),
            false => Ok(()),
        }
    }
}
