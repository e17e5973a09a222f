//! Finds the commit that is built: in `BALLAST_COMMIT`, in the file that `git archive` fills in, or
//! by asking git. Without any of them it is "unknown".

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "not part of a node")]

use std::path::Path;
use std::process::Command;

/// Digits of a commit that are shown.
const DIGITS: usize = 7;

fn main() {
    println!("cargo::rerun-if-env-changed=BALLAST_COMMIT");
    println!("cargo::rerun-if-changed=commit");
    let shortened = |text: String| {
        let digits = text.get(..DIGITS)?;
        digits.bytes().all(|digit| digit.is_ascii_hexdigit()).then(|| digits.to_owned())
    };
    let given = std::env::var("BALLAST_COMMIT").ok().and_then(shortened);
    let archived = || shortened(std::fs::read_to_string("commit").ok()?);
    let commit = given.or_else(archived).or_else(|| shortened(checked_out()?));
    println!("cargo::rustc-env=BALLAST_COMMIT={}", commit.as_deref().unwrap_or("unknown"));
}

fn checked_out() -> Option<String> {
    // Sources that were unpacked inside another repository are not at its commit.
    if !Path::new("../../.git").exists() {
        return None;
    }
    let branch = git(&["symbolic-ref", "HEAD"]);
    for name in ["HEAD", "logs/HEAD"].into_iter().chain(branch.as_deref()) {
        // Cargo takes a file that is missing for one that has changed.
        let file = git(&["rev-parse", "--git-path", name]).filter(|it| Path::new(it).exists());
        if let Some(file) = file {
            println!("cargo::rerun-if-changed={file}");
        }
    }
    git(&["rev-parse", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
