//! Why a command about a group of snapshots was refused.

use thiserror::Error;

use crate::error::RefusalCode;
use crate::limits::GROUP_VOLUMES_MAX;

/// Why a command about a group of snapshots was refused: the thing, the problem, the remedy.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum SnapshotGroupRefusal {
    /// See the message.
    #[error("a group of snapshots can't have {0} volumes: name 1 to {GROUP_VOLUMES_MAX}")]
    VolumeCount(usize),
    /// See the message.
    #[error("volume {0:?} is named twice: name each volume of a group once")]
    VolumeTwice(String),
    /// See the message.
    #[error("snapshot group {0:?} exists, and is of other volumes: use another name")]
    NameTaken(String),
    /// See the message.
    #[error("there is no snapshot group {0:?}: see `ballastctl snapshot group list`")]
    Unknown(String),
    /// The group was abandoned, a recovery has replaced a cut, or its schedule has moved on.
    #[error("the snapshots of group {0:?} are not those that were cut together: ask again")]
    NotAsConfirmed(String),
}

impl SnapshotGroupRefusal {
    pub(crate) fn code(&self) -> RefusalCode {
        match self {
            Self::VolumeCount(_) | Self::VolumeTwice(_) => RefusalCode::InvalidArgument,
            Self::NameTaken(_) => RefusalCode::AlreadyExists,
            Self::Unknown(_) => RefusalCode::NotFound,
            Self::NotAsConfirmed(_) => RefusalCode::Aborted,
        }
    }
}
