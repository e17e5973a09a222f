//! Reads blocks back and checks them against the journal: unanswered writes after a broken
//! connection, and everything at the end.
//!
//! One request at a time; never writes.

use std::io;
use std::ops::Range;
use std::time::Instant;

use ballast_pattern::{BLOCK, Content};

use crate::client::{Client, ClientError, Command};
use crate::load::Load;

/// Blocks in one read of the final pass: 1 MiB.
const RUN: usize = 256;

/// Reads back every write left unanswered on an earlier connection.
///
/// # Errors
/// When this connection breaks too; the remaining writes stay unsettled.
pub fn settle(load: &Load, client: &Client) -> Result<(), ClientError> {
    let unsettled = load.state().journal.unsettled();
    for write in unsettled {
        let found =
            read(load, client, write.blocks.clone()).map_err(|error| client.broken(error))?;
        load.state().journal.settle(&write, &found);
    }
    Ok(())
}

/// Reads the whole region and compares it with the journal.
pub fn everything(load: &Load, client: &Client) -> Result<(), ClientError> {
    settle(load, client)?;
    let total = load.state().journal.len();
    for first in (0..total).step_by(RUN) {
        let blocks = first..(first + RUN).min(total);
        let found = read(load, client, blocks.clone()).map_err(|error| client.broken(error))?;
        let mut state = load.state();
        for (block, content) in blocks.zip(found) {
            if state.journal.is_known(block) {
                state.journal.observed(block, content);
            }
        }
    }
    Ok(())
}

fn read(load: &Load, client: &Client, blocks: Range<usize>) -> io::Result<Vec<Content>> {
    let cookie = u64::MAX - blocks.start as u64;
    let mut data = vec![0; blocks.len() * BLOCK];
    let offset = (blocks.start * BLOCK) as u64;
    client.send(Command::Read, cookie, offset, data.len() as u32, &[])?;
    let start = Instant::now();
    let should_stop = || start.elapsed() > load.settings.patience();
    let (answered, error) = client.reply(&should_stop)?;
    if answered != cookie || error != 0 {
        return Err(io::Error::other(format!("read of blocks {blocks:?}: error {error}")));
    }
    client.fill(&mut data, &should_stop)?;
    Ok(load.recognise(blocks.start, &data))
}
