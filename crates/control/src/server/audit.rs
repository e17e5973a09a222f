//! Logs each requested change: the action, who has asked for it, and the outcome.

use std::sync::{Arc, Mutex, MutexGuard};

use ballast_cluster::{Code, Error, Volume};
use ballast_secure::AUDIT;

use super::Origin;
use crate::error::shortened;

/// The module of the audit lines in the log.
pub const AUDIT_MODULE: &str = module_path!();

/// A change that a request asks for.
#[derive(Clone, Debug, Default)]
pub(crate) struct Audit {
    pub(super) action: &'static str,
    /// The volume, node or pool, as the request names it.
    pub(super) subject: String,
    pub(super) is_event: bool,
    reason: String,
    changes_nothing: bool,
}

impl Audit {
    pub(crate) fn change(action: &'static str, subject: impl AsRef<str>) -> Option<Self> {
        Some(Self { action, subject: shortened(subject.as_ref()), ..Self::default() })
    }

    /// A change that is rare and weighty enough to be among the cluster's events too.
    pub(crate) fn event(action: &'static str, subject: impl AsRef<str>) -> Option<Self> {
        Some(Self { is_event: true, ..Self::change(action, subject)? })
    }

    /// Adds a reason, such as one in the request's body. Empty ones are left out.
    pub(crate) fn because(mut self, reason: &str) -> Self {
        let both = [&self.reason, reason].into_iter().filter(|part| !part.is_empty());
        self.reason = both.collect::<Vec<_>>().join("; ");
        self
    }
}

/// The audit line of a call in progress, if the call has one. The handler may refine it.
#[derive(Clone, Default)]
pub(crate) struct AuditLine(Arc<Mutex<Option<Audit>>>);

impl AuditLine {
    pub(super) fn begin(audit: Option<Audit>, origin: &Origin) -> (Self, Outcome) {
        let line = Self(Arc::new(Mutex::new(
            audit.map(|audit| audit.because(&shortened(&origin.reason))),
        )));
        (line.clone(), Outcome { line: Some(line), origin: origin.clone() })
    }

    fn get(&self) -> MutexGuard<'_, Option<Audit>> {
        self.0.lock().expect("a panic ends the process")
    }

    /// Replaces the volume's id with its name.
    pub(crate) fn name(&self, volume: &Volume) {
        if let Some(audit) = &mut *self.get() {
            audit.subject = audit.subject.replace(&volume.id.to_string(), &volume.name);
        }
    }

    pub(crate) fn set_subject(&self, subject: &str) {
        self.get().iter_mut().for_each(|audit| audit.subject = shortened(subject));
    }

    /// Says whether the request has found anything to do. By default it has.
    pub(crate) fn set_changed(&self, has_changed: bool) {
        self.get().iter_mut().for_each(|audit| audit.changes_nothing = !has_changed);
    }

    /// The author and the text of the event for a request that has succeeded.
    pub(super) fn event(&self, origin: &Origin) -> Option<(String, String)> {
        let audit = self.get().clone().filter(|audit| audit.is_event && !audit.changes_nothing)?;
        let parts = [audit.action, &audit.subject, &audit.reason];
        let text = Vec::from_iter(parts.into_iter().filter(|part| !part.is_empty())).join(": ");
        Some((
            format!("{}, {} {}", origin.caller, origin.from, shortened(&origin.user_agent)),
            text,
        ))
    }
}

/// Writes the line. If this is dropped first, the caller has disconnected or timed out.
pub(super) struct Outcome {
    line: Option<AuditLine>,
    origin: Origin,
}

/// Each use is a log statement with its own rate limit. Users' text is quoted, because it may hold
/// line breaks.
macro_rules! log {
    ($level:ident, $audit:expr, $origin:expr, $($error:ident,)? $suffix:literal) => {
        tracing::$level!(
            target: AUDIT,
            of = $audit.subject,
            caller = $origin.caller.to_string(),
            from = $origin.from,
            by = shortened(&$origin.user_agent),
            reason = $audit.reason,
            $(refused = shortened(&$error.message),)?
            "administration: {}{}",
            $audit.action,
            $suffix
        )
    };
}

impl Outcome {
    pub(super) fn log(mut self, error: Option<&Error>) {
        let Some(audit) = self.line.take().and_then(|line| line.get().clone()) else { return };
        let origin = &self.origin;
        match error {
            None if audit.changes_nothing => log!(info, audit, origin, ", nothing changed"),
            None => log!(info, audit, origin, ""),
            // The refusal of a caller has its own line.
            Some(error) if error.code == Code::PermissionDenied => {}
            // The change may still have been committed.
            Some(error) if error.code == Code::Unavailable => {
                log!(warn, audit, origin, error, ", not confirmed")
            }
            Some(error) => log!(warn, audit, origin, error, ", not done"),
        }
    }
}

impl Drop for Outcome {
    fn drop(&mut self) {
        if let Some(audit) = self.line.take().and_then(|line| line.get().clone()) {
            log!(
                warn,
                audit,
                self.origin,
                ", and nobody waits for it any more: it may still be done"
            );
        }
    }
}
