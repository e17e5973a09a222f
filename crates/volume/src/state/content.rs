//! A volume's own record of what it holds: guarantee **never-format-data**.
//!
//! Pure, part of the replicated state. A host checks this record before it formats and never relies
//! on a probe: a probe that fails or finds nothing does not prove that nothing was written.
//!
//! Formatting is bound to the lease under which it began. The first write under another lease
//! counts as data and ends it. Only that check is on the write path (step 7, called from
//! `crates/volume/src/state/mod.rs`).

use ballast_block::Epoch;
use prost::Message;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Content {
    /// No use has been declared yet.
    #[default]
    Blank,
    /// A file system of this type is being made. It is unused until formatting finishes, so a lease
    /// holder may start over.
    Formatting(String),
    /// A file system of this type. Final.
    Filesystem(String),
    /// Used as a raw device. Final.
    Raw,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ContentV1 {
    #[prost(uint32, tag = "1")]
    kind: u32,
    #[prost(string, tag = "2")]
    fs_type: String,
    /// Since version 3 of the state.
    #[prost(uint64, optional, tag = "3")]
    formatter: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ContentRecord {
    content: Content,
    /// Who is formatting it; `None` unless the content is [`Content::Formatting`].
    formatter: Option<Author>,
}

/// The party that sets a volume's content, or writes to the volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Author {
    /// Any caller without a lease. Two such callers can't be told apart.
    Administrator,
    Holder(Epoch),
}

impl Author {
    /// The holder of `lease`, or an administrator if there is none.
    pub fn under(lease: Option<Epoch>) -> Self {
        lease.map_or(Self::Administrator, Self::Holder)
    }

    pub fn lease(self) -> Option<Epoch> {
        match self {
            Self::Administrator => None,
            Self::Holder(epoch) => Some(epoch),
        }
    }
}

/// The numbers of the kinds in the log and on the wire. Frozen.
const BLANK: u32 = 1;
const FORMATTING: u32 = 2;
const FILESYSTEM: u32 = 3;
const RAW: u32 = 4;

impl Content {
    /// Its kind, as a number that never changes.
    pub fn kind(&self) -> u32 {
        match self {
            Content::Blank => BLANK,
            Content::Formatting(_) => FORMATTING,
            Content::Filesystem(_) => FILESYSTEM,
            Content::Raw => RAW,
        }
    }

    /// The file system's type; empty where there is none.
    pub fn fs_type(&self) -> &str {
        match self {
            Content::Formatting(fs_type) | Content::Filesystem(fs_type) => fs_type,
            Content::Blank | Content::Raw => "",
        }
    }

    /// The content of that kind; `None` if this version does not know the kind.
    pub fn from_kind(kind: u32, fs_type: &str) -> Option<Self> {
        Some(match kind {
            BLANK => Content::Blank,
            FORMATTING => Content::Formatting(fs_type.to_owned()),
            FILESYSTEM => Content::Filesystem(fs_type.to_owned()),
            RAW => Content::Raw,
            _ => return None,
        })
    }
}

impl ContentRecord {
    /// The record of a clone whose base holds `content`. Nobody can finish a format that the
    /// snapshot interrupted, so that is data of an unknown kind.
    pub(crate) fn inherited(content: Content) -> Self {
        let content =
            if matches!(content, Content::Formatting(_)) { Content::Raw } else { content };
        Self { content, formatter: None }
    }

    pub(crate) fn content(&self) -> &Content {
        &self.content
    }

    /// Sets the content to `asked`, unless that could destroy data. Returns whether the content is
    /// now `asked`. `written`: whether the volume was ever written to.
    pub(crate) fn set(&mut self, asked: Content, by: Author, written: bool) -> bool {
        let allowed = match (&self.content, &asked) {
            (Content::Blank, Content::Formatting(_)) => !written,
            (Content::Formatting(_), Content::Formatting(_)) => self.may_begin_again(by, written),
            (Content::Formatting(now), Content::Filesystem(made)) => {
                now == made && self.may_end(by)
            }
            (Content::Blank | Content::Formatting(_), Content::Raw) => true,
            (now, asked) => now == asked,
        };
        if allowed {
            self.formatter = matches!(asked, Content::Formatting(_)).then_some(by);
            self.content = asked;
        }
        allowed
    }

    /// Whether `by` may restart formatting. If a lease holder began it, every write since belongs
    /// to that unfinished attempt: a write under another lease would have ended it. Without leases,
    /// anybody may have written.
    fn may_begin_again(&self, by: Author, written: bool) -> bool {
        !written || matches!((self.formatter, by), (Some(Author::Holder(_)), Author::Holder(_)))
    }

    /// Only the holder that began formatting, or an administrator, may declare it finished.
    fn may_end(&self, by: Author) -> bool {
        by == Author::Administrator || self.formatter == Some(by)
    }

    /// Notes an applied write or trim. One by anybody but the formatter is data of an unknown kind,
    /// so the volume is never formatted again.
    pub(crate) fn note_write(&mut self, by: Author) {
        if self.formatter.is_some_and(|formatter| formatter != by) {
            *self = Self { content: Content::Raw, formatter: None };
        }
    }

    /// Whether the record names a formatter. Versions that don't know that field must not read it.
    pub(crate) fn is_bound(&self) -> bool {
        self.formatter.is_some()
    }

    pub(crate) fn to_state(&self) -> ContentV1 {
        ContentV1 {
            kind: self.content.kind(),
            fs_type: self.content.fs_type().to_owned(),
            formatter: self.formatter.map(|by| Epoch::encode(by.lease())),
        }
    }

    pub(crate) fn from_state(state: &ContentV1) -> Option<Self> {
        let content = Content::from_kind(state.kind, &state.fs_type)?;
        Some(Self { content, formatter: state.formatter.map(Epoch::new).map(Author::under) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADMIN: Author = Author::Administrator;

    fn host(epoch: u64) -> Author {
        Author::under(Epoch::new(epoch))
    }

    fn fs(name: &str) -> Content {
        Content::Filesystem(name.to_owned())
    }

    fn formatting(name: &str) -> Content {
        Content::Formatting(name.to_owned())
    }

    fn formatted_by(by: Author) -> ContentRecord {
        let mut record = ContentRecord::default();
        assert!(record.set(formatting("ext4"), by, false));
        record
    }

    fn may_set(record: &ContentRecord, asked: Content, by: Author, written: bool) -> bool {
        let mut after = record.clone();
        let done = after.set(asked.clone(), by, written);
        assert_eq!(after.content, if done { asked } else { record.content.clone() });
        assert!(done || after == *record);
        done
    }

    #[test]
    fn what_holds_data_is_never_formatted() {
        for by in [ADMIN, host(7)] {
            let blank = ContentRecord::default();
            assert!(may_set(&blank, formatting("ext4"), by, false));
            assert!(!may_set(&blank, formatting("ext4"), by, true));
            assert!(!may_set(&blank, fs("ext4"), by, false), "nobody has made it");
            assert!(may_set(&blank, Content::Raw, by, true));
            let begun = formatted_by(by);
            assert!(may_set(&begun, formatting("xfs"), by, false), "nobody has used it");
            assert!(may_set(&begun, fs("ext4"), by, true));
            assert!(!may_set(&begun, fs("xfs"), by, true));
            assert!(may_set(&begun, Content::Raw, by, true));
            for content in [fs("ext4"), Content::Raw] {
                let holds = ContentRecord { content: content.clone(), formatter: None };
                assert!(may_set(&holds, content, by, true), "a retry");
                assert!(!may_set(&holds, formatting("ext4"), by, true));
                assert!(!may_set(&holds, Content::Blank, by, true));
            }
            let made = ContentRecord { content: fs("ext4"), formatter: None };
            assert!(!may_set(&made, Content::Raw, by, true));
        }
    }

    #[test]
    fn formatting_is_bound_to_the_author_that_began_it() {
        let begun = formatted_by(host(7));
        assert!(may_set(&begun, formatting("ext4"), host(7), true), "it died on the way");
        assert!(may_set(&begun, formatting("ext4"), host(9), true), "and lost its lease");
        assert!(!may_set(&begun, formatting("ext4"), ADMIN, true), "who wrote that, and what?");
        assert!(!may_set(&begun, fs("ext4"), host(9), true), "it made none");
        assert!(may_set(&begun, fs("ext4"), ADMIN, true));

        let mut own = begun.clone();
        own.note_write(host(7));
        assert_eq!(own, begun);
        for other in [0, 9] {
            let mut foreign = begun.clone();
            foreign.note_write(host(other));
            assert_eq!(foreign.content, Content::Raw);
            for by in [ADMIN, host(7), host(9), host(11)] {
                assert!(!may_set(&foreign, formatting("ext4"), by, true), "it holds data");
                assert!(!may_set(&foreign, fs("ext4"), by, true));
            }
        }

        let mut without = formatted_by(ADMIN);
        without.note_write(host(0));
        assert!(may_set(&without, fs("ext4"), ADMIN, true));
        for by in [ADMIN, host(7)] {
            assert!(!may_set(&without, formatting("ext4"), by, true), "anybody may have written");
        }
        without.note_write(host(7));
        assert_eq!(without.content, Content::Raw);
    }

    #[test]
    fn content_records_round_trip() {
        let all = ["ext4", "xfs"].map(|fs| [2, 3].map(|kind| Content::from_kind(kind, fs)));
        for content in
            all.into_iter().flatten().chain([1, 4].map(|kind| Content::from_kind(kind, "")))
        {
            let record = ContentRecord { content: content.expect("known"), formatter: None };
            assert_eq!(ContentRecord::from_state(&record.to_state()), Some(record));
        }
        for by in [ADMIN, host(7)] {
            let record = formatted_by(by);
            assert_eq!(ContentRecord::from_state(&record.to_state()), Some(record));
        }
        assert_eq!(Content::from_kind(5, ""), None);
    }
}
