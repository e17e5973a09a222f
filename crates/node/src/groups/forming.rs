//! Forms the Raft group of a new volume.
//!
//! A volume's replica set is fixed until the volume is ready, so each replica writes the same first
//! entry itself. Any majority can then elect a leader, and no single node is essential. To avoid an
//! election time-out, the replica with the lowest id campaigns as soon as all exist. A replica
//! created later joins like a follower that has been away. A clone's first replica leaves the
//! election to the others while it lacks its base.

use std::collections::BTreeMap;
use std::time::Duration;

use ballast_block::{GroupId, ReplicaId};
use ballast_cluster::{Command, Replica, ReplicaState, VolumePhase};
use ballast_env::clock::timeout;
use ballast_raft_store::pool::PoolFailure;
use ballast_raft_store::types::{Member, Membership};

use super::{Groups, keys, member_of};

/// How long a new volume waits for a reachable node to create its replica, which normally takes
/// milliseconds.
const STRAGGLER_MAX: Duration = Duration::from_secs(5);

/// How long one round of `reconcile` waits for the first election.
const ELECTION_MAX: Duration = Duration::from_secs(1);

/// The replicas of a volume that is being created; `None` once it is ready and its replica set may
/// change.
fn founders(groups: &Groups, group_id: GroupId) -> Option<Vec<Replica>> {
    let state = groups.cluster.state();
    let is_new = state.volume_of_group(group_id)?.phase == VolumePhase::Creating;
    is_new.then(|| state.replicas_of(group_id).copied().collect())
}

/// The first membership of a volume that is being created.
fn members(groups: &Groups, group_id: GroupId) -> BTreeMap<u64, Member> {
    let state = groups.cluster.state();
    state.replicas_of(group_id).map(|it| (it.id.0, member_of(&state, it))).collect()
}

/// Gives a replica that was just made its group's first entry, if the volume is new.
pub(crate) async fn begin_log(groups: &Groups, own: &Replica) -> Result<(), PoolFailure> {
    match (founders(groups, own.group_id), groups.pool.replica(own.id)) {
        (Some(_), Some(stored)) => {
            stored.begin_log(Membership::from(members(groups, own.group_id))).await
        }
        _ => Ok(()),
    }
}

/// Tells the cluster that a new volume is ready, once its group has committed an entry, and its
/// data key if it is encrypted.
pub(crate) async fn form(groups: &Groups, own: &Replica) {
    let group_id = own.group_id;
    let (Some(all), Some(group)) = (founders(groups, group_id), groups.group(group_id)) else {
        return;
    };
    let answers = |it: &Replica| groups.links.may_be_up(groups.cluster.state().place_of(it));
    let first = first_former(&all, answers);
    if first == Some(own.id) && group.replica().has_base() {
        if group.replica().last().is_some() {
            group.campaign_first().await;
        } else if group.initialize(members(groups, group_id)).await.is_err() {
            // An older version created this replica with an empty log.
            return;
        }
        let mut applied = group.applied();
        timeout(&groups.env, ELECTION_MAX, applied.wait_for(Option::is_some)).await;
    } else {
        let is_clone = group.replica().descriptor().base.is_some();
        let leads_instead = is_clone && first.is_some() && group.leading_term().is_some();
        if !leads_instead && group.uptime() < STRAGGLER_MAX {
            return;
        }
    }
    if group.applied_id().is_some()
        && timeout(&groups.env, ELECTION_MAX, keys::has_first(groups, group_id)).await == Some(true)
    {
        let _ = groups.cluster.propose(&Command::GroupFormed { group_id }).await;
    }
}

/// The replica that should form the group of these replicas, if it is time for that. `answers`
/// returns whether a replica's shard is reachable.
fn first_former(all: &[Replica], answers: impl Fn(&Replica) -> bool) -> Option<ReplicaId> {
    let all_but_away = all.iter().filter(|it| answers(it));
    let (there, others): (Vec<&Replica>, Vec<&Replica>) =
        all_but_away.partition(|it| it.state == ReplicaState::Ready);
    let is_awaited = others.iter().any(|it| it.state == ReplicaState::Creating);
    let first = there.iter().map(|it| it.id).min();
    first.filter(|_| there.len() * 2 > all.len() && !is_awaited)
}

#[cfg(test)]
mod tests {
    use ballast_block::{NodeId, PoolId};

    use super::*;

    #[test]
    fn a_group_forms_without_replicas_whose_nodes_are_away() {
        let mut all = [1, 2, 3].map(|number: u8| Replica {
            id: ReplicaId(number.into()),
            group_id: GroupId(1),
            node: NodeId(number.into()),
            pool: PoolId::from_bytes([number; 16]),
            state: ReplicaState::Creating,
        });
        let formers = |all: &[Replica], away: &[u32]| -> Vec<u32> {
            let answers = |it: &Replica| !away.contains(&it.node.0);
            let formers = all.iter().filter(|own| first_former(all, answers) == Some(own.id));
            formers.map(|replica| replica.node.0).collect()
        };
        let none: [u32; 0] = [];
        all[1].state = ReplicaState::Ready;
        assert_eq!(formers(&all, &[1, 3]), none, "one of three is no majority");
        all[2].state = ReplicaState::Ready;
        assert_eq!(formers(&all, &[]), none, "the first one will be there soon");
        assert_eq!(formers(&all, &[1]), [2]);
        all[0].state = ReplicaState::Lost;
        assert_eq!(formers(&all, &[]), [2]);
        all[0].state = ReplicaState::Ready;
        assert_eq!(formers(&all, &[]), [1]);
        assert_eq!(formers(&all, &[1]), [2], "the first one was made, and is away now");
    }
}
