//! The PDUs that go to a host: responses, data, requests for data, and the termination request.
//!
//! Never copies the data of a read. Write path, step 8.

use ballast_block::command::ReadPart;
use ballast_block::limits::TRANSFER_BYTES_MAX;
use ballast_session::ReplyQueue;
use bytes::BufMut;

use crate::status::Status;
use crate::wire::{Digests, Framing, IC_BYTES, SHORT_HEADER_BYTES, flag, pdu, set};

/// Encodes a queue's replies as its host has negotiated, and keeps them until they are sent.
pub(crate) struct Replier {
    pub(crate) out: ReplyQueue,
    framing: Framing,
    queue: u16,
    /// The submission queue's entries, and its head. `None` without flow control.
    flow: Option<(u16, u16)>,
}

impl Replier {
    pub(crate) fn new() -> Self {
        Self {
            out: ReplyQueue::unreserved(),
            framing: Framing::PLAIN,
            queue: 0,
            flow: Some((u16::MAX, 0)),
        }
    }

    pub(crate) fn digests(&self) -> Digests {
        self.framing.digests
    }

    /// Answers ICReq. The data of hosts needs no alignment: Linux supports none.
    pub(crate) fn initialized(&mut self, framing: Framing) {
        let mut specific = [0; IC_BYTES - 8];
        specific[3] = framing.digests.bits();
        set(&mut specific, 4, &(TRANSFER_BYTES_MAX as u32).to_le_bytes());
        self.out.put(|out| Framing::PLAIN.put_header(out, (pdu::IC_RESP, 0), &specific, 0));
        self.framing = framing;
    }

    /// Notes what Connect has asked for. `entries` is `None` without flow control.
    pub(crate) fn connected(&mut self, queue: u16, entries: Option<u16>) {
        (self.queue, self.flow) = (queue, entries.map(|entries| (entries, 1)));
    }

    /// Notes that a command was taken from the submission queue.
    pub(crate) fn fetched(&mut self) {
        if let Some((entries, head)) = &mut self.flow {
            *head = (*head + 1) % *entries;
        }
    }

    pub(crate) fn respond(&mut self, id: u16, status: Status, result: u64) {
        let mut entry = [0; 16];
        let mut fields = &mut entry[..];
        fields.put_u64_le(result);
        fields.put_u16_le(self.flow.map_or(u16::MAX, |(_, head)| head));
        fields.put_u16_le(self.queue);
        fields.put_u16_le(id);
        fields.put_u16_le(status.0 << 1);
        self.out.put(|out| self.framing.put_header(out, (pdu::RESPONSE, 0), &entry, 0));
    }

    /// Completes a command with its data, in one PDU. Without flow control no response follows.
    pub(crate) fn data(&mut self, id: u16, parts: Vec<ReadPart>) {
        let length = parts.iter().map(ReadPart::len).sum::<u64>() as usize;
        assert!((1..=TRANSFER_BYTES_MAX).contains(&length), "a transfer of {length} bytes");
        let flags = flag::LAST | if self.flow.is_none() { flag::SUCCESS } else { 0 };
        let specific = transfer(id, 0, 0, length);
        self.out.put(|out| self.framing.put_header(out, (pdu::C2H_DATA, flags), &specific, length));
        let digest = self.framing.digests.data.then(|| digest_of(&parts));
        parts.into_iter().for_each(|part| self.out.put_part(part));
        if let Some(digest) = digest {
            self.out.put(|out| out.put_u32_le(digest));
        }
        if self.flow.is_some() {
            self.respond(id, Status::SUCCESS, 0);
        }
    }

    /// Asks for all `length` bytes of a command's data, under `tag`.
    pub(crate) fn ready_to_transfer(&mut self, id: u16, tag: u16, length: usize) {
        let specific = transfer(id, tag, 0, length);
        self.out.put(|out| self.framing.put_header(out, (pdu::R2T, 0), &specific, 0));
    }

    /// Queues the termination request, which has no digests and quotes the offending `header`.
    pub(crate) fn terminate(&mut self, (status, information): (u16, u32), header: &[u8]) {
        let header = &header[..header.len().min(IC_BYTES)];
        self.out.put(|out| {
            out.put_slice(&[pdu::C2H_TERM, 0, SHORT_HEADER_BYTES as u8, 0]);
            out.put_u32_le((SHORT_HEADER_BYTES + header.len()) as u32);
            out.put_u16_le(status);
            out.put_u32_le(information);
            out.put_bytes(0, 10);
            out.put_slice(header);
        });
    }
}

/// The specific header of R2T, C2HData and H2CData.
pub(crate) fn transfer(id: u16, tag: u16, offset: usize, length: usize) -> [u8; 16] {
    let mut specific = [0; 16];
    let mut fields = &mut specific[..];
    fields.put_u16_le(id);
    fields.put_u16_le(tag);
    fields.put_u32_le(offset as u32);
    fields.put_u32_le(length as u32);
    specific
}

fn digest_of(parts: &[ReadPart]) -> u32 {
    static ZEROES: [u8; 4096] = [0; 4096];
    parts.iter().fold(0, |digest, part| match part {
        ReadPart::Data(bytes) => crc32c::crc32c_append(digest, bytes),
        &ReadPart::Hole(length) => (0..length).step_by(ZEROES.len()).fold(digest, |digest, at| {
            crc32c::crc32c_append(digest, &ZEROES[..ZEROES.len().min((length - at) as usize)])
        }),
    })
}
