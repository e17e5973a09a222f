//! Holds hosts to their volumes' limits, by reading their sockets more slowly. Step 2 of a write.
//!
//! A command is charged when it is parsed, and runs at once. If that leaves the lease in debt, its
//! connection parses no further one until that debt is paid. So a lease's connections go in turn,
//! and what waits holds no memory of the node. Never fails a command.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::task::Context;
use std::time::Duration;

use ballast_block::attributes::{Limits, Rate};
use ballast_block::{Epoch, GroupId, IoCommand};
use ballast_cluster::Volume;
use ballast_env::clock::Instant;
use ballast_env::planted::PlantedBug;
use futures_util::future::{FutureExt, LocalBoxFuture};

use super::Hosts;
use super::meters::VolumeMeter;

/// How often a waiting connection looks whether the limits have changed.
const RECHECK: Duration = Duration::from_millis(200);

/// For how long a lease has no limits when its NBD device is about to grow. The driver waits up to
/// ten seconds for a moment in which the device is idle, and one at its limit has none.
const GROWTH_TIME: Duration = Duration::from_secs(10);

/// How often that happens for one new size: the driver may have to try again.
const GROWTH_TRIES: u32 = 5;

/// How far a host may run ahead of its limit. It covers late timers and short pauses of the host.
const SLACK: Duration = Duration::from_millis(100);

/// A volume, and one of its leases. Hosts without a lease count as one.
type Holder = (GroupId, Option<Epoch>);

pub(super) type Throttles = RefCell<BTreeMap<Holder, Weak<Throttle>>>;

/// What the connections of one lease may still do.
pub(super) struct Throttle {
    hosts: Rc<Hosts>,
    holder: Holder,
    meter: Rc<VolumeMeter>,
    /// The limits, and the revision of the cluster's state that they are from.
    known: Cell<(Option<Limits>, u64)>,
    budget: RefCell<Option<Budget>>,
    /// The largest size that an NBD connection was told, and the tries that are left to grow to it.
    size_told: Cell<Option<(u64, u32)>>,
    lifted_until: Cell<Instant>,
    /// The waits up to here are in the meter.
    metered_until: Cell<Instant>,
}

impl Throttle {
    /// The lease's throttle, which lasts for as long as one of its clients.
    pub(super) fn of(hosts: &Rc<Hosts>, holder: Holder) -> Rc<Self> {
        let known = hosts.throttles.borrow().get(&holder).and_then(Weak::upgrade);
        if let Some(known) = known.filter(|_| !hosts.env.is_planted(PlantedBug::LimitPerConnection))
        {
            return known;
        }
        let new = Rc::new(Self {
            hosts: hosts.clone(),
            holder,
            meter: hosts.meters.volume(holder.0),
            known: Cell::default(),
            budget: RefCell::default(),
            size_told: Cell::default(),
            lifted_until: Cell::default(),
            metered_until: Cell::default(),
        });
        hosts.throttles.borrow_mut().insert(holder, Rc::downgrade(&new));
        new
    }

    /// Notes the size that a new NBD connection is told. Before the driver grows a device, it asks
    /// for the new size by a connection of its own.
    pub(super) fn note_size_told(&self, size: u64) {
        let (before, tries) = self.size_told.get().unwrap_or((size, 0));
        let (mut tries, now) =
            (if size > before { GROWTH_TRIES } else { tries }, self.hosts.env.now());
        if tries > 0 && self.holder.1.is_some() {
            self.lifted_until.set(now.after(GROWTH_TIME));
            tries -= 1;
        }
        self.size_told.set(Some((size.max(before), tries)));
    }

    /// The volume's limits now. New ones begin without debt.
    fn limits(&self) -> Option<Limits> {
        let (state, (before, revision)) = (self.hosts.cluster.state(), self.known.get());
        if revision == state.revision() {
            return before;
        }
        let limits = state.volume_of_group(self.holder.0).and_then(Volume::limits);
        self.known.set((limits, state.revision()));
        if limits != before {
            self.budget.replace(limits.map(Budget::new));
        }
        limits
    }

    /// Charges one command of `bytes`, and returns its connection's wait if it has one.
    fn charge(self: &Rc<Self>, bytes: u64) -> Option<LocalBoxFuture<'static, ()>> {
        let limits = self.limits()?;
        let now = Some(self.hosts.env.now()).filter(|&now| now >= self.lifted_until.get())?;
        let (debt, limit) = self.budget.borrow_mut().as_mut()?.charge(bytes, now)?;
        let (this, end) = (self.clone(), now.after(debt));
        Some(Box::pin(async move {
            let mut now = now;
            while now < end && now >= this.lifted_until.get() && this.limits() == Some(limits) {
                this.hosts.env.sleep(end.since(now).min(RECHECK)).await;
                let before = std::mem::replace(&mut now, this.hosts.env.now());
                let metered = this.metered_until.replace(now);
                this.meter.note_throttled(limit, now.since(before.max(metered)));
            }
        }))
    }
}

impl Drop for Throttle {
    fn drop(&mut self) {
        self.hosts.throttles.borrow_mut().remove(&self.holder);
    }
}

#[derive(Default)]
pub(super) struct Pause(Option<LocalBoxFuture<'static, ()>>);

impl Pause {
    pub(super) fn charge(&mut self, throttle: Option<&Rc<Throttle>>, command: &IoCommand) {
        match command {
            IoCommand::Flush => {}
            IoCommand::Read { range } | IoCommand::Write { range, .. } => {
                self.charge_bytes(throttle, range.length);
            }
            _ => self.charge_bytes(throttle, 0),
        }
    }

    pub(super) fn charge_bytes(&mut self, throttle: Option<&Rc<Throttle>>, bytes: u64) {
        self.0 = throttle.and_then(|throttle| throttle.charge(bytes));
    }

    /// Whether the connection must neither receive nor parse.
    pub(super) fn is_on(&self) -> bool {
        self.0.is_some()
    }

    /// Returns whether the pause has ended just now.
    pub(super) fn poll_end(&mut self, context: &mut Context<'_>) -> bool {
        self.0.take_if(|wait| wait.poll_unpin(context).is_ready()).is_some()
    }
}

/// A token bucket that may be overdrawn, kept as the time at which it is full again.
struct Bucket {
    per_second: u64,
    /// How long it takes to fill.
    depth: Duration,
    full_at: Instant,
}

impl Bucket {
    /// Returns for how long it is in debt then.
    fn take(&mut self, amount: u64, now: Instant) -> Duration {
        let cost = Duration::from_secs_f64(amount as f64 / self.per_second as f64);
        self.full_at = self.full_at.max(now).after(cost);
        self.full_at.since(now).saturating_sub(self.depth)
    }
}

/// The arithmetic of a lease's limits. For commands and for bytes, it has a bucket for the lasting
/// rate, and one for that of a burst.
struct Budget([Option<[Bucket; 2]>; 2]);

impl Budget {
    fn new(limits: Limits) -> Self {
        let saved = Duration::from_secs((limits.burst - 1) * limits.burst_seconds);
        let buckets = |Rate { per_second, .. }| {
            [(per_second, saved + SLACK), (per_second * limits.burst, SLACK)]
                .map(|(per_second, depth)| Bucket { per_second, depth, full_at: Instant(0) })
        };
        Self([limits.iops.map(buckets), limits.throughput.map(buckets)])
    }

    /// Takes one command of `bytes`. If that leaves a debt, returns for how long, and which limit
    /// has the longer one: 0 for commands, 1 for bytes.
    fn charge(&mut self, bytes: u64, now: Instant) -> Option<(Duration, usize)> {
        let debt = |(limit, amount): (usize, u64)| {
            Some((
                self.0[limit].as_mut()?.iter_mut().map(|bucket| bucket.take(amount, now)).max()?,
                limit,
            ))
        };
        [1, bytes].into_iter().enumerate().filter_map(debt).max().filter(|debt| !debt.0.is_zero())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn budget(iops: u64, mib: u64, burst: u64) -> Budget {
        let rate = |per_second| Some(Rate { per_second, is_raised: false });
        Budget::new(Limits {
            iops: rate(iops),
            throughput: rate(mib << 20),
            burst,
            burst_seconds: 5,
        })
    }

    /// The commands that a greedy host gets through in these seconds.
    fn commands(budget: &mut Budget, bytes: u64, seconds: std::ops::Range<u64>) -> u64 {
        let (mut now, mut count) = (Instant(seconds.start * 1_000_000_000), 0);
        while now.0 < seconds.end * 1_000_000_000 {
            now = now.after(budget.charge(bytes, now).unwrap_or_default().0);
            count += 1;
        }
        count
    }

    #[test]
    fn the_tighter_limit_holds_and_idleness_saves_nothing() {
        let mut budget = budget(1000, 20, 1);
        assert_eq!(commands(&mut budget, 4096, 0..10), 10_100);
        assert_eq!(commands(&mut budget, 1 << 20, 500..510), 202);
    }

    #[test]
    fn a_burst_lasts_its_time_and_unused_rate_earns_it_back() {
        let mut budget = budget(100, 20, 4);
        assert_eq!(commands(&mut budget, 0, 0..4), 4 * 400 + 40);
        assert_eq!(commands(&mut budget, 0, 4..5), 400 - 30);
        assert_eq!(commands(&mut budget, 0, 5..15), 1000);
        assert_eq!(commands(&mut budget, 0, 18..28), 300 + 1000);
    }
}
