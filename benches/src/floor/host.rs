//! As little of NBD as fio needs for writes of whole blocks.

use std::io::{self, BufReader, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;

use ballast_block::BLOCK_SIZE;
use bytes::{Buf, BufMut};
use nix::poll::{PollFd, PollFlags, poll};

use crate::round::{BLOCKS_MAX, Round};

/// The largest write, in blocks. A round takes another write while it has room for such a one.
const WRITE_BLOCKS_MAX: usize = BLOCKS_MAX / 2;

/// How long a round waits for a write that is expected, in milliseconds.
const GATHER_MS: u8 = 1;

const EXPORT_BYTES: u64 = 1 << 40;
const OPTION_GO: u32 = 7;
const OPTION_REPLY_MAGIC: u64 = 0x3_e889_0455_65a9;
const REPLY_ACK: u32 = 1;
const REPLY_INFO: u32 = 3;
const REPLY_UNSUPPORTED: u32 = 0x8000_0001;
const COMMAND_WRITE: u16 = 1;
const SIMPLE_REPLY_MAGIC: u32 = 0x6744_6698;
const SIMPLE_REPLY_BYTES: usize = 16;

/// One session.
pub struct Host {
    input: BufReader<UnixStream>,
    /// The replies to the current round.
    replies: Vec<u8>,
    /// Writes of the last round. Their successors are on the way.
    expected: usize,
}

impl Host {
    /// Refuses every option but the one that opens the export.
    pub fn greet(stream: UnixStream) -> io::Result<Self> {
        let input = BufReader::with_capacity(64 << 10, stream);
        let mut host = Self { input, replies: Vec::new(), expected: 0 };
        // The flag asks for the fixed newstyle handshake.
        host.input.get_mut().write_all(b"NBDMAGICIHAVEOPT\0\x01")?;
        host.read::<4>()?;
        loop {
            let header = host.read::<16>()?;
            let (option, length) = ((&header[8..]).get_u32(), (&header[12..]).get_u32());
            io::copy(&mut (&mut host.input).take(length.into()), &mut io::sink())?;
            if option == OPTION_GO {
                let export = [&[0, 0][..], &EXPORT_BYTES.to_be_bytes(), &[0, 1]].concat();
                host.reply_to_option(option, REPLY_INFO, &export)?;
                host.reply_to_option(option, REPLY_ACK, &[])?;
                return Ok(host);
            }
            host.reply_to_option(option, REPLY_UNSUPPORTED, &[])?;
        }
    }

    fn reply_to_option(&mut self, option: u32, kind: u32, data: &[u8]) -> io::Result<()> {
        let mut reply = OPTION_REPLY_MAGIC.to_be_bytes().to_vec();
        [option, kind, data.len() as u32].into_iter().for_each(|word| reply.put_u32(word));
        reply.put_slice(data);
        self.input.get_mut().write_all(&reply)
    }

    fn read<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.input.read_exact(&mut bytes).map(|()| bytes)
    }

    /// Fills `round` with at least one write.
    pub fn gather(&mut self, round: &mut Round) -> io::Result<()> {
        round.clear();
        loop {
            let request = self.read::<28>()?;
            let (command, length) =
                ((&request[6..]).get_u16(), (&request[24..]).get_u32() as usize);
            let blocks = length / BLOCK_SIZE;
            if command != COMMAND_WRITE
                || blocks * BLOCK_SIZE != length
                || blocks > WRITE_BLOCKS_MAX
            {
                return Err(io::Error::other(format!("command {command} of {length} bytes")));
            }
            round.add(&mut self.input, blocks)?;
            self.replies.put_u32(SIMPLE_REPLY_MAGIC);
            self.replies.put_u32(0);
            self.replies.put_slice(&request[8..16]);
            if round.blocks() + WRITE_BLOCKS_MAX > BLOCKS_MAX || !self.has_more()? {
                return Ok(());
            }
        }
    }

    fn has_more(&self) -> io::Result<bool> {
        let is_expected = self.replies.len() / SIMPLE_REPLY_BYTES < self.expected;
        let socket = PollFd::new(self.input.get_ref().as_fd(), PollFlags::POLLIN);
        let wait_ms = if is_expected { GATHER_MS } else { 0 };
        Ok(!self.input.buffer().is_empty() || poll(&mut [socket], wait_ms)? > 0)
    }

    /// Answers the writes of the round.
    pub fn answer(&mut self) -> io::Result<()> {
        self.input.get_mut().write_all(&self.replies)?;
        self.expected = self.replies.len() / SIMPLE_REPLY_BYTES;
        self.replies.clear();
        Ok(())
    }
}
