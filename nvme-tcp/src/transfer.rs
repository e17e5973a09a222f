//! Commands whose data the target asks for (R2T), until all of it has come (H2CData).
//!
//! The data that would free memory may lie behind any other command. So a transfer takes memory
//! only when its data begins to arrive, and one is asked for at a time: hosts that sent several in
//! turn could each hold some of the shared memory, and wait for the rest.

use std::collections::VecDeque;

use ballast_block::AlignedBuf;
use ballast_session::CommandId;

use crate::error::SessionError;
use crate::io_command::Incoming;
use crate::limits::NVME_QUEUE_ENTRIES_MAX;
use crate::reply::Replier;
use crate::wire::{u16_at, u32_at};

/// The tag of every R2T.
const TAG: u16 = 0;

/// A command and as much of its data as has come.
pub(crate) struct Transfer {
    pub(crate) command: Incoming,
    /// Its slot and its memory, from its first data on.
    pub(crate) held: Option<(CommandId, AlignedBuf)>,
    /// Bytes that have come.
    pub(crate) filled: usize,
}

impl Transfer {
    pub(crate) fn new(command: Incoming) -> Self {
        Self { command, held: None, filled: 0 }
    }
}

/// The transfers of a queue, except the one whose PDU is being read.
#[derive(Default)]
pub(crate) struct Transfers {
    asked: Option<Transfer>,
    waiting: VecDeque<Incoming>,
}

impl Transfers {
    /// Asks for a command's data, now or when an earlier transfer has ended.
    pub(crate) fn begin(
        &mut self,
        command: Incoming,
        replier: &mut Replier,
    ) -> Result<(), SessionError> {
        if self.waiting.len() >= usize::from(NVME_QUEUE_ENTRIES_MAX) {
            return Err(SessionError::Sequence("more commands than the queue has entries"));
        }
        self.waiting.push_back(command);
        self.ask_next(replier);
        Ok(())
    }

    /// Asks for the data of the command that has waited longest, unless another one's is due.
    pub(crate) fn ask_next(&mut self, replier: &mut Replier) {
        if self.asked.is_none()
            && let Some(command) = self.waiting.pop_front()
        {
            replier.ready_to_transfer(command.id, TAG, command.length);
            self.asked = Some(Transfer::new(command));
        }
    }

    /// Whether a transfer holds memory, and waits for more of its data.
    pub(crate) fn is_half_done(&self) -> bool {
        self.asked.as_ref().is_some_and(|transfer| transfer.held.is_some())
    }

    /// Takes out the transfer that an H2CData PDU with `data` bytes continues.
    pub(crate) fn resume(&mut self, header: &[u8], data: usize) -> Result<Transfer, SessionError> {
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
    pub(crate) fn pause(&mut self, transfer: Transfer) {
        let before = self.asked.replace(transfer);
        assert!(before.is_none(), "a capsule has all of its data");
    }
}
