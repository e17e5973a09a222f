//! Tests that need something which this machine may lack are counted as skipped, not as passed.

use std::fs::{self, File};
use std::io::Write;

const CAP_SYS_RESOURCE: u64 = 1 << 24;

/// Whether this process may grow a mounted ext4. If not, the calling test is reported as skipped
/// and must return at once.
pub fn may_grow_ext4() -> bool {
    let status = fs::read_to_string("/proc/self/status").expect("a process has a status");
    let effective = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    let effective = effective.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    let may = effective.expect("a mask") & CAP_SYS_RESOURCE != 0;
    if !may {
        report("growing a mounted ext4 needs CAP_SYS_RESOURCE, which this process lacks");
    }
    may
}

/// Prints the reason, and appends it to the file that `BALLAST_SKIPPED` names.
fn report(reason: &str) {
    println!("skipped: {reason}");
    let Some(path) = std::env::var_os("BALLAST_SKIPPED") else { return };
    // The test harness names a test's thread after the test.
    let line = format!("{}: {reason}\n", std::thread::current().name().unwrap_or("unnamed"));
    let file = File::options().create(true).append(true).open(&path);
    // In one write, because other tests append too.
    let written = file.and_then(|mut file| file.write_all(line.as_bytes()));
    written.unwrap_or_else(|error| panic!("{}: {error}", path.display()));
}
