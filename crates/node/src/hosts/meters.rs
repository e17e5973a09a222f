//! Counters of hosts' commands. Plain numbers, read when metrics are collected; only durations go
//! into histograms at once.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ballast_block::{GroupId, IoCommand};
use metrics::Histogram;

use crate::counter::add;

/// Kinds of commands, as their label.
pub(crate) const KINDS: [&str; 5] = ["read", "write", "trim", "flush", "status"];

/// A command's index in [`KINDS`], and the bytes that it covers.
pub(crate) fn kind_of(command: &IoCommand) -> (usize, u64) {
    match command {
        IoCommand::Read { range } => (0, range.length),
        IoCommand::Write { range, .. } => (1, range.length),
        IoCommand::Trim { range } | IoCommand::WriteZeroes { range, .. } => (2, range.length),
        IoCommand::Flush => (3, 0),
        IoCommand::BlockStatus { .. } => (4, 0),
    }
}

/// The upper bounds of a volume's buckets of latency, in microseconds: from a cached read to a
/// failover. Each attached volume has two series for each, so they are few.
pub const BUCKET_BOUNDS_US: [u64; 12] =
    [100, 200, 500, 1_000, 2_000, 5_000, 10_000, 20_000, 50_000, 200_000, 1_000_000, 5_000_000];

/// How long the commands of one kind took, since the volume was attached.
#[derive(Default)]
pub(crate) struct Times {
    buckets: [Cell<u64>; BUCKET_BOUNDS_US.len() + 1],
    pub(crate) total: Cell<Duration>,
    /// Covered by those that succeeded.
    pub(crate) bytes: Cell<u64>,
}

impl Times {
    fn note(&self, took: Duration, bytes: u64) {
        let bucket = BUCKET_BOUNDS_US.partition_point(|&us| Duration::from_micros(us) < took);
        add(&self.buckets[bucket], 1);
        self.total.set(self.total.get() + took);
        add(&self.bytes, bytes);
    }

    fn clear(&self) {
        self.buckets.iter().chain([&self.bytes]).for_each(|count| count.set(0));
        self.total.take();
    }

    pub(crate) fn buckets(&self) -> [u64; BUCKET_BOUNDS_US.len() + 1] {
        self.buckets.each_ref().map(Cell::get)
    }
}

/// What hosts did with one volume through this node, by kind of command.
#[derive(Default)]
pub(crate) struct VolumeMeter {
    pub(crate) commands: [Cell<u64>; KINDS.len()],
    /// Bytes covered by the successful commands.
    pub(crate) bytes: [Cell<u64>; KINDS.len()],
    pub(crate) errors: [Cell<u64>; KINDS.len()],
    /// For reads and writes.
    pub(crate) times: [Times; 2],
    /// How long the limits of commands and of bytes have held its hosts back since it was attached.
    pub(crate) throttled: [Cell<Duration>; 2],
}

impl VolumeMeter {
    pub(crate) fn note_throttled(&self, limit: usize, time: Duration) {
        self.throttled[limit].set(self.throttled[limit].get() + time);
    }
}

pub(crate) struct Meters {
    latency: [Histogram; KINDS.len()],
    volumes: RefCell<BTreeMap<GroupId, Rc<VolumeMeter>>>,
}

impl Default for Meters {
    fn default() -> Self {
        let latency =
            KINDS.map(|kind| metrics::histogram!("ballast_command_seconds", "operation" => kind));
        Self { latency, volumes: RefCell::default() }
    }
}

impl Meters {
    /// The counters of a volume, for a client that has it open. Its times start anew with the first
    /// client, so that whoever has not seen them before can count from zero.
    pub(crate) fn volume(&self, group_id: GroupId) -> Rc<VolumeMeter> {
        let mut volumes = self.volumes.borrow_mut();
        let meter = volumes.entry(group_id).or_default();
        if Rc::strong_count(meter) == 1 {
            meter.times.iter().for_each(Times::clear);
            meter.throttled.iter().for_each(|time| time.set(Duration::ZERO));
        }
        meter.clone()
    }

    pub(crate) fn note(
        &self,
        volume: &VolumeMeter,
        (kind, bytes): (usize, u64),
        good: bool,
        took: Duration,
    ) {
        self.latency[kind].record(took.as_secs_f64());
        add(&volume.commands[kind], 1);
        if let Some(times) = volume.times.get(kind) {
            times.note(took, if good { bytes } else { 0 });
        }
        let (counter, more) =
            if good { (&volume.bytes[kind], bytes) } else { (&volume.errors[kind], 1) };
        add(counter, more);
    }

    /// The counters of the volumes that a client has open.
    pub(crate) fn attached(&self) -> Vec<(GroupId, Rc<VolumeMeter>)> {
        let volumes = self.volumes.borrow();
        let attached = volumes.iter().filter(|(_, meter)| Rc::strong_count(meter) > 1);
        attached.map(|(group_id, meter)| (*group_id, meter.clone())).collect()
    }

    pub(crate) fn volumes(
        &self,
        exists: impl Fn(GroupId) -> bool,
    ) -> Vec<(GroupId, Rc<VolumeMeter>)> {
        let mut volumes = self.volumes.borrow_mut();
        volumes.retain(|group_id, _| exists(*group_id));
        volumes.iter().map(|(group_id, meter)| (*group_id, meter.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_counted_by_kind_and_volumes_deleted() {
        let meters = Meters::default();
        let meter = meters.volume(GroupId(1));
        meters.note(&meter, (1, 4096), true, Duration::from_micros(300));
        meters.note(&meter, (1, 4096), false, Duration::from_micros(300));
        let seen = meters.volumes(|_| true);
        assert_eq!(seen.len(), 1);
        assert_eq!(seen[0].1.commands[1].get(), 2);
        assert_eq!((seen[0].1.bytes[1].get(), seen[0].1.errors[1].get()), (4096, 1));
        assert_eq!(seen[0].1.times[1].buckets()[1..4], [0, 2, 0], "above 200 us, at most 500");
        assert!(meters.volumes(|_| false).is_empty());
    }

    #[test]
    fn only_the_times_start_anew_with_an_attachment() {
        let meters = Meters::default();
        let first = meters.volume(GroupId(1));
        meters.note(&first, (1, 4096), true, Duration::from_micros(300));
        assert_eq!(meters.volume(GroupId(1)).times[1].bytes.get(), 4096);
        drop(first);
        let next = meters.volume(GroupId(1));
        assert_eq!((next.times[1].bytes.get(), next.times[1].buckets()), (0, [0; 13]));
        assert_eq!(next.bytes[1].get(), 4096);
    }
}
