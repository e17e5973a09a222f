//! The kinds of faults, and which of them a run has.

use crate::rng::Rng;

/// Which faults happen, each with its weight (0: never), and how often any.
#[derive(Clone, Debug, Default)]
pub struct Faults {
    /// Mean time between two faults in milliseconds; 0: no faults.
    pub every_ms: u64,
    /// Weights of the kinds, in their order.
    pub weights: Vec<u64>,
    /// Whether the clocks of a stopped machine stand still with it.
    pub clocks_stop: bool,
}

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Fault {
    /// kill -9 of a node.
    Kill,
    /// A node loses power.
    PowerLoss,
    /// A node dies at one of its next effects on the outside world.
    KillSoon,
    /// All nodes lose power at once.
    PowerLossOfAll,
    /// SIGSTOP for a while; or the whole machine stands still, with its clocks, where that is
    /// survived.
    Stop,
    /// One direction between two machines is cut.
    CutOneWay,
    /// A node hears and is heard by nobody.
    Isolate,
    /// A link is slow.
    SlowLink,
    /// Connections between two machines are reset.
    ResetConnections,
    /// A disk answers nothing for a while.
    StallDisk,
    /// A disk is slow.
    SlowDisk,
    /// A bit of a stored block flips, on the rotten node; or of the data that it wrote last when
    /// its power went.
    Rot,
    /// A node makes a checkpoint.
    Checkpoint,
    /// A node loses power when its checkpoint is durable.
    CheckpointAndCrash,
    /// A few operations of a disk take very long.
    SlowWrites,
    /// Writes to a disk fail.
    FailWrites,
    /// Reads of the rotten node's disk fail.
    ReadErrors,
    /// A node hears no other node, but its hosts.
    IsolateFromNodes,
    /// All nodes lose power at the moment of an answer, with slow disks.
    PowerLossAfterAnswer,
    /// Nodes lose power, and several of them blocks of all kinds; one node has all that may have
    /// been answered, and loses nothing.
    RotOnSeveral,
    /// A node loses power, and its disk writes that it had confirmed; all others have all of them.
    ForgetWrites,
    /// A disk dies for good and is replaced by an empty one, when all others have all of it.
    ReplaceDisk,
    /// A disk is put back to a copy made some seconds before, under the same condition; it is
    /// replaced unless it is brought up.
    PutBack,
    /// Replicas of one node lose their votes in both places, under the same condition.
    LoseVotes,
    /// An administrator moves all leaders to one node.
    MoveLeaders,
    /// An administrator stops and starts the nodes one after another.
    RestartInTurn,
    /// A node is away until it needs a difference, and loses power in the midst of installing it.
    CrashInInstall,
    /// All nodes lose power, and one returns a minute or two after the others.
    ReturnLate,
    /// As `Rot` after a power loss, in the last header. Often another node returns late.
    RotLastHeader,
    /// A disk takes writes, and answers reads only after its node has noticed, or has stopped it.
    HangReads,
}

impl Fault {
    /// Whether it damages the run's one rotten node.
    fn is_rot(self) -> bool {
        matches!(self, Fault::Rot | Fault::RotLastHeader | Fault::ReadErrors)
    }
}

/// All kinds of faults except those in `SPREAD`.
const FAULTS: [Fault; 25] = [
    Fault::Kill,
    Fault::PowerLoss,
    Fault::KillSoon,
    Fault::PowerLossOfAll,
    Fault::Stop,
    Fault::CutOneWay,
    Fault::Isolate,
    Fault::SlowLink,
    Fault::ResetConnections,
    Fault::StallDisk,
    Fault::SlowDisk,
    Fault::Rot,
    Fault::Checkpoint,
    Fault::CheckpointAndCrash,
    Fault::SlowWrites,
    Fault::FailWrites,
    Fault::ReadErrors,
    Fault::IsolateFromNodes,
    Fault::PowerLossAfterAnswer,
    Fault::MoveLeaders,
    Fault::RestartInTurn,
    Fault::CrashInInstall,
    Fault::ReturnLate,
    Fault::RotLastHeader,
    Fault::HangReads,
];

/// Faults after which nodes must be restarted.
pub(super) const DOWNS: [Fault; 6] = [
    Fault::Kill,
    Fault::PowerLoss,
    Fault::KillSoon,
    Fault::PowerLossOfAll,
    Fault::CheckpointAndCrash,
    Fault::PowerLossAfterAnswer,
];

/// Faults that damage several nodes. In seeds that use them they replace `Rot` and `ReadErrors`,
/// which could hit the last intact copy.
const SPREAD: [Fault; 5] = [
    Fault::RotOnSeveral,
    Fault::ForgetWrites,
    Fault::ReplaceDisk,
    Fault::PutBack,
    Fault::LoseVotes,
];

/// All kinds, in the order of their weights.
fn kinds() -> impl Iterator<Item = Fault> {
    FAULTS.into_iter().chain(SPREAD)
}

impl Faults {
    /// A random choice.
    pub fn of(rng: &Rng) -> Self {
        let weight = |_| if rng.chance(500_000) { rng.between(1, 10) } else { 0 };
        let every_ms = *rng.pick(&[0, 300, 300, 700, 700, 1_500, 1_500, 4_000]);
        Self { every_ms, weights: FAULTS.iter().map(weight).collect(), clocks_stop: false }
    }

    /// Only these faults, with equal weights.
    pub fn only(faults: &[Fault], every_ms: u64) -> Self {
        let weight = |fault| u64::from(faults.contains(&fault));
        Self { every_ms, weights: kinds().map(weight).collect(), clocks_stop: false }
    }

    /// Switches from damaging one node to frequently damaging several.
    pub fn spread(&mut self, rng: &Rng) {
        self.every_ms = if self.every_ms > 0 { self.every_ms } else { 1_500 };
        self.weights
            .extend(SPREAD.map(|_| if rng.chance(700_000) { rng.between(5, 20) } else { 0 }));
    }

    /// Whether damage hits several nodes.
    pub(super) fn are_spread(&self) -> bool {
        self.weights.iter().skip(FAULTS.len()).any(|weight| *weight > 0)
    }

    /// The fault to inject for `fault`: runs with spread damage have no budget for single-node
    /// damage.
    pub(super) fn within_budget(&self, fault: Fault) -> Fault {
        match fault {
            fault if fault.is_rot() && self.are_spread() => Fault::RotOnSeveral,
            // The atlas keeps nodes down itself.
            Fault::ReturnLate if self.are_spread() => Fault::PowerLossOfAll,
            fault => fault,
        }
    }

    /// Whether the disk of one node may be damaged.
    pub fn include_rot(&self) -> bool {
        let mut on = kinds().zip(&self.weights).filter(|(_, weight)| self.happen() && **weight > 0);
        on.any(|(fault, _)| fault.is_rot())
    }

    /// Damages no disk.
    pub fn leave_out_rot(&mut self) {
        let all = kinds().zip(&mut self.weights);
        all.filter(|(it, _)| it.is_rot()).for_each(|it| *it.1 = 0);
    }

    /// Whether any fault is enabled.
    pub fn happen(&self) -> bool {
        self.every_ms > 0 && self.weights.iter().any(|weight| *weight > 0)
    }

    pub(super) fn pick(&self, rng: &Rng) -> Option<Fault> {
        let mut left = rng.below(self.weights.iter().sum::<u64>().max(1));
        kinds().zip(&self.weights).find_map(|(fault, weight)| {
            let hit = left < *weight;
            left = left.saturating_sub(*weight);
            hit.then_some(fault)
        })
    }
}
