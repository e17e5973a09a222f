//! The one error type that requests fail with, and its code and reason.

use std::borrow::Cow;
use std::fmt;

use crate::stored::{Stored, stored_as};

/// Why a request has failed, in the form that travels from the state machine to the client.
///
/// Each feature declares its errors in an enum that derives [`crate::Coded`] and converts to this.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Stored)]
#[error("{message}")]
pub struct Error {
    #[stored(1, enumeration)]
    pub code: Code,
    #[stored(3, string)]
    pub reason: Reason,
    /// For people. Programs go by the reason.
    #[stored(2, string)]
    pub message: String,
}

impl Error {
    pub fn is(&self, reason: Reason) -> bool {
        self.reason == reason
    }
}

/// The stable identifier of an error, such as `BEING_RESTORED`. The default is the empty reason,
/// which the errors of a node of release 0.2.0 have.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Reason(Cow<'static, str>);

impl Reason {
    pub const fn new(text: &'static str) -> Self {
        Self(Cow::Borrowed(text))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl From<String> for Reason {
    fn from(text: String) -> Self {
        Self(Cow::Owned(text))
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

stored_as!(Reason => String, |reason| reason.to_string(), |text| Ok(text.into()));

/// The kind of an error. Each is the gRPC status code of the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Stored)]
pub enum Code {
    /// The command is invalid in any state.
    #[stored(1)]
    InvalidArgument,
    /// The named object does not exist.
    #[stored(2)]
    NotFound,
    /// The object exists, with different parameters.
    #[stored(3)]
    AlreadyExists,
    /// The cluster must be changed first.
    #[stored(4)]
    FailedPrecondition,
    /// A limit or the space is used up.
    #[stored(5)]
    ResourceExhausted,
    /// The state that the caller saw has changed: read it again.
    #[stored(6)]
    Aborted,
    /// A size does not fit the object that it refers to.
    #[stored(7)]
    OutOfRange,
    /// The request may succeed later, or on another node. Applying a command never gives this code
    /// or those below, which release 0.2.0 can't decode in a reply.
    #[stored(8)]
    Unavailable,
    #[stored(9)]
    PermissionDenied,
    #[stored(10)]
    Unauthenticated,
    #[stored(11)]
    Internal,
    #[stored(12)]
    Unimplemented,
    #[stored(13)]
    DeadlineExceeded,
}
