//! A target with a volume in memory, which takes its input in pieces of any size and completes
//! commands in any order. The fuzz targets use it too.

use std::collections::BTreeMap;

use ballast_block::command::ReadPart;
use ballast_block::{AlignedBuf, ByteRange, IoCommand, IoError, IoReply, VolumeId};
use ballast_nvme_tcp::authentication::{Challenge, Progress, Verdict};
use ballast_nvme_tcp::names::Subsystem;
use ballast_nvme_tcp::wire::Command;
use ballast_nvme_tcp::{Answer, Controller, Event, Identity, Session, SessionError, Step};
use ballast_session::{CommandId, Want};
use bytes::{Buf, Bytes};

pub const BLOCKS: u64 = 1024;
pub const CONTROLLER: u16 = 65;
/// The response that it takes from a host, and gives itself.
pub const RESPONSE: [u8; 32] = [5; 32];

pub struct Target {
    pub session: Session,
    pub controller: Controller,
    pub is_open: bool,
    /// Whether the host has yet to authenticate.
    pub is_locked: bool,
    /// Whether it has sent the right response.
    pub has_proof: bool,
    pub blocks: BTreeMap<u64, Bytes>,
    /// Commands that have run, and are not completed yet.
    pub done: Vec<(CommandId, Result<IoReply, IoError>)>,
    pub error: Option<SessionError>,
}

impl Target {
    pub fn new() -> Self {
        let subsystem = Some(Subsystem { volume: VolumeId::from_bytes([7; 16]), lease: None });
        let identity = Identity { subsystem, controller: CONTROLLER, read_only: false };
        Self {
            session: Session::default(),
            controller: Controller::new(identity, Default::default()),
            is_open: true,
            is_locked: false,
            has_proof: false,
            blocks: BTreeMap::new(),
            done: Vec::new(),
            error: None,
        }
    }

    /// Takes up to `most` bytes of `input`. Returns whether there was any to take, and space for
    /// it.
    pub fn receive(&mut self, input: &mut &[u8], most: usize) -> bool {
        self.handle_events();
        let Want::Read { first, .. } = self.session.want() else { return false };
        let count = first.len().min(input.len()).min(most);
        input.copy_to_slice(&mut first[..count]);
        self.session.received(count);
        self.handle_events();
        count > 0
    }

    /// Completes the `nth` command that has run, counted round. Returns whether there was one.
    pub fn complete(&mut self, nth: usize) -> bool {
        let Some(index) = nth.checked_rem(self.done.len()) else { return false };
        let (id, result) = self.done.remove(index);
        self.session.complete(id, result);
        true
    }

    pub fn sent(&mut self) -> Bytes {
        let replies = self.session.replies();
        replies.copy_to_bytes(replies.remaining())
    }

    fn handle_events(&mut self) {
        loop {
            match self.session.next_event(self.is_open) {
                Ok(None) => return,
                Err(error) => self.error = Some(error),
                Ok(Some(Event::Authentication(progress))) => self.authenticate(progress),
                Ok(Some(Event::Connect(names))) if self.is_locked => {
                    let challenge = Challenge { value: [3; 32], sequence: 9 };
                    self.session.challenge(CONTROLLER, names, challenge);
                }
                Ok(Some(event)) if self.is_locked => panic!("{event:?} before the authentication"),
                Ok(Some(Event::Connect(_))) => self.session.connected(Ok(CONTROLLER)),
                Ok(Some(Event::Admin(command))) => self.admin(&command),
                Ok(Some(Event::PayloadBuffer { length })) => {
                    self.session.payload_buffer(AlignedBuf::zeroed(length));
                }
                Ok(Some(Event::Command { id, command })) => {
                    let result = self.run(command);
                    self.done.push((id, result));
                }
                Ok(Some(Event::Trim { id, ranges })) => {
                    let mut trims = ranges.into_iter().map(|range| IoCommand::Trim { range });
                    let result = trims.try_fold(IoReply::Done, |_, trim| self.run(trim));
                    self.done.push((id, result));
                }
            }
        }
    }

    fn authenticate(&mut self, progress: Progress) {
        match progress {
            Progress::Claimed(claim) => {
                self.has_proof = claim.response == RESPONSE;
                let right = Verdict::Right(claim.to_sign.map(|_| RESPONSE));
                self.session.judged(if self.has_proof { right } else { Verdict::Wrong });
            }
            Progress::Done => {
                assert!(self.has_proof, "a host is let in without its response");
                self.is_locked = false;
            }
            Progress::Failed(_) => {}
        }
    }

    fn admin(&mut self, command: &Command) {
        let answer = match self.controller.command(command) {
            Step::Answer(answer) => Some(answer),
            Step::Held => None,
            Step::Enabled | Step::Disabled => Some(Answer::Done(0)),
            Step::NeedsSize => Some(self.controller.namespace(Some(BLOCKS * 4096))),
            Step::NeedsPaths => Some(self.controller.discovery_log(command, &[])),
        };
        let answer = answer.map(|answer| (command.id(), answer));
        for (id, answer) in answer.into_iter().chain(self.controller.next_event()) {
            self.session.answer(id, answer);
        }
    }

    fn run(&mut self, command: IoCommand) -> Result<IoReply, IoError> {
        assert!(self.is_open, "a standby runs nothing");
        match command {
            IoCommand::Read { range } => {
                let part = |block| {
                    self.blocks.get(&block).cloned().map_or(ReadPart::Hole(4096), ReadPart::Data)
                };
                return Ok(IoReply::Data(blocks_of(range)?.map(part).collect()));
            }
            IoCommand::Write { range, data } => {
                assert_eq!(data.len() as u64, range.length);
                self.blocks
                    .extend(blocks_of(range)?.zip(data.chunks(4096).map(Bytes::copy_from_slice)));
            }
            IoCommand::Trim { range } | IoCommand::WriteZeroes { range, .. } => {
                let trimmed = blocks_of(range)?;
                self.blocks.retain(|block, _| !trimmed.contains(block));
            }
            IoCommand::Flush => {}
            IoCommand::BlockStatus { .. } => panic!("NVMe has no such command"),
        }
        Ok(IoReply::Done)
    }
}

fn blocks_of(range: ByteRange) -> Result<std::ops::Range<u64>, IoError> {
    assert!(range.length > 0 && (range.offset | range.length).is_multiple_of(4096), "{range:?}");
    let blocks = range.offset / 4096..range.end() / 4096;
    if blocks.end > BLOCKS { Err(IoError::RangeOutside) } else { Ok(blocks) }
}
