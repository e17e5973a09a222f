//! A rebuild's progress in words: the same in a node's status and in a client's table.

use std::fmt;

use ballast_block::show::{show_seconds, show_size};

use crate::v1::Rebuild;

impl fmt::Display for Rebuild {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all = self.done_bytes.saturating_add(self.left_bytes);
        let percent = u128::from(self.done_bytes) * 100 / u128::from(all.max(1));
        write!(f, "{} of {} ({percent}%)", show_size(self.done_bytes), show_size(all))?;
        let Some(seconds) = self.seconds_left else { return Ok(()) };
        write!(f, ", {}/s, {} left", show_size(self.bytes_per_second), show_seconds(seconds))
    }
}
