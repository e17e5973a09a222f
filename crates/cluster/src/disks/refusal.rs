//! Why a volume does not get the disks that it asks for, or a disk is too small.

use ballast_block::show::show_size;
use ballast_block::{DiskClass, PoolId};
use thiserror::Error;

use crate::error::RefusalCode;

/// Why a command was refused because of disks: the thing, the problem, the remedy.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum DiskRefusal {
    #[error(
        "volume {volume:?} needs {wanted} of the nodes to have {} that are not retired, and \
         {found} do: see `ballastctl pool list`; add disks, ask for \
         others, set their class (docs/guide/pools.md), or use a retired one again with \
         `ballastctl pool retire --node NODE --cancel`",
        in_words(*disks)
    )]
    TooFew { volume: String, disks: Option<DiskClass>, wanted: u32, found: u32 },
    #[error("volume {volume:?} exists and is different: it asks for {}, not for {asked} disks", in_words(*has))]
    Differs { volume: String, has: Option<DiskClass>, asked: DiskClass },
    #[error(
        "clone {volume:?} can't ask for {asked} disks: it begins on the pools of its source, which \
         asks for {}; ask for the same or for no class, or copy the data to a new volume",
        in_words(*source_has)
    )]
    NotTheSources { volume: String, asked: DiskClass, source_has: Option<DiskClass> },
    #[error(
        "pool {pool} is too small to be a node's first one, which also holds the cluster's state: \
         it needs room for {} of volumes; enlarge its disk, or put a larger one first",
        show_size(*least_bytes)
    )]
    TooSmallForState { pool: PoolId, least_bytes: u64 },
}

impl DiskRefusal {
    pub(crate) fn code(&self) -> RefusalCode {
        match self {
            Self::TooFew { .. } | Self::TooSmallForState { .. } => RefusalCode::FailedPrecondition,
            Self::Differs { .. } => RefusalCode::AlreadyExists,
            Self::NotTheSources { .. } => RefusalCode::InvalidArgument,
        }
    }
}

fn in_words(disks: Option<DiskClass>) -> String {
    disks.map_or_else(|| "disks of any class".to_owned(), |class| format!("{class} disks"))
}
