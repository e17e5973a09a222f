//! Rate-limits the log. Each log statement, ours or a library's, has its own allowance.
//!
//! Repeated messages therefore can't crowd out rare ones. Completed administrative changes are
//! never dropped, nor is `debug` or `trace` output, which is enabled to diagnose a fault.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use ballast_control::server::AUDIT_MODULE;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer};

/// The target of the lines that name the blocks which `--skip-damaged` replaces by zeroes.
const SKIPPED_BLOCKS: &str = "ballast_volume::rewrite";

/// Lines that one log statement may emit in a burst: one per volume on most nodes.
const LOG_BURST_LINES: u32 = 200;

/// The same for the blocks that `--skip-damaged` replaces by zeroes, a line each. They are the only
/// record of that, and so many still fit the 10 MiB of log that Kubernetes keeps in one file.
const LOG_BURST_SKIPPED_BLOCKS: u32 = 40_000;

/// Lines per minute that a log statement may emit after its burst: under 2 MB a day.
const LOG_LINES_PER_MINUTE: u32 = 4;

/// A statement that logs: its target and its line.
type Statement = (&'static str, Option<u32>);

/// What a statement has used of its allowance, and how many lines it was denied in this minute.
#[derive(Default)]
struct Account {
    used: u32,
    left_out: u64,
}

/// At most as many accounts as the program has statements.
struct Accounts(BTreeMap<Statement, Account>);

impl Accounts {
    fn allows(&mut self, statement: Statement) -> bool {
        let account = self.0.entry(statement).or_default();
        let burst = match statement {
            (SKIPPED_BLOCKS, _) => LOG_BURST_SKIPPED_BLOCKS,
            _ => LOG_BURST_LINES,
        };
        let is_allowed = account.used < burst;
        account.used += u32::from(is_allowed);
        account.left_out += u64::from(!is_allowed);
        is_allowed
    }

    /// Restores one minute's allowance. Returns the number of lines dropped in that minute, by
    /// target.
    fn end_minute(&mut self) -> BTreeMap<&'static str, u64> {
        let mut left_out = BTreeMap::new();
        for (&(target, _), account) in &mut self.0 {
            account.used = account.used.saturating_sub(LOG_LINES_PER_MINUTE);
            if account.left_out > 0 {
                *left_out.entry(target).or_default() += std::mem::take(&mut account.left_out);
            }
        }
        left_out
    }
}

fn accounts() -> MutexGuard<'static, Accounts> {
    static ACCOUNTS: Mutex<Accounts> = Mutex::new(Accounts(BTreeMap::new()));
    ACCOUNTS.lock().expect("nothing panics while it is held")
}

pub struct Limit;

impl<S: Subscriber> Layer<S> for Limit {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let of = event.metadata();
        let is_change = of.module_path() == Some(AUDIT_MODULE) && *of.level() == Level::INFO;
        is_change || *of.level() > Level::INFO || accounts().allows((of.target(), of.line()))
    }
}

/// Renews the allowances and logs the dropped counts every minute, until the process ends.
pub async fn renew() {
    loop {
        tokio::time::sleep(Duration::from_mins(1)).await;
        let left_out = accounts().end_minute();
        if !left_out.is_empty() {
            tracing::warn!(?left_out, "repeated log lines were suppressed in the last minute");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_lines_are_counted_and_do_not_silence_others() {
        let mut accounts = Accounts(BTreeMap::new());
        let flood =
            |accounts: &mut Accounts| (0..1000).filter(|_| accounts.allows(("a", Some(1)))).count();
        assert_eq!(flood(&mut accounts), 200);
        assert!(accounts.allows(("a", Some(2))));
        assert_eq!(accounts.end_minute(), [("a", 800)].into());
        assert_eq!(flood(&mut accounts), 4);
        assert_eq!(accounts.end_minute(), [("a", 996)].into());
        assert!(accounts.end_minute().is_empty());
    }
}
