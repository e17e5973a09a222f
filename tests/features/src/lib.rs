//! Has no code. Every crate's tests depend on it, so that `cargo test -p` of any crate asks for the
//! same features of each dependency, and all share one build of it. No program depends on it.
