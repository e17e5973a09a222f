//! The volume group's copy of the volume's leases, which decides whose writes are applied.
//!
//! Pure, part of the replicated state. The cluster group is the authority. Its revisions arrive
//! here as committed entries, so every replica fences at the same log position
//! (hazard **late-write**).

use ballast_block::Epoch;
use ballast_raft_store::replica::rewinds;
use prost::Message;

use super::command::{GrantV1, SetLeasesV1};

/// The lease table as stored in the volume's state.
#[derive(Clone, PartialEq, Message)]
pub struct LeaseTable {
    #[prost(uint64, tag = "1")]
    revision: u64,
    /// Sorted by ascending epoch, and without epoch 0.
    #[prost(message, repeated, tag = "2")]
    grants: Vec<GrantV1>,
    /// See [`SetLeasesV1::rewinds`].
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
    pub fn grant(&self, epoch: Epoch) -> Option<GrantV1> {
        self.grants.iter().find(|grant| grant.epoch == epoch.get()).copied()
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
        *self = Self { revision: new.revision, grants: new.grants.clone(), ..*self }.normalized();
        true
    }

    /// Orders grants that were decoded, and drops any that names no lease.
    pub(crate) fn normalized(mut self) -> Self {
        self.grants.retain(|grant| Epoch::new(grant.epoch).is_some());
        self.grants.sort_unstable_by_key(|grant| grant.epoch);
        self
    }

    /// Whether an attachment that was made under `epoch` may still write.
    pub(crate) fn lets_write(&self, epoch: Option<Epoch>) -> bool {
        match epoch {
            None => !self.is_leased(),
            Some(epoch) => self.grant(epoch).is_some_and(|grant| grant.writes),
        }
    }
}
