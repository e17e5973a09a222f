//! Has the cluster group's leader delete the groups of snapshots that stay pending, because the
//! node that began them has stopped or lost its way to the cluster group.

use std::collections::BTreeMap;

use ballast_cluster::backups::Id;
use ballast_cluster::snapshot_groups::SnapshotGroupCommand;

use super::Upkeep;

/// Rounds, of a second each, after which no request waits for a group any more. Too few would fail
/// a request, and do no other harm.
const PENDING_ROUNDS: u32 = 60;

/// In how many rounds this node has seen each pending group.
#[derive(Default)]
pub(super) struct Pending(BTreeMap<Id, u32>);

pub(super) async fn round(upkeep: &Upkeep, Pending(seen): &mut Pending) {
    let counted = |id| (id, seen.get(&id).map_or(1, |rounds| rounds.saturating_add(1)));
    *seen = upkeep.cluster.state().snapshot_groups().pending().map(|it| counted(it.id)).collect();
    for (&id, _) in seen.iter().filter(|(_, rounds)| **rounds > PENDING_ROUNDS) {
        let abandon = SnapshotGroupCommand::Abandon(id).into();
        if !upkeep.leads_cluster() || upkeep.cluster.propose(&abandon).await.is_err() {
            return;
        }
    }
}
