//! Keeps hosts' writes out of the log while a group of snapshots is taken. Before step 3 of a
//! write. `crates/volume/src/hold.rs` begins and ends the holds.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ballast_env::Env;
use ballast_env::clock::Instant;
use ballast_env::planted::PlantedBug;
use tokio::sync::watch;

use crate::limits::HOLDS_MAX;

/// The open holds of one member, by their tickets.
#[derive(Default)]
pub(crate) struct Holds(Rc<RefCell<BTreeMap<u64, Hold>>>);

/// Dropping a hold lets its writes continue.
pub(crate) struct Hold {
    pub term: u64,
    pub began: Instant,
    has_expired: watch::Sender<bool>,
}

impl Holds {
    pub fn is_empty(&self) -> bool {
        self.0.borrow().is_empty()
    }

    /// Waits for the holds that are open now. For a later hold the write counts as in flight, so
    /// overlapping holds delay no write for longer than one hold does.
    pub async fn pass(&self) {
        let open =
            Vec::from_iter(self.0.borrow().values().map(|hold| hold.has_expired.subscribe()));
        for mut hold in open {
            let _ = hold.wait_for(|&has_expired| has_expired).await;
        }
    }

    /// Opens a hold that expires after `lifetime`, and returns its ticket. `None` if too many are
    /// open.
    pub fn open(&self, env: &Env, term: u64, lifetime: Duration) -> Option<u64> {
        let (open, timer_env, ticket) = (self.0.clone(), env.clone(), env.random_u64());
        if open.borrow().len() >= HOLDS_MAX || open.borrow().contains_key(&ticket) {
            return None;
        }
        let hold = Hold { term, began: env.now(), has_expired: watch::Sender::new(false) };
        open.borrow_mut().insert(ticket, hold);
        env.spawn(async move {
            timer_env.sleep(lifetime).await;
            if !timer_env.is_planted(PlantedBug::ExpiredHoldConfirms) {
                open.borrow_mut().remove(&ticket);
            } else if let Some(hold) = open.borrow().get(&ticket) {
                hold.has_expired.send_replace(true);
            }
        });
        Some(ticket)
    }

    /// A channel that closes when the hold ends. `None` if the hold has ended already.
    pub fn subscribe(&self, ticket: u64) -> Option<watch::Receiver<bool>> {
        Some(self.0.borrow().get(&ticket)?.has_expired.subscribe())
    }

    pub fn remove(&self, ticket: u64) -> Option<Hold> {
        self.0.borrow_mut().remove(&ticket)
    }
}
