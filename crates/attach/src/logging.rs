//! The log of a process that attaches volumes: the CSI driver, a supervisor or a link.

use std::io::{self, IsTerminal};

use tracing_subscriber::EnvFilter;

/// Starts logging, to standard error. Only the first call of a process has an effect.
pub fn start(level: &str) {
    let filter = EnvFilter::builder().parse_lossy(format!("rustls=off,{level}"));
    // An error means that something logs already.
    let _ = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(io::stderr)
        // The logger would report a full disk to the same stderr, and panic when that fails too.
        .log_internal_errors(false)
        .with_ansi(io::stderr().is_terminal())
        .try_init();
}
