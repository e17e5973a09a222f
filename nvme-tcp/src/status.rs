//! Completion statuses, and the one for each error of a volume.

use std::fmt;

use ballast_block::IoError;

/// A completion's status: code, type, and the bit "do not retry" (DNR, 4000h).
///
/// Linux repeats a command whose status lacks DNR, on the same association too. So a command that
/// has begun gets success, an error with DNR, or no answer at all.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Status(pub u16);

impl Status {
    pub const SUCCESS: Self = Self(0);
    pub const INVALID_OPCODE: Self = Self(0x4001);
    pub const INVALID_FIELD: Self = Self(0x4002);
    /// Invalid Namespace or Format.
    pub const INVALID_NAMESPACE: Self = Self(0x400b);
    /// Command Sequence Error.
    pub const OUT_OF_SEQUENCE: Self = Self(0x400c);
    /// The same without DNR, after a failed authentication. With the standard's failure message
    /// Linux would remove the path for good, although this node's key may be the wrong one.
    pub const NOT_AUTHENTICATED: Self = Self(0x000c);
    /// Data SGL Length Invalid.
    pub const INVALID_LENGTH: Self = Self(0x400f);
    /// SGL Descriptor Type Invalid.
    pub const INVALID_SGL: Self = Self(0x4011);
    /// Namespace is Write Protected.
    pub const WRITE_PROTECTED: Self = Self(0x4020);
    /// LBA Out of Range.
    pub const OUT_OF_RANGE: Self = Self(0x4080);
    /// Capacity Exceeded, which is ENOSPC on Linux. A node holds such writes back instead.
    pub const NO_SPACE: Self = Self(0x4081);
    /// Namespace Not Ready. Without DNR, Linux leaves the device as it is.
    pub const NOT_READY: Self = Self(0x0082);
    /// Asynchronous Event Request Limit Exceeded.
    pub const TOO_MANY_EVENTS: Self = Self(0x4105);
    pub const INVALID_LOG: Self = Self(0x4109);
    pub const NOT_CHANGEABLE: Self = Self(0x410e);
    /// Connect: Controller Busy. The host tries again.
    pub const BUSY: Self = Self(0x0181);
    /// Connect: Invalid Parameters. With DNR, Linux would remove the path for good.
    pub const INVALID_PARAMETERS: Self = Self(0x0182);
    /// Connect: Invalid Host. Linux removes the path for good.
    pub const INVALID_HOST: Self = Self(0x4184);
    /// Unrecovered Read Error.
    pub const UNREADABLE: Self = Self(0x4281);
    /// Asymmetric Access Inaccessible: the host tries another path.
    pub const INACCESSIBLE: Self = Self(0x0302);

    /// `None` if the command gets no answer, and its association must end. After a timeout the
    /// write may still be applied, and only a new generation can fence it.
    pub fn of(error: &IoError) -> Option<Self> {
        match error {
            IoError::RangeOutside => Some(Self::OUT_OF_RANGE),
            IoError::TooLarge { .. } => Some(Self::INVALID_FIELD),
            IoError::ReadOnly => Some(Self::WRITE_PROTECTED),
            IoError::NoSpace => Some(Self::NO_SPACE),
            IoError::Damaged => Some(Self::UNREADABLE),
            IoError::Fenced | IoError::ShuttingDown | IoError::TimedOut => None,
        }
    }

    /// Whether a host must not repeat the command.
    pub fn is_final(self) -> bool {
        self.0 & 0x4000 != 0
    }
}

impl fmt::Debug for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "status {:#06x}", self.0)
    }
}

/// The completion of an admin command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// Success, with this result.
    Done(u64),
    /// Success, with these bytes.
    Data(Vec<u8>),
    Failed(Status),
}
