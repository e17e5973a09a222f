//! One test per guarantee that the simulator checks, named after it and run under the faults that
//! threaten it; and a search for each planted bug that no script finds.
//!
//! The checks are in `tests/sim/src/oracle/` and `tests/sim/src/cluster.rs`. Every run applies all
//! of them.

use crate::program::{passes, simulate};
use crate::tier::seeds;

/// Runs seeds from `first` on until `count` of them have reached the coverage marks in `options`;
/// in the default tier, one. Product changes alter what seeds do, so a seed that only misses its
/// marks does not count. Any other failure fails the test.
#[track_caller]
fn reaches(first: u64, count: u64, options: &str) {
    let mut wanted = seeds(count).count();
    for seed in first..first + 20 {
        let (has_passed, said) = simulate(&format!("--seed={seed} --steps=600 {options}"));
        assert!(has_passed || said.contains("the run did not reach"), "{options}: {said}");
        wanted -= usize::from(has_passed);
        if wanted == 0 {
            return;
        }
    }
    panic!("too few seeds from {first} on reach the marks of {options}");
}

/// Runs seeds with these faults until they have led to the coverage `marks`.
#[track_caller]
fn holds(first: u64, faults: &str, marks: &str) {
    reaches(first, 2, &format!("--every=700 --faults={faults} --reach={marks}"));
}

#[test]
fn durable_on_majority() {
    holds(1001, "power-loss-after-answer,slow-writes", "power-loss-at-write");
}

#[test]
fn linearizable() {
    holds(1002, "isolate-from-nodes,cut-one-way,stop", "read-beside-deposed-leader");
}

#[test]
fn atomic_write() {
    holds(1004, "kill-soon,power-loss-of-all", "crash-during-write");
}

#[test]
fn fenced() {
    holds(1005, "isolate,reset-connections,kill", "fenced-write");
}

#[test]
fn checked() {
    holds(1008, "rot,read-errors,kill", "damage-found");
}

#[test]
fn bounded() {
    holds(1016, "stop,stall-disk,slow-link", "peer-backlog");
}

#[test]
fn recoverable() {
    holds(1012, "power-loss-of-all,kill,checkpoint-and-crash", "replay");
}

#[test]
fn never_forgets() {
    holds(1014, "fail-writes,power-loss,checkpoint-and-crash", "pool-failed");
    holds(1, "forget-writes,lose-votes", "suspect-cleared");
    holds(1, "lose-votes", "replica-freed");
}

#[test]
fn told_true() {
    holds(1026, "stall-disk,slow-link,cut-one-way", "told-behind");
}

#[test]
fn one_writer() {
    holds(1016, "isolate,cut-one-way,stop --claims=2", "fenced-write");
}

#[test]
fn never_format_data() {
    holds(1018, "kill,isolate-from-nodes,power-loss-of-all --claims=2", "format-refused");
}

#[test]
fn point_in_time() {
    let faults = "--faults=kill-soon,isolate-from-nodes,crash-in-install,move-leaders";
    reaches(1020, 3, &format!("{faults} --snapshots=true --reach=crash-during-snapshot"));
}

#[test]
fn nothing_lost_when_full() {
    // Not the next seed: its five nodes take minutes to fill their pools.
    for nth in seeds(2) {
        reaches(1023 - nth, 1, "--full --reach=pool-full,write-held");
    }
}

/// A read returned a value that a later write had replaced.
const STALE: &str = "was seen although";

/// Asserts that some seed fails with the bug, in one of the `expected` ways, and passes without it.
/// Any other failure does not count. `first` is the seed that last found it. Product changes alter
/// what seeds do, so later seeds are tried too.
#[track_caller]
fn is_found(bug: &str, first: u64, options: &str, expected: &[&str]) {
    let mut others = Vec::new();
    for seed in first..first + 200 {
        let (_, said) = simulate(&format!("--seed={seed} --plant={bug} {options}"));
        let Some(failure) = said.lines().find(|line| line.contains("FAILED")) else { continue };
        let why = said.lines().find(|line| line.starts_with(&format!("seed {seed}: ")));
        if why.is_some_and(|why| expected.iter().any(|text| why.contains(text))) {
            passes(&format!("--seed={seed} {options}"));
            if seed != first {
                println!("the search for {bug} is faster if it begins at seed {seed}");
            }
            return;
        }
        others.push(why.unwrap_or(failure).to_owned());
    }
    panic!("{bug} never led to {expected:?}; other failures: {others:#?}");
}

#[test]
fn a_replica_that_is_freed_while_it_votes_is_found() {
    is_found("early-free", 1, "--faults=lose-votes", &["is freed while it is a voter"]);
}

mod long {
    use super::{STALE, is_found};

    /// A node found a block or an entry missing that no fault had touched.
    const DAMAGE: &str = "has damage although no disk was harmed";

    /// The audit found a damaged block in a snapshot, on a disk that no fault had touched.
    const DAMAGED_SNAPSHOT: &str = "Failed(Damaged)";

    /// Two replicas at one log position have different contents.
    const DIVERGED: &str = " differ";

    #[test]
    fn acknowledging_before_the_flush_is_found() {
        is_found("early-ack", 0, "", &[STALE]);
    }

    #[test]
    fn joined_writes_that_count_as_one_request_are_found() {
        is_found("joined-as-one-request", 0, "", &[STALE]);
    }

    #[test]
    fn a_skipped_read_gate_is_found() {
        let options =
            "--faults=isolate-from-nodes --every=2000 --readers=4 --claims=0 --snapshots=false";
        is_found("skipped-read-gate", 26, options, &[STALE]);
    }

    #[test]
    fn a_cleaner_that_frees_a_live_block_is_found() {
        is_found("live-block-freed", 15, "", &[DAMAGE]);
    }

    #[test]
    fn a_checkpoint_above_the_durable_watermark_is_found() {
        is_found(
            "early-checkpoint",
            21,
            "--faults=checkpoint-and-crash,slow-disk --every=400",
            &[DAMAGE, STALE, DIVERGED],
        );
    }

    #[test]
    fn formatting_that_is_bound_to_nobody_is_found() {
        is_found("loose-formatting", 7, "--claims=1", &["which is data"]);
    }

    #[test]
    fn epochs_that_begin_anew_with_a_volume_are_found() {
        is_found("epochs-anew", 8, "--claims=1", &["succeeded under epoch"]);
    }

    /// This bug loses nothing: it leaves a volume without a leader.
    #[test]
    fn suspects_that_vote_for_nobody_are_found() {
        is_found("idle-suspects", 11, "--faults=rot-on-several", &["no progress within"]);
    }

    #[test]
    fn an_install_that_begins_anew_after_a_crash_is_found() {
        is_found(
            "install-anew",
            26,
            "--faults=crash-in-install --every=3000",
            &[DAMAGE, DAMAGED_SNAPSHOT, STALE, DIVERGED],
        );
    }

    #[test]
    fn a_request_that_moves_unseen_between_connections_is_found() {
        is_found("hidden-moves", 57, "", &[STALE]);
    }

    #[test]
    fn a_lease_on_a_clock_that_stands_still_is_found() {
        is_found(
            "trusted-clock",
            89,
            "--readers=4 --steps=6000 --faults=stop,move-leaders --every=2000",
            &[STALE],
        );
    }

    #[test]
    fn a_path_that_reopens_is_found() {
        is_found(
            "path-reopened",
            59,
            "--nvme --faults=isolate-from-nodes,stop,move-leaders --every=1500",
            &[STALE],
        );
    }

    #[test]
    fn a_path_error_for_a_command_that_runs_is_found() {
        is_found(
            "path-error-after-start",
            69,
            "--nvme --faults=isolate-from-nodes,slow-link,move-leaders",
            &[STALE],
        );
    }
}
