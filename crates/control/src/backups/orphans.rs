//! Finds the series in a repository that this cluster has made and has no record of, such as those
//! of volumes that were deleted below feature level 7. Each catalog names its cluster.
//!
//! Once for each start of the cluster group's leader is enough: from feature level 7 on, only a
//! recovery or a forgotten repository loses a record.

use std::rc::Rc;
use std::time::Duration;

use ballast_block::Feature;
use ballast_cluster::ClusterState;
use ballast_cluster::backups::protocol::{ListedSeries, Purpose};
use ballast_cluster::backups::{BackupCommand, Id, Orphan, Series, orphans};
use ballast_node::controller::{Controller, Requeue, Schedule};

use super::{BackupCallError, look_up, workers_of};
use crate::control::Control;
use crate::error::Result;

const ROUND: Duration = Duration::from_mins(1);

/// A search reads the newest catalog of every series, so one that has failed is not repeated soon.
const RETRY_AFTER: Duration = Duration::from_hours(1);

pub(crate) struct OrphanSearch(pub(crate) Rc<Control>);

impl Controller for OrphanSearch {
    /// A repository's name and id.
    type Key = (String, Id);
    /// Whether a search has succeeded.
    type Memory = bool;
    const SCHEDULE: Schedule = Schedule::poll(ROUND).backoff(RETRY_AFTER, RETRY_AFTER);

    fn all(&self, state: &ClusterState) -> Vec<Self::Key> {
        state.backups().repositories().clone().into_iter().collect()
    }

    async fn reconcile(&self, (name, id): Self::Key, is_searched: &mut bool) -> Requeue {
        let control = &*self.0;
        if control.state().backups().repositories().get(&name) != Some(&id) {
            return Requeue::Done;
        }
        // Only a worker that may change the repository can check a series.
        let is_due = !*is_searched
            && control.state().level().has(Feature::OrphanSeries)
            && control.is_in_charge()
            && workers_of(control, &name).iter().any(|(_, changes)| *changes);
        if is_due && let Err(error) = adopt(control, &name).await {
            tracing::warn!(name, %error, "cannot search a repository for unchecked backups");
            return Requeue::Retry;
        }
        *is_searched |= is_due;
        Requeue::After(ROUND)
    }
}

/// Lists the whole repository, and has the cluster record those series.
async fn adopt(control: &Control, repository: &str) -> Result<()> {
    let (cluster, mut after, mut unread) = (control.state().cluster(), None, None);
    loop {
        let (_, listing) = look_up(control, repository, Purpose::List, after).await?;
        let known = orphans::known(&control.state(), repository);
        for ListedSeries { id, name, cluster: owner, volume, backups, .. } in listing.series {
            // After a final backup, a check would interrupt the standby that takes the series over.
            let needs_checks = !backups.is_empty() && !backups.iter().any(|backup| backup.is_final);
            if let Some(volume) = volume
                && owner == Some(cluster)
                && needs_checks
                && !known.contains(&id)
            {
                control.check_state_room()?;
                let series = Series { repository: repository.to_owned(), id, ..Series::default() };
                control.decide(BackupCommand::Adopt(Orphan { volume, name, series })).await?;
            }
        }
        unread = unread.or(listing.unread.into_iter().find(|series| !known.contains(&series.id)));
        after = listing.next;
        if after.is_none() {
            let failed = |problem| BackupCallError::StoreFailed(repository.to_owned(), problem);
            return unread.map_or(Ok(()), |series| Err(failed(series.problem).into()));
        }
    }
}
