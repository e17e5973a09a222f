//! One test per guarantee that the simulator checks, named after it (`docs/internals/testing.md`) and run
//! under the faults that threaten it; and one test per planted bug.
//!
//! The checks are in `tests/sim/src/oracle/` and `tests/sim/src/cluster.rs`. Every run applies all of them.

use std::process::Command;

/// Returns whether the seeds pass, and the output.
fn simulate(arguments: &[&str]) -> (bool, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_simulate"));
    let output = command.args(arguments).output().expect("the program was built for this test");
    (output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned())
}

#[track_caller]
fn holds(seeds: &str, faults: &str) {
    let (seeds, faults) = (format!("--seeds={seeds}"), format!("--faults={faults}"));
    let (good, said) = simulate(&[&seeds, &faults, "--steps=600", "--every=700"]);
    assert!(good, "{said}");
}

#[test]
fn durable_on_majority() {
    holds("1000..1002", "power-loss-after-answer,slow-writes");
}

#[test]
fn linearizable() {
    holds("1002..1004", "isolate-from-nodes,cut-one-way,stop");
}

#[test]
fn atomic_write() {
    holds("1004..1006", "kill-soon,power-loss-of-all");
}

#[test]
fn fenced() {
    holds("1006..1008", "isolate,reset-connections,kill");
}

#[test]
fn checked() {
    holds("1008..1010", "rot,read-errors,kill");
}

#[test]
fn bounded() {
    holds("1010..1012", "stop,stall-disk,slow-link");
}

#[test]
fn recoverable() {
    holds("1012..1014", "power-loss-of-all,kill,checkpoint-and-crash");
}

#[test]
fn never_forgets() {
    holds("1014..1016", "fail-writes,power-loss,checkpoint-and-crash");
}

/// Like `holds`, with claims: volumes that are repeatedly created, formatted and deleted.
#[track_caller]
fn holds_claimed(seeds: &str, faults: &str) {
    let (seeds, faults) = (format!("--seeds={seeds}"), format!("--faults={faults}"));
    let (good, said) = simulate(&[&seeds, &faults, "--claims=2", "--steps=600", "--every=700"]);
    assert!(good, "{said}");
}

#[test]
fn one_writer() {
    holds_claimed("1016..1018", "isolate,cut-one-way,stop");
}

#[test]
fn never_format_data() {
    holds_claimed("1018..1020", "kill,isolate-from-nodes,power-loss-of-all");
}

#[test]
fn point_in_time() {
    let faults = "--faults=kill-soon,isolate-from-nodes,crash-in-install,move-leaders";
    let (good, said) = simulate(&["--seeds=1020..1023", faults, "--snapshots=true", "--steps=600"]);
    assert!(good && !said.contains("snapshots 0 "), "{said}");
}

/// These seeds have a volume about as large as its pools.
#[test]
fn nothing_lost_when_full() {
    for seed in ["15", "47"] {
        let (good, said) = simulate(&["--seed", seed]);
        assert!(good, "{said}");
    }
}

/// Asserts that some seed fails with the bug and passes without it. `first` is the seed that last
/// found it. Product changes alter what seeds do, so later seeds are tried too.
#[track_caller]
fn is_found(bug: &str, first: u64, options: &str) {
    let options: Vec<&str> = options.split_whitespace().collect();
    let (plant, seeds) = (format!("--plant={bug}"), format!("--seeds={first}..{}", first + 200));
    let (_, said) = simulate(&[&[&plant, &seeds, "--until-failure"], &options[..]].concat());
    let failed = said.lines().find(|line| line.contains("FAILED"));
    let seed = failed.and_then(|line| line.split(' ').nth(1));
    let seed = seed.unwrap_or_else(|| panic!("{bug} was not found: {said}"));
    let (good, said) = simulate(&[&["--seed", seed], &options[..]].concat());
    assert!(good, "it fails without {bug}, too: {said}");
}

#[test]
fn acknowledging_before_the_flush_is_found() {
    is_found("early-ack", 0, "");
}

#[test]
fn a_leader_that_resumes_its_term_is_found() {
    is_found("leader-restore", 19, "--faults=kill-soon,slow-disk,restart-in-turn --every=400");
}

#[test]
fn a_skipped_read_gate_is_found() {
    let options =
        "--faults=isolate-from-nodes --every=2000 --readers=4 --claims=0 --snapshots=false";
    is_found("skipped-read-gate", 24, options);
}

#[test]
fn a_cleaner_that_frees_a_live_block_is_found() {
    is_found("live-block-freed", 15, "");
}

#[test]
fn a_checkpoint_above_the_durable_watermark_is_found() {
    is_found("early-checkpoint", 17, "--faults=checkpoint-and-crash,slow-disk --every=400");
}

#[test]
fn formatting_that_is_bound_to_nobody_is_found() {
    is_found("loose-formatting", 7, "--claims=1");
}

#[test]
fn epochs_that_begin_anew_with_a_volume_are_found() {
    is_found("epochs-anew", 7, "--claims=1");
}

#[test]
fn suspects_that_vote_for_nobody_are_found() {
    is_found("idle-suspects", 10, "--faults=rot-on-several");
}

#[test]
fn a_replica_that_is_freed_while_it_votes_is_found() {
    is_found("early-free", 1, "--faults=lose-votes");
}

#[test]
fn an_install_that_begins_anew_after_a_crash_is_found() {
    is_found("install-anew", 26, "--faults=crash-in-install --every=3000");
}

#[test]
fn a_request_that_moves_unseen_between_connections_is_found() {
    is_found("hidden-moves", 32, "");
}

#[test]
fn a_lease_on_a_clock_that_stands_still_is_found() {
    is_found(
        "trusted-clock",
        3,
        "--readers=4 --steps=6000 --faults=stop,move-leaders --every=2000",
    );
}

#[test]
fn a_path_that_reopens_is_found() {
    is_found(
        "path-reopened",
        0,
        "--nvme --faults=isolate-from-nodes,stop,move-leaders --every=1500",
    );
}

#[test]
fn a_path_error_for_a_command_that_runs_is_found() {
    is_found(
        "path-error-after-start",
        0,
        "--nvme --faults=isolate-from-nodes,slow-link,move-leaders",
    );
}
