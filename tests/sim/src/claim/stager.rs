//! A host that repeatedly stages a claimed volume, choosing the use and the lease for each session.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use ballast_block::{Epoch, NodeId};
use ballast_env::clock::Clock;

use super::ask::Asking;
use super::session::{Session, Use};
use super::{Claim, Instance};
use crate::env::SimEnv;
use crate::rng::Rng;

/// Longest pause between two sessions, in milliseconds.
const PAUSE_MS_MAX: u64 = 250;

/// A host.
pub(super) struct Stager {
    claim: Rc<Claim>,
    rng: Rng,
    name: String,
    /// The instance and epoch of the last lease granted to this host.
    granted: Cell<Option<(u64, Epoch)>>,
    /// The instance and epoch under which this host last asked to format.
    formats: Cell<Option<(u64, Epoch)>>,
}

impl Stager {
    /// Creates the host that runs on `machine`.
    pub(super) fn new(claim: Rc<Claim>, machine: NodeId) -> Self {
        let rng = claim.world.rng("stager", u64::from(machine.0));
        let name = format!("host-{}", machine.0);
        Self { claim, rng, name, granted: Cell::new(None), formats: Cell::new(None) }
    }

    /// One session after the other, until the claim stops.
    pub(super) async fn run(self, env: SimEnv) {
        while !self.claim.is_stopping() {
            if let Some(instance) = self.claim.last() {
                self.stage(&env, instance).await;
            }
            env.sleep(Duration::from_millis(self.rng.between(1, PAUSE_MS_MAX))).await;
        }
    }

    async fn stage(&self, env: &SimEnv, instance: Rc<Instance>) {
        let mut epoch = None;
        if self.rng.chance(850_000) {
            let Some(taken) = self.take_lease(env, &instance).await else { return };
            epoch = Some(taken);
        }
        let what = self.choose(&instance, epoch);
        if what == Use::FileSystem
            && let Some(epoch) = epoch
        {
            self.formats.set(Some((instance.number, epoch)));
        }
        self.claim.world.note(format!(
            "{} begins {what:?} of {}, epoch-{}",
            self.name,
            instance.number,
            Epoch::encode(epoch)
        ));
        let session = Session::new(&self.claim, &self.rng, env, instance.clone(), epoch);
        session.run(what).await;
        self.claim.world.note(format!("{} ends", self.name));
        drop(session);
        if let Some(epoch) = epoch
            && self.rng.chance(400_000)
        {
            let asking = Asking { env, rng: &self.rng, patience_ms: 1_000 };
            self.claim.release(&asking, &instance, &self.name, epoch).await;
        }
    }

    fn choose(&self, instance: &Instance, epoch: Option<Epoch>) -> Use {
        let what = match self.rng.below(7) {
            0 => Use::Raw,
            1 | 2 => Use::Silent,
            _ => Use::FileSystem,
        };
        let formats =
            epoch.is_some_and(|epoch| self.formats.get() == Some((instance.number, epoch)));
        // Writes under a lease that may format count as formatting, so the host must set the
        // content before it writes anything else under that lease.
        if formats && what == Use::Silent { Use::Raw } else { what }
    }

    async fn take_lease(&self, env: &SimEnv, instance: &Instance) -> Option<Epoch> {
        let began = instance.oracle.attach_begins();
        let patience_ms = *self.rng.pick(&[500, 4_000, 12_000]);
        let asking = Asking { env, rng: &self.rng, patience_ms };
        let force = self.rng.chance(800_000);
        let taken = self.claim.take_lease(&asking, instance, &self.name, force).await;
        self.claim.world.note(format!("{} lease of {} {taken:?}", self.name, instance.number));
        let epoch = taken?;
        // A new lease fences the previous holder. If this host held the lease all along, its writes
        // in flight stay valid.
        let now = Some((instance.number, epoch));
        if self.granted.replace(now) != now {
            instance.oracle.attached(instance.number, began);
        }
        instance.oracle.epoch_in_force(instance.number, epoch.get());
        Some(epoch)
    }
}
