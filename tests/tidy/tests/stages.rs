//! A single stage of `scripts/test.sh` never passes on the programs of an older build.
//!
//! Runs a copy of the script in a folder where old programs pass and the compiler fails.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use ballast_tidy::root;

/// Whether the stage passed, and what the script printed.
fn run(stage: &str) -> (bool, String) {
    let folder =
        Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{stage}-{}", std::process::id()));
    for part in ["scripts", "bin", "block", "target/test-logs"] {
        fs::create_dir_all(folder.join(part)).unwrap();
    }
    fs::copy(root().join("scripts/test.sh"), folder.join("scripts/test.sh")).unwrap();
    let stale = "block/old\t/bin/echo\ttest result: ok. 1 passed; 0 failed\n";
    fs::write(folder.join("target/test-logs/executables"), stale).unwrap();
    symlink("/bin/false", folder.join("bin/cargo")).unwrap();
    let output = Command::new("bash")
        .args(["scripts/test.sh", stage])
        .current_dir(&folder)
        .env("PATH", format!("{}/bin:/usr/bin:/bin", folder.display()))
        .env("BALLAST_SIM_SEED", "1")
        .output();
    fs::remove_dir_all(&folder).unwrap();
    let output = output.unwrap();
    (output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned())
}

#[test]
fn a_stage_fails_when_the_code_does_not_build() {
    for stage in
        ["unit", "simulator", "fixed-seeds", "commit-seed", "measured", "processes", "kernel"]
    {
        let (passed, output) = run(stage);
        assert!(!passed && output.contains("FAILED: built"), "{stage}: {output}");
    }
}

#[test]
fn a_mistyped_stage_is_an_error() {
    let (passed, output) = run("units");
    assert!(!passed && output.contains("there is no stage units"), "{output}");
}
