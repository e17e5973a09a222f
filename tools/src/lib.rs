//! What several of the programs share: tables and times as text, and images of volumes.

pub mod image;
pub mod table;
pub mod time;
