//! What a seed means: the options of one run.
//!
//! Swarm testing: each kind of fault is on in about half of the runs, with a rate of its own, so
//! that some runs have only one and reach states which a mix of all would never reach.

use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_block::limits::TRANSFER_BYTES_MAX;
use ballast_env::knobs::Knob;
use ballast_env::planted::PlantedBug;
use clap::ValueEnum;

use crate::ballast::Ballast;
use crate::cluster::Ending;
use crate::host::islands;
use crate::host::workload::Mix;
use crate::knobs::{self, Knobs};
use crate::nemesis::Faults;
use crate::rng::Rng;

/// A full pool refuses a write only after a delay; a host that retries sooner gets no reply.
pub(crate) const FULL_POOL_PATIENCE_MS: u64 = 15_000;

/// Size in blocks of the largest volume that leaves free space on every pool.
const FITTING_BLOCKS: u64 = 8 << 10;

/// Requests in a run with maximum-size requests. Few, because the oracle tracks every sector.
const WIDEST_STEPS: u64 = 30;

/// Requests about snapshots and clones in a run that has them, at most.
const HISTORY_REQUESTS: u64 = 48;

/// What a run does with snapshots, if it makes any.
#[derive(Clone, Copy, Debug)]
pub struct HistoryPlan {
    /// Requests of the administrator, at most.
    pub requests: u64,
    /// Snapshots that are kept at a time.
    pub snapshots: usize,
    /// Clones that are kept at a time.
    pub clones: usize,
}

impl HistoryPlan {
    /// `is_large`: reading a whole volume is expensive.
    fn of(seed: u64, is_large: bool) -> Self {
        let rng = Rng::named(seed, "history plan", 0);
        let (snapshots, clones) = (*rng.pick(&[2, 3, 6]), *rng.pick(&[0, 1, 2, 2]));
        match is_large {
            true => Self { requests: HISTORY_REQUESTS / 3, snapshots: 2, clones: clones.min(1) },
            false => Self { requests: HISTORY_REQUESTS, snapshots, clones },
        }
    }
}

/// The options of one run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Storage nodes.
    pub nodes: u32,
    /// A bug to plant in the nodes.
    pub planted: Option<PlantedBug>,
    /// Sizes and times that differ from the product's.
    pub knobs: Knobs,
    /// Hosts per volume that write, one at a time.
    pub writers: u32,
    /// Hosts per volume that only read.
    pub readers: u32,
    /// What each host does.
    pub mix: Mix,
    /// What is done with snapshots and clones.
    pub history: HistoryPlan,
    /// Whether replicas move, and change in number.
    pub moves: bool,
    /// What goes wrong.
    pub faults: Faults,
    /// Pieces of data between nodes in which a bit flips, per million.
    pub flip_rate: u64,
    /// Whether one node stays down after everything else is healed.
    pub loses_one: bool,
    /// How the run ends if no disk was damaged. `None`: with copies of a node.
    pub ending: Option<Ending>,
    /// Largest rate difference of two clocks, in parts per million.
    pub drift_ppm: u64,
    /// Answered requests that end the safety phase, once there were enough faults.
    pub steps: u64,
    /// Number of faults that the safety phase waits for.
    pub fault_count: u64,
    /// Time limit of the safety phase, in virtual milliseconds.
    pub safety_ms: u64,
    /// Virtual time in which everything must work again afterwards, in milliseconds.
    pub liveness_ms: u64,
}

impl Plan {
    /// The plan of `seed`; `steps` overrides its number of requests.
    pub fn of(seed: u64, steps: Option<u64>, ballast: &Ballast) -> Self {
        let rng = Rng::named(seed, "plan", 0);
        let some = |low, high| rng.between(low, high);
        let volume_blocks = ballast.volumes().iter().map(|volume| volume.blocks).min();
        let volume_blocks = volume_blocks.expect("a cluster has a volume");
        let mut mix = mix_of(&rng, ballast, volume_blocks);
        let has_space = mix.blocks <= FITTING_BLOCKS;
        let shape = Rng::named(seed, "shape", 0);
        let leased = Rng::named(seed, "leases", 0).chance(330_000);
        let writers = *shape.pick(&[1, 1, 2]);
        let readers = *shape.pick(&[0, 0, 1]);
        let leave_after = if writers > 1 { shape.between(5, 100) } else { 0 };
        // Without leases a writer waits for the other to leave, which takes too long on full pools.
        let writers = if has_space || leased { writers } else { 1 };
        mix.leave_after = leave_after;
        mix.leased = leased;
        let conns = Rng::named(seed, "host lanes", 0);
        // Without leases, a second writer could take the volume from a host that is still retrying.
        let alone = writers == 1 || mix.leased;
        mix.conns = if alone { *conns.pick(&[0, 0, 2, 4]) } else { 0 };
        if !has_space {
            mix.patience_ms = mix.patience_ms.max(FULL_POOL_PATIENCE_MS);
        }
        if has_space && !mix.scattered {
            draw_sectors(&mut mix, &Rng::named(seed, "sectors", 0));
        }
        let own_steps = if mix.request_blocks_min > 1 { WIDEST_STEPS } else { some(300, 2_000) };
        let mut faults = Faults::of(&rng);
        let spread = Rng::named(seed, "spread damage", 0);
        // A full pool has no space to restore the blocks that a damaged map has lost.
        if spread.below(4) == 0 && has_space && ballast.tells_who_has_all() {
            faults.spread(&spread);
        }
        let replicas = ballast.volumes().iter().map(|volume| volume.replicas).min();
        let loses_one = Rng::named(seed, "away for good", 0).below(4) == 0;
        let flips = Rng::named(seed, "flips", 0);
        Self {
            nodes: ballast.nodes().count() as u32,
            planted: None,
            moves: false,
            knobs: knobs::of(seed),
            writers,
            readers,
            history: HistoryPlan::of(seed, !has_space || mix.request_blocks_min > 1),
            mix,
            fault_count: if faults.happen() { some(5, 40) } else { 0 },
            faults,
            flip_rate: if flips.below(5) < 4 { 0 } else { *flips.pick(&[300, 10_000]) },
            loses_one: loses_one && replicas > Some(2),
            ending: ending_of(seed),
            drift_ppm: *rng.pick(&[0, 50, 20_000]),
            steps: steps.unwrap_or(own_steps),
            // Time must not end a run whose length was asked for: a stall of a second per answer is
            // far more than any fault causes.
            safety_ms: some(20_000, 120_000).max(steps.map_or(0, |steps| steps * 1_000)),
            // A replica in doubt may wait for the administrator.
            liveness_ms: 105_000,
        }
    }

    /// Whether the pools hold all that the hosts write.
    pub fn has_space(&self) -> bool {
        self.mix.blocks <= FITTING_BLOCKS
    }

    /// Makes the writers send large writes and few trims, so that they use up their volumes soon.
    pub fn fill_pools(&mut self) {
        let mix = &mut self.mix;
        (mix.request_blocks_max, mix.read_rate, mix.zero_rate) = (64, 200_000, 20_000);
    }

    /// Has an administrator change replicas. In most runs no disk rots, so that volumes may have
    /// one replica for a while; and no node stays down, since it may have that one.
    pub fn move_replicas(&mut self, seed: u64) {
        (self.moves, self.loses_one) = (true, false);
        if Rng::named(seed, "moves without rot", 0).chance(600_000) {
            self.faults.leave_out_rot();
        }
    }

    /// Makes the writers NVMe hosts. Those need leases, have whole blocks, and repeat requests.
    pub fn use_nvme(&mut self) {
        let mix = &mut self.mix;
        (mix.nvme, mix.leased, mix.conns) = (true, true, 1);
        if mix.request_blocks_min > 1 {
            let widest = TRANSFER_BYTES_MAX as u64 / BLOCK_SIZE_U64;
            (mix.request_blocks_min, mix.request_blocks_max) = (widest - 1, widest);
            mix.blocks = widest + 1;
        }
        mix.unit = BLOCK_SIZE_U64;
        // They would wait for a full pool for ever.
        if mix.blocks > FITTING_BLOCKS {
            mix.blocks = FITTING_BLOCKS / 16;
        }
    }
}

/// Copies of a node can be tried only in runs that renew their marks quickly, so those try them.
fn ending_of(seed: u64) -> Option<Ending> {
    let ending = *Rng::named(seed, "ending", 0).pick(Ending::value_variants());
    (!knobs::of(seed).contains_key(&Knob::RenewalMs)).then_some(ending)
}

/// In a fifth of the seeds hosts write sectors; in some of those, in the largest atomic writes.
fn draw_sectors(mix: &mut Mix, rng: &Rng) {
    if rng.below(5) > 0 {
        return;
    }
    mix.unit = 512;
    if rng.below(4) == 0 {
        let widest = TRANSFER_BYTES_MAX as u64 / mix.unit;
        (mix.request_blocks_min, mix.request_blocks_max) = (widest - 8, widest);
        (mix.blocks, mix.depth) = (widest + 8, 2);
    }
}

/// Draws the workload settings that come from the plan's main random stream.
fn mix_of(rng: &Rng, ballast: &Ballast, volume_blocks: u64) -> Mix {
    let scattered = volume_blocks == islands::VOLUME_BLOCKS;
    // On a scattered volume only trims span more than one island.
    let longest = if scattered { islands::HOST_BLOCKS / 6 } else { ballast.request_blocks_max() };
    Mix {
        depth: *rng.pick(&[1, 2, 4, 8, 16]),
        unit: BLOCK_SIZE_U64,
        scattered,
        blocks: if scattered {
            islands::HOST_BLOCKS
        } else if volume_blocks > FITTING_BLOCKS {
            // Use the whole volume if it does not fit the pools.
            volume_blocks
        } else {
            *rng.pick(&[2, 8, 32, 64])
        },
        request_blocks_min: 1,
        request_blocks_max: rng.between(1, longest),
        read_rate: rng.between(100_000, 800_000),
        zero_rate: *rng.pick(&[0, 20_000, 150_000]),
        pause_ms_max: *rng.pick(&[0, 5, 50]),
        patience_ms: *rng.pick(&[500, 3_000, 15_000]),
        rests: ballast.sleeps_soon(),
        reader: false,
        leave_after: 0,
        leased: false,
        nvme: false,
        conns: 0,
        moves_hidden: false,
    }
}
