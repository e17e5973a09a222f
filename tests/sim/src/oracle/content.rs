//! Checks permissions to format against the writes made: guarantee **never-format-data**.
//!
//! Once data is in effect, no later request to format may be granted, and no formatting write that
//! begins later may take effect. Hosts rely on a report that a volume was never written, so it must
//! be true. Data is every write or trim that is not part of formatting. Block contents are left to
//! the zone test.

use std::cell::RefCell;
use std::collections::BTreeMap;

use super::{Violation, WriteId};

/// What is known of each volume.
#[derive(Default)]
pub(super) struct Contents(RefCell<BTreeMap<u64, Content>>);

#[derive(Default)]
struct Content {
    /// The first write known to be in effect, and by when.
    written: Option<(u64, WriteId)>,
    /// The first data write known to be in effect, and by when.
    data: Option<(u64, WriteId)>,
    /// When the latest granted request to format began.
    granted: u64,
    /// When the latest request began that was granted with "never written".
    blank: u64,
    /// The latest-starting formatting write that is in effect, and when it began.
    made: Option<(u64, WriteId)>,
}

impl Contents {
    /// Records that a request to format, made at `asked`, was granted.
    pub(super) fn granted(&self, volume: u64, asked: u64, blank: bool) -> Result<(), Violation> {
        let mut volumes = self.0.borrow_mut();
        let content = volumes.entry(volume).or_default();
        content.granted = content.granted.max(asked);
        if blank {
            content.blank = content.blank.max(asked);
        }
        content.check(volume)
    }

    /// Records that a write took effect by `at`. For a formatting write, `formats` is when it
    /// began.
    pub(super) fn in_effect(
        &self,
        volume: u64,
        write: WriteId,
        at: u64,
        formats: Option<u64>,
    ) -> Result<(), Violation> {
        let mut volumes = self.0.borrow_mut();
        let content = volumes.entry(volume).or_default();
        let first = |known: Option<(u64, WriteId)>| {
            Some(known.map_or((at, write), |known| known.min((at, write))))
        };
        content.written = first(content.written);
        match formats {
            None => content.data = first(content.data),
            Some(began) => content.made = content.made.max(Some((began, write))),
        }
        content.check(volume)
    }
}

impl Content {
    fn check(&self, volume: u64) -> Result<(), Violation> {
        let before = |known: Option<(u64, WriteId)>, time: u64| {
            known.filter(|(at, _)| *at < time).map(|(_, write)| write)
        };
        if let Some(data) = before(self.data, self.granted) {
            return Err(Violation::MayFormat { volume, data });
        }
        if let Some((began, made)) = self.made
            && let Some(data) = before(self.data, began)
        {
            return Err(Violation::Formatted { volume, data, made });
        }
        match before(self.written, self.blank) {
            Some(write) => Err(Violation::NotBlank { volume, write }),
            None => Ok(()),
        }
    }
}
