//! Turns a prefix of a recording into a file that a power loss at that point could have left.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::Bytes;

use super::{Event, Log};
use crate::raft_runtime::splitmix;

/// The unit that a disk writes atomically, in bytes.
const SECTOR: usize = 512;

impl Log {
    /// Writes to `image` what file number `file` may hold after a power loss right after the first
    /// `events` events. Every write that had returned `Ok` is present; where two overlap, the one
    /// that returned last wins. If `torn` is `None`, all other writes are absent. Otherwise that
    /// seed picks a subset of each one's sectors, and whether they land before or after concurrent
    /// writes.
    ///
    /// `image` is created from scratch, unless the file existed before it was first opened: then
    /// `image` must be a copy of the file from that time.
    ///
    /// # Errors
    /// From writing `image`. `InvalidInput` when no such file was opened within the prefix.
    pub fn replay_prefix(
        &self,
        file: usize,
        events: usize,
        torn: Option<u64>,
        image: &Path,
    ) -> io::Result<()> {
        let prefix = &self.events[..events.min(self.events.len())];
        let opened = prefix.iter().find_map(|event| match event {
            Event::Opened { file: number, size, new } if *number == file => Some((*size, *new)),
            _ => None,
        });
        let Some((size, new)) = opened else {
            let problem = format!("file {file} is not opened in the first {events} events");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, problem));
        };
        let target = OpenOptions::new().write(true).create(new).truncate(new).open(image)?;
        target.set_len(size)?;
        let durable = BTreeSet::from_iter(prefix.iter().filter_map(|event| match event {
            Event::Finished { write, durable: true } => Some(write),
            _ => None,
        }));
        // Offset and data of each write to this file, by write number.
        let mut writes = BTreeMap::new();
        let mut dice = torn.map(Dice);
        // Torn writes that land after all writes that finished while they were in flight.
        let mut late = Vec::new();
        for event in prefix {
            match event {
                Event::Started { write, file: number, offset, parts } if *number == file => {
                    writes.insert(write, (*offset, parts));
                    if let Some(dice) = dice.as_mut()
                        && !durable.contains(write)
                    {
                        let sectors = survivors(*offset, parts, dice);
                        if dice.choose() {
                            put(&target, &sectors)?;
                        } else {
                            late.push(sectors);
                        }
                    }
                }
                Event::Finished { write, durable: true } => {
                    if let Some((offset, parts)) = writes.get(write) {
                        put(&target, &[(*offset, parts.concat().into())])?;
                    }
                }
                Event::Discarded { file: number, offset, length } if *number == file => {
                    if let Some(dice) = dice.as_mut()
                        && dice.choose()
                    {
                        let zeroes = Bytes::from(vec![0; *length as usize]);
                        put(&target, &[(*offset, zeroes)])?;
                    }
                }
                _ => {}
            }
        }
        for sectors in late {
            put(&target, &sectors)?;
        }
        // A write past the end was refused, so it must not grow the image.
        target.set_len(size)?;
        target.sync_all()
    }
}

/// The sectors of a write that reached the disk.
fn survivors(offset: u64, parts: &[Bytes], dice: &mut Dice) -> Vec<(u64, Bytes)> {
    let bytes: Bytes = parts.concat().into();
    // Draw a survival chance per write, so that some barely start and others nearly finish.
    let chance = dice.roll() % 257;
    let sectors = (0..bytes.len()).step_by(SECTOR);
    sectors
        .filter(|_| dice.roll() % 256 < chance)
        .map(|at| (offset + at as u64, bytes.slice(at..bytes.len().min(at + SECTOR))))
        .collect()
}

fn put(target: &std::fs::File, pieces: &[(u64, Bytes)]) -> io::Result<()> {
    pieces.iter().try_for_each(|(offset, bytes)| target.write_all_at(bytes, *offset))
}

/// Numbers from a seed.
struct Dice(u64);

impl Dice {
    fn roll(&mut self) -> u64 {
        let (next, output) = splitmix(self.0);
        self.0 = next;
        output
    }

    fn choose(&mut self) -> bool {
        self.roll() >> 63 == 1
    }
}
