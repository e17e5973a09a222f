//! What the cluster keeps only for its administrators: recent events, and which reasons of the
//! status they have muted. No decision depends on it.

use ballast_block::{Feature, Level};

use super::{Apply, Effect, truncated};
use crate::error::Error;
use crate::limits::{EVENT_TEXT_BYTES_MAX, NOTICE_NAME_BYTES_MAX};
use crate::model::ClusterState;
pub use crate::model::notices::*;
use crate::stored::Stored;

#[derive(Clone, Debug, PartialEq, Eq, Stored)]
#[stored(within = 44)]
pub enum Notice {
    #[stored(1, message)]
    Record(Event),
    /// Mutes the reasons of one code.
    #[stored(2)]
    Mute {
        #[stored(1, string)]
        code: String,
        /// Until when, in milliseconds since 1970. A past time ends a mute.
        #[stored(2, uint64)]
        until_ms: u64,
    },
}

impl Apply for Notice {
    fn name(&self) -> &'static str {
        "notice"
    }

    fn level(&self) -> Level {
        Feature::Upkeep.since()
    }

    fn apply(self, state: &mut ClusterState) -> Result<Effect, Error> {
        Ok(Effect::done(match self {
            Self::Record(Event { at_ms, by, text }) => {
                let (by, text) =
                    (truncated(by, NOTICE_NAME_BYTES_MAX), truncated(text, EVENT_TEXT_BYTES_MAX));
                state.notices.record(Event { at_ms, by, text })
            }
            Self::Mute { code, until_ms } => {
                state.notices.mute(truncated(code, NOTICE_NAME_BYTES_MAX), until_ms)
            }
        }))
    }
}
