//! The writes that are replicated together, and the file that they are appended to.

use std::fs::{File, OpenOptions};
use std::io::{self, IoSlice, Read, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};

use ballast_block::checksum::block_crcs;
use ballast_block::{AlignedBuf, BLOCK_SIZE};
use nix::libc::{O_DIRECT, O_DSYNC};

/// Blocks of one round: their checksums fit a header block.
pub const BLOCKS_MAX: usize = 512;

/// The log is written round and round, in bytes.
const LOG_BYTES: u64 = 64 << 20;

/// A header block with the number of blocks and their checksums, and then the blocks.
pub struct Round {
    bytes: AlignedBuf,
    blocks: usize,
}

impl Round {
    pub fn new() -> Self {
        Self { bytes: AlignedBuf::zeroed((1 + BLOCKS_MAX) * BLOCK_SIZE), blocks: 0 }
    }

    pub fn blocks(&self) -> usize {
        self.blocks
    }

    pub fn clear(&mut self) {
        self.blocks = 0;
    }

    /// Adds `blocks` of a host, which must fit.
    pub fn add(&mut self, input: &mut impl Read, blocks: usize) -> io::Result<()> {
        let (header, payload) = self.bytes.split_at_mut(BLOCK_SIZE);
        let payload = &mut payload[self.blocks * BLOCK_SIZE..][..blocks * BLOCK_SIZE];
        input.read_exact(payload)?;
        let (words, _) = header.as_chunks_mut();
        for (word, crc) in words[1 + self.blocks..].iter_mut().zip(block_crcs(payload)) {
            *word = crc.to_le_bytes();
        }
        self.blocks += blocks;
        words[0] = (self.blocks as u32).to_le_bytes();
        Ok(())
    }

    /// Sends the used part of the header, and the blocks.
    pub fn send(&self, output: &mut impl Write) -> io::Result<()> {
        let (header, payload) = self.stored().split_at(BLOCK_SIZE);
        let mut parts = &mut [&header[..4 * (1 + self.blocks)], payload].map(IoSlice::new)[..];
        while !parts.is_empty() {
            let sent = output.write_vectored(parts)?;
            IoSlice::advance_slices(&mut parts, sent);
        }
        Ok(())
    }

    /// Receives what [`Self::send`] has sent, and checks it.
    pub fn receive(&mut self, input: &mut impl Read) -> io::Result<()> {
        let (header, payload) = self.bytes.split_at_mut(BLOCK_SIZE);
        let (words, _) = header.as_chunks_mut();
        input.read_exact(&mut words[0])?;
        self.blocks = (u32::from_le_bytes(words[0]) as usize).min(BLOCKS_MAX);
        let (crcs, payload) =
            (&mut words[1..=self.blocks], &mut payload[..self.blocks * BLOCK_SIZE]);
        input.read_exact(crcs.as_flattened_mut())?;
        input.read_exact(payload)?;
        match block_crcs(payload).eq(crcs.iter().copied().map(u32::from_le_bytes)) {
            true => Ok(()),
            false => Err(io::Error::other("a block fails its checksum")),
        }
    }

    fn stored(&self) -> &[u8] {
        &self.bytes[..(1 + self.blocks) * BLOCK_SIZE]
    }
}

/// A file whose writes are durable when they return.
pub struct Log {
    file: File,
    end: u64,
}

impl Log {
    /// Writes the file in full, so that no later write allocates.
    pub fn create(path: &str) -> io::Result<Self> {
        let mut options = OpenOptions::new();
        let file =
            options.write(true).create_new(true).custom_flags(O_DIRECT | O_DSYNC).open(path)?;
        file.write_all_at(&AlignedBuf::zeroed(LOG_BYTES as usize), 0)?;
        Ok(Self { file, end: 0 })
    }

    pub fn append(&mut self, round: &Round) -> io::Result<()> {
        let length = round.stored().len() as u64;
        let at = if self.end + length > LOG_BYTES { 0 } else { self.end };
        self.end = at + length;
        self.file.write_all_at(round.stored(), at)
    }
}
