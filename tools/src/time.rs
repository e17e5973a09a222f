use std::time::UNIX_EPOCH;

use jiff::Timestamp;

/// Milliseconds since 1970. Unlike the monotonic clock, this one goes on while a laptop sleeps.
pub fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_millis() as u64)
}

/// Milliseconds since 1970 as `2026-01-31 23:59:59 UTC`.
pub fn show_time(milliseconds: u64) -> String {
    let time = Timestamp::from_second((milliseconds / 1000) as i64).unwrap_or(Timestamp::MAX);
    time.strftime("%F %T UTC").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_dates() {
        for (seconds, text) in [
            (0, "1970-01-01 00:00:00 UTC"),
            (951_782_400, "2000-02-29 00:00:00 UTC"),
            (1_700_000_000, "2023-11-14 22:13:20 UTC"),
            (1_709_251_199, "2024-02-29 23:59:59 UTC"),
            (4_107_542_400, "2100-03-01 00:00:00 UTC"),
        ] {
            assert_eq!(show_time(seconds * 1000), text);
        }
        show_time(u64::MAX);
    }
}
