//! `simulate`: runs seeds, one line each; a failing seed prints the command that replays it.
//!
//! Each seed runs in its own process. Dependencies keep random state per process, so a seed would
//! not replay exactly otherwise.

use std::process::{Command, ExitCode, Stdio};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use ballast_env::planted::PlantedBug;
use ballast_sim::cluster::Ending;
use ballast_sim::coverage::Mark;
use ballast_sim::nemesis::{Fault, Faults};
use ballast_sim::plan::Plan;
use ballast_sim::whole::Order;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Parser, ValueEnum};

/// Runs whole clusters in one thread from one seed, with faults, and checks the guarantees.
#[derive(Parser)]
struct Options {
    /// Run this one seed, here.
    #[arg(long, conflicts_with_all = ["seeds", "hours"])]
    seed: Option<u64>,
    /// Run the seeds A..B (B is left out).
    #[arg(long, value_name = "A..B", value_parser = parse_range)]
    seeds: Option<(u64, u64)>,
    /// Run seeds for so many hours, from --first on.
    #[arg(long, conflicts_with = "seeds")]
    hours: Option<f64>,
    /// Instead of seeds, fill that many nodes with 100 volumes each. Fails if idle nodes then take
    /// more CPU time than with a fifth of the volumes, beyond half as much again.
    #[arg(long, value_name = "NODES", conflicts_with_all = ["seed", "seeds", "hours"])]
    scale: Option<u32>,
    /// First seed of --hours.
    #[arg(long, default_value_t = 0)]
    first: u64,
    /// Seeds that run at the same time.
    #[arg(long, default_value_t = 1)]
    jobs: usize,
    /// Start no further seed once one has failed.
    #[arg(long)]
    until_failure: bool,
    /// Print every event of --seed to standard error.
    #[arg(long)]
    verbose: bool,
    /// Print the program's own log of --seed to standard error; a filter as `ballast_node=debug`.
    #[arg(long)]
    log: Option<String>,
    #[command(flatten)]
    run: RunOptions,
}

#[derive(Args, Clone)]
struct RunOptions {
    /// Requests answered before the faults end, in place of the seed's own number.
    #[arg(long)]
    steps: Option<u64>,
    /// Names under which volumes are made, formatted and deleted, in place of the seed's own
    /// number.
    #[arg(long)]
    claims: Option<usize>,
    /// Whether snapshots and clones are made, in place of the seed's own choice.
    #[arg(long)]
    snapshots: Option<bool>,
    /// Hosts that only read, for each volume, in place of the seed's own number.
    #[arg(long)]
    readers: Option<u32>,
    /// Writers use NVMe instead of NBD.
    #[arg(long)]
    nvme: bool,
    /// Hosts write more than the pools hold.
    #[arg(long, conflicts_with = "nvme")]
    full: bool,
    /// Replicas move and change in number, and disks are replaced meanwhile.
    #[arg(long, conflicts_with = "full")]
    moves: bool,
    /// Go on with the faults until these have happened, and fail if they never do.
    #[arg(long, value_enum, value_delimiter = ',')]
    reach: Vec<Mark>,
    /// A bug to plant, which the seeds must find.
    #[arg(long, value_parser = Plant::parser())]
    plant: Option<Plant>,
    /// Faults that happen, in place of the seed's own choice.
    #[arg(long, value_enum, value_delimiter = ',')]
    faults: Vec<Fault>,
    /// Mean time between two of --faults, in milliseconds.
    #[arg(long, default_value_t = 1_000)]
    every: u64,
    /// Pieces of data between nodes in which a bit flips, per million, in place of the seed's own.
    #[arg(long)]
    flips: Option<u64>,
    /// How a run ends if no disk was damaged, in place of the seed's own choice.
    #[arg(long, value_enum)]
    ending: Option<Ending>,
    /// Real seconds after which a run counts as hung.
    #[arg(long, default_value_t = 300)]
    limit: u64,
}

/// A mistake that the seeds must find.
#[derive(Clone, Copy, PartialEq)]
enum Plant {
    /// Of the nodes.
    Bug(PlantedBug),
    /// Of hosts: servers can't see that a request was asked again on another connection.
    HiddenMoves,
    /// Of administrators: reads rest on the lease although clocks stand still with their machines.
    TrustedClock,
}

/// The values of `--plant`.
const PLANTS: &[(&str, Plant)] = &[
    ("early-ack", Plant::Bug(PlantedBug::EarlyAck)),
    ("skipped-read-gate", Plant::Bug(PlantedBug::SkippedReadGate)),
    ("live-block-freed", Plant::Bug(PlantedBug::LiveBlockFreed)),
    ("collector-skips-log", Plant::Bug(PlantedBug::CollectorSkipsLog)),
    ("older-version-for-lost", Plant::Bug(PlantedBug::OlderVersionForLost)),
    ("early-checkpoint", Plant::Bug(PlantedBug::EarlyCheckpoint)),
    ("loose-formatting", Plant::Bug(PlantedBug::LooseFormatting)),
    ("epochs-anew", Plant::Bug(PlantedBug::EpochsAnew)),
    ("idle-suspects", Plant::Bug(PlantedBug::IdleSuspects)),
    ("early-free", Plant::Bug(PlantedBug::EarlyFree)),
    ("early-clear", Plant::Bug(PlantedBug::EarlyClear)),
    ("install-anew", Plant::Bug(PlantedBug::InstallAnew)),
    ("only-newest-versions", Plant::Bug(PlantedBug::OnlyNewestVersions)),
    ("versions-beyond-pin", Plant::Bug(PlantedBug::VersionsBeyondPin)),
    ("snapshots-after-versions", Plant::Bug(PlantedBug::SnapshotsAfterVersions)),
    ("pin-without-snapshots", Plant::Bug(PlantedBug::PinWithoutSnapshots)),
    ("stale-cut", Plant::Bug(PlantedBug::StaleCut)),
    ("clone-before-checkpoint", Plant::Bug(PlantedBug::CloneBeforeCheckpoint)),
    ("base-deleted", Plant::Bug(PlantedBug::BaseDeleted)),
    ("base-not-held", Plant::Bug(PlantedBug::BaseNotHeld)),
    ("trim-shows-base", Plant::Bug(PlantedBug::TrimShowsBase)),
    ("missing-base-is-empty", Plant::Bug(PlantedBug::MissingBaseIsEmpty)),
    ("served-half-way", Plant::Bug(PlantedBug::ServedHalfWay)),
    ("new-blocks-stay", Plant::Bug(PlantedBug::NewBlocksStay)),
    ("copy-over-host", Plant::Bug(PlantedBug::CopyOverHost)),
    ("older-snapshots-flattened", Plant::Bug(PlantedBug::OlderSnapshotsFlattened)),
    ("switch-unapproved", Plant::Bug(PlantedBug::SwitchUnapproved)),
    ("switch-before-filled", Plant::Bug(PlantedBug::SwitchBeforeFilled)),
    ("members-by-old-state", Plant::Bug(PlantedBug::MembersByOldState)),
    ("drop-before-report", Plant::Bug(PlantedBug::DropBeforeReport)),
    ("path-needs-replica", Plant::Bug(PlantedBug::PathNeedsReplica)),
    ("path-reopened", Plant::Bug(PlantedBug::PathReopened)),
    ("path-error-after-start", Plant::Bug(PlantedBug::PathErrorAfterStart)),
    ("nobody-polls", Plant::Bug(PlantedBug::NobodyPolls)),
    ("opens-optimized", Plant::Bug(PlantedBug::OpensOptimized)),
    ("own-write-ignored", Plant::Bug(PlantedBug::OwnWriteIgnored)),
    ("wake-together", Plant::Bug(PlantedBug::WakeTogether)),
    ("leader-trusts-its-disk", Plant::Bug(PlantedBug::LeaderTrustsItsDisk)),
    ("sole-voter-asks-nobody", Plant::Bug(PlantedBug::SoleVoterAsksNobody)),
    ("fork-unnoticed", Plant::Bug(PlantedBug::ForkUnnoticed)),
    ("offer-without-terms", Plant::Bug(PlantedBug::OfferWithoutTerms)),
    ("term-ids-ignored", Plant::Bug(PlantedBug::TermIdsIgnored)),
    ("majority-ends-doubt", Plant::Bug(PlantedBug::MajorityEndsDoubt)),
    ("hung-read-unnoticed", Plant::Bug(PlantedBug::HungReadUnnoticed)),
    ("leases-outlive-rewind", Plant::Bug(PlantedBug::LeasesOutliveRewind)),
    ("voter-removed", Plant::Bug(PlantedBug::VoterRemoved)),
    ("promoted-behind", Plant::Bug(PlantedBug::PromotedBehind)),
    ("ready-before-in-sync", Plant::Bug(PlantedBug::ReadyBeforeInSync)),
    ("segments-unchecked", Plant::Bug(PlantedBug::SegmentsUnchecked)),
    ("near-is-in-sync", Plant::Bug(PlantedBug::NearIsInSync)),
    ("no-turn-on-followers", Plant::Bug(PlantedBug::NoTurnOnFollowers)),
    ("turn-until-commit", Plant::Bug(PlantedBug::TurnUntilCommit)),
    ("turn-over-edge-read", Plant::Bug(PlantedBug::TurnOverEdgeRead)),
    ("turn-lost-with-future", Plant::Bug(PlantedBug::TurnLostWithFuture)),
    ("credit-while-idle", Plant::Bug(PlantedBug::CreditWhileIdle)),
    ("follower-outrun", Plant::Bug(PlantedBug::FollowerOutrun)),
    ("joined-as-one-request", Plant::Bug(PlantedBug::JoinedAsOneRequest)),
    ("any-nodes-certificate", Plant::Bug(PlantedBug::AnyNodesCertificate)),
    ("any-hosts-lease", Plant::Bug(PlantedBug::AnyHostsLease)),
    ("superseded-by-stranger", Plant::Bug(PlantedBug::SupersededByStranger)),
    ("written-plain", Plant::Bug(PlantedBug::WrittenPlain)),
    ("stale-key-taken", Plant::Bug(PlantedBug::StaleKeyTaken)),
    ("erased-before-merge", Plant::Bug(PlantedBug::ErasedBeforeMerge)),
    ("hidden-moves", Plant::HiddenMoves),
    ("trusted-clock", Plant::TrustedClock),
];

impl Plant {
    fn parser() -> impl TypedValueParser<Value = Self> {
        PossibleValuesParser::new(PLANTS.iter().map(|(name, _)| name)).try_map(|name| {
            let (_, plant) = PLANTS.iter().find(|it| it.0 == name).expect("a possible value");
            match plant {
                Self::Bug(_) if !cfg!(debug_assertions) => {
                    Err("a build without debug assertions has no planted bugs: use `--profile sim`")
                }
                _ => Ok(*plant),
            }
        })
    }

    fn name(self) -> &'static str {
        PLANTS.iter().find(|it| it.1 == self).expect("it was parsed from its name").0
    }
}

impl RunOptions {
    fn adjust(&self, plan: &mut Plan) {
        if let Some(Plant::Bug(bug)) = self.plant {
            plan.planted = Some(bug);
        }
        plan.mix.moves_hidden = self.plant == Some(Plant::HiddenMoves);
        plan.readers = self.readers.unwrap_or(plan.readers);
        plan.flip_rate = self.flips.unwrap_or(plan.flip_rate);
        plan.ending = self.ending.or(plan.ending);
        if !self.faults.is_empty() {
            plan.faults = Faults::only(&self.faults, self.every);
            plan.fault_count = 20;
        }
        plan.faults.clocks_stop = self.plant == Some(Plant::TrustedClock);
    }

    /// The command-line arguments that reproduce these options.
    fn arguments(&self) -> Vec<String> {
        let mut arguments = Vec::new();
        arguments.extend(self.steps.map(|steps| format!("--steps={steps}")));
        arguments.extend(self.claims.map(|claims| format!("--claims={claims}")));
        arguments.extend(self.snapshots.map(|made| format!("--snapshots={made}")));
        arguments.extend(self.readers.map(|readers| format!("--readers={readers}")));
        arguments.extend(self.nvme.then(|| "--nvme".to_owned()));
        arguments.extend(self.full.then(|| "--full".to_owned()));
        arguments.extend(self.moves.then(|| "--moves".to_owned()));
        arguments.extend(self.reach.iter().map(|mark| format!("--reach={}", name_of(*mark))));
        arguments.extend(self.flips.map(|rate| format!("--flips={rate}")));
        arguments.extend(self.ending.map(|ending| format!("--ending={}", name_of(ending))));
        arguments.extend(self.plant.map(|bug| format!("--plant={}", bug.name())));
        if !self.faults.is_empty() {
            let names: Vec<String> = self.faults.iter().copied().map(name_of).collect();
            arguments.push(format!("--faults={}", names.join(",")));
            arguments.push(format!("--every={}", self.every));
        }
        arguments.push(format!("--limit={}", self.limit));
        arguments
    }
}

fn name_of(value: impl ValueEnum) -> String {
    value.to_possible_value().expect("no value is skipped").get_name().to_owned()
}

fn parse_range(text: &str) -> Result<(u64, u64), String> {
    let (first, end) = text.split_once("..").ok_or("write A..B")?;
    let number = |text: &str| text.parse::<u64>().map_err(|error| format!("{text}: {error}"));
    Ok((number(first)?, number(end)?))
}

fn main() -> ExitCode {
    let options = Options::parse();
    match (options.seed, options.scale) {
        (Some(seed), _) => one(seed, &options),
        (None, Some(nodes)) => scale(nodes),
        (None, None) => many(&options),
    }
}

fn scale(nodes: u32) -> ExitCode {
    let (begun, mut times) = (Instant::now(), Vec::new());
    ballast_sim::scale::run(nodes, 100 * nodes as usize, |idle| {
        println!("{nodes} nodes, after {:.0?}: {idle:?}", begun.elapsed());
        times.push(idle.cpu.as_secs_f64());
    });
    let growth = times[1] / times[0];
    println!("five times the volumes take {growth:.2} times the CPU time");
    if growth <= 1.5 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn one(seed: u64, options: &Options) -> ExitCode {
    if let Some(filter) = &options.log {
        let log = tracing_subscriber::fmt().with_env_filter(filter).without_time().with_ansi(false);
        log.with_writer(std::io::stderr).init();
    }
    let limit = Duration::from_secs(options.run.limit);
    std::thread::spawn(move || {
        std::thread::sleep(limit);
        println!("seed {seed} FAILED hung for {limit:?} of real time");
        std::process::exit(3);
    });
    let of_run = options.run.clone();
    let verbose = options.verbose;
    // Use a fresh thread: hash maps created by logging and argument parsing have drawn from this
    // thread's random state, which would change the run.
    let run = std::thread::spawn(move || {
        let adjust = |plan: &mut Plan| of_run.adjust(plan);
        let RunOptions { steps, claims, snapshots, nvme, full, moves, ref reach, .. } = of_run;
        Order { seed, steps, claims, snapshots, nvme, full, moves, reach, verbose, adjust: &adjust }
            .run()
    });
    let failure = match run.join() {
        Ok(report) => {
            println!("{report}");
            let Some(failure) = &report.failure else { return ExitCode::SUCCESS };
            report.tail.iter().for_each(|line| eprintln!("{line}"));
            failure.to_string()
        }
        Err(panic) => {
            println!("seed {seed} FAILED by a panic");
            let text = panic.downcast_ref::<String>().map(String::as_str);
            text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("(no text)").to_owned()
        }
    };
    println!("seed {seed}: {failure}");
    println!("replay: simulate --seed {seed} {}", options.run.arguments().join(" "));
    ExitCode::FAILURE
}

fn many(options: &Options) -> ExitCode {
    let (first, end) = options.seeds.unwrap_or((options.first, u64::MAX));
    let started = Instant::now();
    let time_left = || match options.hours {
        Some(hours) => started.elapsed().as_secs_f64() < hours * 3600.0,
        None => options.seeds.is_some(),
    };
    let (next, passed, failed) = (AtomicU64::new(first), AtomicU64::new(0), AtomicU64::new(0));
    // One thread per job, so that a long seed leaves no core idle.
    let job = || {
        while time_left() && !(options.until_failure && failed.load(Relaxed) > 0) {
            let seed = next.fetch_add(1, Relaxed);
            if seed >= end {
                break;
            }
            let count = if run_apart(seed, options) { &passed } else { &failed };
            count.fetch_add(1, Relaxed);
        }
    };
    std::thread::scope(|scope| (0..options.jobs.max(1)).for_each(|_| drop(scope.spawn(job))));
    let (passed, failed) = (passed.into_inner(), failed.into_inner());
    println!("{passed} seeds passed, {failed} failed, in {:?}", started.elapsed());
    if failed > 0 || passed == 0 { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

/// Runs a seed in its own process, prints its output, and returns whether it passed.
fn run_apart(seed: u64, options: &Options) -> bool {
    let program = std::env::current_exe().expect("a running program has a path");
    let mut command = Command::new(program);
    command.arg(format!("--seed={seed}")).args(options.run.arguments()).stderr(Stdio::null());
    let output = command.output().expect("the program that runs can be run");
    let (said, status) = (String::from_utf8_lossy(&output.stdout), output.status);
    print!("{said}");
    if !status.success() && !said.contains("FAILED") {
        println!("seed {seed} FAILED with {status}; run it alone to see why");
    }
    status.success()
}
