//! The volume group's copy of the volume's leases, which decides whose writes are applied.
//!
//! Pure, part of the replicated state. The cluster group is the authority. Its revisions arrive
//! here as committed entries, so every replica fences at the same log position
//! (hazard **late-write**).

use ballast_block::Epoch;
use ballast_raft_store::replica::rewinds;
use prost::Message;

use super::command::{GrantV1, SetLeasesV1};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaseTable {
    revision: u64,
    /// Sorted by ascending epoch.
    grants: Vec<Grant>,
    /// See [`SetLeasesV1::rewinds`].
    rewinds: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The lease's fencing token.
    pub epoch: Epoch,
    pub writes: bool,
    /// Whether other holders may write at the same time.
    pub shared: bool,
}

/// The lease table as stored in the volume's state.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct LeaseTableV1 {
    #[prost(uint64, tag = "1")]
    revision: u64,
    #[prost(message, repeated, tag = "2")]
    grants: Vec<GrantV1>,
    #[prost(uint64, tag = "3")]
    rewinds: u64,
}

impl LeaseTable {
    /// The cluster group's lease revision that this table reflects; 0 = there never was a lease.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Whether the volume may have lost acknowledged writes before `term`, and the leases of that
    /// time have yet to be ended. Their hosts may have those writes in their caches.
    pub fn predates_rewind(&self, term: u64) -> bool {
        rewinds(term) > self.rewinds
    }

    pub fn is_leased(&self) -> bool {
        !self.grants.is_empty()
    }

    /// The lease of that epoch, while it is in force.
    pub fn grant(&self, epoch: Epoch) -> Option<Grant> {
        self.grants.iter().find(|grant| grant.epoch == epoch).copied()
    }

    pub fn has_ended(&self, epoch: Option<Epoch>) -> bool {
        epoch.is_some_and(|epoch| self.grant(epoch).is_none())
    }

    /// Whether that lease is in force, and none that may write.
    pub(crate) fn is_among_readers(&self, epoch: Epoch) -> bool {
        self.grant(epoch).is_some() && self.grants.iter().all(|grant| !grant.writes)
    }

    /// Whether `epoch` names a lease that lets other holders write at the same time.
    pub(crate) fn is_shared(&self, epoch: Option<Epoch>) -> bool {
        epoch.and_then(|epoch| self.grant(epoch)).is_some_and(|grant| grant.shared)
    }

    /// Adopts `new` if its revision is newer, and returns whether it was. An older revision has
    /// arrived late and is ignored.
    pub(crate) fn set(&mut self, new: &SetLeasesV1) -> bool {
        self.rewinds = self.rewinds.max(new.rewinds);
        if new.revision <= self.revision {
            return false;
        }
        *self = Self::from_wire(new.revision, &new.grants, self.rewinds);
        true
    }

    /// Whether an attachment that was made under `epoch` may still write.
    pub(crate) fn lets_write(&self, epoch: Option<Epoch>) -> bool {
        match epoch {
            None => !self.is_leased(),
            Some(epoch) => self.grant(epoch).is_some_and(|grant| grant.writes),
        }
    }

    pub(crate) fn to_state(&self) -> LeaseTableV1 {
        let wire = |grant: &Grant| GrantV1 {
            epoch: grant.epoch.get(),
            writes: grant.writes,
            shared: grant.shared,
        };
        let grants = self.grants.iter().map(wire).collect();
        LeaseTableV1 { revision: self.revision, grants, rewinds: self.rewinds }
    }

    pub(crate) fn from_state(state: &LeaseTableV1) -> Self {
        Self::from_wire(state.revision, &state.grants, state.rewinds)
    }

    fn from_wire(revision: u64, grants: &[GrantV1], rewinds: u64) -> Self {
        let grant = |wire: &GrantV1| {
            Some(Grant { epoch: Epoch::new(wire.epoch)?, writes: wire.writes, shared: wire.shared })
        };
        let mut grants: Vec<Grant> = grants.iter().filter_map(grant).collect();
        grants.sort_unstable_by_key(|grant| grant.epoch);
        Self { revision, grants, rewinds }
    }
}
