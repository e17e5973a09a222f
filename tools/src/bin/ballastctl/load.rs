//! What hosts do with each volume, from the difference of two sets of counters.

use std::collections::{BTreeMap, BTreeSet};

use ballast_api::v1::{self, CommandCounts};
use serde::Serialize;

use crate::output::node_name;

/// A pool holds a volume back if, on average, this many of its requests wait there.
const WAITING_MIN: f64 = 0.5;

/// A limit holds a volume back if its hosts wait for this share of the time.
const THROTTLED_MIN: f64 = 0.01;

pub struct Loads {
    pub volumes: Vec<Load>,
    /// All or some volumes of these nodes are missing.
    pub silent_nodes: Vec<u32>,
}

/// What hosts did with a volume through one node.
#[derive(Debug, Serialize)]
pub struct Load {
    pub volume: String,
    pub volume_id: String,
    pub node: u32,
    pub reads: Rates,
    pub writes: Rates,
    pub held_back_by: Option<Crowd>,
    pub throttled: Option<Throttled>,
}

impl Load {
    /// What keeps it from going faster, in words.
    pub fn held_back(&self) -> Option<String> {
        let crowd =
            |crowd: Crowd| format!("shares pool {} of {}", crowd.shard, node_name(crowd.node));
        self.throttled.map(Throttled::text).or(self.held_back_by.map(crowd))
    }
}

/// The limit that has held a volume's hosts back longest.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Throttled {
    limit: &'static str,
    /// Of the time, from 0 to 1.
    share: f64,
}

impl Throttled {
    pub fn text(self) -> String {
        format!("{} limit, {:.0}%", self.limit, self.share * 100.0)
    }

    fn of([iops_us, throughput_us]: [u64; 2], micros: f64) -> Option<Self> {
        let (waited, limit) = (iops_us, "iops").max((throughput_us, "throughput"));
        Some(Self { limit, share: (waited as f64 / micros).min(1.0) })
            .filter(|throttled| throttled.share >= THROTTLED_MIN)
    }
}

#[derive(Debug, Serialize)]
pub struct Rates {
    pub per_second: f64,
    pub bytes_per_second: f64,
    /// `null` without commands.
    pub p99: Option<Bucket>,
    /// The commands by their latency.
    #[serde(skip)]
    buckets: Vec<u64>,
}

impl Rates {
    fn of(done: CommandCounts, bounds: &[u64], seconds: f64) -> Self {
        let CommandCounts { bytes, buckets } = done;
        let count = buckets.iter().sum::<u64>();
        let (per_second, bytes_per_second) = (count as f64 / seconds, bytes as f64 / seconds);
        Self { per_second, bytes_per_second, p99: p99(&buckets, bounds), buckets }
    }

    /// Those of several volumes or nodes together.
    pub fn sum<'a>(parts: impl IntoIterator<Item = &'a Self>, bounds: &[u64]) -> Self {
        let (mut per_second, mut bytes_per_second) = (0.0, 0.0);
        let mut buckets = vec![0; bounds.len() + 1];
        for part in parts {
            per_second += part.per_second;
            bytes_per_second += part.bytes_per_second;
            buckets.iter_mut().zip(&part.buckets).for_each(|(sum, more)| *sum += more);
        }
        Self { per_second, bytes_per_second, p99: p99(&buckets, bounds), buckets }
    }
}

fn p99(buckets: &[u64], bounds: &[u64]) -> Option<Bucket> {
    let (count, mut within) = (buckets.iter().sum::<u64>(), 0);
    let reaches = |more: &u64| {
        within += more;
        within > 0 && within * 100 >= count * 99
    };
    buckets.iter().position(reaches).map(|at| Bucket {
        above_us: at.checked_sub(1).and_then(|below| bounds.get(below)).copied().unwrap_or(0),
        at_most_us: bounds.get(at).copied(),
    })
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Bucket {
    pub above_us: u64,
    /// `null` for the last bucket.
    pub at_most_us: Option<u64>,
}

/// The pool on which a volume has waited longest for its turns.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Crowd {
    node: u32,
    shard: u32,
    /// Its requests that waited there, on average.
    waiting: f64,
}

pub fn show_bucket(bucket: Option<Bucket>) -> String {
    match bucket {
        None => "-".to_owned(),
        Some(Bucket { at_most_us: Some(us), .. }) => format!("<{} ms", us as f64 / 1e3),
        Some(Bucket { above_us, .. }) => format!(">{} ms", above_us as f64 / 1e3),
    }
}

/// Adds the commands that were answered between two measurements. Counts start anew with each
/// attachment, so `before` may be missing or of an earlier one.
fn add(done: &mut CommandCounts, before: Option<&CommandCounts>, after: &CommandCounts) {
    let before = before.filter(|before| {
        let mut pairs = before.buckets.iter().zip(&after.buckets);
        before.bytes <= after.bytes && pairs.all(|(old, new)| old <= new)
    });
    done.bytes += after.bytes - before.map_or(0, |counts| counts.bytes);
    done.buckets.resize(after.buckets.len(), 0);
    for (at, (sum, new)) in done.buckets.iter_mut().zip(&after.buckets).enumerate() {
        *sum += new - before.and_then(|counts| counts.buckets.get(at)).unwrap_or(&0);
    }
}

pub fn between(before: &v1::GetLoadResponse, after: &v1::GetLoadResponse) -> Loads {
    let mut loads = Loads { volumes: Vec::new(), silent_nodes: after.silent_nodes.clone() };
    let mut crowds = BTreeMap::<&str, Crowd>::new();
    for now in &after.nodes {
        // A node that has restarted counts from zero again.
        let is_same =
            |node: &&v1::NodeLoad| node.node == now.node && node.uptime_us < now.uptime_us;
        let Some(then) = before.nodes.iter().find(is_same) else {
            loads.silent_nodes.push(now.node);
            continue;
        };
        if BTreeSet::from_iter(&then.shards) != BTreeSet::from_iter(&now.shards) {
            loads.silent_nodes.push(now.node);
        }
        let micros = (now.uptime_us - then.uptime_us) as f64;
        let old = BTreeMap::from_iter(
            then.volumes.iter().map(|load| ((&load.volume_id, load.shard), load)),
        );
        let mut attached = BTreeMap::<_, ([CommandCounts; 2], [u64; 2])>::new();
        for new in now.volumes.iter().filter(|load| then.shards.contains(&load.shard)) {
            let old = old.get(&(&new.volume_id, new.shard));
            let waited = new.turn_wait_us.saturating_sub(old.map_or(0, |old| old.turn_wait_us));
            let crowd = Crowd { node: now.node, shard: new.shard, waiting: waited as f64 / micros };
            if crowd.waiting
                >= crowds.get(&*new.volume_id).map_or(WAITING_MIN, |worst| worst.waiting)
            {
                crowds.insert(&new.volume_id, crowd);
            }
            let (Some(reads), Some(writes)) = (&new.reads, &new.writes) else { continue };
            let (done, waits) = attached.entry((&new.volume, &new.volume_id)).or_default();
            add(&mut done[0], old.and_then(|old| old.reads.as_ref()), reads);
            add(&mut done[1], old.and_then(|old| old.writes.as_ref()), writes);
            waits[0] += new.iops_wait_us.saturating_sub(old.map_or(0, |old| old.iops_wait_us));
            waits[1] +=
                new.throughput_wait_us.saturating_sub(old.map_or(0, |old| old.throughput_wait_us));
        }
        loads.volumes.extend(attached.into_iter().map(|((volume, volume_id), (done, waits))| {
            let [reads, writes] =
                done.map(|done| Rates::of(done, &after.bucket_bounds_us, micros / 1e6));
            let (volume, volume_id) = (volume.clone(), volume_id.clone());
            Load {
                volume,
                volume_id,
                node: now.node,
                reads,
                writes,
                held_back_by: None,
                throttled: Throttled::of(waits, micros),
            }
        }));
    }
    for load in &mut loads.volumes {
        load.held_back_by = crowds.get(&*load.volume_id).copied();
    }
    loads
}
