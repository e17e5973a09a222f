//! The load of the last minutes, for the plots. It exists only while a page is open.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::rc::Rc;

use ballast_api::v1;

use super::limits::{CURRENT_MS_MAX, PAUSE_MS_MIN, PLOT_MS_MAX};
use crate::load::{Bucket, Load, Rates, between};

/// What hosts did in one direction.
#[derive(Clone, Copy, Default)]
pub struct Flow {
    pub per_second: f64,
    pub bytes_per_second: f64,
    pub p99: Option<Bucket>,
}

/// Reads and writes.
pub type Flows = [Flow; 2];

pub struct Sample {
    pub at_ms: u64,
    /// Nothing was measured just before it.
    pub follows_gap: bool,
    pub cluster: Flows,
    /// By id, without the idle ones.
    pub volumes: BTreeMap<String, Flows>,
}

/// What is kept only of the newest measurement.
#[derive(Default)]
pub struct Newest {
    /// By the node that the hosts use.
    pub nodes: BTreeMap<u32, Flows>,
    /// What holds volumes back, by their ids.
    pub held_back: BTreeMap<String, String>,
    pub silent_nodes: Vec<u32>,
}

#[derive(Clone, Default)]
pub struct Samples {
    /// Oldest first.
    pub all: VecDeque<Rc<Sample>>,
    /// `None` until two sets of counters have come one after the other.
    pub newest: Option<Rc<Newest>>,
    /// The last, and the times at which they count as current.
    counters: Option<(Range<u64>, Rc<v1::GetLoadResponse>)>,
}

fn sum(loads: &[&Load], bounds: &[u64]) -> Flows {
    let sides: [fn(&Load) -> &Rates; 2] = [|load| &load.reads, |load| &load.writes];
    sides.map(|side| {
        let Rates { per_second, bytes_per_second, p99, .. } =
            Rates::sum(loads.iter().map(|load| side(load)), bounds);
        Flow { per_second, bytes_per_second, p99 }
    })
}

fn sum_by<K: Ord>(loads: &[&Load], bounds: &[u64], key: fn(&Load) -> K) -> BTreeMap<K, Flows> {
    let mut groups = BTreeMap::<K, Vec<&Load>>::new();
    loads.iter().for_each(|load| groups.entry(key(load)).or_default().push(load));
    groups.into_iter().map(|(key, some)| (key, sum(&some, bounds))).collect()
}

impl Samples {
    /// Drops what is too old to be shown. A mean over the time in which no page was open would pass
    /// for the present load.
    pub fn expire(&mut self, now_ms: u64) {
        self.all.retain(|sample| sample.at_ms <= now_ms && now_ms - sample.at_ms <= PLOT_MS_MAX);
        if self.counters.take_if(|(current, _)| !current.contains(&now_ms)).is_some() {
            self.newest = None;
        }
    }

    /// Takes new counters. The next are due in `pause_ms`.
    pub fn add(&mut self, at_ms: u64, counters: v1::GetLoadResponse, pause_ms: u64) {
        self.expire(at_ms);
        let current = at_ms..at_ms + pause_ms.max(PAUSE_MS_MIN) + CURRENT_MS_MAX;
        let (after, follows_gap) = (Rc::new(counters), self.newest.is_none());
        let Some((_, before)) = self.counters.replace((current, after.clone())) else { return };
        let (loads, bounds) = (between(&before, &after), &after.bucket_bounds_us);
        let is_busy = |load: &&Load| load.reads.per_second + load.writes.per_second > 0.0;
        let busy = Vec::from_iter(loads.volumes.iter().filter(is_busy));
        let volumes = sum_by(&busy, bounds, |load| load.volume_id.clone());
        self.all.push_back(Rc::new(Sample {
            at_ms,
            follows_gap,
            cluster: sum(&busy, bounds),
            volumes,
        }));
        let held = |load: &Load| {
            let of_what = if load.throttled.is_some() { " of the time" } else { "" };
            Some((load.volume_id.clone(), load.held_back()? + of_what))
        };
        self.newest = Some(Rc::new(Newest {
            nodes: sum_by(&busy, bounds, |load| load.node),
            held_back: loads.volumes.iter().filter_map(held).collect(),
            silent_nodes: loads.silent_nodes.clone(),
        }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(samples: &mut Samples, second: u64) {
        let writes = Some(v1::CommandCounts { bytes: 0, buckets: vec![second * 10] });
        let volume =
            v1::VolumeLoad { reads: Some(Default::default()), writes, ..Default::default() };
        let (uptime_us, volumes) = (second * 1_000_000, vec![volume]);
        let nodes = vec![v1::NodeLoad { node: 1, uptime_us, volumes, shards: vec![0] }];
        samples.add(second * 1000, v1::GetLoadResponse { nodes, ..Default::default() }, 0);
    }

    #[test]
    fn a_rest_leaves_a_gap_and_no_present_load() {
        let mut samples = Samples::default();
        [1, 3, 5].into_iter().for_each(|second| add(&mut samples, second));
        assert_eq!(samples.newest.as_ref().unwrap().nodes[&1][1].per_second, 10.0);
        samples.expire(60_000);
        assert!(samples.newest.is_none());
        [61, 63, 65].into_iter().for_each(|second| add(&mut samples, second));
        let gaps = samples.all.iter().map(|sample| (sample.at_ms / 1000, sample.follows_gap));
        assert!(gaps.eq([(3, true), (5, false), (63, true), (65, false)]));
        samples.expire(364_000);
        assert_eq!(samples.all.len(), 1);
    }
}
