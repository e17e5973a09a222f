//! The outside world as small traits, and the Linux implementation of them.
//!
//! Owns every system call and nearly all `unsafe` of Ballast. Never decides anything: no policy, no
//! retries, no formats. Production code calls [`Env`]; the simulator gives it a
//! [`Backend`] of its own.
//!
//! Everything here runs on one shard: a thread with a current-thread tokio runtime and a
//! `LocalSet`. Futures need not be `Send`. `tokio::sync` and `tokio::select!` (biased) may be used
//! directly; time, randomness, disk, network and spawning come from here only.

pub mod clock;
pub mod conformance;
pub mod disk;
mod dispatch;
pub mod entropy;
pub mod knobs;
pub mod limits;
pub mod linux;
pub mod network;
pub mod overlay;
pub mod planted;
pub mod raft_runtime;
pub mod record;
pub mod spawn;
mod stream;

pub use dispatch::{AnyFile, AnyListener, Env};
pub use stream::{AnyStream, Detached};

use crate::clock::Clock;
use crate::disk::Disk;
use crate::entropy::Entropy;
use crate::network::Network;
use crate::planted::Planted;
use crate::spawn::Spawn;

/// An implementation of the whole outside world.
pub trait Backend: Clock + Entropy + Disk + Network + Spawn + Planted + 'static {}

impl<T: Clock + Entropy + Disk + Network + Spawn + Planted + 'static> Backend for T {}
