//! Has each repository searched for series that the cluster has no record of.
//!
//! Once for each start of the cluster group's leader is enough: from feature level 7 on, only a
//! recovery or a forgotten repository loses a record.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ballast_block::Feature;
use ballast_cluster::backups::Id;
use ballast_env::clock::Instant;

use super::Upkeep;
use crate::admin::backups::orphans;

const ROUND: Duration = Duration::from_mins(1);

/// A search reads the newest catalog of every series, so one that has failed is not repeated soon.
const RETRY_AFTER: Duration = Duration::from_hours(1);

pub(crate) async fn run_orphans(upkeep: Rc<Upkeep>) {
    let Upkeep { env, admin, cluster, .. } = &*upkeep;
    // When to search each repository again; `None` after a search has succeeded.
    let mut next: BTreeMap<Id, Option<Instant>> = BTreeMap::new();
    loop {
        env.sleep(ROUND).await;
        let repositories = cluster.state().backups().repositories().clone();
        next.retain(|id, _| repositories.values().any(|known| known == id));
        for (name, id) in repositories {
            let is_due = next.get(&id).is_none_or(|at| at.is_some_and(|at| at <= env.now()))
                && cluster.state().level().has(Feature::OrphanSeries)
                && admin.is_ready()
                && upkeep.leads_cluster()
                && orphans::can_check(admin, &name);
            if is_due {
                let failed = orphans::adopt(admin, &name).await.inspect_err(|error| {
                    tracing::warn!(name, %error, "can't search a repository for unchecked backups");
                });
                next.insert(id, failed.is_err().then(|| env.now().after(RETRY_AFTER)));
            }
        }
    }
}
