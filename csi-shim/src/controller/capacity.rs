//! GetCapacity: how much more fits.
//!
//! Volumes are thin, so a larger one can be created. The reply counts what could be written, so
//! that a scheduler never overcommits. Users see a small capacity only as "out of space", so it is
//! reported only when space is the problem; CreateVolume explains other problems in its error.
//!
//! Kubernetes asks once for every node and class, and rewrites an object whenever the reply
//! differs. So the figures are rounded, and a slow answer of the cluster serves several calls.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ballast_api::{rpc, v1 as api};
use ballast_attach::cluster::Asking;
use ballast_attach::host::locked;
use ballast_block::BLOCK_SIZE;
use ballast_block::limits::{VOLUME_BYTES_MAX, VOLUME_BYTES_MIN};

use super::ControllerService;
use crate::error::CallError;
use crate::modes::{self, Use};
use crate::parameters::Parameters;
use crate::size::to_wire;
use crate::v1::{GetCapacityRequest, GetCapacityResponse};

/// Leading bits of a capacity that are reported, so it is less than 1/64 too low.
const CAPACITY_BITS: u32 = 7;

/// The longest time for which one answer about the pools serves further calls: what two requests
/// take that each wait for a silent node.
const CAPACITY_REUSE_TIME: Duration = Duration::from_secs(2);

struct Survey {
    pools: Vec<api::Pool>,
    nodes: Vec<api::Node>,
    usable_until: Instant,
}

#[derive(Clone, Default)]
pub(super) struct Surveys(Arc<Mutex<Option<Arc<Survey>>>>);

impl Surveys {
    /// Reuses a survey for as long as it took. That is milliseconds, unless the daemon had to wait
    /// for a silent node.
    async fn recent(&self, asking: &Asking) -> Result<Arc<Survey>, CallError> {
        let start = Instant::now();
        if let Some(survey) = locked(&self.0).clone().filter(|survey| start < survey.usable_until) {
            return Ok(survey);
        }
        let pools = asking.call::<rpc::ListPools>(Default::default()).await?.pools;
        let nodes = asking.nodes().await?;
        let usable_until = Instant::now() + start.elapsed().min(CAPACITY_REUSE_TIME);
        Ok(Arc::clone(locked(&self.0).insert(Arc::new(Survey { pools, nodes, usable_until }))))
    }
}

impl ControllerService {
    /// The capacity for volumes with these parameters. Ignores topology: every host reaches every
    /// volume.
    pub(super) async fn capacity(
        &self,
        asking: &Asking,
        request: &GetCapacityRequest,
    ) -> Result<GetCapacityResponse, CallError> {
        let uses =
            request.volume_capabilities.iter().map(|capability| modes::parse(Some(capability)));
        let uses: Result<Vec<Use>, CallError> = uses.collect();
        let (Ok(parameters), Ok(uses)) = (Parameters::parse(&request.parameters), uses) else {
            return Ok(answer(VOLUME_BYTES_MAX, VOLUME_BYTES_MAX, VOLUME_BYTES_MIN));
        };
        let survey = self.surveys.recent(asking).await?;
        let Survey { pools, nodes, .. } = &*survey;
        let least = parameters.bytes_min(&uses);
        let replicas = parameters.replicas as usize;
        let is_of_class =
            |pool: &&api::Pool| parameters.disks.is_none_or(|class| class.name() == pool.class);
        let pools = &Vec::from_iter(pools.iter().filter(is_of_class).cloned());
        let holders = BTreeSet::from_iter(pools.iter().map(|pool| pool.node));
        if nodes.len() < replicas || parameters.disks.is_some() && holders.len() < replicas {
            return Ok(answer(VOLUME_BYTES_MAX, VOLUME_BYTES_MAX, least));
        }
        let mut free = free_by_node(pools, nodes, false);
        if free.len() < replicas {
            // A volume can still be created: it waits for the nodes that are down.
            free = free_by_node(pools, nodes, true);
        }
        let in_all = Vec::from_iter(free.values().map(|pools| pools.iter().sum()));
        let in_one = Vec::from_iter(free.values().filter_map(|pools| pools.iter().copied().max()));
        let (available, largest) = (available(&in_all, replicas), largest(&in_one, replicas));
        Ok(answer(available, largest, least))
    }
}

fn answer(available: u64, largest: u64, least: u64) -> GetCapacityResponse {
    let whole = |bytes: u64| to_wire(rounded(bytes));
    GetCapacityResponse {
        available_capacity: whole(available),
        maximum_volume_size: Some(whole(largest.min(VOLUME_BYTES_MAX))),
        minimum_volume_size: Some(to_wire(least)),
    }
}

/// Rounds down to [`CAPACITY_BITS`] leading bits, and to whole blocks.
fn rounded(bytes: u64) -> u64 {
    let step = ((bytes >> CAPACITY_BITS) + 1).next_power_of_two();
    let step = step.max(BLOCK_SIZE as u64);
    bytes / step * step
}

/// Free bytes of the pools that accept new replicas, by node: a volume's replicas are on
/// distinct nodes. `with_absent` includes nodes that are down, as they last reported.
fn free_by_node(
    pools: &[api::Pool],
    nodes: &[api::Node],
    with_absent: bool,
) -> BTreeMap<u32, Vec<u64>> {
    let is_closed = |id: u32| {
        let node = nodes.iter().find(|node| node.id == id);
        node.is_none_or(|node| {
            node.cordoned
                || node.leaving
                || !with_absent && node.liveness() == api::NodeLiveness::Down
        })
    };
    let mut free: BTreeMap<u32, Vec<u64>> = BTreeMap::new();
    for pool in pools {
        if pool.state() == api::PoolState::Ok && !pool.retired && !is_closed(pool.node) {
            let bytes = pool.capacity_bytes.saturating_sub(pool.used_bytes);
            free.entry(pool.node).or_default().push(bytes);
        }
    }
    free
}

/// The largest volume that can be filled, as limited by its pool with the least free space.
fn largest(free: &[u64], replicas: usize) -> u64 {
    let mut free = free.to_vec();
    free.sort_unstable_by(|a, b| b.cmp(a));
    replicas.checked_sub(1).and_then(|worst| free.get(worst)).copied().unwrap_or(0)
}

/// How many bytes of volumes fit, each on as many different nodes as it has replicas: the largest
/// `t` for which the nodes hold `replicas * t` when none gives more than `t`.
fn available(free: &[u64], replicas: usize) -> u64 {
    if replicas == 0 || free.len() < replicas {
        return 0;
    }
    let mut free = free.to_vec();
    free.sort_unstable_by(|a, b| b.cmp(a));
    // With the k largest cut down to t, the others must hold (replicas - k) * t.
    let bound = |cut: usize| {
        let rest: u128 = free[cut..].iter().map(|bytes| u128::from(*bytes)).sum();
        rest / (replicas - cut) as u128
    };
    let least = (0..replicas).map(bound).min().unwrap_or(0);
    u64::try_from(least).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn space_is_what_distinct_pools_can_hold() {
        assert_eq!(available(&[10, 10, 10], 3), 10);
        assert_eq!(available(&[10, 10, 4], 3), 4);
        assert_eq!(available(&[10, 10, 10, 10], 3), 13);
        assert_eq!(available(&[100, 1, 1], 1), 102);
        assert_eq!(available(&[100, 10, 10, 10], 3), 15);
        assert_eq!(available(&[10, 10], 3), 0);
        assert_eq!(largest(&[10, 30, 20], 3), 10);
        assert_eq!(largest(&[10, 30, 20], 1), 30);
        assert_eq!(largest(&[10, 30], 3), 0);
    }

    #[test]
    fn small_writes_do_not_change_the_reply_and_it_never_promises_too_much() {
        let reply = |bytes: u64| answer(bytes, bytes, VOLUME_BYTES_MIN);
        let free = 770 << 30;
        assert_eq!(reply(free - (100 << 20)), reply(free));
        assert_ne!(reply(free - (10 << 30)), reply(free));
        for bytes in [1 << 20, (1 << 30) - 1, (1 << 30) + (1 << 24) - 1, free, u64::MAX] {
            assert!((bytes - bytes / 64..=bytes).contains(&rounded(bytes)), "{bytes}");
        }
        assert_eq!([0, 4095, 4097].map(rounded), [0, 0, 4096]);
        assert_eq!(rounded(VOLUME_BYTES_MAX), VOLUME_BYTES_MAX);
    }

    #[test]
    fn failed_full_and_absent_pools_add_no_capacity() {
        let pool = |node: u32, state: api::PoolState, used_bytes: u64| api::Pool {
            node,
            state: state as i32,
            capacity_bytes: 100,
            used_bytes,
            ..Default::default()
        };
        let node = |id: u32, liveness: api::NodeLiveness| api::Node {
            id,
            liveness: liveness as i32,
            ..Default::default()
        };
        let pools = [
            pool(1, api::PoolState::Ok, 10),
            pool(2, api::PoolState::Failed, 10),
            pool(3, api::PoolState::Ok, 200),
            pool(4, api::PoolState::Ok, 10),
            api::Pool { shard: 1, ..pool(4, api::PoolState::Ok, 30) },
        ];
        let nodes = [
            node(1, api::NodeLiveness::Up),
            node(2, api::NodeLiveness::Up),
            node(3, api::NodeLiveness::Up),
            node(4, api::NodeLiveness::Down),
        ];
        let free = |with_absent| free_by_node(&pools, &nodes, with_absent);
        assert_eq!(free(false), BTreeMap::from([(1, vec![90]), (3, vec![0])]));
        assert_eq!(free(true), BTreeMap::from([(1, vec![90]), (3, vec![0]), (4, vec![90, 70])]));
        let others = BTreeMap::from([(3, vec![0]), (4, vec![90, 70])]);
        let retired = pools.clone().map(|pool| api::Pool { retired: pool.node == 1, ..pool });
        assert_eq!(free_by_node(&retired, &nodes, true), others);
        let cordoned = nodes.map(|node| api::Node { cordoned: node.id == 1, ..node });
        assert_eq!(free_by_node(&pools, &cordoned, true), others);
    }
}
