//! An I/O queue: a command's life from its first byte to its reply.
//!
//! Never reads, writes or waits. Write path, steps 2 and 8.

use std::collections::VecDeque;

use ballast_block::buffer::BufferPool;
use ballast_block::limits::CONNECTION_INPUT_BYTES;
use ballast_block::{AlignedBuf, IoCommand, IoError, IoReply};
use ballast_session::{CommandId, InFlight, Input, READ_AHEAD_PAYLOAD_BYTES, Share, Want};
use bytes::Buf;

use crate::error::SessionError;
use crate::event::Event;
use crate::io_command::{self, Action, Incoming, Purpose};
use crate::limits::NVME_QUEUE_ENTRIES_MAX;
use crate::reply::Replier;
use crate::status::Status;
use crate::wire::{
    COMMAND_HEADER_BYTES, Command, DIGEST_BYTES, Layout, check_digest, next_header, pdu, u16_at,
    u32_at,
};

/// What is read ahead behind large data: its digest, and the next header with its own. Large data
/// is usually followed by more, which is to go straight into its buffer.
const NEXT_HEADER_BYTES: usize = COMMAND_HEADER_BYTES + 2 * DIGEST_BYTES;

#[derive(Default)]
pub(crate) struct IoQueue {
    receiving: Receiving,
    /// Keeps the host's number of each command.
    in_flight: InFlight<u16>,
    transfers: Transfers,
    last_data: usize,
}

/// The PDU at the front of the input.
#[derive(Default)]
enum Receiving {
    #[default]
    Header,
    /// A command without data, which waits for a slot and for the memory of its reply.
    Admitting { id: u16, command: IoCommand, cost: usize },
    /// `bytes` of a command's data come next, and wait for a slot and for memory.
    AdmittingData { transfer: Transfer, bytes: usize },
    /// They wait for the caller's buffer.
    AwaitingBuffer { transfer: Transfer, bytes: usize, slot: CommandId },
    /// They are being read into the range `start..end` of the buffer; their digest follows.
    Data { transfer: Transfer, start: usize, end: usize },
    /// A refused command, which is answered once its data is discarded.
    Discarding { left: usize, id: u16, status: Status },
    /// Nothing more is read or answered.
    Over,
}

/// What one step of [`IoQueue::advance`] has come to.
enum Stepped {
    Next(Receiving),
    /// It needs input, memory or a buffer.
    Stuck(Receiving),
    Event(Receiving, Event),
}

impl IoQueue {
    /// Returns the next event. Unless the path `is_open`, commands are refused without running.
    pub(crate) fn advance(
        &mut self,
        input: &mut Input,
        replier: &mut Replier,
        mut share: Option<&mut Share>,
        is_open: bool,
    ) -> Result<Option<Event>, SessionError> {
        loop {
            let stepped = match std::mem::replace(&mut self.receiving, Receiving::Over) {
                Receiving::Header => self.header(input, replier, is_open)?,
                Receiving::Admitting { id, command, cost }
                    if self.reserve(cost, replier, &mut share) =>
                {
                    let id = self.in_flight.insert(id, cost);
                    Stepped::Event(Receiving::Header, Event::Command { id, command })
                }
                Receiving::AdmittingData { transfer, bytes }
                    if self.reserve(transfer.cost(), replier, &mut share) =>
                {
                    self.admit_data(transfer, bytes)
                }
                Receiving::Data { transfer, start, end } => {
                    self.data(input, replier, transfer, start..end)?
                }
                Receiving::Discarding { mut left, id, status } => {
                    left -= input.skip(left);
                    if left > 0 {
                        Stepped::Stuck(Receiving::Discarding { left, id, status })
                    } else {
                        replier.respond(id, status, 0);
                        Stepped::Next(Receiving::Header)
                    }
                }
                waiting => Stepped::Stuck(waiting),
            };
            let (receiving, event) = match stepped {
                Stepped::Next(receiving) => {
                    self.receiving = receiving;
                    continue;
                }
                Stepped::Stuck(receiving) => (receiving, None),
                Stepped::Event(receiving, event) => (receiving, Some(event)),
            };
            self.receiving = receiving;
            return Ok(event);
        }
    }

    /// The bytes that its commands and their replies hold.
    pub(crate) fn held(&self, replier: &Replier) -> usize {
        self.in_flight.held(&replier.out)
    }

    /// Whether another PDU may be read. Refusals hold no slot, so their number is bounded here.
    fn may_read(&self, replier: &Replier) -> bool {
        let is_backed_up =
            self.in_flight.count() == 0 && self.held(replier) > CONNECTION_INPUT_BYTES;
        !is_backed_up && self.in_flight.has_space(0, &replier.out)
    }

    fn header(
        &mut self,
        input: &mut Input,
        replier: &mut Replier,
        is_open: bool,
    ) -> Result<Stepped, SessionError> {
        let layout = if self.may_read(replier) {
            next_header(input.waiting(), replier.digests())?
        } else {
            None
        };
        let Some(Layout { before, data, digest }) = layout else {
            return Ok(Stepped::Stuck(Receiving::Header));
        };
        let header = input.waiting();
        let next = if header[0] == pdu::H2C_DATA {
            Receiving::AdmittingData { transfer: self.transfers.resume(header, data)?, bytes: data }
        } else {
            replier.fetched();
            let command = Command::in_header(header);
            let checked = io_command::check(&command, data);
            let id = command.id();
            match checked.and_then(|action| is_open.then_some(action).ok_or(Status::INACCESSIBLE)) {
                Ok(Action::Run(command, cost)) => Receiving::Admitting { id, command, cost },
                Ok(Action::Receive(command)) if data > 0 => {
                    Receiving::AdmittingData { transfer: Transfer::new(command), bytes: data }
                }
                Ok(Action::Receive(command)) => {
                    self.transfers.begin(command, replier)?;
                    Receiving::Header
                }
                Err(status) => Receiving::Discarding { left: data + digest, id, status },
            }
        };
        self.last_data = data;
        input.skip(before);
        if is_open {
            input.enlarge(CONNECTION_INPUT_BYTES);
            replier.out.reserve();
        }
        Ok(Stepped::Next(next))
    }

    /// Whether there is a slot, and `cost` bytes of memory, which are then charged to `share`.
    fn reserve(&self, cost: usize, replier: &Replier, share: &mut Option<&mut Share>) -> bool {
        // A half-done transfer frees its memory only when this command is read past. So with
        // nothing else in flight, the command overdraws the shared memory rather than wait for it.
        let must_go_on = self.transfers.is_half_done() && self.in_flight.count() == 1;
        let must_go_on = must_go_on && !replier.out.has_remaining();
        let mut share = share.as_deref_mut();
        if let Some(share) = share.take_if(|_| must_go_on) {
            share.give_up();
        }
        self.in_flight.reserve_space(cost, &replier.out, share)
    }

    fn admit_data(&mut self, transfer: Transfer, bytes: usize) -> Stepped {
        if transfer.held.is_some() {
            let (start, end) = (transfer.filled, transfer.filled + bytes);
            return Stepped::Next(Receiving::Data { transfer, start, end });
        }
        let slot = self.in_flight.insert(transfer.command.id, transfer.cost());
        let event = Event::PayloadBuffer { length: transfer.command.length };
        Stepped::Event(Receiving::AwaitingBuffer { transfer, bytes, slot }, event)
    }

    pub(crate) fn payload_buffer(&mut self, buffer: AlignedBuf) {
        self.receiving = match std::mem::replace(&mut self.receiving, Receiving::Over) {
            Receiving::AwaitingBuffer { mut transfer, bytes, slot } => {
                assert_eq!(buffer.len(), transfer.command.length, "buffer for another payload");
                transfer.held = Some((slot, buffer));
                Receiving::Data { transfer, start: 0, end: bytes }
            }
            Receiving::Over => Receiving::Over,
            _ => panic!("a buffer was given unasked"),
        };
    }

    fn data(
        &mut self,
        input: &mut Input,
        replier: &mut Replier,
        mut transfer: Transfer,
        std::ops::Range { start, end }: std::ops::Range<usize>,
    ) -> Result<Stepped, SessionError> {
        let (_, buffer) = transfer.held.as_mut().expect("it was admitted");
        transfer.filled += input.take_into(&mut buffer[transfer.filled..end]);
        let digest_bytes = replier.digests().data_bytes();
        let digest = if transfer.filled == end { input.take_slice(digest_bytes) } else { None };
        let Some(digest) = digest else {
            return Ok(Stepped::Stuck(Receiving::Data { transfer, start, end }));
        };
        check_digest(&buffer[start..end], digest)?;
        if end < transfer.command.length {
            self.transfers.pause(transfer);
            return Ok(Stepped::Next(Receiving::Header));
        }
        self.transfers.ask_next(replier);
        let (id, data) = transfer.held.expect("it was admitted");
        let event = match transfer.command.purpose {
            Purpose::Write(range) => {
                Event::Command { id, command: IoCommand::Write { range, data } }
            }
            Purpose::Trim(count) => match io_command::ranges(&data, count) {
                Ok(ranges) => Event::Trim { id, ranges },
                Err(status) => {
                    self.refuse(id, status, replier);
                    return Ok(Stepped::Next(Receiving::Header));
                }
            },
        };
        Ok(Stepped::Event(Receiving::Header, event))
    }

    pub(crate) fn want<'a>(&'a mut self, input: &'a mut Input, replier: &Replier) -> Want<'a> {
        let may_read = self.may_read(replier);
        let ahead = if self.last_data <= READ_AHEAD_PAYLOAD_BYTES { usize::MAX } else { 0 };
        match &mut self.receiving {
            Receiving::Header if may_read => {
                // Padding can make a header longer than usual.
                let is_padded = input.waiting().len() >= NEXT_HEADER_BYTES;
                let limit = if is_padded { usize::MAX } else { ahead.max(NEXT_HEADER_BYTES) };
                Want::read(input.space(limit), &mut [])
            }
            Receiving::Data { transfer, end, .. } if transfer.filled < *end => {
                let (_, buffer) = transfer.held.as_mut().expect("it was admitted");
                Want::read(&mut buffer[transfer.filled..*end], input.space(NEXT_HEADER_BYTES))
            }
            Receiving::Data { .. } => Want::read(input.space(NEXT_HEADER_BYTES), &mut []),
            Receiving::Discarding { .. } => Want::read(input.space(usize::MAX), &mut []),
            _ => Want::Nothing,
        }
    }

    /// Returns how many of `count` received bytes went into a command's buffer.
    pub(crate) fn received(&mut self, count: usize) -> usize {
        let Receiving::Data { transfer, end, .. } = &mut self.receiving else { return 0 };
        let part = count.min(*end - transfer.filled);
        transfer.filled += part;
        part
    }

    pub(crate) fn complete(
        &mut self,
        id: CommandId,
        result: Result<IoReply, IoError>,
        replier: &mut Replier,
    ) {
        let id = self.in_flight.remove(id);
        match result {
            _ if self.is_over() => {}
            Ok(IoReply::Data(parts)) => replier.data(id, parts),
            Ok(IoReply::Done) => replier.respond(id, Status::SUCCESS, 0),
            Ok(IoReply::Status(_)) => panic!("no NVMe command asks for the status of blocks"),
            Err(error) => match Status::of(&error) {
                Some(status) => replier.respond(id, status, 0),
                None => self.end(),
            },
        }
    }

    pub(crate) fn refuse(&mut self, id: CommandId, status: Status, replier: &mut Replier) {
        replier.respond(self.in_flight.remove(id), status, 0);
    }

    pub(crate) fn end(&mut self) {
        self.receiving = Receiving::Over;
    }

    pub(crate) fn is_over(&self) -> bool {
        matches!(self.receiving, Receiving::Over)
    }
}

/// The tag of every R2T.
const TAG: u16 = 0;

/// A command and as much of its data as has come.
struct Transfer {
    command: Incoming,
    /// Its slot and its memory, from its first data on.
    held: Option<(CommandId, AlignedBuf)>,
    /// Bytes that have come.
    filled: usize,
}

impl Transfer {
    fn new(command: Incoming) -> Self {
        Self { command, held: None, filled: 0 }
    }

    /// Bytes of memory that it has yet to get.
    fn cost(&self) -> usize {
        if self.held.is_some() { 0 } else { BufferPool::capacity_of(self.command.length) }
    }
}

/// Commands whose data the target asks for (R2T), until all of it has come (H2CData). The one whose
/// PDU is being read is in [`Receiving`] instead.
///
/// The data that would free memory may lie behind any other command. So a transfer takes memory
/// only when its data begins to arrive, and one is asked for at a time: hosts that sent several in
/// turn could each hold some of the shared memory, and wait for the rest.
#[derive(Default)]
struct Transfers {
    asked: Option<Transfer>,
    waiting: VecDeque<Incoming>,
}

impl Transfers {
    /// Asks for a command's data, now or when an earlier transfer has ended.
    fn begin(&mut self, command: Incoming, replier: &mut Replier) -> Result<(), SessionError> {
        if self.waiting.len() >= usize::from(NVME_QUEUE_ENTRIES_MAX) {
            return Err(SessionError::Sequence("more commands than the queue has entries"));
        }
        self.waiting.push_back(command);
        self.ask_next(replier);
        Ok(())
    }

    /// Asks for the data of the command that has waited longest, unless another one's is due.
    fn ask_next(&mut self, replier: &mut Replier) {
        if self.asked.is_none()
            && let Some(command) = self.waiting.pop_front()
        {
            replier.ready_to_transfer(command.id, TAG, command.length);
            self.asked = Some(Transfer::new(command));
        }
    }

    /// Whether a transfer holds memory, and waits for more of its data.
    fn is_half_done(&self) -> bool {
        self.asked.as_ref().is_some_and(|transfer| transfer.held.is_some())
    }

    /// Takes out the transfer that an H2CData PDU with `data` bytes continues.
    fn resume(&mut self, header: &[u8], data: usize) -> Result<Transfer, SessionError> {
        let transfer = self.asked.take().filter(|_| u16_at(header, 10) == TAG);
        let transfer = transfer.ok_or(SessionError::HeaderField { offset: 10 })?;
        if transfer.command.id != u16_at(header, 8) {
            return Err(SessionError::HeaderField { offset: 8 });
        }
        if data == 0 || u32_at(header, 16) as usize != data {
            return Err(SessionError::HeaderField { offset: 16 });
        }
        let is_next = u32_at(header, 12) as usize == transfer.filled;
        if !is_next || transfer.filled + data > transfer.command.length {
            return Err(SessionError::DataOutOfRange);
        }
        Ok(transfer)
    }

    /// Keeps a transfer until its next PDU.
    fn pause(&mut self, transfer: Transfer) {
        let before = self.asked.replace(transfer);
        assert!(before.is_none(), "a capsule has all of its data");
    }
}
