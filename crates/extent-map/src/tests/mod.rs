//! Tests of the map against a dumb model, its formats, its bounds.

mod disk;
mod ends;
mod formats;
mod lost_moves;
mod model;
mod pruning;
mod random;
mod reread;
mod resync;
