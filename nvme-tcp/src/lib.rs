//! NVMe over TCP without I/O: bytes in, commands out; completions in, bytes out.
//!
//! A [`Session`] is the target's side of one connection, which carries one queue. A [`Controller`]
//! answers the commands of an admin queue. [`host`] is the other side, for tests and benchmarks.
//! Knows no volumes and has no clock: `crates/node/src/hosts/nvme` decides which path may run
//! commands. `docs/reference/nvme.md` describes what is supported. On the write path it is step 2.

pub mod authentication;
mod connect;
mod controller;
pub mod discovery;
mod error;
mod event;
pub mod host;
mod identify;
mod io_command;
mod io_queue;
pub mod limits;
mod log_page;
pub mod names;
mod reply;
mod session;
mod status;
pub mod wire;

pub use connect::{Connect, ConnectError};
pub use controller::{Controller, Step};
pub use error::SessionError;
pub use event::Event;
pub use identify::Identity;
pub use log_page::AnaState;
pub use session::{Session, SuspendedSession};
pub use status::{Answer, Status};
