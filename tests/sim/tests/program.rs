//! Runs the `simulate` program, which gives each seed a process of its own.

use std::process::Command;

/// Returns whether the run passed, and what it printed. Spaces separate the arguments.
pub fn simulate(arguments: &str) -> (bool, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_simulate"));
    let output = command.args(arguments.split_whitespace()).output();
    let output = output.expect("the program was built for this test");
    let said = String::from_utf8_lossy_owned(output.stdout);
    assert!(said.contains("seed"), "{arguments}: {}", String::from_utf8_lossy(&output.stderr));
    (output.status.success(), said)
}

/// Asserts that the run passes, and returns what it printed.
#[track_caller]
pub fn passes(arguments: &str) -> String {
    let (good, said) = simulate(arguments);
    assert!(good, "{arguments}: {said}");
    said
}
