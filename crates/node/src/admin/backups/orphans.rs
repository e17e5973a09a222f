//! Finds the series in a repository that this cluster has made and has no record of, such as those
//! of volumes that were deleted below feature level 7. Each catalog names its cluster.

use ballast_cluster::backups::protocol::{ListedSeries, Purpose};
use ballast_cluster::backups::{BackupCommand, Id, Orphan, Series, orphans};

use super::look_up;
use crate::admin::{Admin, AdminError};

/// Whether a worker listens that may change the repository. Only such a one can check a series.
pub(crate) fn can_check(admin: &Admin, repository: &str) -> bool {
    admin.desk.workers_of(admin.env.now(), repository).iter().any(|(_, changes)| *changes)
}

/// Lists the whole repository, and has the cluster record those series.
pub(crate) async fn adopt(admin: &Admin, repository: &str) -> Result<(), AdminError> {
    let (cluster, mut after) = (Id::from(admin.cluster_state().cluster().0), None);
    loop {
        let (_, listing) = look_up(admin, repository, Purpose::List, after).await?;
        let known = orphans::known(&admin.cluster_state(), repository);
        for ListedSeries { id, name, cluster: owner, volume, backups, .. } in listing.series {
            // After a final backup, a check would interrupt the standby that takes the series over.
            let needs_checks = !backups.is_empty() && !backups.iter().any(|backup| backup.is_final);
            if let Some(volume) = volume
                && owner == Some(cluster)
                && needs_checks
                && !known.contains(&id)
            {
                admin.state_room.check(&admin.cluster_state())?;
                let series = Series { repository: repository.to_owned(), id, ..Series::default() };
                admin.decide(BackupCommand::Adopt(Orphan { volume, name, series }).into()).await?;
            }
        }
        after = listing.next;
        if after.is_none() {
            return Ok(());
        }
    }
}
