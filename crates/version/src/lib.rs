//! The version that the programs show. It is a crate of its own so that a commit rebuilds only the
//! programs, and none of the libraries below them.

/// The release and its commit, as in `0.3.0 (1c3dd70)`.
pub const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (", env!("BALLAST_COMMIT"), ")");
