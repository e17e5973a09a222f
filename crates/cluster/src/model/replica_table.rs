//! The records of all replicas, and what follows from them for each pool.
//!
//! Owns the counts that placement needs, so that its time does not grow with the volumes.

use std::collections::BTreeMap;
use std::ops::Deref;

use ballast_block::{GroupId, PoolId, ReplicaId};

use super::{Replica, ReplicaState};
use crate::shared::{Shared, SharedMap};
use crate::stored::{Record, load_distinct, stored_as};

/// It reads like a map. A replica counts until it is removed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReplicaTable {
    records: SharedMap<ReplicaId, Replica>,
    /// The pools of each group's replicas that count, sorted.
    groups: SharedMap<GroupId, Vec<PoolId>>,
    /// The pools that have a replica that counts.
    loads: SharedMap<PoolId, Shared<Load>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Load {
    replicas: usize,
    /// How many volumes it shares with each other pool.
    partners: BTreeMap<PoolId, usize>,
}

impl Deref for ReplicaTable {
    type Target = SharedMap<ReplicaId, Replica>;

    fn deref(&self) -> &Self::Target {
        &self.records
    }
}

impl ReplicaTable {
    /// Returns the record that the id had.
    pub(crate) fn insert(&mut self, replica: Replica) -> Option<Replica> {
        let before = self.remove(&replica.id);
        self.records.insert(replica.id, replica);
        if replica.state != ReplicaState::Removed {
            self.count(&replica);
        }
        before
    }

    pub(crate) fn remove(&mut self, id: &ReplicaId) -> Option<Replica> {
        let replica = self.records.remove(id)?;
        if replica.state != ReplicaState::Removed {
            self.uncount(&replica);
        }
        Some(replica)
    }

    pub(crate) fn set_state(&mut self, id: ReplicaId, state: ReplicaState) {
        let record = &mut self.records[&id];
        let before = *record;
        record.state = state;
        match [before.state, state].map(|state| state == ReplicaState::Removed) {
            [false, true] => self.uncount(&before),
            [true, false] => unreachable!("{id} is removed for good"),
            _ => {}
        }
    }

    pub(crate) fn count_on(&self, pool: PoolId) -> usize {
        self.loads.get(&pool).map_or(0, |load| load.replicas)
    }

    /// The pools that share a volume with `pool`.
    pub(crate) fn partners_of(&self, pool: PoolId) -> impl ExactSizeIterator<Item = PoolId> {
        self.loads.get(&pool).map_or_default(|load| load.partners.keys()).copied()
    }

    fn count(&mut self, &Replica { group_id, pool, .. }: &Replica) {
        let mut pools = self.groups.get(&group_id).cloned().unwrap_or_default();
        if self.loads.get(&pool).is_none() {
            self.loads.insert(pool, Shared::default());
        }
        self.load(pool).replicas += 1;
        for (one, other) in pairs(pool, &pools) {
            *self.load(one).partners.entry(other).or_default() += 1;
        }
        pools.insert(pools.partition_point(|other| *other < pool), pool);
        self.groups.insert(group_id, pools);
    }

    fn uncount(&mut self, &Replica { group_id, pool, .. }: &Replica) {
        let mut pools = self.groups[&group_id].clone();
        pools.remove(pools.binary_search(&pool).expect("it was counted"));
        for (one, other) in pairs(pool, &pools) {
            let partners = &mut self.load(one).partners;
            match partners[&other] - 1 {
                0 => partners.remove(&other),
                left => partners.insert(other, left),
            };
        }
        self.load(pool).replicas -= 1;
        if self.count_on(pool) == 0 {
            self.loads.remove(&pool);
        }
        match pools.is_empty() {
            true => self.groups.remove(&group_id),
            false => self.groups.insert(group_id, pools),
        };
    }

    fn load(&mut self, pool: PoolId) -> &mut Load {
        &mut self.loads[&pool]
    }
}

stored_as!(ReplicaTable => Vec<Record<Replica>>, |table| {
    table.values().map(Replica::store).collect()
}, |records| {
    let mut table = Self::default();
    load_distinct(records, |replica| table.insert(replica))?;
    Ok(table)
});

/// `pool` with each of the `others`, both ways round. A successor shares its predecessor's pool.
fn pairs(pool: PoolId, others: &[PoolId]) -> impl Iterator<Item = (PoolId, PoolId)> {
    others
        .iter()
        .filter(move |&&other| other != pool)
        .flat_map(move |&other| [(pool, other), (other, pool)])
}
