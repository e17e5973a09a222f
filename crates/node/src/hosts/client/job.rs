//! What backup jobs read and write. It is no host's I/O, so no limit applies and no meter counts
//! it.

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use ballast_block::buffer::AlignedBuf;
use ballast_block::changed::ChangedPage;
use ballast_block::command::ReadPart;
use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_block::{BLOCK_SIZE, ByteRange, Epoch, IoCommand, IoError, IoReply};
use ballast_cluster::{Snapshot, Volume};
use ballast_env::clock::timeout;
use bytes::Bytes;
use futures_util::future::join_all;

use super::{AttachError, VolumeClient};
use crate::hosts::Hosts;

/// Longest wait for a volume's leader. The worker asks again.
const ATTACH_MAX: Duration = Duration::from_secs(10);

/// A job's way to a snapshot, or to the volume that it fills.
pub struct JobClient(VolumeClient);

/// Blocks that were read. Those that no replica can read are left out.
#[derive(Default)]
pub struct BlocksRead {
    pub runs: ChangedPage,
    /// The bytes of the runs of data.
    pub data: Vec<u8>,
}

impl JobClient {
    pub fn of_snapshot(hosts: &Rc<Hosts>, volume: &Volume, snapshot: &Snapshot) -> Self {
        let mut client = VolumeClient::of_snapshot(hosts.clone(), volume, snapshot, None);
        client.part.is_for_job = true;
        Self(client)
    }

    /// Attaches under the job's lease, which ends the attachment of its last call.
    pub async fn of_volume(
        hosts: &Rc<Hosts>,
        volume: &Volume,
        epoch: Epoch,
        read_only: bool,
    ) -> Result<Self, IoError> {
        let mut client = VolumeClient::unattached(hosts.clone(), volume, read_only, Some(epoch));
        client.part.is_for_job = true;
        match timeout(&hosts.env, ATTACH_MAX, client.attach()).await {
            Some(Ok(())) => Ok(Self(client)),
            // An earlier call still runs, on another node.
            Some(Err(AttachError::Held(_))) | None => Err(IoError::TimedOut),
            Some(Err(_)) => Err(IoError::Fenced),
        }
    }

    pub async fn read(&self, runs: &ChangedPage) -> Result<BlocksRead, IoError> {
        let mut all = BlocksRead::default();
        let reads = join_all(runs.runs.iter().map(|run| self.read_run(run.blocks.clone()))).await;
        for (run, read) in runs.runs.iter().zip(reads) {
            if let Some(parts) = read? {
                all.add(run.blocks.start, parts);
                continue;
            }
            // A damaged block must not cost its neighbours.
            let reads =
                join_all(run.blocks.clone().map(|block| self.read_run(block..block + 1))).await;
            for (block, read) in run.blocks.clone().zip(reads) {
                all.add(block, read?.unwrap_or_default());
            }
        }
        all.runs.end = runs.end;
        Ok(all)
    }

    /// `None` if one of the blocks is damaged.
    async fn read_run(&self, blocks: Range<u64>) -> Result<Option<Vec<ReadPart>>, IoError> {
        match self.0.execute(IoCommand::Read { range: bytes_of(&blocks) }).await {
            Ok(IoReply::Data(parts)) => Ok(Some(parts)),
            Ok(_) => unreachable!("a read is answered with data"),
            Err(IoError::Damaged) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Trims the runs without bytes. Must run to its end, as a host's write must.
    pub async fn write(&self, runs: Vec<(Range<u64>, Option<Bytes>)>) -> Result<(), IoError> {
        let write = |(blocks, bytes): &(Range<u64>, Option<Bytes>)| {
            let range = bytes_of(blocks);
            self.0.execute(match bytes {
                Some(bytes) => IoCommand::Write { range, data: AlignedBuf::copy_of(bytes) },
                None => IoCommand::Trim { range },
            })
        };
        join_all(runs.iter().map(write)).await.into_iter().try_for_each(|written| written.map(drop))
    }
}

fn bytes_of(blocks: &Range<u64>) -> ByteRange {
    ByteRange::new(blocks.start * BLOCK_SIZE_U64, (blocks.end - blocks.start) * BLOCK_SIZE_U64)
}

impl BlocksRead {
    fn add(&mut self, mut block: u64, parts: Vec<ReadPart>) {
        for part in parts {
            assert!(part.len().is_multiple_of(BLOCK_SIZE_U64), "whole blocks are read as such");
            let end = block + part.len() / BLOCK_SIZE_U64;
            self.runs.push(block..end, matches!(part, ReadPart::Data(_)));
            if let ReadPart::Data(bytes) = part {
                self.data.extend_from_slice(&bytes);
            }
            block = end;
        }
    }

    pub fn blocks(&self) -> impl Iterator<Item = (u64, &[u8])> {
        let mut data = self.data.chunks(BLOCK_SIZE);
        let all = self
            .runs
            .runs
            .iter()
            .flat_map(|run| run.blocks.clone().map(|block| (block, run.is_data)));
        all.map(move |(block, is_data)| match is_data {
            true => (block, data.next().expect("each run has its bytes")),
            false => (block, &[0; BLOCK_SIZE][..]),
        })
    }
}
