//! What the sessions of all host protocols share: received bytes, commands in flight, the memory
//! that they hold, and the bytes to send.
//!
//! Does no I/O, and knows no protocol. Write path, steps 2 and 8.

mod in_flight;
mod input;
pub mod limits;
mod memory;
mod reply_queue;

pub use in_flight::{CommandId, InFlight};
pub use input::Input;
pub use memory::{RequestMemory, Share};
pub use reply_queue::ReplyQueue;

/// What a session needs in order to make progress once it has no more events.
#[derive(Debug)]
pub enum Want<'a> {
    /// Read from the socket into `first` and, optionally in the same call, on into `then`. Pass the
    /// byte count to the session's `received`. `first` is never empty; `then` may be.
    Read {
        /// Where the next bytes belong.
        first: &'a mut [u8],
        /// Where those after `first` belong.
        then: &'a mut [u8],
    },
    /// Don't read. The session waits for an answer, a buffer, a completion, or for replies to be
    /// sent.
    Nothing,
    /// Close the connection: the client disconnected and every request's reply is sent, or the
    /// session was ended and the queued replies are sent, or the session failed.
    Close,
}

impl<'a> Want<'a> {
    /// Asks to read, unless `first` is empty: then the caller has yet to take an event.
    pub fn read(first: &'a mut [u8], then: &'a mut [u8]) -> Self {
        if first.is_empty() { Want::Nothing } else { Want::Read { first, then } }
    }
}

/// Payloads up to this size are read ahead with the surrounding headers, many requests per system
/// call. They must then be copied, which at this size is cheaper than a call for each.
pub const READ_AHEAD_PAYLOAD_BYTES: usize = 16 << 10;
