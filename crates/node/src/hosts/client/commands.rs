//! Cuts a host's command into operations that each fit one log entry, and joins their replies.
//! Step 2 of a write.
//!
//! Reads and writes come from `crates/node/src/hosts/nbd/mod.rs` and
//! `crates/node/src/hosts/nvme/io_queue.rs`. Each operation continues in
//! `crates/node/src/hosts/client/part.rs`, or for a snapshot in
//! `crates/node/src/hosts/client/reads.rs`.

use std::time::Duration;

use ballast_block::command::{ReadPart, StatusExtent};
use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_block::{ByteRange, IoCommand, IoError, IoReply};
use ballast_volume::operation::{Operation, OperationReply};
use ballast_volume::split;
use bytes::Bytes;
use futures_util::future::join_all;

use super::VolumeClient;
use crate::hosts::meters;
use crate::hosts::operate::SnapshotQuery;
use crate::limits::{CLONE_TRIM_BLOCKS_MAX, STATUS_BYTES_MAX};

/// Minimum time that a request waits before a full pool ends its session.
const HELD_MIN: Duration = Duration::from_secs(10);

impl VolumeClient {
    pub async fn run(&self, command: IoCommand) -> Result<IoReply, IoError> {
        let kind = meters::kind_of(&command);
        let is_read = matches!(command, IoCommand::Read { .. } | IoCommand::BlockStatus { .. });
        let env = &self.hosts.env;
        let start = env.now();
        let result = self.execute(command).await;
        let now = env.now();
        self.hosts.meters.note(&self.meter, kind, result.is_ok(), now.since(start));
        self.hosts.pace.note_command(now, now.since(start), is_read);
        result
    }

    /// Runs a command for a host that resends unanswered ones. A full pool or a lost majority ends
    /// the session instead of failing the command, which the host's file system would treat as a
    /// disk error.
    pub(crate) async fn run_holding(&self, command: IoCommand) -> Result<IoReply, IoError> {
        let (env, begun) = (&self.hosts.env, self.hosts.env.now());
        match self.run(command).await {
            Err(IoError::NoSpace | IoError::TimedOut) => {
                // A node may be configured to refuse at once. Keep the host from reconnecting in a
                // tight loop.
                env.sleep(HELD_MIN.saturating_sub(env.now().since(begun))).await;
                Err(IoError::ShuttingDown)
            }
            result => result,
        }
    }

    pub(super) async fn execute(&self, command: IoCommand) -> Result<IoReply, IoError> {
        let writes = !matches!(
            command,
            IoCommand::Read { .. } | IoCommand::Flush | IoCommand::BlockStatus { .. }
        );
        if writes && self.read_only {
            return Err(IoError::ReadOnly);
        }
        match command {
            // Every completed write is durable on a majority: nothing is left to flush.
            IoCommand::Flush => Ok(IoReply::Done),
            IoCommand::Read { range } => self.read(range).await,
            IoCommand::BlockStatus { range } => Box::pin(self.status(range)).await,
            IoCommand::Write { range, data } => self.write(range, data.freeze()).await,
            IoCommand::Trim { range } | IoCommand::WriteZeroes { range, .. } => {
                let operations = split::trim(range);
                self.run_all(if self.is_clone { shorten_trims(operations) } else { operations })
                    .await
            }
        }
    }

    async fn read(&self, range: ByteRange) -> Result<IoReply, IoError> {
        if split::is_one_piece(range) {
            let reply = self.query(SnapshotQuery::Read(range)).await?;
            let OperationReply::Data(parts, _) = reply else {
                unreachable!("a read is answered with data");
            };
            return Ok(IoReply::Data(parts));
        }
        let operations = split::pieces(range).map(|piece| self.query(SnapshotQuery::Read(piece)));
        let mut parts: Vec<ReadPart> = Vec::new();
        for reply in join_all(operations).await {
            let OperationReply::Data(mut more, _) = reply? else {
                unreachable!("a read is answered with data");
            };
            parts.append(&mut more);
        }
        Ok(IoReply::Data(parts))
    }

    async fn write(&self, range: ByteRange, data: Bytes) -> Result<IoReply, IoError> {
        if split::is_one_piece(range) {
            self.run_at_leader(Operation::write(range.offset, data)).await?;
            return Ok(IoReply::Done);
        }
        let operations = split::pieces(range).map(|piece| {
            let at = usize::try_from(piece.offset - range.offset).expect("a request fits memory");
            let length = usize::try_from(piece.length).expect("a request fits memory");
            Operation::write(piece.offset, data.slice(at..at + length))
        });
        self.run_all(operations.collect()).await
    }

    async fn run_all(&self, operations: Vec<Operation>) -> Result<IoReply, IoError> {
        // Await every operation, even after an error: dropping one would release its range lock
        // while its entry may still be in flight.
        let all =
            join_all(operations.into_iter().map(|operation| self.run_at_leader(operation))).await;
        // An open outcome comes first: a final error would let the host believe that nothing
        // follows.
        let is_open = |error: &IoError| error.ends_session() || *error == IoError::TimedOut;
        let errors = all.into_iter().filter_map(Result::err);
        errors.min_by_key(|error| !is_open(error)).map_or(Ok(IoReply::Done), Err)
    }

    async fn status(&self, range: ByteRange) -> Result<IoReply, IoError> {
        // A larger request gets the first part, and the client asks again for the rest.
        let range = ByteRange { length: range.length.min(STATUS_BYTES_MAX), ..range };
        let blocks = range.covering_blocks();
        let reply = self.query(SnapshotQuery::Status(blocks)).await?;
        let OperationReply::Status(runs) = reply else {
            unreachable!("a status is answered with runs");
        };
        let mut at = blocks.start * BLOCK_SIZE_U64;
        let mut extents: Vec<StatusExtent> = Vec::with_capacity(runs.len());
        for (allocated, count) in runs {
            let end = at + u64::from(count) * BLOCK_SIZE_U64;
            let length = end.min(range.end()).saturating_sub(at.max(range.offset));
            at = end;
            match extents.last_mut() {
                Some(last) if last.allocated == allocated => last.length += length,
                _ if length > 0 => extents.push(StatusExtent { length, allocated }),
                _ => {}
            }
        }
        Ok(IoReply::Status(extents))
    }
}

/// Cuts trims into entries that a clone can apply quickly.
fn shorten_trims(operations: Vec<Operation>) -> Vec<Operation> {
    let mut short = Vec::with_capacity(operations.len());
    for operation in operations {
        let Operation::Trim { start, count } = operation else {
            short.push(operation);
            continue;
        };
        let offsets = (0..count.div_ceil(CLONE_TRIM_BLOCKS_MAX)).map(|n| n * CLONE_TRIM_BLOCKS_MAX);
        short.extend(offsets.map(|offset| Operation::Trim {
            start: start + offset,
            count: CLONE_TRIM_BLOCKS_MAX.min(count - offset),
        }));
    }
    short
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clones_trim_is_cut_only_where_it_is_too_long() {
        const MOST: u64 = CLONE_TRIM_BLOCKS_MAX;
        let trim = |start, count| Operation::Trim { start, count };
        assert_eq!(shorten_trims(vec![trim(3, MOST)]), [trim(3, MOST)]);
        let edge = Operation::Zero(ByteRange::new(4000, 96));
        assert_eq!(
            shorten_trims(vec![edge.clone(), trim(1, 2 * MOST + 5)]),
            [edge, trim(1, MOST), trim(1 + MOST, MOST), trim(1 + 2 * MOST, 5)]
        );
    }
}
