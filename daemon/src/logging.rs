//! Structured logs, to standard error. Their end is kept in memory, for support bundles.

use std::collections::VecDeque;
use std::io::{self, IsTerminal, Write};
use std::sync::Mutex;

use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::writer::MakeWriterExt;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

use crate::config::{Log, LogFormat};
use crate::limits::LOG_TAIL_BYTES_MAX;
use crate::log_limit::Limit;

/// openraft logs every step at `info`, and every heartbeat to an unreachable node at `warn`:
/// hundreds of lines a second with many volumes. Our own code logs what administrators need. Three
/// of its modules log an error for every call to a group that has stopped, also after a clean stop.
/// If a group fails, its core logs why. rustls logs what a peer sent, and our code the failure that
/// follows.
const QUIET: &str = "openraft=error,openraft::raft::raft_inner=off,\
                     openraft::raft::stream_append=off,openraft::core::heartbeat::worker=off,rustls=off";

/// Starts logging. Only the first call of a process has an effect.
pub fn start(log: &Log) {
    let Ok(filter) = filter(&log.level) else { return };
    let lines = tracing_subscriber::fmt()
        .with_env_filter(filter)
        // Shard threads are named after their shards.
        .with_thread_names(true)
        // Reporting a closed terminal to that same terminal would panic and end the node.
        .log_internal_errors(false)
        .with_writer(std::io::stderr.and(|| Tail))
        .with_ansi(std::io::stderr().is_terminal());
    // An error means that something logs already.
    let _ = match log.format {
        LogFormat::Text => lines.finish().with(Limit).try_init(),
        LogFormat::Json => lines.json().flatten_event(true).finish().with(Limit).try_init(),
    };
}

/// Whether `level` can be understood; the text says what is wrong.
pub fn check_level(level: &str) -> Result<(), String> {
    filter(level).map(drop)
}

fn filter(level: &str) -> Result<EnvFilter, String> {
    let wrong = || {
        format!(
            "{level:?} is not a level: use error, warn, info, debug or trace, alone or as \
             TARGET=LEVEL, separated by commas"
        )
    };
    let known = |word: &str| {
        let level = word.rsplit('=').next().unwrap_or(word).trim();
        ["off", "error", "warn", "info", "debug", "trace"].contains(&level.to_lowercase().as_str())
    };
    if !level.split(',').all(known) {
        return Err(wrong());
    }
    EnvFilter::builder().parse(format!("{QUIET},{level}")).map_err(|_| wrong())
}

/// Prints a line to stdout. Ignores errors, so that a closed pipe does not abort the work.
pub fn say(text: &str) {
    let _ = writeln!(std::io::stdout(), "{text}");
}

static TAIL: Mutex<VecDeque<u8>> = Mutex::new(VecDeque::new());

struct Tail;

impl Write for Tail {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut tail = TAIL.lock().expect("a panic ends the process");
        tail.extend(bytes);
        let surplus = tail.len().saturating_sub(LOG_TAIL_BYTES_MAX);
        tail.drain(..surplus);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// What was logged last. Its first line may be cut.
pub fn tail() -> String {
    String::from_utf8_lossy(TAIL.lock().expect("a panic ends the process").make_contiguous()).into()
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    #[test]
    fn openraft_logs_why_a_group_fails_but_not_that_one_has_stopped() {
        let subscriber = tracing_subscriber::registry().with(filter("info").unwrap());
        let _only_here = subscriber.set_default();
        assert!(tracing::enabled!(target: "openraft::core::raft_core", Level::ERROR));
        assert!(!tracing::enabled!(target: "openraft::core::heartbeat::worker", Level::ERROR));
    }

    #[test]
    fn rustls_logs_only_if_the_level_names_it() {
        for (level, is_logged) in [("debug", false), ("info,rustls=debug", true)] {
            let _only_here =
                tracing_subscriber::registry().with(filter(level).unwrap()).set_default();
            assert_eq!(tracing::enabled!(target: "rustls::conn", Level::WARN), is_logged);
        }
    }

    #[test]
    fn levels_are_checked() {
        for level in ["info", "INFO", "debug", "warn,ballast_node=debug", "off"] {
            assert!(check_level(level).is_ok(), "{level}");
        }
        for level in ["", "loud", "info,ballast_node", "ballast_node=loud"] {
            assert!(check_level(level).is_err(), "{level}");
        }
    }
}
