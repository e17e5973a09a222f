//! Reserves a volume's next cut for one attempt at a group of snapshots.
//!
//! The cluster records the group's members before any leader holds writes. While a volume is
//! reserved, its leader does not cut them by itself. A reservation is only in memory, and ends by
//! itself (docs/decisions/0046-group-snapshots.md).

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ballast_block::GroupId;
use ballast_cluster::backups::Id;
use ballast_env::Env;
use tokio::sync::Notify;

/// How long a reservation lasts if nobody ends it: several commits on a busy disk, and less than
/// the next attempt looks for a leader.
pub(super) const RESERVATION_MAX: Duration = Duration::from_secs(8);

#[derive(Clone, Copy)]
struct Reservation {
    attempt: Id,
    /// The term in which this shard led when the reservation began.
    term: u64,
    /// Random, so that a late request can't renew a reservation that has expired.
    ticket: u64,
}

/// The reserved volumes of one shard.
#[derive(Clone, Default)]
pub(super) struct Reservations {
    open: Rc<RefCell<BTreeMap<GroupId, Reservation>>>,
    ended: Rc<Notify>,
}

impl Reservations {
    /// Returns the ticket, or `None` while another attempt has the volume. Can be repeated.
    pub(super) fn begin(
        &self,
        env: &Env,
        group_id: GroupId,
        attempt: Id,
        term: u64,
    ) -> Option<u64> {
        if let Some(open) = self.open.borrow().get(&group_id).filter(|it| it.term == term) {
            return (open.attempt == attempt).then_some(open.ticket);
        }
        let (ticket, all, clock) = (env.random_u64(), self.clone(), env.clone());
        self.open.borrow_mut().insert(group_id, Reservation { attempt, term, ticket });
        env.spawn(async move {
            clock.sleep(RESERVATION_MAX).await;
            all.end(group_id, ticket);
        });
        Some(ticket)
    }

    /// The term of a reservation that has not ended.
    pub(super) fn term_of(&self, group_id: GroupId, ticket: u64) -> Option<u64> {
        self.open.borrow().get(&group_id).filter(|it| it.ticket == ticket).map(|it| it.term)
    }

    pub(super) fn end(&self, group_id: GroupId, ticket: u64) {
        if self.term_of(group_id, ticket).is_some() {
            self.open.borrow_mut().remove(&group_id);
            self.ended.notify_waiters();
        }
    }

    /// Returns when the volume is not reserved.
    pub(super) async fn until_free(&self, group_id: GroupId) {
        while self.open.borrow().contains_key(&group_id) {
            self.ended.notified().await;
        }
    }
}
