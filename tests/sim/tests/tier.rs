//! How much the tests do: the default tier plays each scene with one seed, the long tier with all.

use std::ops::Range;

/// Whether `BALLAST_LONG=1` asks for the long tier.
pub fn is_long() -> bool {
    std::env::var_os("BALLAST_LONG").is_some_and(|value| value == "1")
}

/// The seeds of a scene that has `count` in the long tier. Seeds vary delays and elections, not a
/// script's steps.
pub fn seeds(count: u64) -> Range<u64> {
    0..if is_long() { count } else { 1 }
}
