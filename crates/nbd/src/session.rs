//! One connection: the handshake, then requests until the client disconnects.
//!
//! Owns a request's life cycle: the states of [`Receiving`], then a slot in [`InFlight`]. Never
//! reads, writes or waits: see [`Want`]. Write path, step 2.

use std::rc::Rc;
use std::task::{Poll, Waker};

use ballast_block::limits::{CONNECTION_INPUT_BYTES, NBD_REQUEST_BYTES_MAX};
use ballast_block::{AlignedBuf, ByteRange, IoCommand, IoError, IoReply};
use ballast_session::{
    CommandId, InFlight, Input, READ_AHEAD_PAYLOAD_BYTES, ReplyQueue, RequestMemory, Share, Want,
};
use bytes::Buf;

use crate::error::SessionError;
use crate::export::{ExportInfo, ListExportsError, OpenExport, OpenExportError};
use crate::handshake::{Handshake, Step};
use crate::io_command::{self, Action, Negotiated, Refusal, beyond_end};
use crate::limits::{
    NBD_CONNECTION_OWN_BYTES, NBD_HANDSHAKE_REPLY_BYTES_MAX, NBD_OPTION_BYTES_MAX,
};
use crate::reply::{Replier, errno_of};
use crate::wire::{OPTION_HEADER_BYTES, REQUEST_BYTES, Request, command};

/// The read-ahead limit during the handshake: one option's header and data.
const HANDSHAKE_INPUT_BYTES: usize = OPTION_HEADER_BYTES + NBD_OPTION_BYTES_MAX;

const _: () = assert!(CONNECTION_INPUT_BYTES >= HANDSHAKE_INPUT_BYTES);

/// The server's side of one NBD connection.
///
/// The caller loops: call [`Session::next_event`] until it returns `None`, send
/// [`Session::replies`], then act on [`Session::want`]. Commands may be completed at any time, in
/// any order.
pub struct Session {
    input: Input,
    replies: ReplyQueue,
    phase: Phase,
    /// This connection's share of the thread's memory; `None` if only its own limits apply.
    share: Option<Share>,
}

enum Phase {
    Handshake(Handshake),
    Transmission(Transmission),
    Aborted,
    Failed(SessionError),
}

/// A session that is moving to the thread that can answer its [`Event::OpenExport`]. Holds the
/// negotiated state, the unparsed input and the unsent replies.
pub struct SuspendedHandshake {
    handshake: Handshake,
    input: Input,
    replies: ReplyQueue,
}

const _: () = {
    const fn is_send<T: Send>() {}
    is_send::<SuspendedHandshake>();
    is_send::<OpenExport>();
};

/// What the caller is asked to do.
#[derive(Debug)]
pub enum Event {
    /// Send all of [`Session::replies`], then do the server's side of a TLS handshake. Only after
    /// [`Session::offer_tls`].
    StartTls,
    /// Answer with [`Session::exports_listed`].
    ListExports,
    /// Answer with [`Session::export_opened`].
    OpenExport(OpenExport),
    /// A write's payload is arriving: answer with [`Session::payload_buffer`].
    PayloadBuffer {
        /// Bytes of its payload.
        length: usize,
    },
    /// Run it, then [`Session::complete`] it. Ranges lie inside the export. Reads and writes may
    /// be larger than one transfer (up to `limits::NBD_REQUEST_BYTES_MAX`), trims, zeroes and
    /// block status up to 4 GiB: the caller splits them.
    Command {
        /// Identifies the command when it is completed.
        id: CommandId,
        command: IoCommand,
    },
}

impl Default for Session {
    fn default() -> Self {
        Self::new()
    }
}

impl Session {
    /// A new connection; the greeting waits in [`Session::replies`].
    pub fn new() -> Self {
        let mut replies = ReplyQueue::default();
        let phase = Phase::Handshake(Handshake::new(&mut replies));
        Self { input: Input::new(CONNECTION_INPUT_BYTES), replies, phase, share: None }
    }

    /// Lets a new client ask for TLS.
    pub fn offer_tls(&mut self) {
        if let Phase::Handshake(handshake) = &mut self.phase {
            handshake.offer_tls();
        }
    }

    /// Charges this session's requests to the memory that all connections of the thread share. Its
    /// commands stay charged until the session is dropped, even if it fails.
    pub fn share(&mut self, memory: Rc<RequestMemory>) {
        self.share = Some(Share::new(memory, NBD_CONNECTION_OWN_BYTES));
    }

    /// Ready when a request was waiting for memory and now fits, so that [`Session::next_event`]
    /// can admit it. Otherwise `waker` is woken when it may fit.
    pub fn poll_memory(&self, waker: &Waker) -> Poll<()> {
        self.share.as_ref().map_or(Poll::Pending, |share| share.poll_capacity(waker))
    }

    /// Leaves the queue for memory, so that other connections don't wait behind this one. Call it
    /// when the session takes no more requests and only waits for its commands in flight.
    pub fn stop_waiting(&mut self) {
        if let Some(share) = &mut self.share {
            share.give_up();
        }
    }

    /// Suspends the session between [`Event::OpenExport`] and its answer, so that another thread
    /// can [`Session::resume`] it. Report any bytes read to [`Session::received`] first.
    ///
    /// # Panics
    /// When no export is being opened: a bug of the caller.
    pub fn suspend(self) -> SuspendedHandshake {
        let Self { input, replies, phase, share: _ } = self;
        match phase {
            Phase::Handshake(handshake) if handshake.is_opening() => {
                SuspendedHandshake { handshake, input, replies }
            }
            _ => panic!("a session was suspended while it was not asking to open an export"),
        }
    }

    /// Continues after [`Session::suspend`]. The next call must be [`Session::export_opened`].
    pub fn resume(suspended: SuspendedHandshake) -> Self {
        let SuspendedHandshake { handshake, input, replies } = suspended;
        let phase = Phase::Handshake(handshake);
        Self { input, replies, phase, share: None }
    }

    /// Gives back the memory of what has been answered. [`Session::next_event`] does that too, so
    /// this is for a caller that takes no events for a while.
    pub fn free_memory(&mut self) {
        if let (Phase::Transmission(transmission), Some(share)) = (&self.phase, &mut self.share) {
            share.settle(transmission.in_flight.held(&self.replies));
        }
    }

    /// Returns the next event, or `None` when the caller must first act on [`Session::want`].
    ///
    /// # Errors
    /// [`SessionError`] when the connection must be closed; every later call returns it too.
    /// Commands in flight may still be completed.
    pub fn next_event(&mut self) -> Result<Option<Event>, SessionError> {
        self.free_memory();
        let event = self.advance();
        if let Err(error) = &event {
            self.phase = Phase::Failed(error.clone());
        }
        event
    }

    fn advance(&mut self) -> Result<Option<Event>, SessionError> {
        match &mut self.phase {
            Phase::Handshake(handshake) => {
                while self.replies.remaining() <= NBD_HANDSHAKE_REPLY_BYTES_MAX {
                    let event = match handshake.step(&mut self.input, &mut self.replies)? {
                        Step::Taken => continue,
                        Step::Starved => return Ok(None),
                        Step::StartTls if !self.input.waiting().is_empty() => {
                            return Err(SessionError::DataBeforeTls);
                        }
                        Step::StartTls => Event::StartTls,
                        Step::List => Event::ListExports,
                        Step::Open(open) => Event::OpenExport(open),
                        Step::Abort => {
                            self.phase = Phase::Aborted;
                            return Ok(None);
                        }
                    };
                    return Ok(Some(event));
                }
                Ok(None)
            }
            Phase::Transmission(transmission) => {
                let (input, out, share) = (&mut self.input, &mut self.replies, &mut self.share);
                transmission.advance(input, out, share)
            }
            Phase::Aborted => Ok(None),
            Phase::Failed(error) => Err(error.clone()),
        }
    }

    /// What the session needs after [`Session::next_event`] has returned `None`.
    pub fn want(&mut self) -> Want<'_> {
        let drained = !self.replies.has_remaining();
        let is_backed_up = self.replies.remaining() > NBD_HANDSHAKE_REPLY_BYTES_MAX;
        match &mut self.phase {
            Phase::Handshake(handshake) if handshake.wants_input() && !is_backed_up => {
                Want::read(self.input.space(HANDSHAKE_INPUT_BYTES), &mut [])
            }
            Phase::Handshake(_) => Want::Nothing,
            Phase::Transmission(transmission) => transmission.want(&mut self.input, &self.replies),
            Phase::Aborted if !drained => Want::Nothing,
            Phase::Aborted | Phase::Failed(_) => Want::Close,
        }
    }

    /// Space to receive into while the handshake waits for the caller, which reads only to detect a
    /// disconnect. `None` when the client has sent too much ahead.
    pub fn read_ahead(&mut self) -> Option<&mut [u8]> {
        Some(self.input.space(HANDSHAKE_INPUT_BYTES)).filter(|space| !space.is_empty())
    }

    /// Reports `count` bytes read into the space from [`Want::Read`] or [`Session::read_ahead`].
    ///
    /// # Panics
    /// When `count` exceeds that space: a bug of the caller.
    pub fn received(&mut self, mut count: usize) {
        if let Phase::Transmission(Transmission {
            receiving: Receiving::Payload { buffer, filled, .. },
            ..
        }) = &mut self.phase
        {
            let part = count.min(buffer.len() - *filled);
            *filled += part;
            count -= part;
        }
        self.input.received(count);
    }

    /// Answers [`Event::ListExports`] with volume names.
    ///
    /// # Panics
    /// When it was not asked: a bug of the caller.
    pub fn exports_listed(&mut self, exports: Result<Vec<String>, ListExportsError>) {
        match &mut self.phase {
            Phase::Handshake(handshake) => handshake.listed(exports, &mut self.replies),
            _ => panic!("exports were listed unasked"),
        }
    }

    /// Answers [`Event::OpenExport`]. With [`crate::Purpose::Attach`], `Ok` means that the caller
    /// has attached the volume and will detach it when this session ends.
    ///
    /// # Panics
    /// When it was not asked: a bug of the caller.
    pub fn export_opened(&mut self, export: Result<ExportInfo, OpenExportError>) {
        let Phase::Handshake(handshake) = &mut self.phase else {
            panic!("an export was opened unasked");
        };
        match handshake.opened(export, &mut self.replies) {
            Ok(None) => {}
            Ok(Some(negotiated)) => {
                let first =
                    if handshake.shutting_down { Receiving::Over } else { Receiving::Header };
                self.phase = Phase::Transmission(Transmission::new(negotiated, first));
            }
            Err(error) => self.phase = Phase::Failed(error),
        }
    }

    /// Answers [`Event::PayloadBuffer`] with memory of exactly the length asked for.
    ///
    /// # Panics
    /// When it was not asked, or the length differs: a bug of the caller.
    pub fn payload_buffer(&mut self, buffer: AlignedBuf) {
        match &mut self.phase {
            Phase::Transmission(transmission) if transmission.is_over() => {}
            Phase::Transmission(transmission) => transmission.payload_buffer(buffer),
            _ => panic!("a buffer was given unasked"),
        }
    }

    /// Completes a command and queues its reply in [`Session::replies`], unless the session has
    /// failed or ended. An error for which [`IoError::ends_session`] holds gets no reply and ends
    /// the session ([`Session::end`]).
    ///
    /// # Panics
    /// When the command is not in flight, or `result` is of the wrong kind: a bug of the caller.
    pub fn complete(&mut self, id: CommandId, result: Result<IoReply, IoError>) {
        match &mut self.phase {
            Phase::Transmission(transmission) => {
                transmission.complete(id, result, &mut self.replies);
            }
            Phase::Failed(_) => {}
            Phase::Handshake(_) | Phase::Aborted => panic!("a completion without a command"),
        }
    }

    /// Accepts requests up to `size` bytes from now on, because the export has grown. The protocol
    /// has no way to notify the client. A smaller size changes nothing.
    pub fn grow(&mut self, size: u64) {
        if let Phase::Transmission(transmission) = &mut self.phase {
            let negotiated = &mut transmission.negotiated;
            negotiated.size = negotiated.size.max(size);
        }
    }

    /// Begins the node's shutdown: refuses further options or, after the handshake, ends the
    /// session like [`Session::end`].
    pub fn begin_shutdown(&mut self) {
        match &mut self.phase {
            Phase::Handshake(handshake) => handshake.shutting_down = true,
            _ => self.end(),
        }
    }

    /// Ends the session because the client has lost its attachment. No more requests are read, run
    /// or answered, and the connection closes once the queued replies are sent. A client treats an
    /// error reply as a final failure of the volume, whereas after a close it reconnects and
    /// resends unanswered requests. Does nothing before an export is opened.
    pub fn end(&mut self) {
        if let Phase::Transmission(transmission) = &mut self.phase {
            transmission.receiving = Receiving::Over;
        }
    }

    /// Whether the session was ended, by [`Session::end`] or by a command's error.
    pub fn is_over(&self) -> bool {
        matches!(&self.phase, Phase::Transmission(transmission) if transmission.is_over())
    }

    /// The bytes to send. The caller advances the queue as it sends them.
    pub fn replies(&mut self) -> &mut ReplyQueue {
        &mut self.replies
    }

    /// The client's handle for a command in flight, read as a big-endian number.
    ///
    /// # Panics
    /// When the command is not in flight: a bug of the caller.
    pub fn handle_of(&self, id: CommandId) -> u64 {
        match &self.phase {
            Phase::Transmission(transmission) => transmission.in_flight.reply(id).cookie,
            _ => panic!("a handle without a command"),
        }
    }

    /// Commands given out and not completed.
    pub fn commands_in_flight(&self) -> usize {
        match &self.phase {
            Phase::Transmission(transmission) => transmission.in_flight.count(),
            _ => 0,
        }
    }
}

struct Transmission {
    negotiated: Negotiated,
    replier: Replier,
    receiving: Receiving,
    in_flight: InFlight<Request>,
    /// Payload of the last request, in bytes. A large payload is usually followed by another, so
    /// only the next header is read ahead then.
    last_payload: usize,
}

/// The request at the front of the input, from its first byte until it is a command in flight.
enum Receiving {
    /// Waiting for the 28-byte header.
    Header,
    /// A valid request, waiting for a slot and for memory.
    Admitting(Request, Action),
    /// A write that has its slot and waits for the caller's buffer.
    AwaitingBuffer { range: ByteRange, id: CommandId },
    /// A write whose payload is being read into its buffer.
    Payload { range: ByteRange, id: CommandId, buffer: AlignedBuf, filled: usize },
    /// A refused request. Its error reply is queued once any payload is discarded.
    Discarding { left: usize, cookie: u64, refusal: Refusal },
    /// The client sent a disconnect: no request follows.
    Ended,
    /// The server ended the session: nothing more is read or answered.
    Over,
}

impl Transmission {
    fn new(negotiated: Negotiated, receiving: Receiving) -> Self {
        Self {
            negotiated,
            replier: Replier { structured: negotiated.structured },
            receiving,
            in_flight: InFlight::default(),
            last_payload: 0,
        }
    }

    fn advance(
        &mut self,
        input: &mut Input,
        out: &mut ReplyQueue,
        share: &mut Option<Share>,
    ) -> Result<Option<Event>, SessionError> {
        loop {
            match &mut self.receiving {
                Receiving::Header => {
                    if !self.in_flight.has_space(0, out) {
                        return Ok(None);
                    }
                    let Some(bytes) = input.take::<REQUEST_BYTES>() else { return Ok(None) };
                    self.header(&bytes)?;
                }
                Receiving::Admitting(_, action) => {
                    if !self.in_flight.reserve_space(action.memory_cost(), out, share.as_mut()) {
                        return Ok(None);
                    }
                    let event = self.admit(out);
                    if event.is_some() {
                        return Ok(event);
                    }
                }
                Receiving::Payload { buffer, filled, .. } => {
                    *filled += input.take_into(&mut buffer[*filled..]);
                    if *filled < buffer.len() {
                        return Ok(None);
                    }
                    return Ok(Some(self.payload_is_complete()));
                }
                Receiving::Discarding { left, cookie, refusal } => {
                    *left -= input.skip(*left);
                    if *left > 0 {
                        return Ok(None);
                    }
                    self.replier.error(out, *cookie, refusal.errno(), &refusal.to_string());
                    self.receiving = Receiving::Header;
                }
                Receiving::AwaitingBuffer { .. } | Receiving::Ended | Receiving::Over => {
                    return Ok(None);
                }
            }
        }
    }

    fn is_over(&self) -> bool {
        matches!(self.receiving, Receiving::Over)
    }

    fn header(&mut self, bytes: &[u8; REQUEST_BYTES]) -> Result<(), SessionError> {
        let request =
            Request::decode(bytes).map_err(|found| SessionError::BadRequestMagic { found })?;
        let is_write = request.command == command::WRITE;
        let payload = if is_write { request.length as usize } else { 0 };
        self.last_payload = payload;
        if payload > NBD_REQUEST_BYTES_MAX {
            return Err(SessionError::WriteTooLarge { length: request.length });
        }
        self.receiving = match io_command::check(&request, &self.negotiated) {
            Ok(action) => Receiving::Admitting(request, action),
            Err(refusal) => {
                Receiving::Discarding { left: payload, cookie: request.cookie, refusal }
            }
        };
        Ok(())
    }

    fn admit(&mut self, out: &mut ReplyQueue) -> Option<Event> {
        let admitted = std::mem::replace(&mut self.receiving, Receiving::Header);
        let Receiving::Admitting(request, action) = admitted else {
            unreachable!("called in this state only");
        };
        let cost = action.memory_cost();
        match action {
            Action::Submit(command) => {
                let id = self.in_flight.insert(request, cost);
                return Some(Event::Command { id, command });
            }
            Action::Write(range) => {
                let id = self.in_flight.insert(request, cost);
                let length = usize::try_from(range.length).expect("within the request limit");
                self.receiving = Receiving::AwaitingBuffer { range, id };
                return Some(Event::PayloadBuffer { length });
            }
            Action::Answer if request.command == command::READ => {
                self.replier.empty_read(out, request.cookie)
            }
            Action::Answer => self.replier.done(out, request.cookie),
            Action::Disconnect => self.receiving = Receiving::Ended,
        }
        None
    }

    fn payload_buffer(&mut self, buffer: AlignedBuf) {
        let Receiving::AwaitingBuffer { range, id } = self.receiving else {
            panic!("a buffer was given unasked");
        };
        assert_eq!(buffer.len() as u64, range.length, "buffer for another payload");
        self.receiving = Receiving::Payload { range, id, buffer, filled: 0 };
    }

    fn payload_is_complete(&mut self) -> Event {
        let received = std::mem::replace(&mut self.receiving, Receiving::Header);
        let Receiving::Payload { range, id, buffer: data, .. } = received else {
            unreachable!("called in this state only");
        };
        Event::Command { id, command: IoCommand::Write { range, data } }
    }

    fn want<'a>(&'a mut self, input: &'a mut Input, replies: &ReplyQueue) -> Want<'a> {
        match &mut self.receiving {
            Receiving::Header if self.in_flight.has_space(0, replies) => {
                let small = self.last_payload <= READ_AHEAD_PAYLOAD_BYTES;
                let limit = if small { CONNECTION_INPUT_BYTES } else { REQUEST_BYTES };
                Want::read(input.space(limit), &mut [])
            }
            Receiving::Payload { buffer, filled, .. } => {
                Want::read(&mut buffer[*filled..], input.space(REQUEST_BYTES))
            }
            Receiving::Discarding { .. } => {
                Want::read(input.space(CONNECTION_INPUT_BYTES), &mut [])
            }
            Receiving::Ended if self.in_flight.count() == 0 && !replies.has_remaining() => {
                Want::Close
            }
            Receiving::Over if !replies.has_remaining() => Want::Close,
            Receiving::Header
            | Receiving::Admitting(_, _)
            | Receiving::AwaitingBuffer { .. }
            | Receiving::Ended
            | Receiving::Over => Want::Nothing,
        }
    }

    fn complete(&mut self, id: CommandId, result: Result<IoReply, IoError>, out: &mut ReplyQueue) {
        let request = self.in_flight.remove(id);
        if result.as_ref().is_err_and(IoError::ends_session) {
            self.receiving = Receiving::Over;
        }
        if self.is_over() {
            return;
        }
        let returns_data = matches!(request.command, command::READ | command::BLOCK_STATUS);
        match (request.command, result) {
            (command::READ, Ok(IoReply::Data(parts))) => self.replier.data(out, request, parts),
            (command::BLOCK_STATUS, Ok(IoReply::Status(all))) => {
                self.replier.status(out, request, &all)
            }
            (_, Ok(IoReply::Done)) if !returns_data => self.replier.done(out, request.cookie),
            (_, Err(error)) => {
                let errno = errno_of(&error, beyond_end(&request));
                self.replier.error(out, request.cookie, errno, &error.to_string());
            }
            (_, Ok(wrong)) => panic!("{wrong:?} is no answer to {request:?}"),
        }
    }
}
