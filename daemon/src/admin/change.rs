//! Logs each requested change: the action, who has asked for it, and the outcome.

use ballast_api::client::REASON_KEY;
use ballast_node::cluster::Volume;
use ballast_secure::AUDIT;
use tonic::{Code, Request, Status};

use super::errors::shortened;
use super::visitor::Visitor;
use crate::shard::Shard;

/// The module of these lines in the log.
pub const CHANGES: &str = module_path!();

/// A change that was asked for.
pub struct Change {
    what: &'static str,
    /// The volume, node or pool, as it was named.
    of: String,
    caller: String,
    from: String,
    by: String,
    reason: String,
    is_told: bool,
    recorder: Option<Shard>,
}

impl Change {
    /// Records the caller's identity before the change begins.
    pub fn asked<T>(request: &Request<T>, what: &'static str, of: &str) -> Self {
        let Visitor { caller, from, .. } = Visitor::of(request);
        let (caller, from) = (caller.to_string(), from.clone());
        let by = request.metadata().get("user-agent").and_then(|agent| agent.to_str().ok());
        let (of, by) = (shortened(of), shortened(by.unwrap_or_default()));
        let reason =
            request.metadata().get_bin(REASON_KEY).and_then(|reason| reason.to_bytes().ok());
        let reason = shortened(&String::from_utf8_lossy(&reason.unwrap_or_default()));
        Self { what, of, caller, from, by, reason, is_told: false, recorder: None }
    }

    /// Adds the reason given in the request's body, if any.
    pub fn because(mut self, reason: &str) -> Self {
        let both = [reason, &self.reason].into_iter().filter(|part| !part.is_empty());
        self.reason = both.collect::<Vec<_>>().join("; ");
        self
    }

    /// Has that shard add it to the cluster's events, if it is done.
    pub fn recorded_by(mut self, shard: Option<&Shard>) -> Self {
        self.recorder = shard.cloned();
        self
    }

    fn record(&self, shard: Shard) {
        let Self { what, of, caller, from, by, reason, .. } = self;
        let parts = [*what, of, reason].into_iter().filter(|part| !part.is_empty());
        let (by, text) = (format!("{caller}, {from} {by}"), Vec::from_iter(parts).join(": "));
        tokio::spawn(
            async move { shard.ask(async |node| node.admin().record(by, text).await).await },
        );
    }

    /// Replaces the volume's id with its name in the log line.
    pub fn name(&mut self, volume: &Volume) {
        self.of = self.of.replace(&volume.id.to_string(), &volume.name);
    }

    /// As [`Self::came_to`], for a request that may find nothing to do.
    pub fn came_to_if<T>(
        mut self,
        answer: Result<T, Status>,
        has_changed: impl Fn(&T) -> bool,
    ) -> Result<T, Status> {
        if answer.as_ref().is_ok_and(|answer| !has_changed(answer)) {
            self.is_told = true;
            let Self { what, of, caller, from, by, reason, .. } = &self;
            tracing::info!(target: AUDIT, of, caller, from, by, reason, "administration: {what}, nothing changed");
            return answer;
        }
        self.came_to(answer)
    }

    /// Logs the outcome and returns `answer`. User-supplied text is quoted: it may hold line
    /// breaks.
    pub fn came_to<T>(mut self, answer: Result<T, Status>) -> Result<T, Status> {
        self.is_told = true;
        if let Some(shard) = self.recorder.take().filter(|_| answer.is_ok()) {
            self.record(shard);
        }
        let Self { what, of, caller, from, by, reason, .. } = &self;
        match &answer {
            Ok(_) => {
                tracing::info!(target: AUDIT, of, caller, from, by, reason, "administration: {what}")
            }
            // The change may still have committed. A separate log statement gets its own rate
            // limit.
            Err(status) if matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded) => {
                let refused = shortened(status.message());
                tracing::warn!(
                    target: AUDIT,
                    of,
                    caller,
                    from,
                    by,
                    reason,
                    refused,
                    "administration: {what}, not confirmed"
                );
            }
            Err(status) => {
                let refused = status.message();
                tracing::warn!(target: AUDIT, of, caller, from, by, reason, refused, "administration: {what}, not done");
            }
        }
        answer
    }
}

/// Logs that the caller disconnected or timed out. The change may still complete.
impl Drop for Change {
    fn drop(&mut self) {
        if !self.is_told {
            let Self { what, of, caller, from, by, reason, .. } = self;
            tracing::warn!(
                target: AUDIT,
                of,
                caller,
                from,
                by,
                reason,
                "administration: {what}, and nobody waits for it \
                any more: it may still be done"
            );
        }
    }
}
