//! Prints events to standard output, one JSON object per line.
//!
//! Decides only the exit status: success means no violation.

use std::io::Write;
use std::time::Duration;

use serde_json::{Value, json};

use crate::load::Load;
use crate::meter::unix_ms;

const EVERY: Duration = Duration::from_millis(100);

pub fn event(name: &str, mut value: Value) {
    value["event"] = name.into();
    value["unix_ms"] = unix_ms().into();
    let mut out = std::io::stdout().lock();
    // If the reader has gone, drop the line and let the load finish.
    let _ = writeln!(out, "{value}");
    let _ = out.flush();
}

pub fn lost(uri: &str, reason: &str) {
    event("lost", json!({ "uri": uri, "reason": reason }));
}

/// Reports progress until the process exits.
pub fn watch(load: &Load) {
    loop {
        let (meter, violations) = {
            let state = load.state();
            (state.meter.clone(), state.journal.violations().0)
        };
        let (_, longest) = meter.summary();
        event(
            "progress",
            json!({ "writes": meter.writes, "reads": meter.reads, "refused": meter.refused,
                    "longest_stall_ms": longest, "violations": violations }),
        );
        std::thread::sleep(EVERY);
    }
}

/// Prints the final report, and returns true if there was no violation.
pub fn finish(load: &Load) -> bool {
    let state = load.state();
    let meter = &state.meter;
    let (count, kept) = state.journal.violations();
    let (median, longest) = meter.summary();
    let seconds = meter.elapsed().as_secs_f64();
    event(
        "report",
        json!({ "ok": count == 0, "violation_count": count, "violations": kept,
                "writes": meter.writes, "bytes": meter.bytes, "reads": meter.reads,
                "unanswered": meter.unanswered, "refused": meter.refused,
                "longest_us": meter.longest_us, "seconds": seconds, "stalls": meter.stalls,
                "median_stall_ms": median, "longest_stall_ms": longest }),
    );
    count == 0
}
