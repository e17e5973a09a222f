//! One client for both protocols, so that they differ only in their bytes: it sends all that may be
//! in flight in one call, and reads all that has come in one.

use std::io::{Read, Write};
use std::time::{Duration, Instant};

use ballast_e2e::nbd;
use ballast_nvme_tcp::host::Request;
use bytes::{Buf, BufMut, Bytes, BytesMut};

/// Bytes of each volume.
pub const VOLUME_BYTES: u64 = 128 << 20;

/// Bytes of an NVMe command with its header.
const CAPSULE_BYTES: u8 = 72;

/// NVMe/TCP's types of PDU, and the flag of data that no response follows.
const COMMAND: u8 = 4;
const RESPONSE: u8 = 5;
const DATA: u8 = 7;
const SUCCESS: u8 = 8;

/// The opcode, the data's offset in the PDU and the type of the data pointer.
const WRITE: (u8, u8, u8) = (1, CAPSULE_BYTES, 0x01);
const READ: (u8, u8, u8) = (2, 0, 0x5a);

/// A load.
#[derive(Clone, Copy)]
pub struct Work {
    pub name: &'static str,
    pub writes: bool,
    /// Of each request. Small ones are random, large ones sequential.
    pub bytes: usize,
    pub depth: usize,
}

/// What a client speaks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    Nbd,
    Nvme,
}

/// A connection that blocks, and needs no flush.
pub trait Stream: Read + Write {}

impl<S: Read + Write> Stream for S {}

pub struct Client {
    protocol: Protocol,
    stream: Box<dyn Stream>,
    output: BytesMut,
    input: BytesMut,
    space: Vec<u8>,
    data: Bytes,
    sent: u64,
}

impl Client {
    /// Takes over an NBD session or an I/O queue that has no digests and no flow control.
    pub fn new(protocol: Protocol, stream: impl Stream + 'static) -> Self {
        let (output, input) = (BytesMut::new(), BytesMut::new());
        let (space, data) = (vec![0; 1 << 20], vec![0x5a; 1 << 20].into());
        Self { protocol, stream: Box::new(stream), output, input, space, data, sent: 0 }
    }

    /// Runs `work` for `time`, then lets it end. Returns how many requests there were.
    pub fn run(&mut self, work: Work, time: Duration) -> u64 {
        let (end, before, mut in_flight) = (Instant::now() + time, self.sent, 0);
        loop {
            if Instant::now() < end {
                (in_flight..work.depth).for_each(|_| self.submit(work));
                in_flight = work.depth;
            } else if in_flight == 0 {
                return self.sent - before;
            }
            self.exchange();
            while self.complete(work) {
                in_flight -= 1;
            }
        }
    }

    fn submit(&mut self, work: Work) {
        self.sent += 1;
        let is_random = work.bytes == 4096;
        let place =
            if is_random { self.sent.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32 } else { self.sent };
        let offset = place * work.bytes as u64 % VOLUME_BYTES;
        let (output, data) =
            (&mut self.output, &self.data[..if work.writes { work.bytes } else { 0 }]);
        match self.protocol {
            Protocol::Nbd => {
                output.put_slice(&[0x25, 0x60, 0x95, 0x13, 0, 0]);
                output.put_u16(if work.writes { nbd::WRITE } else { nbd::READ });
                output.put_u64(self.sent);
                output.put_u64(offset);
                output.put_u32(work.bytes as u32);
            }
            Protocol::Nvme => {
                let (opcode, data_at, pointer) = if work.writes { WRITE } else { READ };
                output.put_slice(&[COMMAND, 0, CAPSULE_BYTES, data_at]);
                output.put_u32_le(u32::from(CAPSULE_BYTES) + data.len() as u32);
                let mut entry = Request::read(offset / 4096, work.bytes as u32 / 4096).command.0;
                entry[2..4].copy_from_slice(&(self.sent as u16).to_le_bytes());
                (entry[0], entry[39]) = (opcode, pointer);
                output.put_slice(&entry);
            }
        }
        output.put_slice(data);
    }

    fn exchange(&mut self) {
        self.stream.write_all(&self.output).expect("the node reads");
        self.output.clear();
        let count = self.stream.read(&mut self.space).expect("the node answers");
        assert!(count > 0, "the node has closed the connection");
        self.input.extend_from_slice(&self.space[..count]);
    }

    /// Takes one reply, if all of it has come.
    fn complete(&mut self, work: Work) -> bool {
        let header = if self.protocol == Protocol::Nbd { 16 } else { 24 };
        let Some(reply) = self.input.get(..header) else { return false };
        let is_good = match self.protocol {
            Protocol::Nbd => reply[4..8] == [0; 4],
            Protocol::Nvme if work.writes => reply[0] == RESPONSE && reply[22..] == [0; 2],
            Protocol::Nvme => reply[0] == DATA && reply[1] & SUCCESS != 0,
        };
        assert!(is_good, "a request has failed: {reply:?}");
        let length = header + if work.writes { 0 } else { work.bytes };
        let is_there = self.input.len() >= length;
        if is_there {
            self.input.advance(length);
        }
        is_there
    }
}
