//! Waiting for the cluster's work: polling, the progress line and the time-out.
//!
//! Ending this program ends only the wait, and the same command resumes the wait.

use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

use crate::failure::Failure;

/// The pause between two polls of one object.
pub const POLL: Duration = Duration::from_millis(200);

/// The pause between two polls for which all nodes report on all replicas.
pub const SLOW_POLL: Duration = Duration::from_secs(1);

/// What one poll has found.
pub enum Poll<T> {
    Done(T),
    /// The work makes progress, which the text describes. The time-out starts again.
    Advancing(String),
    /// The work makes no progress. Once the time-out has passed, the wait ends with the failure.
    Stalled(String, Failure),
    /// The same, where the wait then ends with this result.
    Lingering(String, T),
}

pub struct Wait {
    /// How long the work may be stalled.
    timeout: Duration,
    /// The pause doubles after each poll, up to `longest_pause`.
    first_pause: Duration,
    longest_pause: Duration,
    survives_outages: bool,
}

impl Wait {
    pub fn new(timeout: Duration, pause: Duration) -> Self {
        Self { timeout, first_pause: pause, longest_pause: pause, survives_outages: false }
    }

    /// Begins with shorter pauses, for work that is often done at once.
    pub fn starting_at(self, first_pause: Duration) -> Self {
        Self { first_pause, ..self }
    }

    /// Counts a poll that no node answers as a stall, instead of failing at once.
    pub fn through_outages(self) -> Self {
        Self { survives_outages: true, ..self }
    }
}

/// Polls until the work is done, and shows the progress on a terminal.
pub async fn wait_until<T>(
    wait: Wait,
    mut poll: impl AsyncFnMut() -> Result<Poll<T>, Failure>,
) -> Result<T, Failure> {
    let (mut line, mut advanced_at) = (ProgressLine::default(), Instant::now());
    let mut pause = wait.first_pause;
    loop {
        let polled = poll().await;
        let is_overdue = advanced_at.elapsed() >= wait.timeout;
        match polled {
            Ok(Poll::Done(result)) => return Ok(result),
            Ok(Poll::Advancing(progress)) => {
                line.show(&progress);
                advanced_at = Instant::now();
            }
            Ok(Poll::Stalled(_, failure)) if is_overdue => return Err(failure),
            Ok(Poll::Lingering(_, result)) if is_overdue => return Ok(result),
            Ok(Poll::Stalled(progress, _) | Poll::Lingering(progress, _)) => line.show(&progress),
            Err(failure) if wait.survives_outages && failure.is_unavailable() && !is_overdue => {
                pause = wait.longest_pause;
            }
            Err(failure) => return Err(failure),
        }
        tokio::time::sleep(pause).await;
        pause = wait.longest_pause.min(pause * 2);
    }
}

/// A line on standard error, if that is a terminal. The line is cleared when it is dropped.
#[derive(Default)]
pub struct ProgressLine {
    is_shown: bool,
}

impl ProgressLine {
    pub fn show(&mut self, text: &str) {
        if (self.is_shown || !text.is_empty()) && io::stderr().is_terminal() {
            // The work continues even if its progress can't be shown.
            let _ = write!(io::stderr(), "\r\x1b[K{text}");
            self.is_shown = !text.is_empty();
        }
    }
}

impl Drop for ProgressLine {
    fn drop(&mut self) {
        self.show("");
    }
}

#[cfg(test)]
mod tests {
    use tonic::Status;

    use super::*;

    async fn outcome(wait: Wait, polls: Vec<Result<Poll<()>, Failure>>) -> Result<(), String> {
        let mut polls = polls.into_iter();
        let ended = wait_until(wait, async || polls.next().unwrap_or(Ok(Poll::Done(())))).await;
        ended.map_err(|failure| failure.to_string())
    }

    #[tokio::test]
    async fn only_a_stall_or_an_outage_counts_against_the_time_out() {
        let [overdue, patient] = [Duration::ZERO, Duration::MAX]
            .map(|timeout| move || Wait::new(timeout, Duration::ZERO));
        let stall = || vec![Ok(Poll::Stalled(String::new(), Failure::Unfinished("stall".into())))];
        let outage = || vec![Err(Status::unavailable("outage").into())];
        assert_eq!(outcome(overdue(), vec![Ok(Poll::Advancing(String::new()))]).await, Ok(()));
        assert_eq!(outcome(patient(), stall()).await, Ok(()));
        assert_eq!(outcome(overdue(), stall()).await, Err("stall".into()));
        assert_eq!(outcome(patient().through_outages(), outage()).await, Ok(()));
        assert_eq!(outcome(overdue().through_outages(), outage()).await, Err("outage".into()));
        assert_eq!(outcome(patient(), outage()).await, Err("outage".into()));
    }
}
