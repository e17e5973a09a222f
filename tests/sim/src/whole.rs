//! A whole run of a seed, with the choices that the caller makes in place of the seed.

use crate::ballast::{Ballast, Sizes};
use crate::cluster::{Report, simulate};
use crate::coverage::Mark;
use crate::plan::Plan;

/// A pool that the snapshots of a run do not fill. NVMe hosts would wait for ever for one that they
/// do, since nobody deletes a snapshot for them.
const UNFILLED_POOL_BYTES: u64 = 256 << 20;

/// How to run a seed.
pub struct Order<'a> {
    pub seed: u64,
    /// Requests answered before the faults end, in place of the seed's own number.
    pub steps: Option<u64>,
    /// Claims, in place of the seed's own number.
    pub claims: Option<usize>,
    /// Whether snapshots are made, in place of the seed's own choice.
    pub snapshots: Option<bool>,
    /// Whether writers use NVMe.
    pub nvme: bool,
    /// Whether the hosts write more than the pools hold.
    pub full: bool,
    /// Whether replicas move, and change in number.
    pub moves: bool,
    /// The faults go on until these marks are reached; the run fails if they never are.
    pub reach: &'a [Mark],
    /// Print every event to standard error.
    pub verbose: bool,
    /// Overrides parts of the seed's plan.
    pub adjust: &'a dyn Fn(&mut Plan),
}

impl Order<'_> {
    /// Runs the seed.
    pub fn run(&self) -> Report {
        let mut sizes = Sizes::of(self.seed);
        sizes.claims = self.claims.unwrap_or(sizes.claims);
        let mut sizes = sizes.with_snapshots(self.snapshots.unwrap_or(sizes.snapshots));
        if self.nvme && sizes.snapshots {
            sizes.pool_bytes = sizes.pool_bytes.max(UNFILLED_POOL_BYTES);
        }
        if self.full {
            sizes = sizes.overfull();
        }
        if self.moves {
            sizes = sizes.with_room_to_move();
        }
        let ballast = Ballast::new(self.seed, sizes);
        let mut plan = Plan::of(self.seed, self.steps, &ballast);
        if self.nvme {
            plan.use_nvme();
        }
        if self.full {
            plan.fill_pools();
        }
        if self.moves {
            plan.move_replicas(self.seed);
        }
        (self.adjust)(&mut plan);
        simulate(ballast, self.seed, plan, self.reach, self.verbose)
    }
}
