//! The pools that may still have plain data of a volume that was encrypted later.
//!
//! A rekey writes new versions, and the old ones keep their bytes on the disks. So the first rekey
//! of a plain volume puts each pool that can have them on record. A pool erases its dead data once
//! it needs no plain version of the volume (`crates/node/src/upkeep/erasure.rs`), and reports that.
//! A record outlives its volume.

use ballast_block::{Feature, PoolId, VolumeId};

use crate::model::{ClusterState, Due, Erasures, Part, Pool, PoolState, Replica, Volume};
use crate::stored::Stored;

/// A pool's report that it has erased its dead data.
#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub struct Erased {
    #[stored(1, bytes)]
    pub pool: PoolId,
    /// It has carried out nothing that a later revision of the state has asked for.
    #[stored(2, uint64)]
    pub revision: u64,
    /// The volumes of which it needed no plain version when it began.
    #[stored(3, bytes)]
    pub volumes: Vec<VolumeId>,
}

impl Erasures {
    /// Whether the report would end an erasure that is due.
    pub fn awaits(&self, erased: &Erased) -> bool {
        let is_due =
            |&id| self.due_since(id, erased.pool).is_some_and(|since| since <= erased.revision);
        erased.volumes.iter().any(is_due)
    }
}

/// The pools of the cluster that may have plain data of an encrypted volume.
pub fn pools_with_plain_data(state: &ClusterState, id: VolumeId) -> impl Iterator<Item = &Pool> {
    // Below the level nothing is erased, and nothing is on record.
    let unrecorded = state.volume(id).filter(|volume| was_plain(volume) && !has_erasures(state));
    let is_due = move |pool: &&Pool| match unrecorded {
        Some(Volume { part, .. }) => {
            has_moved(part)
                || state.all_replicas_of(part.group_id).any(|replica| replica.pool == pool.id)
        }
        None => state.erasures.due_since(id, pool.id).is_some(),
    };
    let has_record = unrecorded.is_some() || state.erasures.volumes.contains_key(&id);
    state.pools().take_while(move |_| has_record).filter(|pool| is_present(pool)).filter(is_due)
}

pub fn has_erasures(state: &ClusterState) -> bool {
    state.level.has(Feature::Erasures)
}

/// A disk that was abandoned, or retired and taken out, is beyond the cluster's reach.
fn is_present(pool: &Pool) -> bool {
    pool.state == PoolState::Ok || pool.state == PoolState::Failed && !pool.disk.is_retired
}

fn was_plain(volume: &Volume) -> bool {
    volume.encryption.as_ref().is_some_and(|encryption| !encryption.from_birth)
}

fn has_moved(part: &Part) -> bool {
    part.changes.revision > 0
}

/// Puts the pools of a volume on record that has just got its first key.
pub(crate) fn ask(state: &mut ClusterState, id: VolumeId) {
    let Some(volume) = state.volume(id).filter(|volume| was_plain(volume) && has_erasures(state))
    else {
        return;
    };
    let (part, since) = (&volume.part, state.revision + 1);
    let pools = state.all_replicas_of(part.group_id).map(|replica| (replica.pool, since)).collect();
    let everywhere = has_moved(part).then_some(since);
    if everywhere.is_some() {
        for &pool in state.pools.keys() {
            state.erasures.oldest_due.entry(pool).or_insert(since);
        }
    }
    state.erasures.volumes.insert(id, Due { pools, everywhere });
}

/// The same for all volumes that were encrypted before the level had erasures.
pub(crate) fn ask_for_all(state: &mut ClusterState) {
    for id in state.volume_ids(was_plain) {
        ask(state, id);
    }
}

/// A new replica may get plain data from a snapshot, or from a log that is not purged yet.
pub(crate) fn note_new_replica(state: &mut ClusterState, replica: &Replica) {
    let volume = state.volume_of_group(replica.group_id).map(|volume| volume.id);
    if let Some(volume) = volume.filter(|id| state.erasures.volumes.contains_key(id)) {
        let due = state.erasures.volumes.get_mut(&volume).expect("it was found");
        due.pools.insert(replica.pool, state.revision + 1);
    }
}

/// Returns whether the report has changed anything.
pub(crate) fn note_erased(state: &mut ClusterState, erased: &Erased) -> bool {
    if !state.erasures.awaits(erased) {
        return false;
    }
    let &Erased { pool, revision, ref volumes } = erased;
    let Erasures { volumes: all, oldest_due } = &mut *state.erasures;
    for volume in volumes {
        if let Some(due) = all.get_mut(volume) {
            due.pools.retain(|&other, &mut since| other != pool || since > revision);
        }
    }
    oldest_due.entry(pool).and_modify(|oldest| *oldest = (*oldest).max(revision + 1));
    let may_return = |pool: &PoolId| state.pools.get(pool).is_some_and(is_present);
    let newest = all.values().filter_map(|due| due.everywhere).max();
    oldest_due.retain(|pool, oldest| may_return(pool) && Some(*oldest) <= newest);
    let oldest = oldest_due.values().min();
    all.retain(|_, due| {
        due.pools.retain(|pool, _| may_return(pool));
        due.everywhere.take_if(|since| oldest.is_none_or(|oldest| *since < *oldest));
        *due != Due::default()
    });
    true
}
