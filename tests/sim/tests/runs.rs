//! Whole runs through the `simulate` program: they replay, they pass, and planted bugs are found.

use std::process::{Command, Output};

fn simulate(arguments: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_simulate"));
    command.args(arguments).output().expect("the program was built for this test")
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn passes(arguments: &[&str]) -> String {
    let output = simulate(arguments);
    let said = text(&output);
    assert!(output.status.success(), "{arguments:?}: {said}");
    said
}

#[test]
fn a_seed_replays_exactly() {
    let (once, again) = (passes(&["--seed=1"]), passes(&["--seed=1"]));
    assert!(once.contains("hash"), "{once}");
    assert_eq!(once, again, "two runs of one seed differ");
}
