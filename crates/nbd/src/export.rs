//! Exports: how clients name them, and what the caller answers about them.
//!
//! Owns the syntax of export names. Never knows which volumes exist.

use ballast_block::Epoch;
use ballast_block::limits::NAME_BYTES_MAX;
use ballast_block::names::LEASE_NOT_IN_FORCE;
use thiserror::Error;

use crate::multi_conn::{SESSION_CONNECTIONS_MAX, SessionConnection};

/// A parsed export name: `NAME` (empty for the only volume), optionally followed by `@` and
/// comma-separated options: `ro`, `lease=EPOCH`, `snapshot=SNAPSHOT`, `session=HEX16,lane=K`,
/// `hold`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportName {
    /// The volume's name; `None` means the only volume there is.
    pub volume: Option<String>,
    pub access: Access,
    /// The epoch of the lease under which the client opens the volume.
    pub lease: Option<Epoch>,
    /// The name or id of the volume's snapshot that is opened in place of the volume. The access is
    /// then [`Access::ReadOnly`], and the lease is one of the snapshot's.
    pub snapshot: Option<String>,
    /// The session and connection index, if a writing client uses several connections.
    pub conn: Option<SessionConnection>,
    /// Whether the client resends unanswered requests in a new session. If so, a request that hits
    /// a transient error is left unanswered instead of failing.
    pub holds: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Reads and writes: one attachment at a time.
    ReadWrite,
    /// Reads only: always allowed.
    ReadOnly,
}

#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum ExportNameError {
    /// The protocol asks for UTF-8.
    #[error("export name is not UTF-8")]
    NotUtf8,
    #[error("volume name in the export name has {length} bytes; the limit is {NAME_BYTES_MAX}")]
    TooLong {
        /// Its length in bytes.
        length: usize,
    },
    #[error("volume name in the export name may hold only a-z, 0-9, '-' and '.'")]
    BadCharacter,
    #[error(
        "snapshot in the export name must have 1 to {NAME_BYTES_MAX} bytes of a-z, 0-9, '-' and '.'"
    )]
    BadSnapshot,
    /// A snapshot was named without `ro`.
    #[error("a snapshot is read-only: open NAME@ro,snapshot=SNAPSHOT, or write to a clone of it")]
    SnapshotForWriting,
    #[error(
        "export name ends in an unknown \"@\" part. Use NAME, NAME@ro to open the volume \
         read-only, or NAME@lease=EPOCH or NAME@ro,lease=EPOCH to open it under a lease. A reader \
         may add snapshot=SNAPSHOT. Additional connections of a writing session add session=16 \
         HEX DIGITS,lane=0 to 15. A client that resends unanswered requests may add hold"
    )]
    UnknownSuffix,
}

impl ExportName {
    /// Parses a name as the client sent it.
    pub fn parse(bytes: &[u8]) -> Result<Self, ExportNameError> {
        let text = std::str::from_utf8(bytes).map_err(|_| ExportNameError::NotUtf8)?;
        let (volume, words) = match text.split_once('@') {
            None => (text, None),
            Some((volume, words)) => (volume, Some(words)),
        };
        let name = parse_words(volume, words).ok_or(ExportNameError::UnknownSuffix)?;
        if volume.len() > NAME_BYTES_MAX {
            return Err(ExportNameError::TooLong { length: volume.len() });
        }
        let known = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "-.".contains(c);
        if !volume.chars().all(known) {
            return Err(ExportNameError::BadCharacter);
        }
        if let Some(snapshot) = &name.snapshot {
            if !(1..=NAME_BYTES_MAX).contains(&snapshot.len()) || !snapshot.chars().all(known) {
                return Err(ExportNameError::BadSnapshot);
            }
            if name.access != Access::ReadOnly {
                return Err(ExportNameError::SnapshotForWriting);
            }
        }
        Ok(name)
    }
}

/// `words` are the options after the `@`. Each may appear once, in the order that `ExportName`
/// lists. Only a writer may name a session.
fn parse_words(volume: &str, words: Option<&str>) -> Option<ExportName> {
    let volume = (!volume.is_empty()).then(|| volume.to_owned());
    let mut words = words.into_iter().flat_map(|words| words.split(',')).peekable();
    let is_read_only = words.next_if_eq(&"ro").is_some();
    let access = if is_read_only { Access::ReadOnly } else { Access::ReadWrite };
    let mut value = |name: &str| words.next_if(|word| word.starts_with(name))?.strip_prefix(name);
    let (lease, snapshot) = (value("lease="), value("snapshot=").map(str::to_owned));
    let (session, conn) = (value("session="), value("lane="));
    let lease = match lease {
        Some(digits) => Some(Epoch::new(parse_number(digits)?)?),
        None => None,
    };
    let conn = match (session, conn) {
        (Some(session), Some(conn)) if access == Access::ReadWrite => Some(SessionConnection {
            session: parse_session(session)?,
            conn: parse_connection(conn)?,
        }),
        (None, None) => None,
        _ => return None,
    };
    let holds = words.next_if_eq(&"hold").is_some();
    words.next().is_none().then_some(ExportName { volume, access, lease, snapshot, conn, holds })
}

/// Accepts only canonical decimal numbers, so that each export name has a single spelling.
fn parse_number(digits: &str) -> Option<u64> {
    let number: u64 = digits.parse().ok()?;
    (number.to_string() == digits).then_some(number)
}

fn parse_session(digits: &str) -> Option<u64> {
    let session = u64::from_str_radix(digits, 16).ok()?;
    (format!("{session:016x}") == digits).then_some(session)
}

fn parse_connection(digits: &str) -> Option<u16> {
    let conn = u16::try_from(parse_number(digits)?).ok()?;
    (conn < SESSION_CONNECTIONS_MAX).then_some(conn)
}

/// Asks the caller whether an export may be used, and for its properties.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenExport {
    pub name: ExportName,
    /// Whether to attach it or only describe it.
    pub purpose: Purpose,
}

/// Why a client names an export.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// To query it. Attaches nothing, and works even if the export is attached elsewhere.
    Describe,
    /// To use it: the caller attaches before it answers, and detaches when the session ends.
    Attach,
}

/// The properties of an export that are sent to the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportInfo {
    /// The volume's name.
    pub name: String,
    /// Human-readable; may be empty.
    pub description: String,
    /// Size in bytes. The session refuses requests beyond it, until `Session::grow` raises it.
    pub size: u64,
    /// Whether writes are refused; always so for [`Access::ReadOnly`].
    pub read_only: bool,
    /// Whether several connections of one client may share the attachment: a write completed on
    /// one is seen by all.
    pub multi_connection: bool,
}

/// The client may not have what it asks for.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("{why}")]
pub struct Denied {
    /// What it lacks, and the remedy.
    pub why: String,
    /// It must begin TLS first.
    pub needs_tls: bool,
}

#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum OpenExportError {
    #[error(transparent)]
    Denied(#[from] Denied),
    #[error("no volume of this name exists; list the exports to see the available volumes")]
    Unknown,
    #[error(
        "an empty export name works only if there is exactly one volume, but there are {volumes}; \
         name a volume"
    )]
    NotTheOnlyVolume { volumes: usize },
    /// No such snapshot, or it is being deleted.
    #[error("no snapshot {0} exists; see `ballastctl snapshot list`")]
    SnapshotUnknown(String),
    /// The snapshot exists, but not of the volume that the client named.
    #[error("snapshot {snapshot} belongs to another volume; open {volume}@ro,snapshot={snapshot}")]
    SnapshotForeign {
        /// As the client named it.
        snapshot: String,
        /// The name of its volume.
        volume: String,
    },
    /// The snapshot was asked for, but its volume's group has not made it yet.
    #[error(
        "snapshot {0} is not ready yet; retry when `ballastctl snapshot show` reports it as ready"
    )]
    SnapshotNotReady(String),
    /// The snapshot has no lease of the epoch that the client named, or the client named none and
    /// this node requires one.
    #[error(
        "no such lease of snapshot {0} is in force; acquire one with `ballastctl snapshot attach` and \
         open NAME@ro,lease=EPOCH,snapshot={0}"
    )]
    SnapshotNotLeased(String),
    /// Another client has attached the volume for writing.
    #[error(
        "volume is attached for writing by {holder}; detach it there first, or add @ro to the name \
         to read it"
    )]
    AlreadyAttached {
        /// Who holds it, in words an administrator can act on.
        holder: String,
    },
    /// The volume is leased, and the client named no lease.
    #[error("volume is leased to {holder}; open it under a lease: NAME@lease=EPOCH")]
    LeasedElsewhere {
        /// Who holds the lease.
        holder: String,
    },
    /// The lease that the client named is not in force.
    #[error(
        "lease {0} of the volume {LEASE_NOT_IN_FORCE}, so acquire a new lease with \
         `ballastctl volume attach`"
    )]
    LeaseNotInForce(Epoch),
    /// The client wants to write under a read-only lease.
    #[error("lease {0} of the volume is read-only: open NAME@ro,lease=EPOCH")]
    LeaseReadOnly(Epoch),
    /// This node serves only clients that name a lease.
    #[error(
        "this node serves volumes under a lease only: acquire one with `ballastctl volume attach` \
         and open NAME@lease=EPOCH"
    )]
    LeaseNeeded,
    /// No leader or no quorum within the time limit.
    #[error(
        "volume has no quorum of replicas reachable from this node{}; try another node, or retry \
         when the replicas' nodes are back", no_link(.unreachable)
    )]
    NoQuorum {
        /// Human-readable list of the replicas' nodes that this node has no link to; may be empty.
        unreachable: String,
    },
    #[error("the volume is being rolled back to a snapshot; try again when the rollback is done")]
    RollingBack,
    /// The volume does not have all its replicas, or all of its backup, yet.
    #[error(
        "the volume is still being copied to its replicas, or restored; try again when it is \
         ready"
    )]
    BeingCopied,
    #[error("the volume is a standby or was demoted; promote the volume, or use a clone")]
    Standby,
    /// This node can't serve the volume; others may.
    #[error("{why}; use another node")]
    NotServedHere {
        /// Why not, in words an administrator can act on.
        why: String,
    },
    #[error("node is at its limit of {limit} connections; close some or use another node")]
    TooManyConnections { limit: usize },
    #[error("node is shutting down; use another node")]
    ShuttingDown,
}

fn no_link(unreachable: &str) -> String {
    if unreachable.is_empty() { String::new() } else { format!(" (no link to {unreachable})") }
}

#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum ListExportsError {
    #[error(transparent)]
    Denied(#[from] Denied),
    #[error("node is shutting down; use another node")]
    ShuttingDown,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(volume: Option<&str>, access: Access) -> Result<ExportName, ExportNameError> {
        let volume = volume.map(str::to_owned);
        Ok(ExportName { volume, access, lease: None, snapshot: None, conn: None, holds: false })
    }

    fn leased(name: &[u8]) -> (Access, Option<u64>) {
        let name = ExportName::parse(name).unwrap();
        assert_eq!(name.volume.as_deref(), Some("db-0"));
        (name.access, name.lease.map(|epoch| epoch.get()))
    }

    #[test]
    fn names() {
        assert_eq!(ExportName::parse(b"db-0"), name(Some("db-0"), Access::ReadWrite));
        assert_eq!(ExportName::parse(b"db-0@ro"), name(Some("db-0"), Access::ReadOnly));
        assert_eq!(ExportName::parse(b""), name(None, Access::ReadWrite));
        assert_eq!(ExportName::parse(b"@ro"), name(None, Access::ReadOnly));
        assert_eq!(leased(b"db-0@lease=7"), (Access::ReadWrite, Some(7)));
        assert_eq!(leased(b"db-0@ro,lease=71"), (Access::ReadOnly, Some(71)));
        let holds = |name: &[u8]| ExportName::parse(name).expect("a name").holds;
        assert!(holds(b"db@hold") && holds(b"db@ro,lease=7,hold") && !holds(b"hold"));
    }

    #[test]
    fn snapshots() {
        let parse = |words: &str| ExportName::parse(format!("db@{words}").as_bytes());
        for words in ["ro,snapshot=a.1", "ro,lease=7,snapshot=a.1", "ro,lease=7,snapshot=a.1,hold"]
        {
            assert_eq!(parse(words).unwrap().snapshot.as_deref(), Some("a.1"), "{words}");
        }
        for words in ["snapshot=a", "lease=7,snapshot=a"] {
            assert_eq!(parse(words), Err(ExportNameError::SnapshotForWriting), "{words}");
        }
        for snapshot in ["", "A", "a@b", &"a".repeat(NAME_BYTES_MAX + 1)] {
            assert_eq!(
                parse(&format!("ro,snapshot={snapshot}")),
                Err(ExportNameError::BadSnapshot)
            );
        }
        for words in ["snapshot=a,ro", "ro,snapshot=a,lease=7", "ro,snapshot=a,snapshot=b"] {
            assert_eq!(parse(words), Err(ExportNameError::UnknownSuffix), "{words}");
        }
    }

    #[test]
    fn conns() {
        let conn = |name: &str| {
            let name = ExportName::parse(name.as_bytes()).expect("a name");
            name.conn.map(|conn| (name.lease.map(|epoch| epoch.get()), conn.session, conn.conn))
        };
        let session = 0x0123_4567_89ab_cdef;
        let name = "db@lease=7,session=0123456789abcdef,lane=15";
        assert_eq!(conn(name), Some((Some(7), session, 15)));
        assert_eq!(conn("db@session=0000000000000000,lane=0"), Some((None, 0, 0)));
        for refused in [
            "session=0123456789abcdef",
            "lane=3",
            "lease=7,lane=3",
            "lane=3,session=0123456789abcdef",
            "session=0123456789abcdef,lane=16",
            "session=0123456789abcdef,lane=03",
            "session=0123456789abcdef,lane=",
            "session=0123456789abcdef,lane=1,",
            "session=0123456789abcdef,lane=1,lane=1",
            "session=0123456789ABCDEF,lane=1",
            "session=123456789abcdef,lane=1",
            "session=+123456789abcdef,lane=1",
            "session=00123456789abcdef,lane=1",
            "session=0123456789abcdef,lease=7,lane=1",
            "ro,session=0123456789abcdef,lane=1",
            "ro,lease=7,session=0123456789abcdef,lane=1",
        ] {
            let parsed = ExportName::parse(format!("db@{refused}").as_bytes());
            assert_eq!(parsed, Err(ExportNameError::UnknownSuffix), "{refused}");
        }
    }

    #[test]
    fn the_refusal_of_an_ended_lease_has_the_text_that_released_clients_search_for() {
        let refusal = OpenExportError::LeaseNotInForce(Epoch::new(41).unwrap()).to_string();
        assert!(refusal.starts_with("lease epoch-41 of the volume is not in force, "), "{refusal}");
    }

    #[test]
    fn refused_names() {
        let unknown =
            ["db@", "db@rw", "db@token=abc", "db@ro@ro", "db@RO", "db@ro,", "db@,ro", "db@hold,ro"];
        let leases = ["", "0", "07", "-1", "+1", "x", "1,ro", "18446744073709551616"];
        let leases = leases.map(|epoch| format!("db@lease={epoch}"));
        for suffix in unknown.into_iter().chain(leases.iter().map(|name| &name[..])) {
            let parsed = ExportName::parse(suffix.as_bytes());
            assert_eq!(parsed, Err(ExportNameError::UnknownSuffix), "{suffix}");
        }
        assert_eq!(ExportName::parse(&[0xff]), Err(ExportNameError::NotUtf8));
        assert_eq!(ExportName::parse(b"a/b"), Err(ExportNameError::BadCharacter));
        assert_eq!(ExportName::parse(b"a\0"), Err(ExportNameError::BadCharacter));
        assert!(ExportName::parse(&[b'a'; NAME_BYTES_MAX]).is_ok());
        let long = ExportName::parse(&[b'a'; NAME_BYTES_MAX + 1]);
        assert_eq!(long, Err(ExportNameError::TooLong { length: NAME_BYTES_MAX + 1 }));
    }
}
