//! Records events, and mutes reasons of the status.

use std::time::Duration;

use ballast_cluster::Command;
use ballast_cluster::notices::{Event, Notice};

use super::{Admin, AdminError};

impl Admin {
    /// Adds an event. Best effort: the caller has logged it, and nothing waits for it.
    pub async fn record(&self, by: String, text: String) {
        let event = Event { at_ms: self.env.wall_ms(), by, text };
        let _ = self.decide(Command::Notice(Notice::Record(event))).await;
    }

    /// Mutes the reasons of a code for that long; zero ends a mute.
    pub async fn mute(&self, code: String, lasts: Duration) -> Result<(), AdminError> {
        let until_ms =
            if lasts.is_zero() { 0 } else { self.env.wall_ms() + lasts.as_millis() as u64 };
        self.decide(Command::Notice(Notice::Mute { code, until_ms })).await
    }
}
