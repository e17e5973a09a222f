//! Reads snapshots over NBD, and tells the oracle what they show.
//!
//! A reader that gets an error or no answer goes on through another node.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use ballast_block::command::ReadPart;
use ballast_block::{BlockRange, ByteRange, Epoch, NodeId};
use ballast_control::Node;
use ballast_env::clock::{Clock, timeout};
use ballast_volume::operation::OperationReply;
use futures_util::future::join_all;
use tokio::sync::oneshot;

use super::{History, READER, Source, Taken};
use crate::ballast::volume_name;
use crate::host::nbd::{Command, NbdClient};
use crate::oracle::SnapshotNumber;

/// How long a reader waits for a connection or for its reads.
const PATIENCE: Duration = Duration::from_secs(15);

/// Reads in flight.
const DEPTH: usize = 8;

/// An export that shows a snapshot, and what is left to read of it.
struct Reading {
    export: String,
    number: SnapshotNumber,
    ranges: VecDeque<BlockRange>,
    /// The node to connect to; `None`: any.
    through: Option<NodeId>,
    /// The reading is abandoned once this snapshot is deleted.
    unless_deleted: Option<Rc<Taken>>,
}

impl History {
    /// Reads a snapshot wherever its volume was ever written, through that node or any.
    pub async fn read_whole(self: &Rc<Self>, taken: &Rc<Taken>, through: Option<NodeId>) {
        let reading = Reading { through, ..self.reading_of(taken, None) };
        if self.read(reading).await {
            taken.is_known.set(true);
        }
    }

    /// Reads at most `most` random ranges of a snapshot, under one of its leases or without.
    pub async fn read_some(self: &Rc<Self>, taken: &Rc<Taken>, most: usize, lease: Option<Epoch>) {
        let mut reading = self.reading_of(taken, lease);
        while reading.ranges.len() > most {
            reading.ranges.swap_remove_back(self.rng.below(reading.ranges.len() as u64) as usize);
        }
        self.read(reading).await;
    }

    /// Reads all of a snapshot from the replica on node `id` itself, as a peer would.
    pub async fn read_replica(&self, taken: &Taken, id: NodeId) {
        let (volume, snapshot) = (taken.source.id, taken.id);
        for range in self.ranges_of(&taken.source) {
            let (offset, length) = self.layout.bytes_of(range);
            let read = move |node: Node| async move {
                let group_id = node.admin().cluster_state().volume(volume)?.part.group_id;
                let bytes = ByteRange::new(offset, length.into());
                node.volume_group(group_id)?.read_snapshot(snapshot, bytes).await.ok()
            };
            let parts = loop {
                let shard = self.ballast.shard_with(id, volume);
                match self.ballast.call(&self.world, id, shard, read).await {
                    Some(Some(OperationReply::Data(parts, _))) => break parts,
                    _ => self.world.sleep_ms(50).await,
                }
            };
            let bytes = parts.iter().map(|part| match part {
                ReadPart::Data(data) => data.to_vec(),
                ReadPart::Hole(length) => vec![0; *length as usize],
            });
            let bytes = bytes.collect::<Vec<_>>().concat();
            self.judge(self.oracle.snapshot_read(taken.number, range, &bytes));
        }
        self.judge(self.oracle.check_snapshot(taken.number));
    }

    /// Reads a snapshot of `source` through a clone that nobody has written yet.
    pub(super) async fn learn_from_clone(
        self: &Rc<Self>,
        clone: &Source,
        source: &Source,
        number: SnapshotNumber,
    ) {
        let (export, ranges) = (format!("{}@ro", volume_name(clone.index)), self.ranges_of(source));
        self.read(Reading { export, number, ranges, through: None, unless_deleted: None }).await;
    }

    fn reading_of(&self, taken: &Rc<Taken>, lease: Option<Epoch>) -> Reading {
        let (volume, snapshot) = match self.rng.chance(500_000) {
            true => (volume_name(taken.source.index), taken.name.clone()),
            false => (taken.source.id.to_string(), taken.id.to_string()),
        };
        let lease = lease.map_or_else(String::new, |epoch| format!("lease={},", epoch.get()));
        Reading {
            export: format!("{volume}@ro,{lease}snapshot={snapshot}"),
            number: taken.number,
            ranges: self.ranges_of(&taken.source),
            through: None,
            unless_deleted: Some(taken.clone()),
        }
    }

    fn ranges_of(&self, source: &Source) -> VecDeque<BlockRange> {
        let longest = self.ballast.request_blocks_max() as u32;
        self.layout.reads_of(self.oracle.written(source.index as u64, longest)).into()
    }

    /// Returns whether all was read.
    async fn read(self: &Rc<Self>, mut reading: Reading) -> bool {
        let (history, (done, ended)) = (self.clone(), oneshot::channel());
        self.world.machine(READER).expect("it was added").inject(async move {
            let is_gone = |it: &Rc<Taken>| it.is_deleted.get();
            while !reading.ranges.is_empty() && !reading.unless_deleted.iter().any(is_gone) {
                if history.read_once(&mut reading).await.is_none() {
                    history.env.sleep(Duration::from_millis(history.rng.between(1, 200))).await;
                }
            }
            history.judge(history.oracle.check_snapshot(reading.number));
            let _ = done.send(reading.ranges.is_empty());
        });
        ended.await.expect("no fault ends the reader's process")
    }

    /// Reads through one connection; `None` if that fails.
    async fn read_once(&self, reading: &mut Reading) -> Option<()> {
        let node = reading.through.unwrap_or_else(|| self.ballast.any_node(&self.rng));
        let (target, structured) = (self.ballast.nbd_address(node), self.rng.chance(500_000));
        let connecting = NbdClient::connect(&self.env, &target, &reading.export, structured);
        let client = timeout(&self.env, PATIENCE, connecting).await?.ok()?;
        while !reading.ranges.is_empty() {
            let reads = reading.ranges.iter().take(DEPTH).map(|range| {
                let (offset, length) = self.layout.bytes_of(*range);
                client.run(Command::Read { offset, length })
            });
            for answer in timeout(&self.env, PATIENCE, join_all(reads)).await? {
                let (bytes, range) = (answer.ok()?, reading.ranges.pop_front()?);
                self.judge(self.oracle.snapshot_read(reading.number, range, &bytes));
            }
        }
        self.world.note(format!("{} was read through {node}", reading.export));
        Some(())
    }
}
