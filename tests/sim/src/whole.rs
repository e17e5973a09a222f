//! Whole runs of either system. Not generic, so that the code of a whole cluster is generated
//! here once and not again in each program and test that runs it.

use crate::ballast::{Ballast, Sizes};
use crate::cluster::{Report, simulate};
use crate::plan::Plan;
use crate::system::System;
use crate::toy::{Planted, Toy};

/// A pool that the snapshots of a run do not fill. NVMe hosts would wait for ever for one that they
/// do, since nobody deletes a snapshot for them.
const UNFILLED_POOL_BYTES: u64 = 256 << 20;

/// How to run a seed.
pub struct Order<'a> {
    /// The seed.
    pub seed: u64,
    /// Requests answered before the faults end, in place of the seed's own number.
    pub steps: Option<u64>,
    /// Claims, in place of the seed's own number; the toy has none.
    pub claims: Option<usize>,
    /// Whether snapshots are made, in place of the seed's own choice; the toy has none.
    pub snapshots: Option<bool>,
    /// Whether writers use NVMe; the toy serves none.
    pub nvme: bool,
    /// Print every event to standard error.
    pub verbose: bool,
    /// Overrides parts of the seed's plan.
    pub adjust: &'a dyn Fn(&mut Plan),
}

impl Order<'_> {
    fn run(&self, system: impl System) -> Report {
        let mut plan = Plan::of(self.seed, self.steps, &system);
        if self.nvme {
            plan.use_nvme();
        }
        (self.adjust)(&mut plan);
        simulate(system, self.seed, plan, self.verbose)
    }
}

/// Runs the product.
pub fn run_node(order: &Order<'_>) -> Report {
    let mut sizes = Sizes::of(order.seed);
    sizes.claims = order.claims.unwrap_or(sizes.claims);
    let mut sizes = sizes.with_snapshots(order.snapshots.unwrap_or(sizes.snapshots));
    if order.nvme && sizes.snapshots {
        sizes.pool_bytes = sizes.pool_bytes.max(UNFILLED_POOL_BYTES);
    }
    order.run(Ballast::new(order.seed, sizes))
}

/// Runs the toy, the small replicated store used to test the simulator.
pub fn run_toy(order: &Order<'_>, planted: Planted) -> Report {
    order.run(Toy::new(planted))
}
