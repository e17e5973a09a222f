use ballast_block::{ByteRange, IoCommand};
use ballast_session::CommandId;

use crate::authentication::Progress;
use crate::connect::Connect;
use crate::wire::Command;

/// What a session asks its caller to do.
#[derive(Debug)]
pub enum Event {
    /// Answer with [`crate::Session::connected`] or [`crate::Session::challenge`].
    Connect(Connect),
    /// What has come of [`crate::Session::challenge`].
    Authentication(Progress),
    /// Pass it to the queue's [`crate::Controller`], and the answer to [`crate::Session::answer`].
    Admin(Command),
    /// A command's data is arriving: answer with [`crate::Session::payload_buffer`].
    PayloadBuffer { length: usize },
    /// Run it, then [`crate::Session::complete`] it.
    Command {
        /// Identifies the command when it is completed.
        id: CommandId,
        command: IoCommand,
    },
    /// Trim all of the ranges, then [`crate::Session::complete`] the command.
    Trim {
        /// Identifies the command when it is completed.
        id: CommandId,
        /// What to trim; perhaps nothing.
        ranges: Vec<ByteRange>,
    },
}
