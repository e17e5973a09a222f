//! Sizes and times that the simulator varies, so that a run of a few megabytes reaches states that
//! take terabytes in production.
//!
//! On Linux [`crate::Env::knob`] returns the usual value. No guarantee may depend on a knob.

/// A size or time that the simulator may override.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Knob {
    /// Recent payload in memory, in bytes.
    LogCacheBytes,
    /// Clean map pages in memory, in bytes.
    MapCacheBytes,
    /// Changed blocks that wait to be merged into map pages.
    UnmergedBlocks,
    /// Log between two checkpoints, in bytes.
    CheckpointLogBytes,
    /// Idle time before a stream is sealed, in milliseconds.
    SealIdleMs,
    /// Payload of one AppendEntries message, in bytes.
    AppendBytes,
    /// Payload of one resync page, in bytes.
    ResyncPageBytes,
    /// Largest install record, in bytes.
    InstallRecordBytes,
    /// Time that each range of an installed resync takes to move into the map, in milliseconds.
    InstallPauseMs,
    /// Time between two marks of a pool, in milliseconds.
    RenewalMs,
    /// Blocks that hosts have read and that are kept in memory, in bytes.
    ReadCacheBytes,
    /// Zeroes of one write to unwritten space, in bytes.
    PrewriteStepBytes,
    /// Groups of a shard that are awake while idle, or that elect together after a start.
    GroupsAwake,
    /// Bytes of a group's state that travel in one frame.
    StatePartBytes,
    /// The least cost of the requests that a shared pool has in flight, in bytes.
    TurnsDepthBytes,
}
