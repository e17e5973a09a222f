//! What the cluster group's leader does about groups of snapshots. It takes those that schedules
//! owe, and deletes those that stay pending, because the node that began them has stopped or lost
//! its way to the cluster group.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ballast_cluster::backups::{Id, Schedule};
use ballast_cluster::snapshot_groups::SnapshotGroupCommand;
use ballast_env::Env;
use ballast_env::spawn::OwnedTask;

use super::Upkeep;
use crate::admin::{Admin, snapshot_groups};

/// Rounds, of a second each, after which no request waits for a group any more. Too few would fail
/// a request, and do no other harm.
const PENDING_ROUNDS: u32 = 60;

/// The pause before a schedule tries again. Each failure may have kept hosts waiting.
const AGAIN_AFTER: Duration = Duration::from_mins(1);

/// What one round leaves for the next.
#[derive(Default)]
pub(super) struct Rounds {
    /// In how many rounds this node has seen each pending group.
    pending: BTreeMap<Id, u32>,
    /// By the name and revision of their schedule. One that waits for a leader delays no other.
    owed: BTreeMap<(String, u64), OwnedTask>,
}

pub(super) async fn round(upkeep: &Upkeep, Rounds { pending, owed }: &mut Rounds) {
    let state = upkeep.cluster.state().clone();
    let owing = state.backups().schedules().values().filter(|schedule| schedule.owes_group());
    let mut running = std::mem::take(owed);
    for schedule in owing.filter(|_| upkeep.leads_cluster()) {
        let (key, env) = ((schedule.name.clone(), schedule.revision), &upkeep.env);
        let start = || env.spawn(take(env.clone(), upkeep.admin.clone(), schedule.clone()));
        let task = running.remove(&key).unwrap_or_else(|| OwnedTask(start()));
        owed.insert(key, task);
    }
    drop(running);
    let counted = |id| (id, pending.get(&id).map_or(1, |rounds| rounds.saturating_add(1)));
    *pending = state.snapshot_groups().pending().map(|id| counted(id.id)).collect();
    for (&id, _) in pending.iter().filter(|(_, rounds)| **rounds > PENDING_ROUNDS) {
        let abandon = SnapshotGroupCommand::Abandon(id).into();
        if !upkeep.leads_cluster() || upkeep.cluster.propose(&abandon).await.is_err() {
            return;
        }
    }
}

async fn take(env: Env, admin: Rc<Admin>, schedule: Schedule) {
    while !snapshot_groups::take_owed(&admin, &schedule).await {
        env.sleep(AGAIN_AFTER).await;
    }
}
