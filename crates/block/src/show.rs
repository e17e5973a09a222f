//! Human-readable sizes and durations.

/// Units of size with their bytes, largest first.
pub const UNITS: [(&str, u64); 4] =
    [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];

/// A human-readable size: `16 GiB`, `1.5 TiB`. Exact numbers are in the JSON.
pub fn show_size(bytes: u64) -> String {
    let Some((unit, scale)) = UNITS.into_iter().find(|(_, scale)| bytes >= *scale) else {
        return format!("{bytes} B");
    };
    if bytes.is_multiple_of(scale) {
        return format!("{} {unit}", bytes / scale);
    }
    // Round down, so that free space is never overstated.
    let tenths = u128::from(bytes) * 10 / u128::from(scale);
    format!("{}.{} {unit}", tenths / 10, tenths % 10)
}

/// A human-readable duration, rounded down: `40 s`, `12 min`, `3 h`, `2 days`.
pub fn show_seconds(seconds: u64) -> String {
    let units = [("days", 86_400), ("h", 3600), ("min", 60)];
    let (unit, scale) =
        units.into_iter().find(|(_, scale)| seconds >= 2 * scale).unwrap_or(("s", 1));
    format!("{} {unit}", seconds / scale)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_human_readable() {
        let shown = [0, 119, 120, 7199, 7200, 172_800].map(show_seconds);
        assert_eq!(shown, ["0 s", "119 s", "2 min", "119 min", "2 h", "2 days"]);
    }

    #[test]
    fn sizes_are_human_readable() {
        for (bytes, text) in [
            (0, "0 B"),
            (1023, "1023 B"),
            (1 << 20, "1 MiB"),
            ((1 << 30) + (1 << 29), "1.5 GiB"),
            ((1 << 40) - 1, "1023.9 GiB"),
            (u64::MAX, "16777215.9 TiB"),
        ] {
            assert_eq!(show_size(bytes), text);
        }
    }
}
