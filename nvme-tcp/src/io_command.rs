//! Checks the commands of an I/O queue, and turns them into what a volume runs.
//!
//! Knows no volume's size: its leader refuses what lies beyond the end. Write path, step 2.

use ballast_block::buffer::BufferPool;
use ballast_block::geometry::{BLOCK_SIZE, BLOCK_SIZE_U64};
use ballast_block::limits::{TRANSFER_BYTES_MAX, VOLUME_BYTES_MAX};
use ballast_block::{ByteRange, IoCommand};

use crate::limits::NVME_TRIM_BLOCKS_MAX;
use crate::status::Status;
use crate::wire::{ALL_NAMESPACES, Command, NAMESPACE, io, sgl, u32_at, u64_at};

/// Bytes of one range of Dataset Management.
pub(crate) const RANGE_BYTES: usize = 16;

/// The attribute of Dataset Management that trims. The others are hints.
pub(crate) const DEALLOCATE: u32 = 0x04;

/// The bit of Write Zeroes that lets the blocks be freed.
const MAY_DEALLOCATE: u32 = 1 << 25;

pub(crate) enum Action {
    /// To be run. The buffer of its reply will take so many bytes.
    Run(IoCommand, usize),
    Receive(Incoming),
}

/// A command that comes with data.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Incoming {
    /// The host's number for it.
    pub(crate) id: u16,
    pub(crate) length: usize,
    pub(crate) purpose: Purpose,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Purpose {
    Write(ByteRange),
    /// So many ranges to trim. The data may be longer: Linux always sends 4 KiB.
    Trim(usize),
}

/// Checks a command whose capsule has `in_capsule` bytes of data.
pub(crate) fn check(command: &Command, in_capsule: usize) -> Result<Action, Status> {
    let opcode = command.opcode();
    let known = [io::FLUSH, io::WRITE, io::READ, io::WRITE_ZEROES, io::DATASET_MANAGEMENT];
    if !known.contains(&opcode) {
        return Err(Status::INVALID_OPCODE);
    }
    if command.is_fused() {
        return Err(Status::INVALID_FIELD);
    }
    let namespace = command.namespace();
    if namespace != NAMESPACE && (opcode, namespace) != (io::FLUSH, ALL_NAMESPACES) {
        return Err(Status::INVALID_NAMESPACE);
    }
    let range = || range_of(command.qword(10), u64::from(command.dword(12) & 0xffff) + 1);
    match opcode {
        io::WRITE => receive(command, in_capsule, Purpose::Write(transferred(command, range()?)?)),
        io::DATASET_MANAGEMENT => {
            let count = (command.dword(10) & 0xff) as usize + 1;
            if !(count * RANGE_BYTES..=BLOCK_SIZE).contains(&command.data_length()) {
                return Err(Status::INVALID_LENGTH);
            }
            let trims = command.dword(11) & DEALLOCATE != 0;
            receive(command, in_capsule, Purpose::Trim(if trims { count } else { 0 }))
        }
        _ if in_capsule > 0 => Err(Status::INVALID_SGL),
        io::READ if command.sgl_type() != sgl::TRANSPORT => Err(Status::INVALID_SGL),
        io::READ => {
            let range = transferred(command, range()?)?;
            let cost = BufferPool::capacity_of(command.data_length());
            Ok(Action::Run(IoCommand::Read { range }, cost))
        }
        io::WRITE_ZEROES => {
            let may_unmap = command.dword(12) & MAY_DEALLOCATE != 0;
            Ok(Action::Run(IoCommand::WriteZeroes { range: range()?, may_unmap }, 0))
        }
        _ => Ok(Action::Run(IoCommand::Flush, 0)),
    }
}

fn range_of(start: u64, count: u64) -> Result<ByteRange, Status> {
    match start.checked_add(count) {
        Some(end) if end <= VOLUME_BYTES_MAX / BLOCK_SIZE_U64 => {
            Ok(ByteRange::new(start * BLOCK_SIZE_U64, count * BLOCK_SIZE_U64))
        }
        _ => Err(Status::OUT_OF_RANGE),
    }
}

/// Checks that `range` is one transfer, and as long as the command's data.
fn transferred(command: &Command, range: ByteRange) -> Result<ByteRange, Status> {
    if range.length > TRANSFER_BYTES_MAX as u64 {
        return Err(Status::INVALID_FIELD);
    }
    if range.length == command.data_length() as u64 {
        Ok(range)
    } else {
        Err(Status::INVALID_LENGTH)
    }
}

fn receive(command: &Command, in_capsule: usize, purpose: Purpose) -> Result<Action, Status> {
    match command.sgl_type() {
        sgl::IN_CAPSULE if command.has_in_capsule(in_capsule) => {}
        sgl::IN_CAPSULE => return Err(Status::INVALID_LENGTH),
        sgl::TRANSPORT if in_capsule == 0 => {}
        _ => return Err(Status::INVALID_SGL),
    }
    Ok(Action::Receive(Incoming { id: command.id(), length: command.data_length(), purpose }))
}

/// The first `count` ranges in the data of Dataset Management, without the empty ones.
pub(crate) fn ranges(data: &[u8], count: usize) -> Result<Vec<ByteRange>, Status> {
    let all = data.as_chunks::<RANGE_BYTES>().0.iter().take(count);
    let all = all.map(|range| (u64_at(range, 8), u64::from(u32_at(range, 4))));
    if all.clone().map(|(_, blocks)| blocks).sum::<u64>() > u64::from(NVME_TRIM_BLOCKS_MAX) {
        return Err(Status::INVALID_FIELD);
    }
    all.filter(|&(_, blocks)| blocks > 0).map(|(start, blocks)| range_of(start, blocks)).collect()
}
