//! The segments of a pool: which are free, which blocks are live in the others, and when a segment
//! may be reused (hazard **segment-reuse**).

mod free;
mod image;
mod live_set;
mod reserves;
mod table;
mod unerased;

pub use image::DecodeTableError;
pub(crate) use live_set::LiveSet;
pub use reserves::{Reserves, SpaceClass};
pub use table::{FrozenTable, SegmentCounts, SegmentPin, SegmentState, SegmentTable, Victim};
